//! Rewrites a restore's messages for the console. They name the command's flags, and other brokers store them without knowing their reader.

/// A longer phrase precedes those that it contains.
const TERMS: [(&str, &str); 21] = [
    (
        "; see `dohle topics restore --status`",
        "; see the Restore page",
    ),
    (" of --dry-run", ""),
    (
        " add --config iceberg.enable=true --config",
        " set “Options to change” to iceberg.enable=true",
    ),
    (" add --config ", " set “Options to change” to "),
    (" add --config", " add it to “Options to change”"),
    (
        " such as --config retention.ms=30d",
        " such as retention.ms=30d in “Options to change”",
    ),
    (" with --config", " in “Options to change”"),
    (
        " add --deleted-since with a time or with all",
        " set “Records deleted since” to a time or to all",
    ),
    (" with --as", " in “New name”"),
    (" --as NAME", " and a “New name”"),
    (" one with --id", " one in “Topic id”"),
    (" --id", " the “Topic id”"),
    (" add --skip-missing", " choose --skip-missing"),
    (" add --replace", " choose --replace"),
    (" use --replace", " choose --replace"),
    (" add --merge", " choose --merge"),
    (" add --discard-records", " choose --discard-records"),
    (" --skip-missing", " “Restore the remaining records”"),
    (" --replace", " “Replace it, unless records would be lost”"),
    (" --merge", " “Keep its records, after the restored ones”"),
    (
        " --discard-records",
        " “Replace it, and discard records that the backup lacks”",
    ),
];

/// Replaces each flag with the field or the choice of the restore form.
pub(super) fn in_form_terms(message: &str) -> String {
    let mut text = format!(" {message}");
    for (flag, term) in TERMS {
        text = text.replace(flag, term);
    }
    text.trim_start().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_message_keeps_a_flag() {
        for source in [
            include_str!("backup_plan.rs"),
            include_str!("brokers.rs"),
            include_str!("files.rs"),
            include_str!("groups.rs"),
            include_str!("preview.rs"),
            include_str!("replacement.rs"),
            include_str!("requests.rs"),
            include_str!("sources.rs"),
            include_str!("tasks.rs"),
            include_str!("../restore/staging.rs"),
        ] {
            for message in source.lines().flat_map(|line| line.split('"').skip(1)) {
                let shown = in_form_terms(message);
                assert!(!shown.contains("--"), "{shown}");
            }
        }
    }

    #[test]
    fn the_form_has_every_term() {
        let quoted = TERMS.iter().flat_map(|(_, term)| term.split('“').skip(1));
        for label in quoted.flat_map(|text| text.split('”').next()) {
            assert!(
                include_str!("pages.rs").contains(&format!("\"{label}\"")),
                "{label}"
            );
        }
    }
}
