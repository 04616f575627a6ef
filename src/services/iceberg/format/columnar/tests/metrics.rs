//! Iceberg's metrics and Parquet's statistics.

use super::*;

fn assert_bounds(kind: Type, values: &[Value<'static>], expected: Option<(&[u8], &[u8])>) {
    let schema = columns(&[kind]);
    let mut rows: Vec<_> = values.iter().map(|value| vec![value.clone()]).collect();
    for row_group_bytes in [1, 1, usize::MAX, usize::MAX] {
        rows.reverse();
        let (_, metrics) = write(&schema, &rows, row_group_bytes);
        let lower = metrics.lower_bounds.get(&1).map(Vec::as_slice);
        let upper = metrics.upper_bounds.get(&1).map(Vec::as_slice);
        assert_eq!((lower, upper), expected.unzip(), "{values:?}");
    }
}

#[test]
fn truncated_upper_bounds_are_rounded_up() {
    let stem = "€".repeat(14);
    for (end, upper) in [
        ("ab", "ac"),
        ("a\x7f", "a\u{80}"),
        ("a\u{d7ff}", "a\u{e000}"),
        ("a\u{10ffff}", "b"),
    ] {
        let (lower, upper) = (format!("{stem}{end}"), format!("{stem}{upper}"));
        let long = bytes(lower.repeat(20));
        let (lower, upper) = (lower.as_bytes(), upper.as_bytes());
        assert_bounds(Type::String, &[bytes(lower)], Some((lower, lower)));
        assert_bounds(Type::String, &[bytes(lower), long], Some((lower, upper)));
    }
    assert_bounds(Type::String, &[bytes("\u{10ffff}".repeat(17))], None);
    let mut value = [0xff; 17];
    assert_bounds(Type::Binary, &[bytes(value)], None);
    value[1] = 3;
    assert_bounds(
        Type::Binary,
        &[bytes(value), bytes("")],
        Some((&[], &[0xff, 4])),
    );
    assert_bounds(Type::Fixed(17), &[bytes(value)], Some((&value, &value)));
}

#[test]
fn numbers_are_ordered_by_value() {
    assert_bounds(
        Type::Int,
        &[256, -1, 2].map(Value::Int),
        Some((&[0xff; 4], &[0, 1, 0, 0])),
    );
    assert_bounds(
        Type::Timestamp,
        &[0, -1].map(Value::Long),
        Some((&[0xff; 8], &[0; 8])),
    );
    assert_bounds(
        Type::Float,
        &[f32::NAN, 0.0, -0.0, -f32::NAN].map(Value::Float),
        Some((&[0, 0, 0, 0x80], &[0; 4])),
    );
    assert_bounds(Type::Double, &[Value::Double(f64::NAN), Value::Null], None);
    for precision in [9, 18, 19, 38] {
        assert_bounds(
            Type::Decimal {
                precision,
                scale: 2,
            },
            &[-1, 128, -128, 0].map(Value::Decimal),
            Some((&[0x80], &[0, 0x80])),
        );
    }
}

#[test]
fn counts_cover_all_row_groups() {
    let rows = [
        Value::Float(0.0),
        Value::Null,
        Value::Float(f32::NAN),
        Value::Null,
    ];
    let (file, metrics) = write(&columns(&[Type::Float]), &rows.map(|value| vec![value]), 1);
    assert_eq!((metrics.record_count, metrics.value_counts[&1]), (4, 4));
    assert_eq!(
        (metrics.null_value_counts[&1], metrics.nan_value_counts[&1]),
        (2, 1)
    );
    assert_eq!(
        (metrics.split_offsets[0], metrics.split_offsets.len()),
        (4, 4)
    );
    let footer = footer(&file);
    let statistics = footer.row_group(0).column(0).statistics().unwrap();
    assert_eq!(statistics.min_bytes_opt().unwrap(), [0, 0, 0, 0x80]);
}

#[test]
fn only_the_first_columns_outside_lists_have_metrics() {
    let mut kinds = vec![Type::Int; 150];
    kinds[0] = Type::List(Field::optional(200, "element", Type::Int).into());
    let (_, metrics) = write(&columns(&kinds), &[vec![Value::Null; 150]], 1);
    assert!(metrics.value_counts.into_keys().eq(2..=101));
}

#[test]
fn position_deletes_have_full_bounds() {
    let path = "s3://bucket/".repeat(50);
    let (_, metrics) = write(
        &crate::columnar::position_delete_schema(),
        &[vec![bytes(&path), Value::Long(7)]],
        1,
    );
    assert_eq!(metrics.lower_bounds, metrics.upper_bounds);
    assert_eq!(metrics.upper_bounds[&2147483546], path.as_bytes());
    assert_eq!(metrics.upper_bounds[&2147483545], 7_i64.to_le_bytes());
}
