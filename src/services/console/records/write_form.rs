//! The form that writes a record: its page, and the conversions between its fields and records.
//!
//! Copying a record through the form must not change it. Browsers normalize line endings and replace some control characters, so data that contains
//! them is edited as hex or base64. A header that cannot be written as `name=value` is edited as a line of JSON.

use std::collections::BTreeMap;

use maud::{Markup, html};
use serde_json::json;

use crate::admission::viewer::Viewer;
use crate::records::record::{Encoding, ListedRecord, ShownField};
use crate::records::record_query::{number, param};
use crate::topics::topic_pages::{Tab, of_topic, path};
use dohle_base::cold::CollectMap;
use dohle_client::json_text::laid_out;
use dohle_client::record_format::Format;
use dohle_client::record_json::{self, OwnedRecord};
use dohle_pages::formats::{one_line, visible};
use dohle_registry_client::Field;

/// The format that encodes JSON with the schema of the copied record.
const SCHEMA: &str = "schema";
/// Binary data longer than this is edited as base64, and JSON longer than this is not indented.
const SHORT_BYTES: usize = 16 << 10;

pub(crate) type Form = BTreeMap<String, String>;
type Header = (Vec<u8>, Option<Vec<u8>>);

pub(crate) enum Notice {
    None,
    Failed(String),
    /// The partition and the offset.
    Written(i32, i64),
}

fn text<'a>(form: &'a Form, name: &str) -> &'a str {
    form.get(name).map_or("", String::as_str)
}

pub(crate) fn page(viewer: &Viewer, topic: &str, form: &Form, notice: Notice) -> Markup {
    let copy = param(form, "copy");
    let select = |name: &str| {
        let chosen = param(form, name);
        html! { select name=(name) {
            @for (_, value, label) in Format::ALL { option value=(value) selected[value == chosen] { (label) } }
            @if !copy.is_empty() { option value=(SCHEMA) selected[chosen == SCHEMA] { "Schema of the original" } }
        } }
    };
    // HTML drops a line break that directly follows the start tag of `textarea`.
    let area = |name: &str, rows: usize| {
        html! { textarea name=(name) rows=(rows) spellcheck="false" { "\n" (text(form, name)) } }
    };
    let is_tombstone = form.contains_key("tombstone");
    let body = html! {
        @match notice {
            Notice::None => {}
            Notice::Failed(error) => { p.problem role="alert" { (one_line(&error)) } }
            Notice::Written(partition, offset) => {
                p.note role="status" { "Written to partition " (partition) " at offset " (offset) ". "
                    a href=(path(topic, &format!("/records/{partition}-{offset}"))) { "View the record" } }
            }
        }
        form.write-record method="post" action=(path(topic, "/produce")) {
            @if !copy.is_empty() {
                input type="hidden" name="copy" value=(copy);
                p.quiet { "This form writes a new record. The original is not changed." }
            }
            label.whole { "Key" (area("key", 1)) small { "An empty field writes a null key. With the key format Text, it writes an empty key." } }
            label.whole { "Value" (area("value", 12)) small {
                "With the format Auto, the key and the value are encoded with the latest schemas of the subjects " code { (topic) "-key" } " and " code { (topic) "-value" } ", if those exist."
            } }
            label.whole { "Headers (one name=value per line)" (area("headers", 3)) }
            label { "Key format" (select("key_as")) }
            label { "Value format" (select("as")) }
            label { "Partition" input name="partition" value=(param(form, "partition")) placeholder="by key" size="9" inputmode="numeric"; }
            label.tombstone { input type="checkbox" name="tombstone" checked[is_tombstone]; "Tombstone (null value)" }
            button.first { "Write" }
        }
    };
    of_topic(viewer, topic, Tab::Produce, body)
}

fn is_editable(text: &str) -> bool {
    !text.contains('\r') && visible(text) == text
}

/// The text and the format name with which the form reproduces a key or value.
fn editable(stored: &[u8], shown: &ShownField) -> (String, &'static str) {
    let (text, format) = match shown.encoding {
        Encoding::Schema => {
            return (
                laid_out(&shown.text, shown.text.len() <= SHORT_BYTES),
                SCHEMA,
            );
        }
        // Use the stored bytes, because the displayed JSON has had its whitespace removed.
        Encoding::Plain(Format::Json) => {
            (String::from_utf8_lossy(stored).into_owned(), Format::Json)
        }
        Encoding::Plain(format) => (shown.text.clone(), format),
        Encoding::Binary => (String::new(), Format::Text),
    };
    if stored.is_empty() {
        return (String::new(), Format::Text.name());
    }
    if is_editable(&text) && format.encode(&text).is_ok_and(|bytes| bytes == stored) {
        return (text, format.name());
    }
    let format = if stored.len() <= SHORT_BYTES {
        Format::Hex
    } else {
        Format::Base64
    };
    (format.show(stored).text.into_owned(), format.name())
}

fn header_line(header: &Header) -> String {
    let name = String::from_utf8_lossy(&header.0);
    let Some(value) = header.1.as_deref() else {
        return json!({"name": name, "value": null}).to_string();
    };
    let line = format!("{name}={}", String::from_utf8_lossy(value));
    match one_line(&line) == line && parse_header(&line).is_ok_and(|parsed| parsed == *header) {
        true => line,
        false => json!({"name": name, "value_base64": Format::Base64.show(value).text}).to_string(),
    }
}

fn parse_header(line: &str) -> Result<Header, String> {
    if line.trim_start().starts_with('{') {
        let record = format!("{{\"value\":null,\"headers\":[{line}]}}");
        let mut headers = record_json::read(record.as_bytes())
            .unwrap_or_default()
            .headers;
        if let (Some(header), true) = (headers.pop(), headers.is_empty()) {
            return Ok(header);
        }
        if !line.contains('=') || line.contains("\"name\"") {
            return Err(format!(
                "invalid header {line}: expected an object with name and value or value_base64"
            ));
        }
    }
    match line.split_once('=') {
        Some((name, value)) => Ok((name.trim().into(), Some(value.into()))),
        None => Err(format!("invalid header {line}: expected name=value")),
    }
}

/// Fills in the form with a copy of a record.
pub(crate) fn copy_of(record: &ListedRecord) -> Form {
    let ListedRecord { stored, shown } = record;
    let headers: Vec<String> = stored.headers.iter().map(header_line).collect();
    let mut fields = vec![
        ("copy", format!("{}-{}", stored.partition, stored.offset)),
        ("partition", stored.partition.to_string()),
        ("headers", headers.join("\n")),
    ];
    for (name, format_name, bytes, field) in [
        ("key", "key_as", &stored.key, &shown.key),
        ("value", "as", &stored.value, &shown.value),
    ] {
        if let (Some(bytes), Some(field)) = (bytes, field) {
            let (text, format) = editable(bytes, field);
            fields.extend([(name, text), (format_name, format.to_owned())]);
        }
    }
    if stored.value.is_none() {
        fields.push(("tombstone", "on".to_owned()));
    }
    let fields = fields.into_iter();
    fields
        .map(|(name, text)| (name.to_owned(), text))
        .collect_map()
}

pub(crate) fn uses_schema(form: &Form) -> bool {
    param(form, "key_as") == SCHEMA || param(form, "as") == SCHEMA
}

/// Converts a submitted form to a record. `with_schema` encodes compact JSON like the original record, and `auto` encodes the format Auto.
pub(crate) fn parse(
    form: &Form,
    with_schema: impl Fn(Field, &str) -> Result<Vec<u8>, String>,
    auto: impl Fn(Field, &str) -> Result<Vec<u8>, String>,
) -> Result<OwnedRecord, String> {
    let encode = |field: Field, name: &str, format_name: &str| {
        // Browsers submit line ends as CR LF.
        let input = text(form, name).replace("\r\n", "\n");
        let bytes = match param(form, format_name) {
            "" | "auto" => auto(field, &input),
            SCHEMA => Format::Json
                .encode(&input)
                .and_then(|_| with_schema(field, &laid_out(&input, false))),
            other => other
                .parse::<Format>()
                .and_then(|format| format.encode(&input)),
        };
        bytes.map_err(|error| format!("{name}: {error}"))
    };
    let has_key = !text(form, "key").is_empty() || param(form, "key_as") == Format::Text.name();
    let value = match (form.contains_key("tombstone"), param(form, "value")) {
        (false, _) => Some(encode(Field::Value, "value", "as")?),
        (true, "") => None,
        (true, _) => {
            return Err(
                "a tombstone has no value: clear the value or the Tombstone box".to_owned(),
            );
        }
    };
    let lines = text(form, "headers").lines();
    let headers = lines
        .filter(|line| !line.trim().is_empty())
        .map(parse_header);
    Ok(OwnedRecord {
        key: has_key
            .then(|| encode(Field::Key, "key", "key_as"))
            .transpose()?,
        value,
        headers: headers.collect::<Result<_, _>>()?,
        timestamp: None,
        partition: number(form, "partition")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::record::StoredRecord;

    fn submit(form: &Form) -> Result<OwnedRecord, String> {
        let mut form = form.clone();
        for text in form.values_mut() {
            *text = text.replace("\r\n", "\n").replace(['\r', '\n'], "\r\n");
        }
        parse(
            &form,
            |_, _| Err("no schema".to_owned()),
            |_, text| Ok(text.into()),
        )
    }

    #[test]
    fn an_unedited_copy_is_identical() {
        let samples: [Option<&[u8]>; 9] = [
            None,
            Some(b""),
            Some(b" text\nmore "),
            Some(b"a\r\nb"),
            Some(b"{ \"a\": 1.10 }"),
            Some(&[0, 0, 0, 0, 0, 0, 0, 7]),
            Some(&[0xab; 16]),
            Some(&[0xff, 0, 1]),
            Some(b"x=y"),
        ];
        for sample in samples {
            let bytes = sample.map(<[u8]>::to_vec);
            let names = ["h", " h", "a=b", "{"];
            let stored = StoredRecord {
                key: bytes.clone(),
                value: bytes.clone(),
                headers: names
                    .map(|name| (name.as_bytes().to_vec(), bytes.clone()))
                    .to_vec(),
                ..StoredRecord::example(3, 0, 0)
            };
            let copy = submit(&copy_of(&ListedRecord::plain(stored.clone()))).unwrap();
            assert_eq!((copy.key, copy.value), (stored.key, stored.value));
            assert_eq!((copy.headers, copy.partition), (stored.headers, Some(3)));
        }
    }

    #[test]
    fn invalid_fields_are_named() {
        let table = [
            ("partition", "x", "not a number"),
            ("headers", "x", "expected name=value"),
            ("as", "long", "value: expected a 64-bit integer"),
            ("as", SCHEMA, "value: invalid JSON"),
            ("tombstone", "on", "a tombstone has no value"),
        ];
        for (name, text, expected) in table {
            let fields = [("value", "v"), (name, text)];
            let form = Form::from(fields.map(|(name, text)| (name.to_owned(), text.to_owned())));
            let error = submit(&form).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
