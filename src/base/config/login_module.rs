//! Parses `sasl.jaas.config`, which holds one login module and its options, the same way as Apache Kafka.
//!
//! Example: `org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="…" user_alice="…";`
//! Error messages never contain a password.

use std::collections::BTreeMap;

use super::stream_tokenizer::{StreamTokenizer, Token};

const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// Options may be secrets: not to be shown.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginModule {
    /// Its Java class.
    pub class: String,
    /// The last one of a name counts.
    pub options: BTreeMap<String, String>,
}

impl std::fmt::Debug for LoginModule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} with {} options", self.class, self.options.len())
    }
}

impl LoginModule {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let mut tokens = StreamTokenizer::new(text);
        let Some(Token::Text(class)) = tokens.next() else {
            return Err("the value must begin with the class name of a login module");
        };
        let module = Self::behind(class, &mut tokens)?;
        match tokens.next() {
            None => Ok(module),
            Some(_) => Err("only one login module is allowed"),
        }
    }

    /// What stands between its class and its semicolon.
    pub(super) fn behind(
        class: String,
        tokens: &mut StreamTokenizer<'_>,
    ) -> Result<Self, &'static str> {
        let is_flag = |word: &String| FLAGS.iter().any(|flag| word.eq_ignore_ascii_case(flag));
        if !matches!(tokens.next(), Some(Token::Text(flag)) if is_flag(&flag)) {
            return Err(
                "the login module's class name must be followed by a control flag such as required",
            );
        }
        let mut options = BTreeMap::new();
        loop {
            let name = match tokens.next() {
                None => return Err("the login module must end with a semicolon"),
                Some(Token::Symbol(';')) => break,
                Some(name) => name,
            };
            let (Some(Token::Symbol('=')), Some(Token::Text(value))) =
                (tokens.next(), tokens.next())
            else {
                return Err(
                    "login module options must have the form key=\"value\"; only plain words may omit the quotes",
                );
            };
            // Java keeps what is called by a number or a symbol, too, where nobody finds it.
            if let Token::Text(name) = name {
                options.insert(name, value);
            }
        }
        Ok(Self { class, options })
    }

    /// As it is parsed again. Not to be shown.
    pub(super) fn written(&self) -> String {
        let quoted = |text: &str| {
            let text = text.replace('\\', r"\\").replace('"', "\\\"");
            let text = text.replace('\n', r"\n").replace('\r', r"\r");
            format!("\"{text}\"")
        };
        let options = self.options.iter();
        let options = options.map(|(name, value)| format!(" {}={}", quoted(name), quoted(value)));
        format!("{} required{};", self.class, options.collect::<String>())
    }
}
