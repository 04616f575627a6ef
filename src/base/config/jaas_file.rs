//! Converts a JAAS file into settings. The file is named in `KAFKA_OPTS`: `-Djava.security.auth.login.config=/etc/kafka/kafka_server_jaas.conf`.
//!
//! The section `KafkaServer` applies to every listener, and a section such as `sasl_ssl.KafkaServer` to one. Only the PLAIN users are
//! read: brokers authenticate to each other automatically, and the other sections are for clients.

use super::login_module::LoginModule;
use super::stream_tokenizer::{StreamTokenizer, Token};

const PROPERTY: &str = "-Djava.security.auth.login.config=";
const SECTION: &str = "KafkaServer";
const PLAIN: &str = ".PlainLoginModule";

/// The file that options of Java name, if they do.
pub(super) fn named_by(java_options: &str) -> Option<&str> {
    let mut words = java_options.split_whitespace();
    let file = words.find_map(|word| word.trim_matches(['"', '\'']).strip_prefix(PROPERTY))?;
    // Two equals signs say that no other file counts; a file may be written as a URL.
    let file = file.trim_start_matches('=').trim_matches(['"', '\'']);
    Some(file.strip_prefix("file:").unwrap_or(file))
}

/// Options and their values. An error never has a password in it.
pub(super) fn settings(text: &str) -> Result<Vec<(String, String)>, &'static str> {
    let mut tokens = StreamTokenizer::new(text);
    let mut found = Vec::new();
    while let Some(name) = tokens.next() {
        let (Token::Text(name), Some(Token::Symbol('{'))) = (name, tokens.next()) else {
            return Err("expected a JAAS section of the form Name { … };");
        };
        let modules = modules(&mut tokens)?;
        let Some(option) = option(&name) else {
            continue;
        };
        let mut modules = modules.into_iter();
        if let Some(users) = modules.find(|module| module.class.ends_with(PLAIN)) {
            found.push((option, users.written()));
        }
    }
    Ok(found)
}

/// Up to the end of a section.
fn modules(tokens: &mut StreamTokenizer<'_>) -> Result<Vec<LoginModule>, &'static str> {
    let mut modules = Vec::new();
    loop {
        match tokens.next() {
            Some(Token::Text(class)) => modules.push(LoginModule::behind(class, tokens)?),
            Some(Token::Symbol('}')) => break,
            _ => return Err("expected a login module or the closing }; of the JAAS section"),
        }
    }
    match tokens.next() {
        Some(Token::Symbol(';')) => Ok(modules),
        _ => Err("a JAAS section must end with };"),
    }
}

/// `None`: the section is for clients.
fn option(section: &str) -> Option<String> {
    if section == SECTION {
        return Some("sasl.jaas.config".to_owned());
    }
    let listener = section.strip_suffix(SECTION)?.strip_suffix('.')?;
    Some(format!("listener.name.{listener}.plain.sasl.jaas.config"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_found_among_the_options_of_java() {
        let table = [
            ("-Djava.security.auth.login.config=/a.conf", Some("/a.conf")),
            (
                "-Xmx1g \"-Djava.security.auth.login.config==file:/a.conf\" -Dx=y",
                Some("/a.conf"),
            ),
            ("-Dsun.security.krb5.debug=true", None),
            ("", None),
        ];
        for (options, expected) in table {
            assert_eq!(named_by(options), expected, "{options}");
        }
    }

    #[test]
    fn the_servers_sections_give_the_users_of_plain() {
        let text = r#"
            // Who logs in here.
            KafkaServer {
                org.apache.kafka.common.security.scram.ScramLoginModule required username="b" password="x";
                org.apache.kafka.common.security.plain.PlainLoginModule required
                    username="admin" password="a" user_admin="a \"b\" \\" user_alice='c';
            };
            sasl_ssl.KafkaServer {
                org.apache.kafka.common.security.plain.PlainLoginModule required user_bob="d";
            };
            KafkaClient {
                org.apache.kafka.common.security.plain.PlainLoginModule required username="me" password="e";
            };
        "#;
        let found = settings(text).unwrap();
        let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
        let own = "listener.name.sasl_ssl.plain.sasl.jaas.config";
        assert_eq!(names, ["sasl.jaas.config", own]);
        let users = LoginModule::parse(&found[0].1).unwrap();
        assert_eq!(users.options["user_admin"], r#"a "b" \"#);
        assert_eq!(users.options["user_alice"], "c");
        let users = LoginModule::parse(&found[1].1).unwrap();
        assert_eq!(users.options["user_bob"], "d");
        for broken in [
            "KafkaServer",
            "KafkaServer { x.PlainLoginModule required user_a=\"hush\" };",
            "KafkaServer { x.PlainLoginModule required user_a=\"hush\"; }",
        ] {
            let told = settings(broken).unwrap_err();
            assert!(!told.contains("hush"), "{broken}");
        }
    }
}
