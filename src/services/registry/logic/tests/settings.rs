//! Every setting and parameter takes effect or is rejected.

use super::*;

const REGISTER: &str = "POST /subjects/s/versions";

#[test]
fn unsupported_settings_are_rejected_by_name() {
    let mut registry = Registry::default();
    registry.expect(&[
        (
            "PUT /config",
            json!({"compatibility": "FULL", "normalise": true}),
            "'normalise'",
        ),
        (
            "PUT /config/s",
            json!({"aliasForDeks": "t"}),
            "'aliasForDeks'",
        ),
        ("PUT /config", json!({"alias": "t"}), "'alias'"),
        (
            "PUT /config",
            json!({"compatibilityPolicy": "LENIENT"}),
            "'compatibilityPolicy'",
        ),
        (
            "PUT /mode",
            json!({"mode": "IMPORT", "force": true}),
            "'force'",
        ),
        (
            REGISTER,
            json!({"schema": "\"int\"", "propagateSchemaTags": true}),
            "'propagateSchemaTags'",
        ),
        (
            REGISTER,
            json!({"schema": "\"int\"", "ruleset": {"domainRules": []}}),
            "'ruleset'",
        ),
        ("GET /schemas/ids/1?findTags=PII", NONE, "'findTags'"),
    ]);
    assert_eq!(registry.log, []);
    registry.expect(&[(
        REGISTER,
        json!({"schema": "\"int\"", "schemaTagsToAdd": [], "ts": 1}),
        r#""id":1"#,
    )]);
}

#[test]
fn harmless_fields_beside_a_setting_are_ignored() {
    Registry::default().expect(&[
        (
            "PUT /config/s",
            json!({"compatibility": "FULL", "subject": "s", "id": 1}),
            r#"{"compatibility":"FULL"}"#,
        ),
        ("PUT /config/s", json!({"level": "NONE"}), "'level'"),
        (
            "PUT /config/s",
            json!({"normalize": true, "default_rule_set": {}}),
            "'default_rule_set'",
        ),
        (
            "PUT /mode/s",
            json!({"mode": "READONLY", "subject": "s", "force": false}),
            r#"{"mode":"READONLY"}"#,
        ),
    ]);
}

#[test]
fn every_setting_is_stored_and_null_unsets_it() {
    let mut config = json!({
        "alias": "t", "normalize": true, "validateFields": true, "validateNewSchemas": false, "validateRules": false,
        "compatibilityLevel": "FULL", "compatibilityPolicy": "STRICT", "compatibilityGroup": "major",
        "defaultMetadata": {}, "overrideMetadata": {}, "defaultRuleSet": {}, "overrideRuleSet": {},
    });
    let mut registry = Registry::default();
    registry.call("PUT /config/s", &config).unwrap();
    let stored = registry.call("GET /config/s", &NONE).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&stored).unwrap(), config);
    config
        .as_object_mut()
        .unwrap()
        .values_mut()
        .for_each(|value| *value = NONE);
    config["compatibility"] = NONE;
    registry.expect(&[
        ("PUT /config/s", config, "{}"),
        (
            "GET /config/s",
            NONE,
            r#"{"compatibilityLevel":"BACKWARD"}"#,
        ),
    ]);
}

#[test]
fn validate_new_schemas_relaxes_only_avro_names_and_defaults() {
    for (body, expected) in [
        (avro(r#"{"name":"a-b","type":"int"}"#), r#""id":1"#),
        (
            avro(r#"{"name":"a","type":{"type":"fixed","name":"my-shop.F","size":1}}"#),
            r#""id":1"#,
        ),
        (
            avro(r#"{"name":"a","type":"string","default":null}"#),
            r#""id":1"#,
        ),
        (json!({"schema": "int"}), "42201"),
        (
            json!({"schemaType": "PROTOBUF", "schema": "message M { optional X x = 1; }"}),
            "42201",
        ),
    ] {
        Registry::default().expect(&[
            (REGISTER, body.clone(), "42201"),
            ("PUT /config", json!({"validateNewSchemas": false}), "false"),
            (REGISTER, body, expected),
        ]);
    }
}

#[test]
fn validate_fields_protects_reserved_names() {
    for (format, template, invalid) in [
        (
            "AVRO",
            r#"{"type":"record","name":"R","fields":[{"name":"@","type":"int"}]}"#,
            "-",
        ),
        ("JSON", r#"{"properties":{"@":{}}}"#, "$$a"),
        (
            "PROTOBUF",
            "message M { optional bool @ = 1; }",
            "x = 1; optional bool y",
        ),
    ] {
        let body = |field: &str, reserved: Option<&str>| {
            let metadata =
                reserved.map(|names| json!({"properties": {"confluent:reserved": names}}));
            json!({"schemaType": format, "schema": template.replace('@', field), "metadata": metadata})
        };
        Registry::default().expect(&[
            (
                "PUT /config",
                json!({"validateFields": true, "compatibility": "NONE"}),
                "true",
            ),
            (REGISTER, body("a", Some("a")), "FIELD_CONFLICTS"),
            (REGISTER, body("a", Some("b, c")), r#""id":1"#),
            (
                "POST /compatibility/subjects/s/versions/1",
                body("c", None),
                "false",
            ),
            (REGISTER, body("a", Some("b")), "RESERVED_FIELD_REMOVED"),
            (REGISTER, body("a", Some("b")), "reserved field c removed"),
            (
                REGISTER,
                body("c", None),
                "conflicts with the reserved field c.",
            ),
            (REGISTER, body(invalid, None), "42201"),
            ("PUT /config/s", json!({"validateFields": false}), "false"),
            (REGISTER, body("c", None), r#""id":2"#),
        ]);
    }
}

#[test]
fn the_version_property_follows_the_version() {
    let numbered = |number: &str| json!({"schema": "\"int\"", "metadata": {"properties": {"confluent:version": number}}});
    Registry::default().expect(&[
        (REGISTER, numbered("0"), r#":version":"1""#),
        (REGISTER, numbered("0"), r#""id":1"#),
        (REGISTER, numbered("2"), r#""id":2"#),
        (REGISTER, numbered("2"), r#""id":2"#),
        (REGISTER, primitive("long"), r#":version":"3""#),
        (REGISTER, primitive("int"), r#""id":2"#),
    ]);
}

#[test]
fn a_default_that_normalization_drops_does_not_make_a_field_compatible() {
    let added = || avro(r#"{"name":"a","type":["null","string"],"default":"x"}"#);
    Registry::default().expect(&[
        (REGISTER, avro(""), r#""id":1"#),
        ("POST /subjects/s/versions?normalize=true", added(), "40901"),
        (REGISTER, added(), r#""id":2"#),
    ]);
}

#[test]
fn parameters_and_contexts_select_the_results() {
    let referrer = json!({"schema": r#"["Trip"]"#, "references": [{"name": "Trip", "subject": "t", "version": 1}]});
    Registry::default().expect(&[
        (REGISTER, primitive("int"), r#""id":1"#),
        (REGISTER, primitive("long"), r#""id":2"#),
        ("POST /subjects/:.c:t/versions", avro(""), r#""id":1"#),
        ("GET /subjects?limit=0", NONE, r#"[":.c:t","s"]"#),
        ("GET /contexts/:.:/subjects", NONE, r#"["s"]"#),
        (
            "GET /contexts/.c/subjects?subjectPrefix=:*:s",
            NONE,
            r#"["s"]"#,
        ),
        ("GET /contexts?contextPrefix=.c", NONE, r#"[".c"]"#),
        ("POST /subjects/:.__GLOBAL:t/versions", avro(""), "42208"),
        (
            "POST /subjects/:.c:r/versions?format=resolved",
            referrer,
            "fields",
        ),
        (
            "GET /subjects/:.c:r/versions/1?referenceFormat=qualified",
            NONE,
            r#""subject":":.c:t""#,
        ),
        ("DELETE /subjects/s/versions/1", NONE, "1"),
        (
            "GET /subjects/s/versions?deletedAsNegative=true",
            NONE,
            "[-1,2]",
        ),
        ("PUT /config/nick", json!({"alias": "s"}), "alias"),
        (
            "GET /schemas?subjectPrefix=n&aliases=true",
            NONE,
            r#""aliases":["nick"]"#,
        ),
        ("PUT /mode/:.c:t", json!({"mode": "READONLY"}), "READONLY"),
        ("PUT /mode/s", json!({"mode": "READONLY"}), "READONLY"),
        ("DELETE /mode/:.c:?recursive=true", NONE, "{}"),
        ("GET /mode/:.c:t", NONE, "40409"),
        ("GET /mode/s", NONE, "READONLY"),
    ]);
}

#[test]
fn an_invalid_value_is_rejected_with_the_name_of_its_setting() {
    for (name, value) in [
        ("validateFields", json!("yes")),
        ("alias", json!(1)),
        ("defaultMetadata", json!(true)),
    ] {
        let mut body = json!({"normalize": true});
        body[name] = value;
        let error = Registry::default()
            .call("PUT /config/s", &body)
            .unwrap_err();
        assert!(
            error.code == 400 && error.message.contains(name),
            "{error:?}"
        );
    }
}

#[test]
fn a_config_update_returns_the_stored_settings() {
    Registry::default().expect(&[
        ("PUT /config", json!({}), "{}"),
        ("PUT /config", json!({"compatibility": "FULL"}), "FULL"),
        ("PUT /config", json!({}), r#"{"compatibility":"FULL"}"#),
        ("PUT /config/s", json!({}), "{}"),
    ]);
}

#[test]
fn an_empty_lookup_finds_nothing() {
    Registry::default().expect(&[
        ("POST /subjects/s", json!({}), "40401"),
        (REGISTER, json!({"schema": "\"int\""}), r#""id":1"#),
        ("POST /subjects/s", json!({}), "40403"),
        ("POST /subjects/s", json!({"schema": " "}), "40403"),
        (REGISTER, json!({"schema": ""}), "42201"),
    ]);
}
