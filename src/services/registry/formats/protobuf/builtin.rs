//! The files that a schema can import without a reference. They are parsed once, when a schema first uses one of their names.

use std::sync::{Arc, LazyLock};

use prost_reflect::{DescriptorPool, MessageDescriptor};

use super::types::Types;
use super::{from_descriptor, parser};

/// The field number of `confluent.field_meta` and the other options in `confluent/meta.proto`.
pub(super) const META_NUMBER: u32 = 1088;
/// The fields of `confluent.Rule`, with their numbers.
pub(super) const RULE_FIELDS: [(u32, &str); 4] = [(1, "name"), (2, "doc"), (3, "expr"), (4, "sql")];

/// Each file's path without `.proto`, and its definitions. The package follows from the directory.
pub(super) const FILES: &[(&str, &str)] = &[
    (
        "confluent/meta",
        "message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; repeated Rule rules = 4; }
         message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; }
         extend google.protobuf.FileOptions { Meta file_meta = 1088; }
         extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
         extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
         extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
         extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }",
    ),
    (
        "confluent/type/decimal",
        "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    ),
    ("confluent/type/variant", "message Variant { bytes metadata = 1; bytes value = 2; }"),
    (
        "google/type/calendar_period",
        "enum CalendarPeriod { CALENDAR_PERIOD_UNSPECIFIED = 0; DAY = 1; WEEK = 2; FORTNIGHT = 3; MONTH = 4; QUARTER = 5; HALF = 6; YEAR = 7; }",
    ),
    (
        "google/type/color",
        "message Color { float red = 1; float green = 2; float blue = 3; google.protobuf.FloatValue alpha = 4; }",
    ),
    (
        "google/type/date",
        "message Date { int32 year = 1; int32 month = 2; int32 day = 3; }",
    ),
    (
        "google/type/datetime",
        "message DateTime { int32 year = 1; int32 month = 2; int32 day = 3; int32 hours = 4; int32 minutes = 5; int32 seconds = 6; int32 nanos = 7;
           oneof time_offset { google.protobuf.Duration utc_offset = 8; TimeZone time_zone = 9; } }
         message TimeZone { string id = 1; string version = 2; }",
    ),
    (
        "google/type/dayofweek",
        "enum DayOfWeek { DAY_OF_WEEK_UNSPECIFIED = 0; MONDAY = 1; TUESDAY = 2; WEDNESDAY = 3; THURSDAY = 4; FRIDAY = 5; SATURDAY = 6; SUNDAY = 7; }",
    ),
    ("google/type/decimal", "message Decimal { string value = 1; }"),
    (
        "google/type/expr",
        "message Expr { string expression = 1; string title = 2; string description = 3; string location = 4; }",
    ),
    (
        "google/type/fraction",
        "message Fraction { int64 numerator = 1; int64 denominator = 2; }",
    ),
    (
        "google/type/interval",
        "message Interval { google.protobuf.Timestamp start_time = 1; google.protobuf.Timestamp end_time = 2; }",
    ),
    (
        "google/type/latlng",
        "message LatLng { double latitude = 1; double longitude = 2; }",
    ),
    (
        "google/type/localized_text",
        "message LocalizedText { string text = 1; string language_code = 2; }",
    ),
    (
        "google/type/money",
        "message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }",
    ),
    (
        "google/type/month",
        "enum Month { MONTH_UNSPECIFIED = 0; JANUARY = 1; FEBRUARY = 2; MARCH = 3; APRIL = 4; MAY = 5; JUNE = 6; JULY = 7; AUGUST = 8;
           SEPTEMBER = 9; OCTOBER = 10; NOVEMBER = 11; DECEMBER = 12; }",
    ),
    (
        "google/type/phone_number",
        "message PhoneNumber { message ShortCode { string region_code = 1; string number = 2; }
           oneof kind { string e164_number = 1; ShortCode short_code = 2; } string extension = 3; }",
    ),
    (
        "google/type/postal_address",
        "message PostalAddress { int32 revision = 1; string region_code = 2; string language_code = 3; string postal_code = 4;
           string sorting_code = 5; string administrative_area = 6; string locality = 7; string sublocality = 8;
           repeated string address_lines = 9; repeated string recipients = 10; string organization = 11; }",
    ),
    (
        "google/type/quaternion",
        "message Quaternion { double x = 1; double y = 2; double z = 3; double w = 4; }",
    ),
    (
        "google/type/timeofday",
        "message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    ),
];

/// The files under `google/protobuf`.
static STANDARD: LazyLock<DescriptorPool> = LazyLock::new(DescriptorPool::global);

/// A message of the package `google.protobuf`.
pub(super) fn standard_message(name: &str) -> Option<MessageDescriptor> {
    STANDARD.get_message_by_name(&format!("google.protobuf.{name}"))
}

pub(super) fn types() -> &'static Types {
    static TYPES: LazyLock<Types> = LazyLock::new(|| {
        // Select only the standard files, because an application that embeds dohle can add its own files to `prost-reflect`'s global pool.
        let standard = STANDARD
            .files()
            .filter(|file| file.name().starts_with("google/protobuf/"))
            .map(|file| {
                (
                    file.name().to_owned(),
                    from_descriptor::read(&file.encode_to_vec()).map_err(Into::into),
                )
            });
        let others = FILES.iter().map(|(path, definitions)| {
            let package = path
                .rsplit_once('/')
                .unwrap_or_default()
                .0
                .replace('/', ".");
            let text = format!("syntax = 'proto3'; package {package}; {definitions}");
            (format!("{path}.proto"), parser::parse(&text))
        });
        let mut types = Types::default();
        for (name, file) in standard.chain(others) {
            let added = file.and_then(|file| types.add(&name, Arc::new(file)));
            debug_assert!(added.is_ok(), "{name}: {added:?}");
        }
        types
    });
    &TYPES
}
