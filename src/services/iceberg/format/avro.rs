//! The Avro that manifests need: container files whose fields are identified by `field-id`.

mod container;
mod decode;
mod encode;

pub(crate) use container::{FileWriter, read_file};
pub(crate) use decode::{Node, Record};
pub(crate) use encode::{record_schema, safe_name, write_datum};

fn invalid(reason: &str) -> crate::FormatError {
    crate::FormatError(reason.to_owned())
}
