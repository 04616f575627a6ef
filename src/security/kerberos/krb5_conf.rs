//! Extracts the lines of a `krb5.conf` file that affect a broker.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Directive<'a> {
    DefaultRealm(&'a str),
    ClockSkewSeconds(i64),
    Include(&'a str),
    IncludeDirectory(&'a str),
}

/// Returns the directives in file order. All other lines are skipped.
pub fn parse(text: &str) -> Vec<Directive<'_>> {
    let mut directives = Vec::new();
    let (mut in_defaults, mut depth) = (false, 0usize);
    for line in text
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with(['#', ';']))
    {
        if let Some(path) = line.strip_prefix("include ") {
            directives.push(Directive::Include(path.trim()));
        } else if let Some(path) = line.strip_prefix("includedir ") {
            directives.push(Directive::IncludeDirectory(path.trim()));
        } else if line.starts_with('[') {
            in_defaults = line.starts_with("[libdefaults]");
        } else if line.ends_with('{') {
            depth += 1;
        } else if line.starts_with('}') {
            depth = depth.saturating_sub(1);
        } else if let Some((name, value)) =
            line.split_once('=').filter(|_| in_defaults && depth == 0)
        {
            let value = value.trim().trim_matches(['"', '\'']);
            directives.extend(match name.trim() {
                "default_realm" if !value.is_empty() => Some(Directive::DefaultRealm(value)),
                "clockskew" => seconds(value).map(Directive::ClockSkewSeconds),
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
    fn only_top_level_defaults_and_includes_are_returned() {
        let text = "includedir /etc/krb5.conf.d/\n[appdefaults]\ndefault_realm = NO\n[libdefaults]\n# default_realm = NO\n\
                    B = {\n clockskew = 1\n}\n default_realm = \"A\"\r\n clockskew=2m\n";
        let expected = [
            Directive::IncludeDirectory("/etc/krb5.conf.d/"),
            Directive::DefaultRealm("A"),
            Directive::ClockSkewSeconds(120),
        ];
        assert_eq!(parse(text), expected);
        assert!(
            is_included("a.conf")
                && is_included("crypto-policies")
                && !is_included("a.conf.rpmsave")
        );
    }
}
