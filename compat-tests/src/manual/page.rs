//! Parses a page of the manual into commands, the machines that run them, and their expected output.
//!
//! | fence | contents |
//! | --- | --- |
//! | `sh` | commands, which run in order |
//! | `sh on a b` | commands that run on the machines `a` and `b`, which can reach each other by these names |
//! | `sh docker` | commands that require external software and are not run; see `ELSEWHERE` |
//! | `text` | the output of the previous command; `…` matches any text |
//! | `toml`, `properties` | options, whose names and values are validated |
//!
//! The line `<!-- repeat cluster.md on a b -->` runs the first `sh` block of `docs/cluster.md` on the machines `a` and `b`. A page can
//! thus refer to a file that another page creates, instead of showing the file again.

use anyhow::{Context as _, Result, bail, ensure};

/// Environments that a page may require, but that this test does not provide.
const ELSEWHERE: &[&str] = &["docker", "elsewhere", "kafka", "kubernetes", "systemd"];

/// A comment with this prefix sends Ctrl-C to the most recently started server.
pub const CTRL_C: &str = "# Ctrl-C";

#[derive(Debug, PartialEq, Eq)]
pub enum Block {
    Typed {
        /// Empty if the page uses only one machine.
        on: Vec<String>,
        commands: String,
    },
    Printed(String),
    Options {
        format: &'static str,
        text: String,
    },
}

/// Returns the blocks that this test interprets, each with its line number.
pub fn blocks(page: &str) -> Result<Vec<(usize, Block)>> {
    let mut found = Vec::new();
    let mut lines = page.lines().enumerate();
    while let Some((at, line)) = lines.next() {
        if let Some(directive) = line.strip_prefix("<!-- repeat ") {
            let block = repeated(directive).with_context(|| format!("line {}", at + 1))?;
            found.push((at + 1, block));
            continue;
        }
        let indent = line.len() - line.trim_start().len();
        let Some(info) = line.trim_start().strip_prefix("```") else {
            continue;
        };
        let mut text = String::new();
        loop {
            let Some((_, line)) = lines.next() else {
                bail!("line {}: the block has no end", at + 1);
            };
            if line.trim() == "```" {
                break;
            }
            text += line.get(indent..).unwrap_or_default();
            text.push('\n');
        }
        let block =
            block(info, text).map_err(|reason| reason.context(format!("line {}", at + 1)))?;
        found.extend(block.map(|block| (at + 1, block)));
    }
    Ok(found)
}

/// The block that a `repeat` comment stands for. `directive` is the rest of that line: `cluster.md on a b -->`.
fn repeated(directive: &str) -> Result<Block> {
    let (page, machines) = directive
        .trim_end_matches("-->")
        .split_once(" on ")
        .context("expected <!-- repeat PAGE on MACHINES -->")?;
    let text = std::fs::read_to_string(super::root().join("docs").join(page))
        .with_context(|| format!("cannot read {page}"))?;
    let first = blocks(&text)?
        .into_iter()
        .find_map(|(_, block)| match block {
            Block::Typed { commands, .. } => Some(commands),
            _ => None,
        });
    Ok(Block::Typed {
        on: machines.split_whitespace().map(str::to_owned).collect(),
        commands: first.with_context(|| format!("{page} has no commands"))?,
    })
}

fn block(info: &str, text: String) -> Result<Option<Block>> {
    let mut words = info.split_whitespace();
    let format = match words.next() {
        Some("sh") => {
            let on = match words.next() {
                None => Vec::new(),
                Some("on") => words.map(str::to_owned).collect(),
                Some(program) => {
                    ensure!(ELSEWHERE.contains(&program), "```{info}: see ELSEWHERE");
                    return Ok(None);
                }
            };
            return Ok(Some(Block::Typed { on, commands: text }));
        }
        Some("text") => return Ok(Some(Block::Printed(text))),
        Some("toml") => "toml",
        Some("properties") => "properties",
        _ => return Ok(None),
    };
    Ok(Some(Block::Options { format, text }))
}

/// The machines of a page, in order of first appearance.
pub fn hosts(blocks: &[(usize, Block)]) -> Vec<String> {
    let mut machines: Vec<String> = Vec::new();
    for (_, block) in blocks {
        if let Block::Typed { on, .. } = block {
            let new = on.iter().filter(|name| !machines.contains(name));
            let new: Vec<String> = new.cloned().collect();
            machines.extend(new);
        }
    }
    if machines.is_empty() {
        machines.push("localhost".to_owned());
    }
    machines
}

/// Whether `seen` contains the lines of `shown` in order. Runs of whitespace are collapsed, because column widths vary.
pub fn shows(seen: &str, shown: &str) -> bool {
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut seen = seen.lines().map(words);
    let mut shown = shown.lines().map(words).filter(|line| !line.is_empty());
    shown.all(|line| line == "…" || seen.any(|seen| is_like(&seen, &line)))
}

/// `…` matches any text.
fn is_like(seen: &str, shown: &str) -> bool {
    let mut pieces = shown.split('…');
    let first = pieces.next().unwrap_or_default();
    let Some(mut rest) = seen.strip_prefix(first) else {
        return false;
    };
    let mut last = None;
    for piece in pieces {
        let piece = last.insert(piece);
        let Some(at) = rest.find(*piece) else {
            return false;
        };
        rest = &rest[at + piece.len()..];
    }
    match last {
        None => rest.is_empty(),
        Some(piece) => piece.is_empty() || seen.ends_with(piece),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_what_its_fence_says() {
        let page = "a\n```sh\nx \\\n  y\n```\n1. b\n   ```text\n   c\n     d\n   ```\n```sh on m n\nz\n```\n\
                    ```sh docker\nq\n```\n```toml\na = 1\n```\n```java\nx\n```\n";
        let typed = |on: &[&str], commands: &str| Block::Typed {
            on: on.iter().map(|name| (*name).to_owned()).collect(),
            commands: commands.to_owned(),
        };
        let options = Block::Options {
            format: "toml",
            text: "a = 1\n".to_owned(),
        };
        let found = blocks(page).unwrap();
        let expected = [
            (2, typed(&[], "x \\\n  y\n")),
            (7, Block::Printed("c\n  d\n".to_owned())),
            (11, typed(&["m", "n"], "z\n")),
            (17, options),
        ];
        assert_eq!(found, expected);
        assert_eq!(hosts(&found), ["m", "n"]);
        assert_eq!(hosts(&found[..2]), ["localhost"]);
        assert!(blocks("```sh perhaps\n```").is_err());
        assert!(blocks("```sh\nx").is_err());
    }

    #[test]
    fn a_page_can_repeat_the_first_commands_of_another_page() {
        let found = blocks("<!-- repeat cluster.md on m n -->\n").unwrap();
        assert_eq!(hosts(&found), ["m", "n"]);
        assert!(super::super::typed(&found).starts_with("cat > dohle.toml"));
        assert!(blocks("<!-- repeat cluster.md -->").is_err());
        assert!(blocks("<!-- repeat missing.md on m -->").is_err());
    }

    #[test]
    fn what_is_shown_is_looked_for_in_its_order() {
        let seen = "log\nnode  role   heard\n1     leader   12 ms ago\n";
        for (shown, found) in [
            ("node role heard\n1 leader … ms ago", true),
            ("node  role  heard\n\n…", true),
            ("1 leader …", true),
            ("1 leader", false),
            ("1 …ago\nnode…", false),
            ("1 follower …", false),
            ("…leader…ago", true),
            ("…leader…ms", false),
        ] {
            assert_eq!(shows(seen, shown), found, "{shown}");
        }
    }
}
