//! Finds the commands in `docs/recovery.md` and `docs/restore-topic.md` by heading, table row and step.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

/// The text of a page in `docs`.
pub fn read(name: &str) -> Result<String> {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    fs::read_to_string(docs.join(name)).with_context(|| format!("cannot read docs/{name}"))
}

/// The text between two headings, or a part of it.
pub struct Section {
    pub heading: String,
    text: String,
}

impl Section {
    pub fn all() -> Result<Vec<Self>> {
        let pages = format!("\n{}\n{}", read("recovery.md")?, read("restore-topic.md")?);
        let sections = pages.split("\n#").filter_map(|part| {
            let (heading, text) = part.trim_start_matches(['#', ' ']).split_once('\n')?;
            Some(Self {
                heading: heading.to_owned(),
                text: text.to_owned(),
            })
        });
        Ok(sections.collect())
    }

    pub fn named(heading: &str) -> Result<Self> {
        let found = Self::all()?.into_iter().find(|one| one.heading == heading);
        found.with_context(|| format!("the recovery pages have no section {heading:?}"))
    }

    /// The code spans and the lines of the code blocks, in order.
    fn code(&self) -> Vec<&str> {
        let parts = self.text.split("```").enumerate();
        let code = parts.flat_map(|(index, part)| match index % 2 {
            0 => Vec::from_iter(part.split('`').skip(1).step_by(2)),
            _ => Vec::from_iter(part.lines().skip(1)),
        });
        code.collect()
    }

    pub fn commands(&self) -> Vec<&str> {
        let mut code = self.code();
        code.retain(|code| code.starts_with("dohle ") || code.starts_with("kafka-"));
        code
    }

    /// The first command, flag or option that contains `part`.
    pub fn find(&self, part: &str) -> Result<String> {
        let found = self.code().into_iter().find(|code| code.contains(part));
        let found = found.with_context(|| format!("{:?} has no code with {part:?}", self.heading));
        found.map(str::to_owned)
    }

    fn line(&self, start: &str) -> Result<Self> {
        let line = self.text.lines().find(|line| line.starts_with(start));
        let line = line.with_context(|| format!("{:?} has no line {start:?}", self.heading))?;
        Ok(Self {
            heading: format!("{}, {start}", self.heading),
            text: line.to_owned(),
        })
    }

    /// The table row whose first cell starts with `start`.
    pub fn row(&self, start: &str) -> Result<Self> {
        self.line(&format!("| {start}"))
    }

    /// The first line of a numbered step.
    pub fn step(&self, number: usize) -> Result<Self> {
        self.line(&format!("{number}. "))
    }
}
