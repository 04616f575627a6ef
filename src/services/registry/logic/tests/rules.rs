//! Rule sets, and their records in `_schemas`.

use md5::{Digest as _, Md5};

use super::*;
use crate::content::format_guid;

const REGISTER: &str = "POST /subjects/s/versions";
const LATEST: &str = "GET /subjects/s/versions/latest";

fn rules(names: &[&str]) -> Value {
    let rule = |name| json!({"name": name, "kind": "TRANSFORM", "mode": "WRITEREAD", "type": "ENCRYPT", "tags": ["A", "B"], "params": {"k": "1"}});
    json!({"domainRules": names.iter().map(rule).collect::<Vec<_>>()})
}

fn with_rules(name: &str, rules: Value) -> Value {
    let mut body = primitive(name);
    body["ruleSet"] = rules;
    body
}

fn served(registry: &mut Registry, request: &str) -> Value {
    serde_json::from_str::<Value>(&registry.call(request, &NONE).unwrap()).unwrap()["ruleSet"]
        .take()
}

/// The GUIDs of the schema `"int"` without rules, and with `rules(&["r"])`.
fn guids() -> [String; 2] {
    ["\"int\"", "\"int\"\x01rTRANSFORMWRITEREADENCRYPTABk1"]
        .map(|text| format_guid(Md5::digest(text).into()))
}

#[test]
fn rules_are_part_of_the_id_and_are_inherited_until_they_are_cleared() {
    let respelled = json!({"migrationRules": [], "domainRules": [{"name": "r", "doc": null, "type": "ENCRYPT", "tags": ["B", "A"], "params": {"k": 1}, "disabled": false}]});
    let mut registry = Registry::default();
    registry.expect(&[
        (REGISTER, primitive("int"), r#""id":1"#),
        (REGISTER, with_rules("int", json!({})), r#""id":1"#),
        (REGISTER, json!({"ruleSet": rules(&["r"])}), r#""id":2"#),
        (REGISTER, with_rules("int", respelled), r#""id":2"#),
        (
            "POST /subjects/s",
            with_rules("int", rules(&["x"])),
            "40403",
        ),
        (REGISTER, primitive("long"), r#""id":3"#),
        (REGISTER, primitive("long"), r#""version":3"#),
        ("POST /subjects/s", primitive("long"), r#""id":3"#),
        ("GET /schemas?ruleType=ENCRYPT&limit=1", NONE, r#""id":2"#),
        ("DELETE /subjects/s/versions/2", NONE, "2"),
    ]);
    let mut registry = compacted(&registry);
    for request in [
        LATEST,
        "GET /schemas/ids/2",
        &format!("GET /schemas/guids/{}", guids()[1]),
    ] {
        assert_eq!(served(&mut registry, request), rules(&["r"]), "{request}");
    }
    registry.expect(&[(REGISTER, with_rules("long", json!({})), r#""id":4"#)]);
    assert_eq!(served(&mut registry, LATEST), json!({}));
}

#[test]
fn configured_rules_surround_those_of_the_schema() {
    let mut registry = Registry::default();
    registry.expect(&[
        (REGISTER, primitive("int"), r#""id":1"#),
        (
            "PUT /config",
            json!({"defaultRuleSet": rules(&["a", "b"])}),
            "defaultRuleSet",
        ),
        (
            "PUT /config/s",
            json!({"overrideRuleSet": rules(&["z"])}),
            "overrideRuleSet",
        ),
        ("PUT /config/s", json!({"normalize": true}), "normalize"),
        (REGISTER, primitive("int"), r#""id":2"#),
        (REGISTER, primitive("int"), r#""version":2"#),
        (REGISTER, with_rules("int", rules(&["z", "a"])), r#""id":3"#),
    ]);
    assert_eq!(served(&mut registry, LATEST), rules(&["b", "a", "z"]));
}

#[test]
fn an_invalid_rule_set_is_rejected_with_the_name_of_its_field() {
    let rule = |field: &str, value: Value| {
        let mut rules = rules(&["r"]);
        rules["domainRules"][0][field] = value;
        rules
    };
    for (rules, expected, is_readable) in [
        (json!([]), "JSON object", false),
        (json!({"domainRules": {}}), "'domainRules'", false),
        (json!({"domainRule": [{"name": "r"}]}), "'domainRule'", true),
        (rules(&["r", "r"]), "unique", true),
        (rules(&["a b"]), "'name'", true),
        (rule("tag", json!(["A"])), "'tag'", true),
        (rule("tags", json!("A")), "'tags'", false),
        (rule("mode", json!("UPGRADE")), "'mode'", false),
        (rule("type", NONE), "'type'", false),
        (rule("expr", json!("x".repeat(70_000))), "its size", false),
    ] {
        let body = with_rules("int", rules.clone());
        Registry::default().expect(&[
            (REGISTER, body.clone(), expected),
            ("PUT /config", json!({"defaultRuleSet": rules}), expected),
            ("PUT /config", json!({"validateRules": false}), "false"),
            (
                REGISTER,
                body,
                if is_readable { r#""id":1"# } else { "42210" },
            ),
        ]);
    }
}

#[test]
fn an_import_replaces_the_rules_of_an_id_only_after_a_permanent_deletion() {
    let mut body = imported("int", 7, 1);
    body["ruleSet"] = rules(&["r"]);
    Registry::default().expect(&[
        ("PUT /mode", json!({"mode": "IMPORT"}), "IMPORT"),
        (REGISTER, imported("int", 7, 1), r#""id":7"#),
        (REGISTER, body.clone(), "42205"),
        ("DELETE /subjects/s", NONE, "[1]"),
        ("DELETE /subjects/s?permanent=true", NONE, "[1]"),
        (REGISTER, body, "ENCRYPT"),
        (REGISTER, imported("int", 7, 1), "42205"),
    ]);
}

#[test]
fn guids_survive_an_upgrade_and_a_rollback() {
    let mut registry = Registry::default();
    registry.expect(&[(REGISTER, with_rules("int", rules(&["r"])), r#""id":1"#)]);
    let mut record = registry.log.pop().unwrap();
    let mut value: Value = serde_json::from_str(record.value.as_ref().unwrap()).unwrap();
    // Earlier releases take the GUID from the record. Other registries may omit it, and may store fields that dohle does not know.
    assert_eq!(value["guid"].take(), guids()[1]);
    value["ruleSet"]["futureRules"] = json!([1]);
    record.value = Some(value.to_string());
    let mut registry = Registry::default();
    registry.state.replay_batch(0, &[record]);
    registry.expect(&[
        (REGISTER, primitive("long"), "futureRules"),
        ("DELETE /subjects/s/versions/1", NONE, "1"),
    ]);
    let requests = guids().map(|guid| format!("GET /schemas/guids/{guid}"));
    for request in &requests {
        assert_eq!(served(&mut compacted(&registry), request), value["ruleSet"]);
    }
    registry.expect(&[
        ("DELETE /subjects/s/versions/1?permanent=true", NONE, "1"),
        (&requests[0], NONE, "40403"),
        (&requests[1], NONE, "40403"),
    ]);
}

#[test]
fn an_empty_configured_rule_set_creates_no_version() {
    let config = json!({"defaultRuleSet": {}, "overrideRuleSet": {"domainRules": []}});
    Registry::default().expect(&[
        (REGISTER, primitive("int"), r#""id":1"#),
        ("PUT /config", config, "defaultRuleSet"),
        (REGISTER, primitive("int"), r#""id":1"#),
        ("POST /subjects/t/versions", primitive("int"), r#""id":1"#),
    ]);
}
