//! Tests of whole files.

mod foreign;
mod generated;
mod metrics;

use bytes::Bytes;
use parquet::basic::ColumnOrder;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};

use crate::columnar::{Reader, Result, Rows, Writer, footer_bytes};
use crate::{Field, Metrics, Schema, Type, Value};

type Row = Vec<Value<'static>>;

fn bytes(value: impl AsRef<[u8]>) -> Value<'static> {
    Value::Bytes(value.as_ref().to_vec().into())
}

/// Optional columns with ids from 1.
fn columns(kinds: &[Type]) -> Schema {
    Schema::new(
        (1..)
            .zip(kinds)
            .map(|(id, kind)| Field::optional(id, &format!("c{id}"), kind.clone()))
            .collect(),
    )
}

fn write(schema: &Schema, rows: &[Row], row_group_bytes: usize) -> (Bytes, Metrics) {
    let mut writer = Writer::new(schema, row_group_bytes).unwrap();
    rows.iter().for_each(|row| writer.push(row).unwrap());
    writer.finish().unwrap()
}

fn open(file: &Bytes, schema: &Schema) -> Result<Vec<Rows>> {
    let tail = file.slice(file.len().saturating_sub(footer_bytes(file)?)..);
    let reader = Reader::new(tail, schema)?;
    let clamp = |offset| file.len().min(offset as usize);
    let open_group = |group| {
        let data = reader
            .ranges(group)
            .into_iter()
            .map(|range| file.slice(clamp(range.start)..clamp(range.end)));
        reader.open(group, data.collect())
    };
    (0..reader.row_groups()).map(open_group).collect()
}

/// Rows are compared as text, in which NaN equals itself and zero has a sign.
fn read(file: &Bytes, schema: &Schema) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for mut rows in open(file, schema)? {
        while rows.next_batch(&mut |row| found.push(format!("{row:?}")))? {}
    }
    Ok(found)
}

fn text(rows: &[Row]) -> Vec<String> {
    rows.iter().map(|row| format!("{row:?}")).collect()
}

fn footer(file: &Bytes) -> ParquetMetaData {
    let start = file.len() - footer_bytes(file).unwrap();
    ParquetMetaDataReader::decode_metadata(&file[start..]).unwrap()
}

fn sample(count: usize, distinct: usize) -> (Schema, Vec<Row>) {
    let list = Type::List(Field::required(9, "element", Type::String).into());
    let row = |n: usize| {
        vec![
            bytes(n.to_string()),
            Value::List(vec![bytes((n % distinct).to_string()); n % 11]),
            Value::Boolean(n.is_multiple_of(3)),
            Value::Double(n as f64),
            if n < 9 { bytes("early") } else { Value::Null },
        ]
    };
    (
        columns(&[
            Type::String,
            list,
            Type::Boolean,
            Type::Double,
            Type::String,
        ]),
        (0..count).map(row).collect(),
    )
}

#[test]
fn chunks_span_pages_and_only_repeated_values_get_a_dictionary() {
    let (schema, rows) = sample(21_000, 700);
    let (file, _) = write(&schema, &rows, usize::MAX);
    assert!(read(&file, &schema).unwrap() == text(&rows));
    let footer = footer(&file);
    let has_dictionary = |column| {
        footer
            .row_group(0)
            .column(column)
            .dictionary_page_offset()
            .is_some()
    };
    assert_eq!([0, 1, 4].map(has_dictionary), [false, true, true]);
    assert!(matches!(
        footer.file_metadata().column_order(3),
        ColumnOrder::TYPE_DEFINED_ORDER(_)
    ));
    let mut projection = schema;
    projection.fields.remove(2);
    projection.fields.reverse();
    assert_eq!(Reader::new(file, &projection).unwrap().ranges(0).len(), 2);
}

#[test]
fn large_rows_are_accounted_for_and_read_in_small_batches() {
    let schema = columns(&[Type::Binary]);
    let mut writer = Writer::new(&schema, 3_000_000).unwrap();
    assert!(writer.memory_bytes() < 1024);
    for count in 0..5 {
        assert!(writer.memory_bytes() > count * 600_000);
        writer.push(&[bytes(vec![1; 600_000])]).unwrap();
    }
    assert!(writer.memory_bytes() < 10_000 && writer.file_bytes() > 100);
    let mut groups = open(&writer.finish().unwrap().0, &schema).unwrap();
    let mut count = 0;
    assert!(groups[0].next_batch(&mut |_| count += 1).unwrap());
    assert_eq!(count, 2);
}

#[test]
fn a_rejected_row_leaves_the_writer_unchanged() {
    let (schema, rows) = sample(1, 1);
    let mut writer = Writer::new(&schema, 1000).unwrap();
    for invalid in [Value::Int(1), Value::List(vec![bytes("a"), Value::Null])] {
        let mut row = rows[0].clone();
        row[1] = invalid;
        assert!(writer.push(&row).unwrap_err().0.contains("`c2`"));
    }
    assert!(writer.push(&[]).is_err());
    writer.push(&rows[0]).unwrap();
    assert_eq!(
        read(&writer.finish().unwrap().0, &schema).unwrap(),
        text(&rows)
    );
    assert!(Writer::new(&columns(&[Type::Struct(Vec::new())]), 1).is_err());
}

#[test]
fn damage_never_panics_or_changes_a_value_in_a_page() {
    let (schema, rows) = sample(10, 2);
    let (file, _) = write(&schema, &rows, usize::MAX);
    let footer_start = file.len() - footer_bytes(&file).unwrap();
    for offset in 0..file.len() {
        assert!(read(&file.slice(..offset), &schema).is_err());
        for mask in [1, 0x10, 0x80, 0xff] {
            let mut damaged = file.to_vec();
            damaged[offset] ^= mask;
            if let Ok(found) = read(&damaged.into(), &schema)
                && offset < footer_start
            {
                assert_eq!(found, text(&rows), "byte {offset}, mask {mask}");
            }
        }
    }
}

#[test]
fn all_types_are_send() {
    fn check<T: Send>() {}
    check::<(Writer, Reader, &Reader, Rows)>();
}

#[test]
fn added_columns_cannot_expand_a_row_without_limit() {
    let schema = |width: i32| {
        let fields = (3..3 + width).map(|id| Field::optional(id, &format!("f{id}"), Type::Int));
        let element = Field::optional(2, "element", Type::Struct(fields.collect()));
        columns(&[Type::List(Box::new(element))])
    };
    let (file, _) = write(&schema(1), &[vec![Value::List(vec![Value::Null; 2000])]], 1);
    assert!(read(&file, &schema(1001)).is_ok());
    assert!(
        read(&file, &schema(1002))
            .unwrap_err()
            .0
            .contains("too large")
    );
}
