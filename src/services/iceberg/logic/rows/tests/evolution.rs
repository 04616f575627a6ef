//! Schema changes by producers and by other engines.

use proptest::prelude::*;

use super::*;

#[test]
fn types_are_promoted_or_get_a_sibling() {
    let mut table = Table::new(Mode::Append);
    for (kind, value, expected) in [
        (json!("int"), json!(1), json!({"x": 1})),
        (json!("long"), json!(i64::MAX), json!({"x": i64::MAX})),
        (json!("double"), json!(0.5), json!({"x_double": 0.5})),
        (json!("float"), json!(1.5), json!({"x_double": 1.5})),
        (json!(["null", "int"]), json!(2), json!({"x": 2})),
        (avro("S", &[]), json!({}), json!({"x_struct": {}})),
        (
            json!(["int", avro("S", &[])]),
            json!({}),
            json!({"x_union": {"s": {}}}),
        ),
    ] {
        assert_eq!(
            table.write(Format::Avro, avro("R", &[("x", kind)]), json!({"x": value})),
            expected
        );
    }
}

#[test]
fn renamed_fields_keep_their_column_in_either_order() {
    let avro = |name, aliases: &[&str]| json!({"type": "record", "name": "R", "fields": [{"name": name, "type": "int", "aliases": aliases}]});
    for order in [[0, 1, 2], [1, 0, 2], [2, 1, 0]] {
        let versions = [("a", &[][..]), ("b", &["a"]), ("b", &[])];
        let expected = json!({versions[order[0]].0: 1});
        let mut tables = [Mode::Append; 2].map(Table::new);
        for (name, aliases) in order.map(|index| versions[index]) {
            assert_eq!(
                tables[0].write(Format::Avro, avro(name, aliases), json!({name: 1})),
                expected
            );
            let proto = format!("syntax = 'proto3'; message M {{ int32 {name} = 1; }}");
            assert_eq!(
                tables[1].write(Format::Protobuf, proto, json!({name: 1})),
                expected
            );
        }
    }
}

#[test]
fn colliding_names_keep_distinct_columns() {
    let mut table = Table::new(Mode::Append);
    let mut write = |names: &[&str]| {
        let properties: Json = names
            .iter()
            .map(|name| (*name, json!({"type": "string"})))
            .collect();
        table.write(
            Format::Json,
            json!({"properties": properties}),
            names.iter().map(|name| (*name, *name)).collect(),
        )
    };
    assert_eq!(
        write(&["E", "e", "kafka_offset", "1, é", ""]),
        json!({"e": "e", "e_2": "E", "kafka_offset_2": "kafka_offset", "_1___xe9": "1, é", "_": ""})
    );
    assert_eq!(write(&["E", "e_2"]), json!({"e_2": "E", "e_2_2": "e_2"}));
    assert_eq!(table.schema.field("_undeclared"), None);
}

#[test]
fn other_engines_may_change_columns() {
    let mut table = Table::new(Mode::Append);
    let schema = avro("R", &["a", "b", "c"].map(|name| (name, json!("int"))));
    let value = json!({"a": 1, "b": 2, "c": 3});
    table.write(Format::Avro, &schema, value.clone());
    let fields = &mut table.schema.fields;
    fields.retain(|field| !["c", KEY].contains(&field.name.as_str()));
    fields.reverse();
    fields[0].name = "renamed".to_owned();
    fields[1].doc = Some("A comment".to_owned());
    fields.insert(0, Field::optional(19, "foreign", Type::Uuid));
    assert_eq!(
        table.write(Format::Avro, &schema, value),
        json!({"a": 1, "renamed": 2, "c": 3})
    );
    assert!(
        Converter::new(
            &table.schema,
            Settings {
                mode: Mode::Upsert,
                ..table.settings
            }
        )
        .is_err()
    );
    table.schema.fields[0].required = true;
    assert!(Converter::new(&table.schema, table.settings).is_err());
}

#[test]
fn the_number_of_columns_is_limited() {
    let mut table = Table::new(Mode::Append);
    let mut write = |prefix, count| {
        let properties: Json = (0..count)
            .map(|index| (format!("{prefix}{index}"), json!({})))
            .collect();
        table.write(Format::Json, json!({"properties": properties}), json!({}))
    };
    assert_bad(write("a", 2001), "limit of 2000 fields");
    assert_eq!(write("a", 1300), json!({}));
    assert_bad(write("b", 1300), "limit of 2500 columns");
}

/// A record type and a value of it, in which every leaf contains the digits 77.
fn versions() -> impl Strategy<Value = (Json, Json)> {
    fn record(field: impl Strategy<Value = (Json, Json)>) -> impl Strategy<Value = (Json, Json)> {
        let name =
            || prop::sample::select(vec!["a", "A", "b", "a_2", "a_long", "_empty", "kafka_key"]);
        let fields =
            prop::collection::btree_map(name(), (field, prop::collection::vec(name(), 0..2)), 0..5);
        (fields.prop_map(Vec::from_iter).prop_shuffle(), any::<u64>().no_shrink()).prop_map(|(fields, unique)| {
            let declared: Json = fields.iter().map(|(name, ((kind, _), aliases))| json!({"name": name, "type": kind, "aliases": aliases})).collect();
            let value = fields.into_iter().map(|(name, ((_, value), _))| (name, value)).collect();
            (json!({"type": "record", "name": format!("R{unique}"), "fields": declared}), value)
        })
    }
    let numbers = prop::sample::select(vec![
        json!("int"),
        json!("long"),
        json!("float"),
        json!("double"),
        json!(["string", "int"]),
    ]);
    let texts = prop::sample::select(vec![json!("string"), json!("bytes")]);
    record(
        prop_oneof![(numbers, Just(json!(77))), (texts, Just(json!("77")))].prop_recursive(
            2,
            12,
            3,
            |inner| {
                prop_oneof![
                    record(inner.clone()),
                    inner.clone().prop_map(|(kind, value)| (
                        json!({"type": "array", "items": kind}),
                        json!([value])
                    )),
                    inner.prop_map(|(kind, value)| (
                        json!({"type": "map", "values": kind}),
                        json!({"k": value})
                    )),
                ]
            },
        ),
    )
}

proptest! {
    #[test]
    fn interleaved_versions_lose_no_value_and_stop_changing_the_table(versions in prop::collection::vec(versions(), 1..6)) {
        let mut table = Table::new(Mode::Append);
        let leaves = |json: &Json| json.to_string().matches("77").count();
        let is_stable = (0..6).any(|_| {
            let before = table.schema.clone();
            for (schema, value) in &versions {
                let row = table.write(Format::Avro, schema, value.clone());
                assert!(row.is_object() && leaves(&row) == leaves(value), "{row}");
            }
            before == table.schema
        });
        prop_assert!(is_stable);
    }
}
