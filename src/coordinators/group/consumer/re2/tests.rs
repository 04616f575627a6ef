//! Compares the translation with the behavior of RE2/J.
//!
//! `re2_table.tsv` was recorded from RE2/J 1.8, which Apache Kafka 4.4.0 uses. Its first line lists topic names. Every other line has an
//! expression and either the names that it fully matches or the reason it is rejected. Most expressions were generated randomly.

use regex::bytes::RegexBuilder;

use super::translate;

const TABLE: &str = include_str!("../re2_table.tsv");

/// The result in the format of the table.
fn verdict(pattern: &str, names: &str) -> String {
    let translated = match translate(pattern) {
        Ok(translated) => translated,
        Err(error) => return format!("! {error}"),
    };
    let whole = format!(r"\A(?:{translated})\z");
    let regex = RegexBuilder::new(&whole).unicode(false).build();
    let regex = regex.unwrap_or_else(|error| panic!("{pattern} became {translated}: {error}"));
    let matching = names
        .split(' ')
        .filter(|name| regex.is_match(name.as_bytes()));
    let matching: Vec<&str> = matching.collect();
    format!("= {}", matching.join(" ")).trim().to_owned()
}

#[test]
fn expressions_are_read_as_by_re2j() {
    let mut lines = TABLE.lines();
    let names = lines.next().unwrap().trim();
    let mut wrong = Vec::new();
    for line in lines {
        let (pattern, expected) = line.rsplit_once('\t').unwrap();
        // RE2/J reports an extra parenthesis only as an internal error.
        let expected = expected.replace("regexp/syntax: internal error", "missing closing )");
        let found = verdict(pattern, names);
        if found != expected {
            wrong.push(format!("{pattern}   {found}   {expected}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
