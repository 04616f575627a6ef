//! `ssl.principal.mapping.rules` (KIP-371): maps the subject of a client certificate to a user name.
//!
//! Rules have the form `RULE:pattern/replacement/[LU]` and are separated by commas. The first rule whose pattern matches the whole
//! name applies, and `DEFAULT` keeps the name unchanged. If no rule matches, the client is rejected. As in Kafka, the rule then
//! replaces every match of the pattern in the name: `RULE:.*/admin/` also matches the empty string at the end and yields `adminadmin`.

use std::sync::LazyLock;

use regex::Regex;

use crate::java_regex::{JavaRegex, PatternError, Unusable};

#[derive(Debug, thiserror::Error)]
pub enum MappingError {
    #[error("{0} is neither DEFAULT nor of the form RULE:pattern/replacement/[LU]")]
    Malformed(String),
    #[error("{0}: {1}")]
    Pattern(String, PatternError),
    /// A bug: the expressions that parse the rules are invalid.
    #[error("{0}")]
    Grammar(&'static regex::Error),
}

#[derive(Debug, Clone)]
enum Rule {
    Default,
    Pattern {
        pattern: Box<JavaRegex>,
        /// `$1` is the text that the first group captured.
        replacement: String,
        case: Case,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Case {
    Kept,
    Lower,
    Upper,
}

#[derive(Debug, Clone, Default)]
pub struct PrincipalMapping(Vec<Rule>);

/// The regular expressions that parse a list of rules.
struct Grammar {
    /// A rule and its trailing comma.
    next: Regex,
    /// `DEFAULT`, or pattern, replacement and case.
    rule: Regex,
    /// A group reference in a replacement, such as `$1`.
    reference: Regex,
}

static GRAMMAR: LazyLock<Result<Grammar, regex::Error>> = LazyLock::new(|| {
    // Matches up to the next unescaped slash.
    let part = r"(?:\\[^\n\r\x{85}\x{2028}\x{2029}]|[^\\/])*";
    let in_line = r"[^\n\r\x{85}\x{2028}\x{2029}]*?";
    let blanks = r"[ \t\n\x0B\f\r]*";
    let rule = format!("DEFAULT|RULE:{part}/{part}/[LU]?{in_line}|{in_line}");
    Ok(Grammar {
        next: Regex::new(&format!(r"{blanks}({rule}){blanks}(?:,{blanks}|\z)"))?,
        rule: Regex::new(&format!(
            r"\A(?:(DEFAULT)|RULE:({part})/({part})/([LU]?))\z"
        ))?,
        reference: Regex::new(r"\$([0-9]+)")?,
    })
});

impl PrincipalMapping {
    pub fn parse(text: &str) -> Result<Self, MappingError> {
        let grammar = GRAMMAR.as_ref().map_err(MappingError::Grammar)?;
        let rules = grammar.rules(text).map(|rule| grammar.read(rule));
        rules.collect::<Result<_, _>>().map(Self)
    }

    /// `None` if no rule matches, or if the first matching rule fails.
    pub fn apply(&self, name: &str) -> Option<String> {
        let mut rules = self.0.iter().map(|rule| rule.apply(name));
        rules.find_map(Result::transpose)?.ok()
    }
}

/// Warnings about rules that are valid but cannot be intended, such as mapping all clients to one user or rejecting all of them.
pub fn warnings(text: &str) -> Vec<String> {
    let Ok(grammar) = GRAMMAR.as_ref() else {
        return Vec::new();
    };
    if grammar.rules(text).next().is_none() {
        return vec![
            "no rules are defined, so no client can authenticate with a certificate".to_owned(),
        ];
    }
    let warnings = grammar.rules(text).filter_map(|rule| {
        let warning = grammar.read(rule).ok()?.warning()?;
        Some(format!("{rule} {warning}"))
    });
    warnings.collect()
}

impl Rule {
    fn warning(&self) -> Option<&'static str> {
        let Self::Pattern {
            pattern,
            replacement,
            ..
        } = self
        else {
            return None;
        };
        // A pattern that matches the empty string also matches at the end of each name, which repeats the literal part of the replacement.
        let is_twice = pattern.replace_all("x", "!").is_ok_and(|text| text == "!!")
            && pattern
                .replace_all("", replacement)
                .is_ok_and(|text| !text.is_empty());
        match pattern.is_used_by(replacement) {
            Ok(_) if is_twice => Some(
                "also matches the empty string at the end of a name, so the replacement appears twice: start the pattern with ^",
            ),
            Err(Unusable) => Some(
                "rejects every client it matches: the replacement refers to a group that does not exist",
            ),
            Ok(true) => None,
            Ok(false) if replacement.is_empty() => Some(
                "maps every matching client to an empty name: is $1 missing from the replacement?",
            ),
            // Warn only if the pattern has groups. A pattern without groups is meant for a single user.
            Ok(false) if pattern.groups() > 0 => Some(
                "maps all matching clients to the same user: is $1 missing from the replacement?",
            ),
            Ok(false) => None,
        }
    }

    fn apply(&self, name: &str) -> Result<Option<String>, Unusable> {
        let Self::Pattern {
            pattern,
            replacement,
            case,
        } = self
        else {
            return Ok(Some(name.to_owned()));
        };
        if !pattern.is_match(name)? {
            return Ok(None);
        }
        let mapped = pattern.replace_all(name, replacement)?;
        Ok(Some(match case {
            Case::Kept => mapped,
            Case::Lower => mapped.to_lowercase(),
            Case::Upper => mapped.to_uppercase(),
        }))
    }
}

impl Grammar {
    /// The text of each rule. A comma ends a rule only after the rule's last slash.
    fn rules<'a>(&'a self, text: &'a str) -> impl Iterator<Item = &'a str> {
        let found = self.next.captures_iter(text.trim_matches(|c| c <= ' '));
        let rules = found.filter_map(|found| Some(found.get(1)?.as_str()));
        rules.filter(|rule| !rule.is_empty())
    }

    fn read(&self, rule: &str) -> Result<Rule, MappingError> {
        let parts = self
            .rule
            .captures(rule)
            .ok_or_else(|| MappingError::Malformed(rule.to_owned()))?;
        let part = |at| parts.get(at).map_or("", |part| part.as_str());
        if part(1) == "DEFAULT" {
            return Ok(Rule::Default);
        }
        let pattern = JavaRegex::new(part(2))
            .map_err(|cause| MappingError::Pattern(part(2).to_owned(), cause))?;
        Ok(Rule::Pattern {
            replacement: self.with_literal_references(part(3), pattern.groups()),
            pattern: Box::new(pattern),
            case: match part(4) {
                "L" => Case::Lower,
                "U" => Case::Upper,
                _ => Case::Kept,
            },
        })
    }

    /// Escapes references to missing groups, such as `$7`, so that they are literal text. A reference is kept if its leading digits name an existing group, or
    /// if the pattern has no groups.
    fn with_literal_references(&self, replacement: &str, groups: usize) -> String {
        let mut marked = replacement.to_owned();
        let references = self.reference.find_iter(replacement);
        for found in references.filter(|_| groups > 0) {
            let digits = found.as_str().trim_start_matches('$');
            let mut group: usize = digits.parse().unwrap_or(usize::MAX);
            while group > groups && group >= 10 {
                group /= 10;
            }
            // As in Kafka, the position is not adjusted for backslashes inserted earlier.
            let is_text = !digits.starts_with('0') && group > groups;
            if is_text && marked.is_char_boundary(found.start()) {
                marked.insert(found.start(), '\\');
            }
        }
        marked
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn the_first_rule_that_fits_names_the_user() {
        let duke = "CN=Duke,OU=ServiceUsers,O=Org,C=US";
        let table = [
            ("DEFAULT", duke, Some(duke)),
            ("", duke, None),
            ("RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/", duke, Some("Duke")),
            ("RULE:^CN=(.*?),.*$/$1/L", duke, Some("duke")),
            ("RULE:^CN=(.*?),.*$/$1x/U, DEFAULT", duke, Some("DUKEX")),
            ("RULE:CN=x/y/,RULE:.*C=(.+)/$1@$1/", duke, Some("US@US")),
            ("RULE:CN=Duke/y/", duke, None),
            (r"RULE:CN=a\/(.)/$1\/z/", "CN=a/b", Some("b/z")),
            // An invalid replacement fails the mapping instead of falling through to the next rule.
            ("RULE:CN=(.*)/$x/,DEFAULT", duke, None),
        ];
        for (rules, name, expected) in table {
            let mapping = PrincipalMapping::parse(rules).unwrap();
            assert_eq!(mapping.apply(name).as_deref(), expected, "{rules}");
        }
        for bad in [
            "DEF",
            "RULE:",
            "RULE:a/b",
            "RULE:(/b/",
            "DEFAULT DEFAULT",
            "RULE:a/b/X",
        ] {
            assert!(PrincipalMapping::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn rules_that_map_all_names_to_one_user_or_to_none_cause_a_warning() {
        for (rules, expected) in [
            ("DEFAULT", ""),
            ("RULE:^CN=(.*?),.*$/$1/L,DEFAULT", ""),
            ("RULE:^CN=(.*?),.*$/$0/", ""),
            ("RULE:^CN=ann,.*$/admin/", ""),
            ("RULE:(.*)/$1/L", ""),
            ("RULE:^.*$/admin/", ""),
            ("RULE:.*/admin/", "start the pattern with ^"),
            ("RULE:(.*)/$1@x/", "start the pattern with ^"),
            ("RULE:^.*CN=([^,]+)$//L", "an empty name"),
            ("RULE:^CN=(.*?),.*$/user/,DEFAULT", "to the same user"),
            (r"RULE:^CN=(.*?),.*$/\$1/", "to the same user"),
            ("RULE:^CN=.*$/$1/", "rejects every client"),
            ("", "no rules are defined"),
        ] {
            let warnings = warnings(rules);
            assert_eq!(
                warnings.len(),
                usize::from(!expected.is_empty()),
                "{warnings:?}"
            );
            assert!(
                warnings.iter().all(|line| line.contains(expected)),
                "{warnings:?}"
            );
        }
    }

    #[test]
    fn a_rule_that_exceeds_the_backtracking_limit_matches_no_name() {
        let mapping = PrincipalMapping::parse(r"RULE:(?:(a+)\1?)+b/x/,DEFAULT").unwrap();
        assert_eq!(mapping.apply(&"a".repeat(200)), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(29), ..ProptestConfig::with_cases(40) })]

        /// For any name, the usual rule extracts its CN, and a quoted rule matches only that name.
        #[test]
        fn the_usual_rules_hold_for_any_name(name in r"[^,\r\n\x{85}\x{2028}\x{2029}]{1,12}", other in r"\PC{0,12}") {
            let mapping = PrincipalMapping::parse("RULE:^CN=([^,]+),.*$/$1/").unwrap();
            prop_assert_eq!(mapping.apply(&format!("CN={name},O=x")), Some(name.clone()));
            let quoted: String = name.chars().map(|c| match c.is_ascii_alphanumeric() {
                true => c.to_string(),
                false => format!("\\{c}"),
            }).collect();
            let mapping = PrincipalMapping::parse(&format!("RULE:^{quoted}$/known/")).unwrap();
            prop_assert_eq!(mapping.apply(&name), Some("known".to_owned()));
            prop_assert_eq!(mapping.apply(&other).is_some(), other == name);
        }

        #[test]
        fn any_text_is_read_or_refused(rules in r"(RULE:|/|,|\\.|[\[\](){}?*+^$.|&a-z0-9:<>=!-]|\PC){0,30}", name in r"\PC{0,20}") {
            for rules in [rules.clone(), format!("RULE:{rules}/$1/L")] {
                let _ = PrincipalMapping::parse(&rules).map(|mapping| mapping.apply(&name));
            }
        }
    }
}
