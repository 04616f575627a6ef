//! The identity of keys across schema changes.

use super::*;

fn embedded(name: &str, mut field: Json, value: Json) -> Vec<u8> {
    field["field"] = json!("id");
    let key = json!({"schema": {"type": "struct", "name": name, "fields": [field]}, "payload": {"id": value}});
    let decoded = KeyDecoder::new(&base_schema()).decode(key.to_string().as_bytes());
    decoded.unwrap().unwrap().identity
}

#[test]
fn a_database_key_survives_a_change_of_its_type() {
    let decimal = json!({"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "1"}});
    for (field, value) in [
        (json!({"type": "int32", "default": 0}), json!(10)),
        (json!({"type": "int64"}), json!(10)),
        (json!({"type": "string"}), json!("10")),
        (decimal, json!("ZA==")),
    ] {
        // These bytes must be the same in all releases.
        assert_eq!(
            embedded("a.b.c.Key", field, value),
            b"r\x09\0\0\0a.b.c.Key{b\x02\0\0\x0010}"
        );
    }
}

#[test]
fn a_renamed_column_does_not_join_different_composite_keys() {
    let key = |name: &str, payload: Json| {
        let fields = json!([{"field": name, "type": "int32"}, {"field": "b", "type": "int32"}]);
        let key = json!({"schema": {"type": "struct", "name": "a.b.c.Key", "fields": fields}, "payload": payload});
        let decoded = KeyDecoder::new(&base_schema()).decode(key.to_string().as_bytes());
        decoded.unwrap().unwrap().identity
    };
    assert_ne!(
        key("a", json!({"a": 2, "b": 1})),
        key("z", json!({"z": 1, "b": 2}))
    );
}

#[test]
fn times_keep_their_full_precision() {
    let key = |unit: &str, time: i64| {
        let field = json!({"type": "int64", "name": format!("io.debezium.time.{unit}Timestamp")});
        embedded("a.b.c.Key", field, json!(time))
    };
    assert_eq!(key("", 1), key("Nano", 1_000_000));
    assert_ne!(key("Nano", 1), key("Nano", 2));
}

#[test]
fn registered_keys_match_by_record_and_field_names() {
    let mut table = Table::new(Mode::Upsert);
    table.settings.has_key_subject = true;
    let mut key = |name, fields: &[(&str, Json)], value| {
        let id = table.register(Format::Avro, avro(name, fields));
        let key = table.encode(id, value);
        table.convert(&Record {
            key: Some(&key),
            value: None,
            ..record(b"")
        });
        let (mut decoder, id) = (KeyDecoder::new(&table.schema), SchemaId::Id(id));
        assert_eq!(decoder.decode(&key), Err(id));
        decoder.add_schema(id, table.lookup(id));
        decoder.decode(&key).unwrap().unwrap().identity
    };
    let old = [("a", json!("int")), ("b", json!("int"))];
    let new = [
        ("c", json!(["null", "int"])),
        ("b", json!("long")),
        ("a", json!("int")),
    ];
    let first = key("Order", &old, json!({"a": 1, "b": 2}));
    assert_eq!(
        first,
        key("Order", &new, json!({"a": 1, "b": 2, "c": null}))
    );
    assert_ne!(
        first,
        key("Order", &new, json!({"a": 2, "b": 1, "c": null}))
    );
    assert_ne!(first, key("Customer", &old, json!({"a": 1, "b": 2})));
}

#[test]
fn other_keys_distinguish_numbers_from_text() {
    assert_ne!(
        embedded("acme.Key", json!({"type": "int32"}), json!(1)),
        embedded("acme.Key", json!({"type": "string"}), json!("1"))
    );
    let layout = |key: Json| KeyDecoder::new(&base_schema()).layout(key.to_string().as_bytes());
    assert_ne!(layout(json!({"id": 1})), layout(json!({"id": "1"})));
    let typed = |kind: &str| {
        layout(
            json!({"schema": {"type": "struct", "fields": [{"field": "id", "type": kind}]}, "payload": {}}),
        )
    };
    assert_eq!(typed("int32"), typed("int64"));
    assert_ne!(typed("int32"), typed("string"));
}

#[test]
fn only_the_key_of_the_same_database_table_is_decoded_without_a_subject() {
    for (name, id, is_new, is_decoded) in [
        ("a.b.c.Key", 1, true, true),
        ("a.b.other.Key", 1, true, false),
        // This key has eight bytes, like a plain long.
        ("a.b.c.Key", 10_000, true, false),
        ("a.b.c.Key", 1, false, false),
    ] {
        let mut table = Table::new(Mode::Upsert);
        let mut encode = |name: &str, kind: &str| {
            let schema = table.register(Format::Avro, avro(name, &[("id", json!(kind))]));
            table.encode(schema, json!({"id": id}))
        };
        let [old, widened] =
            ["int", "long"].map(|kind| (encode(name, kind), encode("a.b.c.Value", kind)));
        if !is_new {
            table.put(&old.1);
        }
        // An existing table keeps its shape until the widening changes it anyway.
        for ((key, value), expected) in [(old, is_decoded), (widened, is_decoded || !is_new)] {
            let row = table.convert(&Record {
                key: Some(&key),
                ..record(&value)
            });
            assert_eq!(decodes_key_ids(&table.schema), expected);
            assert_eq!(row["kafka_decoded_key"].is_object(), expected);
        }
    }
}
