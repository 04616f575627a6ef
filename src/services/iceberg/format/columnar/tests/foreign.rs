//! Files from the `parquet` crate's own writer, with layouts and encodings that we do not write.

use parquet::basic::{Compression, Encoding};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::data_type::Int64Type;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::properties::{WriterProperties, WriterVersion};
use parquet::file::writer::{SerializedFileWriter, SerializedPageWriter, TrackedWrite};
use parquet::schema::parser::parse_message_type;

use super::*;
use crate::columnar::cursor::{Conversion, Cursor};

/// One column with the values -1 and 2000.
fn file(field: &str, definitions: &[i16], repetitions: Option<&[i16]>) -> Bytes {
    let schema = parse_message_type(&format!("message m {{ {field} }}")).unwrap();
    let properties = WriterProperties::builder()
        .set_writer_version(WriterVersion::PARQUET_2_0)
        .set_dictionary_enabled(false)
        .set_compression(Compression::SNAPPY)
        .build();
    let mut writer =
        SerializedFileWriter::new(Vec::new(), schema.into(), properties.into()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    let mut column = group.next_column().unwrap().unwrap();
    column
        .typed::<Int64Type>()
        .write_batch(&[-1, 2000], Some(definitions), repetitions)
        .unwrap();
    column.close().unwrap();
    group.close().unwrap();
    writer.into_inner().unwrap().into()
}

#[test]
fn missing_ids_and_incompatible_types_are_errors() {
    let nested = Type::Struct(vec![Field::optional(2, "b", Type::Long)]);
    for (field, kind, message) in [
        ("optional int64 c1;", Type::Long, "no field id"),
        (
            "required group a = 1 { optional int64 b; }",
            nested.clone(),
            "no field id",
        ),
        ("optional int64 a = 1;", nested, "incompatible"),
        ("optional int64 a = 1;", Type::Int, "incompatible"),
        (
            "optional int64 a (DECIMAL(12,2)) = 1;",
            Type::Decimal {
                precision: 12,
                scale: 3,
            },
            "incompatible",
        ),
    ] {
        let error = read(&file(field, &[1, 1], None), &columns(&[kind])).unwrap_err();
        assert!(error.0.contains(message), "{field}: {error}");
    }
}

#[test]
fn timestamps_are_converted_to_microseconds() {
    for (unit, times) in [("MILLIS", [-1000, 2_000_000]), ("NANOS", [-1, 2])] {
        let field = format!("optional int64 a (TIMESTAMP({unit},true)) = 1;");
        let found = read(&file(&field, &[1, 1], None), &columns(&[Type::Timestamptz]));
        assert_eq!(
            found.unwrap(),
            text(&times.map(|time| vec![Value::Long(time)]))
        );
    }
}

#[test]
fn lists_have_two_or_three_levels() {
    let schema = columns(&[Type::List(Field::required(2, "element", Type::Long).into())]);
    for entry in [
        "repeated int64 array = 2;",
        "repeated group bag { required int64 item = 2; }",
    ] {
        let field = format!("optional group a (LIST) = 1 {{ {entry} }}");
        let file = file(&field, &[0, 2, 2, 1], Some(&[0, 0, 1, 0]));
        assert_eq!(
            read(&file, &schema).unwrap(),
            ["[Null]", "[List([Long(-1), Long(2000)])]", "[List([])]"]
        );
    }
}

#[test]
fn an_empty_page_does_not_end_a_chunk() {
    let mut sink = TrackedWrite::new(Vec::new());
    for plain in [&[1_u8, 0, 0, 0][..], &[], &[], &[2, 0, 0, 0]] {
        let page = Page::DataPage {
            buf: Bytes::copy_from_slice(plain),
            num_values: plain.len() as u32 / 4,
            encoding: Encoding::PLAIN,
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        };
        SerializedPageWriter::new(&mut sink)
            .write_page(CompressedPage::new(page, plain.len()))
            .unwrap();
    }
    let schema = Schema::new(vec![Field::required(1, "a", Type::Int)]);
    let column = crate::columnar::schema::to_parquet(&schema)
        .unwrap()
        .column(0);
    let chunk = ColumnChunkMetaData::builder(column)
        .set_num_values(2)
        .set_total_compressed_size(sink.bytes_written() as i64)
        .build()
        .unwrap();
    let mut cursor = Cursor::new(&chunk, sink.into_inner().unwrap().into(), 2).unwrap();
    cursor.fill(2).unwrap();
    for number in [1, 2] {
        assert_eq!(cursor.take(Conversion::Unchanged), Some(Value::Int(number)));
    }
}
