//! Ties the procedures to the manual, so that a new procedure cannot be forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::Scenario;
use super::procedures::{self, Act};

/// The sections with steps that have no procedure here, by reason.
const OMITTED: &[(&str, &[(&str, &str)])] = &[
    (
        "its commands are meant to discard data, and say what they discard",
        &[
            ("recovery.md", "Records that are damaged on every replica"),
            ("recovery.md", "An object in the bucket"),
        ],
    ),
    (
        "its steps only start and stop applications, and change neither cluster",
        &[("migrating.md", "Migrate without copying")],
    ),
    (
        "its list is not a procedure",
        &[
            ("README.md", "The dohle manual"),
            ("replicas.md", "Automatic rebalancing"),
        ],
    ),
];

/// The pages of the manual by file name.
fn pages() -> BTreeMap<String, String> {
    let files = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")).unwrap();
    let pages = files.map(Result::unwrap).filter_map(|file| {
        let name = file.file_name().into_string().unwrap();
        let is_page = name.ends_with(".md");
        is_page.then(|| (name, fs::read_to_string(file.path()).unwrap()))
    });
    pages.collect()
}

/// Each heading, and whether its section is numbered, has a numbered list, or stops a node.
fn sections(page: &str) -> Vec<(&str, bool)> {
    let (mut sections, mut is_code) = (Vec::new(), false);
    for line in page.lines() {
        is_code ^= line.starts_with("```");
        if !is_code && line.starts_with('#') {
            let heading = line.trim_start_matches(['#', ' ']);
            let number = heading.split_once(". ").map(|(number, _)| number);
            sections.push((
                heading,
                number.is_some_and(|number| number.parse::<u8>().is_ok()),
            ));
        } else if let Some((_, has_steps)) = sections.last_mut() {
            *has_steps |= if is_code {
                line.contains("Ctrl-C")
            } else {
                line.starts_with("1. ")
            };
        }
    }
    sections
}

#[test]
fn each_procedure_has_its_headings_and_commands_in_the_manual() {
    let pages = pages();
    for procedure in procedures::all() {
        let (name, headings) = procedure.manual;
        let own = headings.iter().map(|heading| (name, *heading));
        for (name, heading) in own.chain(procedure.also.iter().copied()) {
            let exists = sections(&pages[name])
                .iter()
                .any(|section| section.0 == heading);
            assert!(exists, "docs/{name} has no section {heading:?}");
        }
        for step in procedure.steps {
            let Act::Run(command) = step.act else {
                continue;
            };
            // The manual has other values, topics and users. It confirms on a terminal, and often omits the login.
            let is_fixed = |word: &&str| {
                ![
                    "plain",
                    "compacted",
                    "alice",
                    "rescue",
                    "listeners",
                    "--to",
                    "--yes",
                    "--command-config",
                    "--schema-registry",
                ]
                .contains(word)
                    && !word.contains(['{', ',', '=', '/'])
            };
            let words: Vec<_> = command.split(' ').filter(is_fixed).collect();
            let page = pages[name].replace("\\\n", "");
            let exists = page
                .lines()
                .any(|line| words.iter().all(|word| line.contains(word)));
            assert!(exists, "no line of docs/{name} has all of {words:?}");
        }
    }
}

#[test]
fn each_section_with_steps_is_a_procedure_or_is_omitted_for_a_reason() {
    let pages = pages();
    let mut remaining = BTreeSet::new();
    for (name, page) in &pages {
        let with_steps = sections(page).into_iter().filter(|section| section.1);
        remaining.extend(with_steps.map(|section| (name.as_str(), section.0)));
    }
    for procedure in procedures::all() {
        let (name, headings) = procedure.manual;
        remaining.retain(|section| !procedure.also.contains(section));
        remaining.retain(|section| section.0 != name || !headings.contains(&section.1));
    }
    for (reason, sections) in OMITTED {
        for section in *sections {
            assert!(
                remaining.remove(section),
                "{section:?} has no steps or has a procedure, but is omitted because {reason}"
            );
        }
    }
    assert!(
        remaining.is_empty(),
        "add these sections to PROCEDURES, or to OMITTED: {remaining:#?}"
    );
}

#[test]
fn readme_lists_each_procedure() {
    let readme = include_str!("../../../README.md");
    for procedure in procedures::all() {
        let name = format!("`{}`", procedure.name);
        assert!(readme.contains(&name), "the README lacks {name}");
    }
}

#[test]
fn slips_have_unique_names_and_change_the_steps() {
    let (all, mut names) = (Scenario::all(), BTreeSet::new());
    for scenario in &all {
        assert!(names.insert(scenario.to_string()), "{scenario}");
    }
    let acts = |name: &str| {
        let scenario = all.iter().find(|scenario| scenario.to_string() == name);
        let steps = scenario.unwrap().steps().into_iter();
        Vec::from_iter(steps.map(|step| (step.machine, step.act)))
    };
    let [stop, erase, start, wait] = acts("replace-disk/no-slip")[..] else {
        panic!("the procedure has other steps");
    };
    assert_eq!(acts("replace-disk/step-1-skipped"), [erase, start, wait]);
    assert_eq!(
        acts("replace-disk/step-1-after-2"),
        [erase, stop, start, wait]
    );
    assert_eq!(
        acts("replace-disk/step-3-repeated"),
        [stop, erase, start, start, wait]
    );
    assert_eq!(
        acts("replace-disk/step-2-on-machine-1"),
        [stop, (1, Act::EraseDisks), start, wait]
    );
    let machines = acts("write-audit-topic/step-1-without-node-1")
        .into_iter()
        .map(|step| step.0);
    assert_eq!(Vec::from_iter(machines), [2, 2, 3, 3]);
}
