//! Rewrites common deviations from the JSON Schema specification that Java's validators accept, so that such schemas can be registered.
//!
//! Only the copy for validation and comparison is rewritten, never the stored text.

use std::collections::BTreeSet;

use serde_json::Value;

pub(super) fn standardize(schema: &mut Value) {
    let members = match schema {
        Value::Object(members) => members,
        Value::Array(schemas) => return schemas.iter_mut().for_each(standardize),
        _ => return,
    };
    // Draft 4 forbids an empty list.
    members.retain(|keyword, value| {
        keyword != "required" || value.as_array().is_none_or(|names| !names.is_empty())
    });
    for (keyword, value) in members {
        match (keyword.as_str(), value) {
            ("const" | "default" | "enum" | "examples", _) => {}
            ("pattern", Value::String(pattern)) => *pattern = ecma_pattern(pattern),
            ("required", Value::Array(names)) => {
                let mut seen = BTreeSet::new();
                names.retain(|name| seen.insert(name.to_string()));
            }
            ("patternProperties", Value::Object(schemas)) => {
                schemas.values_mut().for_each(standardize);
                for (pattern, schema) in std::mem::take(schemas) {
                    schemas.insert(ecma_pattern(&pattern), schema);
                }
            }
            (
                "$defs" | "definitions" | "dependencies" | "dependentRequired" | "dependentSchemas"
                | "properties",
                Value::Object(schemas),
            ) => {
                schemas.values_mut().for_each(standardize);
            }
            (_, value) => standardize(value),
        }
    }
}

/// Translates a leading flag, `\A`, `\z`, literal closing brackets, and a hyphen after a class such as `\w`. Valid ECMA-262 is unchanged.
fn ecma_pattern(pattern: &str) -> String {
    let flag = ["(?i)", "(?m)", "(?s)"]
        .into_iter()
        .find(|flag| pattern.starts_with(flag));
    let mut out = flag.map_or_else(String::new, |flag| flag.replace(')', ":"));
    let mut chars = pattern.chars().skip(flag.map_or(0, str::len)).peekable();
    let (mut in_class, mut in_braces) = (false, false);
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some('A') if !in_class => out.push('^'),
                Some('z' | 'Z') if !in_class => out.push('$'),
                escaped => {
                    out.push(c);
                    out.extend(escaped);
                    let is_class = escaped.is_some_and(|escaped| "dDsSwW".contains(escaped));
                    if in_class && is_class && chars.next_if_eq(&'-').is_some() {
                        out.push_str(if chars.peek() == Some(&']') {
                            "-"
                        } else {
                            "\\-"
                        });
                    }
                }
            },
            ']' if !in_class => out.push_str("\\]"),
            '}' if !in_class && !in_braces => out.push_str("\\}"),
            _ => {
                in_class = c == '[' || in_class && c != ']';
                in_braces = !in_class && (c == '{' || in_braces && c != '}');
                out.push(c);
            }
        }
    }
    out.extend(flag.map(|_| ')'));
    out
}
