//! Compares dohle with Apache Avro for Java on generated pairs of schemas: validity, canonical text, and compatibility in both directions.

use anyhow::{Result, ensure};
use dohle_registry_formats::{Direction, Format, Schema, Strictness};
use serde_json::json;

use super::Test;
use crate::driver::LineProcess;
use crate::prepare;

const PAIRS: u64 = 5000;

pub fn listed() -> Vec<Test> {
    let test = Test::new("avro_verdicts::generated_pairs_match_java", |_| {
        let prepared = prepare::java("avro", "avro", "")?;
        let mut command = prepare::jvm(&prepared, "128m");
        command.arg("dohle.compat.AvroVerdicts");
        let mut java = LineProcess::start("avro", command)?;
        compare(&mut |texts| java.ask(&json!(texts)))
    });
    vec![test.needs(super::tools::NEEDS)]
}

/// The canonical text of each valid schema, and whether each can read the other's data.
type Outcome = (Option<String>, Option<String>, bool, bool);

fn compare(ask_java: &mut dyn FnMut(&[String; 2]) -> Result<String>) -> Result<()> {
    let (mut invalid, mut compatible, mut incompatible) = (0, 0, 0);
    for seed in 0..PAIRS {
        let texts = [None, Some(seed)].map(|mutation| Generator::schema(seed, mutation));
        let expected: Outcome = serde_json::from_str(&ask_java(&texts)?)?;
        let found = outcome(&texts);
        ensure!(
            found == expected,
            "seed {seed}:\n{}\n{}\ndohle: {found:?}\nJava: {expected:?}",
            texts[0],
            texts[1]
        );
        match found {
            (None, ..) | (_, None, ..) => invalid += 1,
            (.., true, true) => compatible += 1,
            _ => incompatible += 1,
        }
    }
    ensure!(
        invalid.min(compatible).min(incompatible) > PAIRS / 20,
        "the pairs are unbalanced: {invalid} invalid, {compatible} compatible, {incompatible} incompatible"
    );
    Ok(())
}

fn outcome(texts: &[String; 2]) -> Outcome {
    let [first, second] = texts
        .each_ref()
        .map(|text| Schema::parse(Format::Avro, text, &[], Strictness::New).ok());
    let can_read = |reader: &Option<Schema>, writer: &Option<Schema>| match (reader, writer) {
        (Some(reader), Some(writer)) => reader
            .incompatibilities(writer, Direction::Backward)
            .is_empty(),
        _ => false,
    };
    let canonical = |schema: &Option<Schema>| schema.as_ref().map(Schema::canonical);
    (
        canonical(&first),
        canonical(&second),
        can_read(&first, &second),
        can_read(&second, &first),
    )
}

/// Derives every choice from the seed and its place in the schema, so that a mutation leaves the rest of the schema unchanged.
struct Generator {
    seed: u64,
    mutation: Option<u64>,
    /// The full names of the types that are defined so far.
    defined: Vec<String>,
}

/// Each primitive type with a valid default.
const PRIMITIVES: [(&str, &str); 10] = [
    ("'null'", "null"),
    ("'boolean'", "true"),
    ("'int'", "-0"),
    ("{'type':'long'}", "12345678901"),
    ("'float'", "1.250e-4"),
    ("'double'", "'NaN'"),
    ("'bytes'", "'\\u00fe\\u001b'"),
    ("'string'", "'a/\\t€'"),
    ("{'logicalType':'date','type':'int'}", "7"),
    (
        "{'scale':2,'type':'bytes','precision':5,'logicalType':'decimal'}",
        "''",
    ),
];

impl Generator {
    fn schema(seed: u64, mutation: Option<u64>) -> String {
        let mut generator = Self {
            seed,
            mutation,
            defined: Vec::new(),
        };
        generator.any_type("T", "").0.replace('\'', "\"")
    }

    fn choose(&self, place: &str, aspect: &str, count: usize) -> usize {
        let hash = |salt: u64| {
            let mix = |hash: u64, byte| {
                (hash ^ u64::from(byte) ^ (hash >> 29)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
            };
            let state = salt
                .to_le_bytes()
                .into_iter()
                .chain(place.bytes())
                .chain(aspect.bytes())
                .fold(1, mix);
            (state >> 32) as usize
        };
        match self.mutation {
            Some(mutation) if hash(!mutation).is_multiple_of(8) => hash(mutation + PAIRS) % count,
            _ => hash(self.seed) % count,
        }
    }

    fn pick<'a>(&self, place: &str, aspect: &str, choices: &[&'a str]) -> &'a str {
        choices[self.choose(place, aspect, choices.len())]
    }

    /// Returns a type and a default that is usually valid for it. The default is empty if the type must not have one.
    fn any_type(&mut self, place: &str, namespace: &str) -> (String, &'static str) {
        let kind = match place.len() {
            1 => 3 + self.choose(place, "kind", 9),
            2 | 3 => self.choose(place, "kind", 11),
            _ => self.choose(place, "kind", 5),
        };
        let child = format!("{place}x");
        match kind {
            2 if !self.defined.is_empty() => self.reference(place, namespace),
            0..=2 => {
                let (text, default) = PRIMITIVES[self.choose(place, "primitive", PRIMITIVES.len())];
                (text.to_owned(), default)
            }
            3 => {
                let symbols = self.pick(
                    place,
                    "symbols",
                    &["['A']", "['B','A']", "['A','C'],'default':'A'"],
                );
                (
                    format!(
                        "{{'symbols':{symbols},'type':'enum',{}}}",
                        self.naming(place, namespace).0
                    ),
                    "'A'",
                )
            }
            4 => {
                let size = self.choose(place, "size", 2);
                (
                    format!(
                        "{{'size':{size},{},'type':'fixed'}}",
                        self.naming(place, namespace).0
                    ),
                    "'x'",
                )
            }
            5 => (
                format!(
                    "{{'items':{},'type':'array'}}",
                    self.any_type(&child, namespace).0
                ),
                "[]",
            ),
            6 => (
                format!(
                    "{{'type':'map','p':1,'values':{}}}",
                    self.any_type(&child, namespace).0
                ),
                "{}",
            ),
            7 | 8 if !place.ends_with(['u', 'v']) => {
                let (first, first_default) = self.any_type(&format!("{place}u"), namespace);
                let (second, default) = self.any_type(&format!("{place}v"), namespace);
                let default = if first_default.is_empty() {
                    ""
                } else {
                    default
                };
                (
                    format!(
                        "[{first},{second}{}]",
                        self.pick(place, "null", &["", ",'null'"])
                    ),
                    default,
                )
            }
            _ => (self.record(place, namespace), "{}"),
        }
    }

    /// Refers to a defined type. Java's parser fails on a reference to an enclosing record if it has a default, or if it names a record without a namespace
    /// from inside a namespace. Both cases are avoided.
    fn reference(&self, place: &str, namespace: &str) -> (String, &'static str) {
        let name = &self.defined[self.choose(place, "target", self.defined.len())];
        let simple = name.rsplit('.').next().unwrap_or_default();
        let is_enclosing = place.starts_with(simple.trim_end_matches('N'));
        if is_enclosing && simple == name && !namespace.is_empty() {
            return ("'int'".to_owned(), "0");
        }
        (format!("'{name}'"), if is_enclosing { "" } else { "{}" })
    }

    /// Returns the attributes of a named type, and its namespace.
    fn naming(&mut self, place: &str, enclosing: &str) -> (String, String) {
        let name = format!("{place}{}", self.pick(place, "name", &["", "", "", "N"]));
        let own = self.pick(place, "namespace", &["", "", "a", "b.c"]);
        let (attributes, namespace) = match self.choose(place, "notation", 3) {
            0 => (format!("'name':'{name}'"), enclosing),
            1 if !own.is_empty() => (format!("'name':'{own}.{name}','namespace':'unused'"), own),
            _ => (format!("'namespace':'{own}','name':'{name}'"), own),
        };
        self.defined.push(if namespace.is_empty() {
            name
        } else {
            format!("{namespace}.{name}")
        });
        let extras = [
            "",
            ",'z':[1e7,{'b':0.10,'a':null}],'doc':'d\\n'",
            ",'aliases':['@','a.@N','@']",
            ",'aliases':['.@','b.c.@'],'y':true",
        ];
        (
            attributes + &self.pick(place, "extras", &extras).replace('@', place),
            namespace.to_owned(),
        )
    }

    fn record(&mut self, place: &str, enclosing: &str) -> String {
        let (naming, namespace) = self.naming(place, enclosing);
        let mut fields = Vec::new();
        for index in 0..self.choose(place, "fields", 4) {
            let place = format!("{place}{index}");
            let (field_type, default) = self.any_type(&place, &namespace);
            let default = match self.choose(&place, "default", 24) {
                0 => ",'default':1.5".to_owned(),
                1..12 if !default.is_empty() => format!(",'default':{default}"),
                _ => String::new(),
            };
            let name = self.pick(&place, "field", &["f", "f", "g"]);
            let extras = [
                "",
                "",
                ",'aliases':['f0','g1']",
                ",'k':'v','order':'descending','doc':''",
            ];
            fields.push(format!(
                "{{'type':{field_type}{}{default},'name':'{name}{index}'}}",
                self.pick(&place, "attributes", &extras)
            ));
        }
        format!(
            "{{'fields':[{}],{naming},'type':'{}'}}",
            fields.join(","),
            self.pick(place, "keyword", &["record", "record", "error"])
        )
    }
}
