//! Extracts the lines of a `krb5.conf` file that affect a broker or a client.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Directive<'a> {
    DefaultRealm(&'a str),
    ClockSkewSeconds(i64),
    DefaultTicketCache(&'a str),
    Kdc {
        realm: &'a str,
        address: &'a str,
    },
    /// The domain is a host name or a suffix.
    DomainRealm {
        domain: &'a str,
        realm: &'a str,
    },
    Include(&'a str),
    IncludeDirectory(&'a str),
}

/// Returns the directives in file order. All other lines are skipped.
pub fn parse(text: &str) -> Vec<Directive<'_>> {
    let mut directives = Vec::new();
    let (mut section, mut realm, mut depth) = ("", "", 0usize);
    for line in text
        .split(['\n', '\r'])
        .map(str::trim)
        .filter(|line| !line.starts_with(['#', ';']))
    {
        if let Some(path) = line.strip_prefix("include ") {
            directives.push(Directive::Include(path.trim()));
        } else if let Some(path) = line.strip_prefix("includedir ") {
            directives.push(Directive::IncludeDirectory(path.trim()));
        } else if let Some(header) = line.strip_prefix('[') {
            section = header.split(']').next().unwrap_or_default();
        } else if line.ends_with('{') {
            depth += 1;
            if let (1, Some((name, _))) = (depth, line.split_once('=')) {
                realm = name.trim();
            }
        } else if line.starts_with('}') {
            depth = depth.saturating_sub(1);
        } else if let Some((name, value)) = line.split_once('=') {
            let value = value.trim().trim_matches(['"', '\'']);
            directives.extend(match (section, depth, name.trim()) {
                // The opening brace is on the next line.
                ("realms", 0, name) => {
                    realm = name;
                    None
                }
                _ if value.is_empty() => None,
                ("libdefaults", 0, "default_realm") => Some(Directive::DefaultRealm(value)),
                ("libdefaults", 0, "clockskew") => seconds(value).map(Directive::ClockSkewSeconds),
                ("libdefaults", 0, "default_ccache_name") => {
                    Some(Directive::DefaultTicketCache(value))
                }
                ("realms", 1, "kdc") => Some(Directive::Kdc {
                    realm,
                    address: value,
                }),
                ("domain_realm", 0, domain) => Some(Directive::DomainRealm {
                    domain,
                    realm: value,
                }),
                _ => None,
            });
        }
    }
    directives
}

fn seconds(text: &str) -> Option<i64> {
    let units = [('s', 1), ('m', 60), ('h', 3600)];
    let with_unit = units
        .iter()
        .find_map(|(unit, factor)| Some((text.strip_suffix(*unit)?, *factor)));
    let (number, factor) = with_unit.unwrap_or((text, 1));
    Some(i64::from(number.parse::<u32>().ok()?) * factor)
}

/// Whether `includedir` reads a file of this name. It skips the backup files of editors and package managers.
pub fn is_included(file_name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    file_name.chars().all(is_plain) || (file_name.ends_with(".conf") && !file_name.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_counts_only_in_its_own_section() {
        let text = "includedir /etc/krb5.conf.d/\n[appdefaults]\ndefault_realm = NO\n[libdefaults]\n# default_realm = NO\n\
                    B = {\n clockskew = 1\n}\n default_realm = \"A\"\r\n clockskew=2m\n\
                    [realms]\nA = {\n names = {\n kdc = no\n}\n kdc = a:88\n}\nB =\n{\n kdc = b\n}\n[domain_realm]\n.b = B\n";
        let expected = [
            Directive::IncludeDirectory("/etc/krb5.conf.d/"),
            Directive::DefaultRealm("A"),
            Directive::ClockSkewSeconds(120),
            Directive::Kdc {
                realm: "A",
                address: "a:88",
            },
            Directive::Kdc {
                realm: "B",
                address: "b",
            },
            Directive::DomainRealm {
                domain: ".b",
                realm: "B",
            },
        ];
        assert_eq!(parse(text), expected);
        assert!(
            is_included("a.conf")
                && is_included("crypto-policies")
                && !is_included("a.conf.rpmsave")
        );
    }
}
