use super::*;

#[test]
fn a_command_is_as_long_as_the_shell_says() {
    let block = "# first\ncat >a <<END\n# b\n\nEND\necho a \\\n    b\n\n# Ctrl-C, then\nfor x in 1 2; do\n  echo $x\ndone\necho 'c\nd' # e\n";
    let expected = [
        "cat >a <<END\n# b\n\nEND",
        "echo a \\\n    b",
        "# Ctrl-C, then",
        "for x in 1 2; do\n  echo $x\ndone",
        "echo 'c\nd' # e",
    ];
    assert_eq!(commands(block).unwrap(), expected);
    assert!(commands("echo 'a").is_err());
}

/// The anchors that GitHub generates for the headings.
fn anchors(text: &str) -> Vec<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let anchor = |line: &str| {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let kept = title
            .chars()
            .filter(|c| c.is_alphanumeric() || "-_ ".contains(*c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    headings.map(anchor).collect()
}

#[test]
fn every_link_leads_somewhere() {
    let mut broken = Vec::new();
    for (name, text) in pages().unwrap() {
        let page = root().join(&name);
        // Remove the code spans, in which brackets do not form a link.
        let prose: String = text.split('`').step_by(2).collect();
        for rest in prose.split("](").skip(1) {
            let target = rest.split(')').next().unwrap();
            if target.contains("://") {
                continue;
            }
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = match file {
                "" => page.clone(),
                file => page.parent().unwrap().join(file),
            };
            let there = file.exists()
                && (anchor.is_empty()
                    || anchors(&fs::read_to_string(&file).unwrap()).contains(&anchor.to_owned()));
            if !there {
                broken.push(format!("{name}: {target}"));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_index_names_every_page() {
    let pages = pages().unwrap();
    let (_, index) = pages
        .iter()
        .find(|(name, _)| name == "docs/README.md")
        .unwrap();
    for page in pages
        .iter()
        .filter_map(|(name, _)| name.strip_prefix("docs/"))
    {
        assert!(
            page == "README.md" || index.contains(&format!("]({page})")),
            "{page}"
        );
    }
}

/// Reference tables belong in `config/`, and mechanisms in the README of their crate.
#[test]
fn the_manual_stays_within_its_word_limits() {
    const MAX_PAGE_WORDS: usize = 3_200;
    const MAX_TOTAL_WORDS: usize = 50_000;
    let mut counts: Vec<(String, usize)> = pages()
        .unwrap()
        .into_iter()
        .filter(|(name, _)| name.starts_with("docs/"))
        .map(|(name, text)| (name, text.split_whitespace().count()))
        .collect();
    let total: usize = counts.iter().map(|(_, words)| words).sum();
    counts.retain(|(_, words)| *words > MAX_PAGE_WORDS);
    assert!(
        counts.is_empty(),
        "these pages have more than {MAX_PAGE_WORDS} words: {counts:?}"
    );
    assert!(
        total <= MAX_TOTAL_WORDS,
        "the manual has {total} words; the limit is {MAX_TOTAL_WORDS}"
    );
}

#[test]
fn options_on_a_page_are_taken_as_they_stand() {
    let dir = tempfile::tempdir().unwrap();
    let mut refused = Vec::new();
    for (name, text) in pages().unwrap() {
        for (line, block) in blocks(&text).unwrap_or_else(|error| panic!("{name}: {error:#}")) {
            let Block::Options { format, text } = block else {
                continue;
            };
            let file = dir.path().join(format!("options.{format}"));
            fs::write(&file, text).unwrap();
            let (_, faults) = dohle_base::config::examine(Some(&file), &[], &[]);
            refused.extend(
                faults
                    .iter()
                    .map(|fault| format!("{name}, line {line}: {fault}")),
            );
        }
    }
    assert!(refused.is_empty(), "{refused:#?}");
}

/// Concatenates dohle's sources, joining messages that span several lines.
fn sources() -> String {
    fn walk(dir: &Path, text: &mut String) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                walk(&path, text);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                *text += &fs::read_to_string(&path).unwrap();
            }
        }
    }
    let mut text = String::new();
    walk(&root().join("src"), &mut text);
    let mut pieces = text.split("\\\n");
    let first = pieces.next().unwrap().to_owned();
    pieces.fold(first, |text, piece| text + piece.trim_start())
}

/// `troubleshooting.md` quotes each message as code at the start of a heading or table row. `…` stands for the variable parts.
#[test]
fn messages_on_the_page_about_them_are_those_of_today() {
    let (_, page) = pages()
        .unwrap()
        .into_iter()
        .find(|(name, _)| name == "docs/troubleshooting.md")
        .unwrap();
    let sources = sources();
    let mut seen = 0;
    for line in page.lines() {
        let Some(rest) = line.strip_prefix("| `").or(line.strip_prefix("### `")) else {
            continue;
        };
        let message = rest.split('`').next().unwrap();
        for piece in message.split('…').map(str::trim) {
            assert!(
                sources.contains(piece),
                "nothing says {piece:?} ({message})"
            );
        }
        seen += 1;
    }
    assert!(seen > 20, "{seen} messages were found");
}
