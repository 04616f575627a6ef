//! Estimates the memory of a schema from its text, so that the memory can be leased before the schema is parsed.

use crate::Format;

/// The memory of a parsed schema, including the structures that comparison and validation build on first use. It excludes references and
/// [patterns](crate::Schema::pattern_bytes).
pub fn parsed_bytes(format: Format, text: &str) -> usize {
    let count = |marks: &[u8]| text.bytes().filter(|byte| marks.contains(byte)).count();
    // The factors cover the heap that schemas with many small fields were measured to take.
    let structure = match format {
        Format::Avro => 150 * count(b"{[,"),
        Format::Json => 440 * count(b"{[,"),
        // A base64 descriptor has no punctuation.
        Format::Protobuf if !text.contains([';', '{']) => 80 * text.len(),
        Format::Protobuf => 1700 * count(b"{[<,;"),
    };
    (4 << 10) + 4 * text.len() + structure
}

/// The most memory that is in use while a schema of this parsed size is parsed, checked and printed.
pub fn peak_bytes(parsed_bytes: usize) -> usize {
    2 * parsed_bytes
}
