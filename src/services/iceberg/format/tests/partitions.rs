//! Transforms and the evolution of partition specs.

use super::*;

#[test]
fn buckets_match_the_examples_of_the_specification() {
    for (kind, value, hash) in [
        (Type::Int, Value::Int(34), 2017239379),
        (Type::Long, Value::Long(34), 2017239379),
        (
            Type::Decimal {
                precision: 4,
                scale: 2,
            },
            Value::Decimal(1420),
            -500754589,
        ),
        (Type::String, Value::Bytes(b"iceberg".into()), 1210000089),
    ] {
        assert_eq!(
            Transform::Bucket(i32::MAX as u32).apply(&kind, &value),
            Some(Datum::Int(hash & i32::MAX))
        );
    }
}

#[test]
fn months_and_years_follow_the_calendar() {
    let mut first = -146_097;
    for year in 1570..2470 {
        let leap = i32::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0));
        for (month, days) in (0..).zip([31, 28 + leap, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]) {
            for day in [first, first + days - 1].map(Value::Int) {
                assert_eq!(
                    Transform::Year.apply(&Type::Date, &day),
                    Some(Datum::Int(year - 1970))
                );
                assert_eq!(
                    Transform::Month.apply(&Type::Date, &day),
                    Some(Datum::Int((year - 1970) * 12 + month))
                );
            }
            first += days;
        }
    }
}

#[test]
fn nested_columns_are_partition_sources() {
    let table = table_of(&[(
        "a",
        Type::Struct(vec![Field::optional(0, "b", Type::Timestamp)]),
    )]);
    let table = partitioned(&table, &[("a.b", "hour")]);
    let partitioner = Partitioner::new(table.spec().unwrap(), table.schema().unwrap()).unwrap();
    assert_eq!(
        partitioner.partition(&[Value::Struct(vec![Value::Long(-1)])]),
        [Some(Datum::Int(-1))]
    );
    assert_eq!(partitioner.partition(&[Value::Null]), [None]);
}

#[test]
fn specs_and_fields_are_reused_and_names_avoid_columns() {
    let table = table_of(&[
        ("at", Type::Date),
        ("kafka_at_day", Type::Fixed(3)),
        (
            "n",
            Type::Decimal {
                precision: 2,
                scale: 0,
            },
        ),
    ]);
    let table = partitioned(&table, &[("at", "day")]);
    let (commit, messages) = table.change_spec(&terms(&[
        ("at", "hour"),
        ("at", "day"),
        ("at", "year"),
        ("x", "day"),
        ("kafka_at_day", "identity"),
        ("n", "bucket[0]"),
        ("n", "truncate[1000]"),
    ]));
    assert_eq!((commit, messages.len()), (None, 6));
    let table = partitioned(&table, &[("n", "identity"), ("at", "day")]);
    let fields: Vec<_> = table
        .spec()
        .unwrap()
        .fields
        .iter()
        .map(|field| (field.field_id, field.name.as_str()))
        .collect();
    assert_eq!(fields, [(1001, "n"), (1000, "kafka_at_day_2")]);
    assert_eq!(
        table.change_spec(&[]).0.unwrap().updates,
        [Update::SetDefaultSpec { spec_id: 0 }]
    );
}

#[test]
fn overflowing_and_long_partition_values_are_rejected() {
    let table = table_of(&[("n", Type::Int), ("s", Type::String)]);
    let table = partitioned(&table, &[("n", "truncate[10]"), ("s", "identity")]);
    let partitioner = Partitioner::new(table.spec().unwrap(), table.schema().unwrap()).unwrap();
    for (number, length, is_valid) in [
        (i32::MIN + 8, 4096, true),
        (i32::MIN + 7, 0, false),
        (0, 4097, false),
    ] {
        let row = [Value::Int(number), Value::Bytes(vec![b'x'; length].into())];
        let partition = partitioner.partition(&row);
        assert_eq!(partitioner.check(&row, &partition).is_ok(), is_valid);
    }
}

#[test]
fn new_columns_avoid_the_names_of_partition_fields() {
    let table = table_of(&[("at", Type::Date)]);
    let table = partitioned(&table, &[("at", "identity"), ("at", "year")]);
    let mut schema = table.schema().unwrap().clone();
    schema
        .fields
        .push(Field::optional(2, "kafka_at_year", Type::Int));
    let commit = table.change_schema(schema);
    let Update::AddSchema { schema, .. } = &commit.updates[0] else {
        panic!("no schema was added");
    };
    assert!(schema.field("at").is_some() && schema.field("kafka_at_year_2").is_some());
}
