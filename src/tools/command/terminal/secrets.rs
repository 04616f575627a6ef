//! Keeps the secrets on the command line out of errors. Errors quote arguments, and end up in the logs of scripts and in bug reports.

use dohle_base::cold::ColdSort;
use dohle_base::config::{ConfigType, broker_options};
use dohle_base::url_credentials;

pub const HIDDEN: &str = "[hidden]";

/// The name suffixes of secret options that only clients and plug-ins have.
const ENDINGS: [&str; 7] = [
    "passphrase",
    "secret",
    ".user.info",
    ".key.pem",
    ".jaas.config",
    "oauthbearer.config",
    "oauthbearer.extensions",
];

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || ['.', '_', '-'].contains(&c)
}

/// Also matches misspellings of `password`, because a misspelled name is likely to be quoted in an error.
fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let last_word = name.rsplit(['.', '_', '-']).next().unwrap_or("");
    let options = broker_options().iter();
    let secrets = options.filter(|spec| spec.config_type == ConfigType::Password);
    let mut endings = secrets.map(|spec| spec.name).chain(ENDINGS);
    name.starts_with("scram-sha")
        || strsim::damerau_levenshtein(last_word, "password") <= 2
        || endings.any(|ending| name.ends_with(ending))
}

/// Finds the first secret option in an argument, and returns its name (including the separator) and its value. A secret may contain any character, so
/// the value is the entire rest of the argument.
pub fn split(argument: &str) -> Option<(&str, &str)> {
    let mut separators = argument.match_indices(['=', ':', ' ']);
    separators.find_map(|(index, separator)| {
        let name = argument.get(..index)?.rsplit(|c| !is_name_char(c)).next()?;
        // A colon also follows host names and topic names, so it counts as a separator only if the name contains a dot.
        let is_option = separator == "=" || name.contains('.');
        let label = argument.get(index - name.len()..=index)?;
        let value = argument.get(index + 1..)?;
        (is_option && is_secret_name(name)).then_some((label, value))
    })
}

/// Whether the next argument may be part of a secret, which the shell has split at a space.
pub fn may_continue(argument: &str) -> bool {
    split(argument).is_some() || is_secret_name(argument)
}

/// Joins the arguments with spaces. Hides the secrets, and the stray words between a secret and the next flag.
pub fn command_line(arguments: &[String]) -> String {
    let mut is_in_secret = false;
    let shown = arguments.iter().filter_map(|argument| {
        if is_in_secret && !argument.starts_with("--") {
            return None;
        }
        is_in_secret = split(argument).is_some();
        Some(hide(argument, std::slice::from_ref(argument)))
    });
    shown.collect::<Vec<_>>().join(" ")
}

/// Hides the secrets of `arguments` in `text`. A secret is matched together with its name, so a short one does not garble the text.
pub fn hide(text: &str, arguments: &[String]) -> String {
    let mut replacements = Vec::new();
    for argument in arguments {
        if let Some((label, value)) = split(argument).filter(|(_, value)| !value.is_empty()) {
            replacements.push((format!("{label}{value}"), format!("{label}{HIDDEN}")));
        }
        let urls = url_credentials::find(argument);
        replacements.extend(urls.map(|found| (format!("//{found}@"), format!("//{HIDDEN}@"))));
    }
    for window in arguments.windows(3) {
        // With `--set NAME SECRET` (no `=`), the secret is parsed as a file name, which then appears at the start of an error message.
        if let [flag, name, value] = window
            && ["--set", "--override"].contains(&flag.as_str())
            && !name.contains('=')
            && is_secret_name(name)
            && !value.is_empty()
        {
            replacements.push((format!("{value}: "), format!("{HIDDEN}: ")));
        }
    }
    // Replace longer secrets first, because one secret may be a prefix of another.
    replacements.cold_sort_by_key(|(secret, _)| std::cmp::Reverse(secret.len()));
    let replace = |text: String, (secret, shown): &(String, String)| text.replace(secret, shown);
    replacements.iter().fold(text.to_owned(), replace)
}

/// Hides each of `words` in `text`, except where it is only part of a longer word.
pub fn hide_words(text: &str, mut words: Vec<String>) -> String {
    words.retain(|word| !word.is_empty());
    words.cold_sort_by_key(|word| std::cmp::Reverse(word.len()));
    let (mut shown, mut rest) = (String::new(), text);
    while let Some(next) = rest.chars().next() {
        let is_inside_word = shown.ends_with(char::is_alphanumeric);
        let tail = words.iter().find_map(|word| {
            let tail = rest.strip_prefix(word.as_str())?;
            (!is_inside_word && !tail.starts_with(char::is_alphanumeric)).then_some(tail)
        });
        match tail {
            Some(tail) => {
                shown.push_str(HIDDEN);
                rest = tail;
            }
            None => {
                shown.push(next);
                rest = rest.get(next.len_utf8()..).unwrap_or("");
            }
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_line_is_shown_without_its_secrets() {
        #[rustfmt::skip]
        let table = [
            ("--add-config SCRAM-SHA-256=[password=a,b] --user u", "--add-config SCRAM-SHA-256=[hidden] --user u"),
            ("--add-config SCRAM-SHA-256=[password=a b] --alter", "--add-config SCRAM-SHA-256=[hidden] --alter"),
            ("--add-config=a=1,listener.name.a.ssl.key.password=p", "--add-config=a=1,listener.name.a.ssl.key.password=[hidden]"),
            ("ssl.keystore.pasword=p", "ssl.keystore.pasword=[hidden]"),
            ("ssl.keystore.key=p", "ssl.keystore.key=[hidden]"),
            ("http.token:p", "http.token:[hidden]"),
            ("a.url=https://u:p@host", "a.url=https://[hidden]@host"),
        ];
        let shown = |line: &str| {
            let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
            command_line(&arguments)
        };
        for (line, expected) in table {
            assert_eq!(shown(line), expected);
        }
        for line in [
            "--delete-config SCRAM-SHA-256,SCRAM-SHA-512 --user a",
            "--bootstrap-server secret:9092 --property print.key=true",
            "--set ensemble.voters=1@a:1,2@b:1",
        ] {
            assert_eq!(shown(line), line);
        }
    }

    #[test]
    fn a_short_secret_does_not_garble_the_text() {
        let arguments = ["a.password=e", "a.password=ee"].map(str::to_owned);
        assert_eq!(
            hide("rejected a.password=ee", &arguments),
            "rejected a.password=[hidden]"
        );
    }
}
