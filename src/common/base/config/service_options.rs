//! The broker options that services declare in their own crates, with [`service_options!`](crate::service_options).
//!
//! A program has the options of every service that it links. The declarations are collected when the program is loaded, and never change.
//! Options are therefore parsed, validated and redacted in the same way before a node exists, and in crates that cannot depend on a service.

use std::sync::LazyLock;

pub use inventory::submit;

use super::BrokerConfig;
use super::core_options::CORE_OPTIONS;
use super::options::{self, InvalidConfig, OptionSpec};
pub use super::requirements::{Violation, require};
pub use super::value::{OptionValue, Refusal, trim};
use crate::cold::ColdSort;

/// Declares a service's broker options. Generates a struct with a typed field for each option, whose `of` reads the values from a
/// `BrokerConfig`, and a [`ServiceOptions`] constant.
///
/// Each row reads: field: type = "name" "default" valid range, unit, update mode, an optional scope, "description". `after` names the option that the rows follow in the
/// reference, in `dohle config` and in DescribeConfigs. `requires` names a [`Requirement`].
#[macro_export]
macro_rules! service_options {
    (
        $(#[$doc:meta])*
        $vis:vis struct $name:ident as $fields:ident {
            $(after $after:literal {
                $($field:ident: $ty:ty = $key:literal $default:literal $valid:expr, $unit:ident, $update:ident, $($scope:ident($safer:ident),)? $text:literal;)+
            })+
        }
        $(requires $requirement:path;)*
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq)]
        $vis struct $fields {
            $($(#[doc = $text] pub $field: $ty,)+)+
        }

        impl $fields {
            /// Parses all of the service's options, so avoid calling it for each record or batch.
            $vis fn of(config: &$crate::config::BrokerConfig) -> Self {
                Self {
                    $($($field: config.service_value($key, $default),)+)+
                }
            }
        }

        $vis const $name: $crate::config::service_options::ServiceOptions = $crate::config::service_options::ServiceOptions {
            rows: &[$($($crate::config::service_options::Row::new::<$ty>($after, $crate::config::OptionSpec {
                name: $key,
                config_type: <$ty as $crate::config::service_options::OptionValue>::TYPE,
                default: $default,
                valid: $valid,
                unit: $crate::config::Unit::$unit,
                update: $crate::config::UpdateMode::$update,
                scope: [$($crate::config::scope::Scope::$scope($crate::config::scope::Safer::$safer),)? $crate::config::scope::Scope::Node][0],
                synonyms: &[],
                doc: $text,
            }),)+)+],
            requirements: &[$($requirement),*],
        };

        $crate::config::service_options::submit! { $name }
    };
}

/// Checks what the options' own ranges cannot express. It runs when the options are loaded, and before each dynamic change.
pub type Requirement = fn(&BrokerConfig) -> Result<(), Violation>;

/// The options of one service.
pub struct ServiceOptions {
    pub rows: &'static [Row],
    pub requirements: &'static [Requirement],
}

inventory::collect!(ServiceOptions);

/// One option of a service.
pub struct Row {
    after: &'static str,
    pub(super) spec: OptionSpec,
    show: fn(&OptionSpec, Option<&str>) -> Shown,
}

/// A valid value as DescribeConfigs reports it, or `None` if the option has no value.
type Shown = Result<Option<String>, InvalidConfig>;

impl Row {
    pub const fn new<T: OptionValue>(after: &'static str, spec: OptionSpec) -> Self {
        let show = show::<T>;
        Self { after, spec, show }
    }

    /// Validates and formats `text`, or the default if there is none.
    pub(super) fn show(&self, text: Option<&str>) -> Shown {
        (self.show)(&self.spec, text)
    }
}

fn show<T: OptionValue>(spec: &OptionSpec, text: Option<&str>) -> Shown {
    let value: T = match text {
        Some(text) => options::parse(spec.name, text, spec.valid)?,
        None => options::default(spec.name, spec.default),
    };
    Ok(value.show())
}

/// Sorted, so that no output depends on the order in which the crates were linked.
static SERVICES: LazyLock<Vec<&ServiceOptions>> = LazyLock::new(|| {
    let mut services = Vec::from_iter(inventory::iter::<ServiceOptions>);
    services.cold_sort_by_key(|service| service.rows.first().map(|row| row.spec.name));
    services
});

static SPECS: LazyLock<Vec<OptionSpec>> = LazyLock::new(|| {
    let mut specs = Vec::new();
    for spec in CORE_OPTIONS {
        place(spec, &mut specs);
    }
    let rows = SERVICES.iter().flat_map(|service| service.rows);
    assert_eq!(
        specs.len(),
        CORE_OPTIONS.len() + rows.count(),
        "a service's options follow an option that does not exist"
    );
    specs
});

/// Every broker option of the core and of the services, in the order of the reference.
pub fn broker_options() -> &'static [OptionSpec] {
    &SPECS
}

pub(super) fn row(name: &str) -> Option<&'static Row> {
    let mut rows = SERVICES.iter().flat_map(|service| service.rows);
    rows.find(|row| row.spec.name == name)
}

pub(super) fn check(config: &BrokerConfig) -> Result<(), Violation> {
    let mut requirements = SERVICES.iter().flat_map(|service| service.requirements);
    requirements.try_for_each(|requirement| requirement(config))
}

/// Appends `spec` and the rows that follow it.
fn place(spec: &OptionSpec, specs: &mut Vec<OptionSpec>) {
    specs.push(*spec);
    let rows = SERVICES.iter().flat_map(|service| service.rows);
    for row in rows.filter(|row| row.after == spec.name) {
        place(&row.spec, specs);
    }
}
