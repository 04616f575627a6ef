//! `sasl.kerberos.principal.to.local.rules`: maps a Kerberos principal to a user name, with the same results as Apache Kafka.
//!
//! `DEFAULT` maps a principal of the default realm to its first component. `RULE:[n:format](filter)s/pattern/replacement/g/L` applies to
//! principals with `n` components. In the format, `$0` is the realm, and `$1` and `$2` are the components. The parts after the format
//! are optional. The first rule that applies decides, even if its result is invalid.

use std::sync::LazyLock;

use regex::Regex;

use crate::java_regex::{JavaRegex, PatternError, Unusable};

const OPTION: &str = "sasl.kerberos.principal.to.local.rules";

static RULE_SYNTAX: LazyLock<Result<Regex, regex::Error>> = LazyLock::new(|| {
    Regex::new(concat!(
        r"\ARULE:\[(?<count>[0-9]+):(?<format>[^\]]*)\]",
        r"(?:\((?<filter>[^)]*)\))?",
        r"(?:s/(?<pattern>[^/]*)/(?<replacement>[^/]*)/(?<global>g)?)?",
        r"/?(?<case>[LU])?\z",
    ))
});

#[derive(Debug, thiserror::Error)]
#[error("invalid rule {rule}: {cause}")]
pub struct InvalidRule {
    rule: String,
    cause: RuleError,
}

#[derive(Debug, thiserror::Error)]
enum RuleError {
    #[error("expected DEFAULT or RULE:[n:format](filter)s/pattern/replacement/")]
    Malformed,
    #[error("the number of components is too large")]
    TooManyComponents,
    #[error(transparent)]
    Pattern(#[from] PatternError),
    /// A bug: `RULE_SYNTAX` is invalid.
    #[error("{0}")]
    Grammar(&'static regex::Error),
}

/// Why a principal maps to no user. Rules are numbered from 1.
#[derive(Debug, thiserror::Error)]
pub enum NoUserName {
    #[error("a principal must have the form name@REALM or name/instance@REALM")]
    MalformedPrincipal,
    #[error("rule {number} of {OPTION} yields {user}, but a user name cannot contain / or @")]
    InvalidName { number: usize, user: String },
    #[error(
        "rule {number} of {OPTION} has an invalid $ reference, or its pattern is too expensive"
    )]
    UnusableRule { number: usize },
    #[error("no rule in {OPTION} applies, and the default realm is {default_realm}")]
    NoRule { default_realm: String },
}

#[derive(Debug, Clone)]
pub struct ShortNameRules(Vec<Rule>);

#[derive(Debug, Clone)]
enum Rule {
    Default,
    Custom(Box<CustomRule>),
}

#[derive(Debug, Clone)]
struct CustomRule {
    components: usize,
    format: String,
    filter: Option<JavaRegex>,
    pattern: Option<JavaRegex>,
    replacement: String,
    replaces_all: bool,
    change_case: fn(&str) -> String,
}

impl ShortNameRules {
    pub fn parse(rules: &[String]) -> Result<Self, InvalidRule> {
        let rules = rules.iter().map(|rule| match rule.as_str() {
            "DEFAULT" => Ok(Rule::Default),
            text => match CustomRule::parse(text) {
                Ok(rule) => Ok(Rule::Custom(Box::new(rule))),
                Err(cause) => Err(InvalidRule {
                    rule: text.to_owned(),
                    cause,
                }),
            },
        });
        rules.collect::<Result<_, _>>().map(Self)
    }

    /// Maps `name@REALM` or `name/instance@REALM`.
    pub fn apply(&self, principal: &str, default_realm: &str) -> Result<String, NoUserName> {
        let (name, realm) = principal.split_once('@').unwrap_or((principal, ""));
        let parts: Vec<&str> = std::iter::once(realm).chain(name.split('/')).collect();
        // `\/` is a slash inside a component, which must not be mistaken for a separator.
        if parts.len() > 3 || realm.contains(['/', '@']) || name.contains("\\/") {
            return Err(NoUserName::MalformedPrincipal);
        }
        for (number, rule) in (1..).zip(&self.0) {
            let (mapped, change_case): (_, fn(&str) -> String) = match rule {
                Rule::Default if realm != default_realm => continue,
                Rule::Default => (Ok(name.split('/').next().map(str::to_owned)), str::to_owned),
                Rule::Custom(rule) => (rule.apply(&parts), rule.change_case),
            };
            match mapped {
                Ok(None) => {}
                Ok(Some(user)) if user.contains(['/', '@']) => {
                    return Err(NoUserName::InvalidName { number, user });
                }
                Ok(Some(user)) => return Ok(change_case(&user)),
                Err(Unusable) => return Err(NoUserName::UnusableRule { number }),
            }
        }
        Err(NoUserName::NoRule {
            default_realm: default_realm.to_owned(),
        })
    }
}

impl CustomRule {
    fn parse(text: &str) -> Result<Self, RuleError> {
        let syntax = RULE_SYNTAX.as_ref().map_err(RuleError::Grammar)?;
        let parts = syntax.captures(text).ok_or(RuleError::Malformed)?;
        let part = |name: &str| parts.name(name).map(|part| part.as_str());
        let count = part("count").and_then(|count| count.parse().ok());
        Ok(Self {
            components: count.ok_or(RuleError::TooManyComponents)?,
            format: part("format").unwrap_or_default().to_owned(),
            filter: part("filter").map(JavaRegex::new).transpose()?,
            pattern: part("pattern").map(JavaRegex::new).transpose()?,
            replacement: part("replacement").unwrap_or_default().to_owned(),
            replaces_all: part("global").is_some(),
            change_case: match part("case") {
                Some("L") => str::to_lowercase,
                Some(_) => str::to_uppercase,
                None => str::to_owned,
            },
        })
    }

    /// `parts` are the realm and the components. Returns `None` if the rule does not apply.
    fn apply(&self, parts: &[&str]) -> Result<Option<String>, Unusable> {
        if parts.len().checked_sub(1) != Some(self.components) {
            return Ok(None);
        }
        let mut pieces = self.format.split('$');
        let mut name = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let literal = piece.trim_start_matches(|c: char| c.is_ascii_digit());
            let index = piece
                .strip_suffix(literal)
                .and_then(|digits| digits.parse::<usize>().ok());
            name.push_str(index.and_then(|index| parts.get(index)).ok_or(Unusable)?);
            name.push_str(literal);
        }
        if let Some(filter) = &self.filter
            && !filter.is_match(&name)?
        {
            return Ok(None);
        }
        match &self.pattern {
            Some(pattern) if self.replaces_all => {
                pattern.replace_all(&name, &self.replacement).map(Some)
            }
            Some(pattern) => pattern.replace_first(&name, &self.replacement).map(Some),
            None => Ok(Some(name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(rules: &str) -> Result<ShortNameRules, InvalidRule> {
        ShortNameRules::parse(&rules.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_first_applicable_rule_decides() {
        let table = [
            ("DEFAULT", "alice@A", Some("alice")),
            ("DEFAULT", "kafka/host@A", Some("kafka")),
            ("DEFAULT", "alice@B", None),
            ("DEFAULT", "a/b/c@A", None),
            ("DEFAULT", r"admin\/x@A", None),
            ("DEFAULT", r"admin\@B@A", None),
            (
                "RULE:[1:$1@$0](.*@B)s/@.*///L,DEFAULT",
                "Bob@B",
                Some("bob"),
            ),
            (
                "RULE:[1:$1@$0](.*@B)s/@.*///L,DEFAULT",
                "Bob@A",
                Some("Bob"),
            ),
            ("RULE:[2:$2-$1]s/a/x/", "aa/a@B", Some("x-aa")),
            ("RULE:[2:$2-$1]s/a/x/g/U", "aa/a@B", Some("X-XX")),
            ("RULE:[1:$1@$0],DEFAULT", "alice@A", None),
            ("RULE:[1:$2],DEFAULT", "alice@A", None),
        ];
        for (rules, principal, expected) in table {
            let user = parse(rules).unwrap().apply(principal, "A");
            assert_eq!(user.ok().as_deref(), expected, "{rules} {principal}");
        }
    }

    #[test]
    fn invalid_rules_are_named() {
        for rule in [
            "default",
            "RULE:[:$1]",
            "RULE:[1:$1]/X",
            "RULE:[1:$1]((a|b))",
            "RULE:[1:$1]s/[//",
        ] {
            assert!(
                parse(rule).unwrap_err().to_string().contains(rule),
                "{rule}"
            );
        }
    }
}
