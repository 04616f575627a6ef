//! The Avro that manifests need: container files whose fields are identified by `field-id`.

mod container;
mod record;
mod types;

pub(crate) use container::{FileWriter, read_file};
pub(crate) use record::{Node, Record};
pub(crate) use types::{record_schema, safe_name, write_datum};

fn invalid(reason: &str) -> crate::FormatError {
    crate::FormatError(reason.to_owned())
}
