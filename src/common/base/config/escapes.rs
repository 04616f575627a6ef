//! Decodes the backslashes in the value of an environment variable.
//!
//! Kafka's images copy values into a Java properties file, so their users write that file's escapes. Other users write regular expressions and passwords
//! literally. Both work, because a value stays literal if nobody would write it for Java, which drops the backslash in `\w`.

use super::login_module::LoginModule;
use super::properties;

/// The characters that people escape in a properties file.
const ESCAPED: &str = "\\ \t\"'=:;#!u";

/// Joins the lines that end with a backslash, and separates those of a PEM text at `\n`.
pub(super) fn unfolded(value: &str) -> String {
    let value = value.replace("\\\r\n", "\\\n");
    let mut lines = value.split("\\\n");
    let first = lines.next().unwrap_or_default().to_owned();
    let value = lines.fold(first, |value, line| {
        value + line.trim_start_matches([' ', '\t'])
    });
    match value.contains("-----BEGIN ") {
        true => value.replace("\\r", "").replace("\\n", "\n"),
        false => value,
    }
}

/// `value` has been `unfolded`. Secrets and dohle's own access lists stay literal. A login module has escapes of its own, so it is decoded only if it is invalid otherwise.
pub(super) fn decoded(option: &str, value: String) -> String {
    if option.ends_with(".jaas.config") {
        let is_valid = LoginModule::parse(&value).is_ok();
        return properties::unescape(&value)
            .filter(|_| !is_valid)
            .unwrap_or(value);
    }
    if has_no_escapes(option) {
        return value;
    }
    match properties::unescape(&value).filter(|_| has_only_escapes(&value)) {
        Some(decoded) => decoded,
        // YAML turns the line break after a backslash into a space.
        None => value.replace("\\ ", " "),
    }
}

/// Warns if `value` is not what Kafka's images make of the variable's `literal` text. The warning does not quote the value, which may be a secret.
pub(super) fn warning(option: &str, literal: &str, value: &str) -> Option<&'static str> {
    let mut after_backslashes = value.split('\\').skip(1);
    let is_escape = |rest: &str| rest.starts_with(|c| c != 'u' && ESCAPED.contains(c));
    if value != literal {
        None
    } else if value.contains(r"\\") {
        Some(
            "dohle keeps a double backslash in an environment variable, whereas Kafka's images reduce it to one",
        )
    } else {
        (!has_no_escapes(option) && after_backslashes.any(is_escape)).then_some(
            "dohle keeps the backslashes in the environment variable, whereas Kafka's images remove them. Write the value without escapes",
        )
    }
}

fn has_only_escapes(value: &str) -> bool {
    let mut characters = value.chars();
    while characters.any(|c| c == '\\') {
        if !characters.next().is_some_and(|next| ESCAPED.contains(next)) {
            return false;
        }
    }
    true
}

fn has_no_escapes(option: &str) -> bool {
    let spec = super::broker::spec(option).or_else(|| super::security::option_of_listener(option));
    spec.is_some_and(|spec| spec.config_type == super::ConfigType::Password)
        || super::access_lists::ALL.contains(&option)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_for_kafkas_images_and_literal_ones_keep_their_meaning() {
        const RULES: &str = "ssl.principal.mapping.rules";
        const JAAS: &str = "listener.name.a.plain.sasl.jaas.config";
        for (option, value, expected) in [
            ("super.users", r"User:a;\ User:b", "User:a; User:b"),
            (
                "super.users",
                r"User:CN\=a\\,b;User:Andr\u00e9",
                r"User:CN=a\,b;User:André",
            ),
            (
                "super.users",
                r"User:a\,b\\c;\ User:d",
                r"User:a\,b\\c; User:d",
            ),
            ("super.users", r"User:a\;User:b", "User:a;User:b"),
            ("declared.acls", r"deny User:A\\b", r"deny User:A\\b"),
            ("listeners", r"A\://h\:1", "A://h:1"),
            (
                RULES,
                r"RULE:^CN=(\\w+)\\..*$/$1/",
                r"RULE:^CN=(\w+)\..*$/$1/",
            ),
            (
                RULES,
                r"RULE:^CN=(\w+)\..*$/$1/",
                r"RULE:^CN=(\w+)\..*$/$1/",
            ),
            ("log.dirs", r"/a\users\é\", r"/a\users\é\"),
            ("ssl.key.password", r"a\\b\ c", r"a\\b\ c"),
            ("listener.name.a.ssl.key.password", r"a\\b", r"a\\b"),
            (JAAS, r#"M required \ a=\"b\";"#, r#"M required  a="b";"#),
            (
                JAAS,
                r#"M required a="b\"\\c";"#,
                r#"M required a="b\"\\c";"#,
            ),
        ] {
            assert_eq!(decoded(option, value.to_owned()), expected, "{option}");
        }
    }
}
