//! dohle derives the same user identities as Apache Kafka 4.4.0 on Java 17: certificate names, principal mapping rules, PLAIN users in
//! JAAS configurations, and initial SCRAM users. `dohle.conformance.IdentityRecorder` recorded the expected values.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test says what is wrong by failing"
)]

use std::collections::BTreeMap;
use std::io::Read as _;
use std::num::NonZeroU32;

use dohle_security::first_users;
use dohle_security::jaas::LoginModule;
use dohle_security::principal_mapping::PrincipalMapping;
use dohle_security::scram::ScramCredential;
use dohle_security::subject;
use serde_json::{Value, json};

/// Intentional differences from Kafka, with the reason. An entry matches recorded inputs that start with its text.
const OTHERWISE: &[(&str, &str, &str)] = &[
    (
        "rule",
        "RULE:CN=(\\X)*",
        "graphemes are not looked for in names: refused at the start",
    ),
    (
        "scram",
        "SCRAM-SHA-256=[name=,",
        "nobody can log in without a name: refused at the start",
    ),
];

fn rows(kind: &str) -> Vec<Vec<Value>> {
    let table = include_bytes!("../golden/identity-4.4.0.jsonl.gz");
    let mut text = String::new();
    flate2::read::GzDecoder::new(&table[..])
        .read_to_string(&mut text)
        .unwrap();
    let rows = text
        .lines()
        .map(|line| serde_json::from_str::<Vec<Value>>(line).unwrap());
    let of_kind = rows.filter(|row| row.first().unwrap() == kind);
    let rows: Vec<Vec<Value>> = of_kind
        .map(|row| row.into_iter().skip(1).collect())
        .collect();
    assert!(rows.len() > 50, "{kind}");
    rows
}

/// Checks that for every row, `ours` computes the last cell from the other cells.
fn hold(kind: &str, mut ours: impl FnMut(&[&str]) -> Value) {
    let mut wrong = Vec::new();
    let mut unused: Vec<&str> = Vec::new();
    let excused = OTHERWISE.iter().filter(|(of, _, _)| *of == kind);
    let excused: Vec<&str> = excused.map(|(_, begins, _)| *begins).collect();
    unused.extend(&excused);
    for row in rows(kind) {
        let (kafkas, asked) = row.split_last().unwrap();
        let asked: Vec<&str> = asked.iter().map(|cell| cell.as_str().unwrap()).collect();
        let ours = ours(&asked);
        if ours == *kafkas {
            continue;
        }
        match excused
            .iter()
            .find(|begins| asked.iter().any(|cell| cell.starts_with(**begins)))
        {
            Some(found) => unused.retain(|begins| begins != found),
            None => wrong.push(format!("{asked:?}\n  Kafka {kafkas}\n  dohle {ours}")),
        }
    }
    let shown: Vec<&String> = wrong.iter().take(40).collect();
    assert!(wrong.is_empty(), "{} differ:\n{shown:#?}", wrong.len());
    assert!(unused.is_empty(), "as with Kafka after all: {unused:?}");
}

#[test]
fn certificates_have_the_names_that_java_writes() {
    hold("name", |asked| {
        let &[hex] = asked else { unreachable!() };
        let der = hex::decode(hex).unwrap();
        json!(subject::name(&der))
    });
}

#[test]
fn rules_name_the_users_that_kafka_names() {
    // Each list of rules comes with several names.
    let mut parsed = BTreeMap::new();
    hold("rule", |asked| {
        let &[rules, name] = asked else {
            unreachable!()
        };
        let mapping = parsed.entry(rules.to_owned());
        match mapping.or_insert_with(|| PrincipalMapping::parse(rules)) {
            Ok(mapping) => json!(mapping.apply(name)),
            Err(_) => json!(false),
        }
    });
}

#[test]
fn jaas_texts_have_the_options_that_kafka_reads() {
    hold("jaas", |asked| {
        let &[text] = asked else { unreachable!() };
        let module = LoginModule::parse(text).ok();
        let plain = "org.apache.kafka.common.security.plain.PlainLoginModule";
        // The recorder queried the options of this class.
        json!(module.map(|module| {
            match module.class == plain {
                true => module
                    .options
                    .into_iter()
                    .flat_map(|(name, value)| [name, value])
                    .collect(),
                false => Vec::new(),
            }
        }))
    });
}

#[test]
fn first_users_have_the_passwords_that_kafka_gives_them() {
    let passwords: BTreeMap<String, Value> = rows("scram")
        .into_iter()
        .map(|row| (row[0].as_str().unwrap().to_owned(), row[1].clone()))
        .collect();
    hold("scram", |asked| {
        let &[text] = asked else { unreachable!() };
        let users = first_users::parse(text, || vec![7; 16]).unwrap_or_default();
        let Ok([user]) = <[_; 1]>::try_from(users) else {
            return Value::Null;
        };
        // dohle stores only a derived credential, so derive one from Kafka's password and compare the two.
        let kafkas = &passwords[text][1];
        let Some(password) = kafkas.as_str() else {
            return json!([user.name, null]);
        };
        let kept = &user.credential;
        let times = NonZeroU32::new(u32::try_from(kept.iterations).unwrap()).unwrap();
        let salted = user.mechanism.salted_password(password, &kept.salt, times);
        let again =
            ScramCredential::new(user.mechanism, &salted, kept.salt.clone(), kept.iterations);
        json!([
            user.name,
            if again == *kept {
                kafkas.clone()
            } else {
                json!("another")
            }
        ])
    });
}
