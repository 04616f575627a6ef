//! Reads and writes the Parquet files of Iceberg tables, without I/O. See README.md.

mod assembly;
mod buffer;
mod cursor;
mod pages;
mod reader;
mod schema;
mod statistics;
#[cfg(test)]
mod tests;
mod writer;

pub use reader::{Reader, Rows, footer_bytes};
pub use schema::position_delete_schema;
pub use writer::Writer;

type Result<T> = std::result::Result<T, crate::FormatError>;

const MAGIC: &[u8; 4] = b"PAR1";
/// The length of the footer, and the magic number.
const TRAILER_BYTES: usize = 8;
