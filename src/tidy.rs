//! Checks the project's source rules: file length, head comments, dead files, the test layout, and calls that code must not make.
//! The dependencies between the crates enforce the layers.
//!
//! The checks read the sources as text. Every exception to a rule is listed here, by name and with a reason.

mod dependencies;
mod errors;
mod logging;
mod platform;
mod releases;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use dohle_base::config::{TOPIC_OPTIONS, broker_options};

/// The maximum length of a file, not counting its inline test modules.
const MAX_FILE_LINES: usize = 700;

/// The crates that contain only pure state machines and formats.
const PURE_CRATES: &[&str] = &[
    "common/protocol",
    "common/explain",
    "common/security",
    "services/audit/events",
    "metadata/zab",
    "metadata/controller",
    "metadata/member",
    "partitions/logic",
    "coordinators/group",
    "coordinators/txn",
    "services/registry/formats",
    "services/registry/logic",
    "services/links/logic",
    "services/restore/logic",
    "services/tiered/logic",
    "services/zones/logic",
    "services/iceberg/format",
    "services/iceberg/logic",
];

/// A pure state machine must not use these: it receives time, randomness and I/O results as inputs.
const FORBIDDEN_IN_MACHINES: &[&str] = &[
    "tokio::",
    "std::fs",
    "std::net",
    "std::thread",
    "Instant::now",
    "SystemTime",
    "rand::",
    "Uuid::new_v4",
    "random_uuid",
    "HashMap",
    "HashSet",
];

/// The crates that hold a node's tasks and threads.
const NODE_CRATES: [&str; 5] = [
    "common/host",
    "metadata/driver",
    "partitions/driver",
    "coordinators/driver",
    "server/node",
];

/// Folders in `NODE_CRATES` that only group modules. Any other folder is one module.
const GROUPING_FOLDERS: [&str; 5] = ["clients", "ensemble", "monitoring", "peers", "storage"];

/// The most modules of `NODE_CRATES` that may import each other, directly or indirectly.
const MAX_CYCLE_MODULES: usize = 6;

struct Source {
    /// Relative to `src/`.
    path: PathBuf,
    /// The directory of the file's crate, relative to `src/`. It is empty for the root crate.
    crate_dir: PathBuf,
    text: String,
    /// The numbered lines outside inline test modules.
    lines: Vec<(usize, String)>,
}

impl Source {
    fn is_test(&self) -> bool {
        let name = self.path.to_string_lossy();
        name.ends_with("tests.rs")
            || name.ends_with("testing.rs")
            || name.contains("/tests/")
            // Compiled into the tests only: they hold the generated messages to the schema table.
            || name.starts_with("common/protocol/schema/generate")
    }

    fn is_generated(&self) -> bool {
        self.path
            .with_extension("")
            .starts_with("common/protocol/messages/generated")
    }

    /// The crate's directory, or the name of a module of the root crate.
    fn module(&self) -> String {
        if !self.crate_dir.as_os_str().is_empty() {
            return self.crate_dir.display().to_string();
        }
        let first = self.path.iter().next().unwrap().to_string_lossy();
        first.trim_end_matches(".rs").to_owned()
    }

    /// Lines that are neither comments nor tests.
    fn code_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.lines
            .iter()
            .map(|(number, line)| (*number, line.as_str()))
            .filter(|(_, line)| !line.trim_start().starts_with("//"))
    }

    /// The text without comment lines and inline test modules.
    fn code(&self) -> String {
        let lines: Vec<&str> = self.code_lines().map(|(_, line)| line).collect();
        lines.join("\n")
    }
}

/// The lines outside inline test modules, each with its line number in the file.
///
/// Relies on rustfmt: a top-level module ends at the first unindented `}`. A declaration such as `#[cfg(test)] mod tests;` has no
/// body, so it is kept, as is the code after it.
fn lines_outside_tests(text: &str) -> Vec<(usize, String)> {
    let mut kept = Vec::new();
    let mut lines = (1..).zip(text.lines());
    while let Some((number, line)) = lines.next() {
        let mut following = lines.clone().map(|(_, line)| line);
        let is_test_module = line == "#[cfg(test)]"
            && following
                .find(|line| !line.starts_with("#["))
                .is_some_and(|item| {
                    without_visibility(item).starts_with("mod ") && item.ends_with('{')
                });
        if is_test_module {
            lines.find(|(_, line)| *line == "}");
        } else {
            kept.push((number, line.to_owned()));
        }
    }
    kept
}

fn sources() -> Vec<Source> {
    fn walk(dir: &Path, root: &Path, found: &mut Vec<Source>) {
        let mut entries: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|e| e.unwrap().path())
            .collect();
        entries.sort();
        for path in entries {
            if path.is_dir() {
                walk(&path, root, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                let is_crate = |dir: &&Path| dir.join("lib.rs").exists();
                let crate_dir = dir.ancestors().find(is_crate).unwrap();
                found.push(Source {
                    crate_dir: crate_dir.strip_prefix(root).unwrap().to_owned(),
                    lines: lines_outside_tests(&text),
                    text,
                    path: path.strip_prefix(root).unwrap().to_owned(),
                });
            }
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut found = Vec::new();
    walk(&root, &root, &mut found);
    assert!(found.len() > 50, "the sources were not found");
    found
}

fn report(rule: &str, broken: Vec<String>) {
    assert!(broken.is_empty(), "{rule}:\n{}", broken.join("\n"));
}

#[test]
fn tests_have_one_layout() {
    let is_misplaced = |source: &&Source| {
        let names_a_path = source.text.lines().any(|line| line.starts_with("#[path"));
        names_a_path || source.path.to_string_lossy().ends_with("_tests.rs")
    };
    let broken = sources()
        .iter()
        .filter(is_misplaced)
        .map(|source| format!("src/{}", source.path.display()))
        .collect();
    report(
        "the tests of a module belong in its submodule `tests`",
        broken,
    );
}

/// A node checks only the tags of the handlers that it has registered.
#[test]
fn private_tags_are_unique() {
    fn private_tag(line: &str) -> Option<u32> {
        let (name, rest) = line.split_once("const ")?.1.split_once(':')?;
        let digits = rest.split_once("= ")?.1.replace(['_', ';'], "");
        let tag: u32 = digits.parse().ok()?;
        // Kafka's own tags are small numbers.
        (name.ends_with("TAG") && tag >= 1000).then_some(tag)
    }
    let (mut seen, mut broken) = (BTreeMap::new(), Vec::new());
    for source in sources().iter().filter(|source| !source.is_test()) {
        let path = source.path.display();
        for tag in source.code().lines().filter_map(private_tag) {
            if let Some(other) = seen.insert(tag, path.to_string()) {
                broken.push(format!("{tag}: src/{other} and src/{path}"));
            }
        }
    }
    assert!(seen.len() > 15, "the tags were not found");
    report("two tagged fields have the same number", broken);
}

/// `tools/command/terminal.rs`, the log and the audit log escape control characters. Clippy's `print_stdout` and `print_stderr` cover the macros.
#[test]
fn only_the_terminal_module_and_the_log_write_to_the_terminal() {
    const WRITERS: [&str; 4] = [
        "services/audit/service/stream.rs",
        "tools/command/terminal.rs",
        "common/base/logging.rs",
        "tidy.rs",
    ];
    const CALLS: [&str; 6] = [
        "stdout()",
        "stderr()",
        "io::stdout",
        "io::stderr",
        "/dev/std",
        "/dev/tty",
    ];
    let mut broken = Vec::new();
    for source in sources() {
        let is_writer = WRITERS.iter().any(|path| source.path == Path::new(path));
        if is_writer || source.is_test() || source.module() == "testing/sim" {
            continue;
        }
        for (line, text) in source.code_lines() {
            if CALLS.iter().any(|call| text.contains(call)) {
                broken.push(format!("src/{}:{line}", source.path.display()));
            }
        }
    }
    report(
        "print with the functions of `tools/command/terminal.rs`",
        broken,
    );
}

/// Cargo enables the features of dev-dependencies only when it builds tests.
#[test]
fn only_tests_enable_test_hooks() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let crates: BTreeSet<_> = sources().into_iter().map(|file| file.crate_dir).collect();
    let crates = crates.iter().map(|dir| root.join("src").join(dir));
    let others = ["", "compat-tests", "conformance"].map(|name| root.join(name));
    let (mut broken, mut uses) = (Vec::new(), 0);
    for path in crates
        .chain(others)
        .map(|dir| dir.join("Cargo.toml"))
        .filter(|path| path.exists())
    {
        let (text, mut table) = (fs::read_to_string(&path).unwrap(), "");
        let mut is_own_feature = false;
        for line in text.lines() {
            table = if line.starts_with('[') { line } else { table };
            is_own_feature = table == "[features]"
                && (line.starts_with("test-hooks =") || is_own_feature && line.starts_with(' '));
            if line.contains("test-hooks\"") {
                uses += 1;
                if table != "[dev-dependencies]" && !is_own_feature {
                    broken.push(format!("{}: {line}", path.display()));
                }
            }
        }
    }
    assert!(uses > 10, "the manifests were not found");
    report("only dev-dependencies may enable `test-hooks`", broken);
}

/// An ordinary broker has no code path to a fault hook, so no option or request can enable one.
#[test]
fn only_test_clusters_inject_faults() {
    let allowed = [
        (".set_faults(", "server/broker/lib.rs"),
        ("::start_with_faults", "server/embedded/node.rs"),
        ("FaultHook for", "server/embedded/faults.rs"),
        ("dohle_embedded", "tools/cli/launch/test_cluster"),
    ];
    let mut broken = Vec::new();
    for source in sources() {
        let (code, path) = (source.code(), source.path.to_string_lossy());
        for (name, home) in allowed {
            if code.contains(name)
                && ![home, "tidy.rs", "lib.rs"]
                    .iter()
                    .any(|start| path.starts_with(start))
            {
                broken.push(format!("src/{path}: {name}"));
            }
        }
    }
    report("only test clusters may inject faults", broken);
}

#[test]
fn files_are_short() {
    let mut broken = Vec::new();
    for source in sources() {
        let lines = source.lines.len();
        if lines > MAX_FILE_LINES && !source.is_test() && !source.is_generated() {
            broken.push(format!("src/{}: {lines} lines", source.path.display()));
        }
    }
    report(
        "a file may have at most 700 lines, not counting tests",
        broken,
    );
}

#[test]
fn every_file_has_a_head_comment() {
    let silent = sources()
        .iter()
        .filter(|source| !source.is_test() && !source.is_generated())
        .filter(|source| !source.text.starts_with("//! "))
        .map(|source| format!("src/{}", source.path.display()))
        .collect();
    report("a file must start with a `//!` comment", silent);
}

#[test]
fn machines_are_pure() {
    let mut broken = Vec::new();
    for source in sources() {
        let pure = PURE_CRATES.contains(&source.module().as_str())
            || source.path.ends_with("common/base/state_machine.rs");
        // It needs a larger stack for a library call, and joins its thread before it returns.
        let is_exempt = source
            .path
            .ends_with("services/registry/formats/json_schema/validator.rs");
        if !pure || is_exempt || source.is_test() {
            continue;
        }
        for (line, text) in source.code_lines() {
            for call in FORBIDDEN_IN_MACHINES {
                if text.contains(call) {
                    broken.push(format!("src/{}:{line} {call}", source.path.display()));
                }
            }
        }
    }
    report(
        "a pure state machine must take time, randomness and I/O as inputs",
        broken,
    );
}

/// Every file must be declared by a `mod` item in its parent module.
#[test]
fn no_file_is_dead() {
    let sources = sources();
    let mut declared: BTreeMap<PathBuf, BTreeSet<String>> = BTreeMap::new();
    for source in &sources {
        let stem = source
            .path
            .file_stem()
            .unwrap()
            .to_string_lossy()
            .into_owned();
        let dir = source.path.parent().unwrap();
        // Submodules of `lib.rs` and `main.rs` are in the same directory. Other files have a directory of the same name.
        let home = match stem.as_str() {
            "lib" | "main" => dir.to_owned(),
            _ => dir.join(&stem),
        };
        let names = source
            .text
            .lines()
            .filter_map(|line| module_name(line.trim()));
        declared.entry(home).or_default().extend(names);
    }
    let dead = sources
        .iter()
        .filter(|source| {
            let stem = source.path.file_stem().unwrap().to_string_lossy();
            let dir = source.path.parent().unwrap();
            let (home, name) = match &*stem {
                "lib" | "main" | "build" => return false,
                _ => (dir.to_owned(), stem.into_owned()),
            };
            !declared
                .get(&home)
                .is_some_and(|names| names.contains(&name))
        })
        .map(|source| format!("src/{}", source.path.display()))
        .collect();
    report("no `mod` item declares these files", dead);
}

fn without_visibility(line: &str) -> &str {
    line.strip_prefix("pub(crate) ")
        .or(line.strip_prefix("pub(super) "))
        .or(line.strip_prefix("pub "))
        .unwrap_or(line)
}

fn module_name(line: &str) -> Option<String> {
    let line = without_visibility(line);
    let name = line.strip_prefix("mod ")?.strip_suffix(';')?;
    Some(name.trim_start_matches("r#").to_owned())
}

/// The paths at the start of `text`, with the braces of an import expanded, and the remaining text.
fn leading_paths(text: &str) -> (Vec<Vec<&str>>, &str) {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        let mut all = Vec::new();
        loop {
            let (paths, after) = leading_paths(rest);
            all.extend(paths);
            let end = after.find([',', '}']).unwrap();
            rest = &after[end + 1..];
            if after[end..].starts_with('}') {
                return (all, rest);
            }
        }
    }
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    let (name, rest) = text.split_at(end.unwrap_or(text.len()));
    let (mut paths, rest) = rest
        .strip_prefix("::")
        .map_or((vec![Vec::new()], rest), leading_paths);
    paths.iter_mut().for_each(|path| path.insert(0, name));
    (paths, rest)
}

/// The modules of a crate that each of its modules imports. A submodule counts as its parent.
fn imports(sources: &[Source], name: &str) -> BTreeMap<String, BTreeSet<String>> {
    let own = || {
        sources
            .iter()
            .filter(|entry| entry.module() == name && !entry.is_test())
    };
    let root = own()
        .find(|entry| entry.path.ends_with("lib.rs"))
        .unwrap()
        .code();
    let exports = root.split("pub use ").skip(1);
    let exports: Vec<_> = exports.flat_map(|text| leading_paths(text).0).collect();
    let module_of = |path: &[&str]| {
        let first = *path
            .iter()
            .find(|component| !GROUPING_FOLDERS.contains(component))?;
        let export = exports
            .iter()
            .find(|export_path| export_path.last() == Some(&first));
        Some(
            export
                .map_or(first, |export_path| export_path[0])
                .to_owned(),
        )
    };
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for source in own() {
        let (file, code) = (source.path.with_extension(""), source.code());
        let here = file
            .iter()
            .skip(source.crate_dir.iter().count())
            .map(|component| component.to_str().unwrap());
        let here: Vec<_> = here.filter(|component| *component != "lib").collect();
        let Some(module) = module_of(&here) else {
            continue;
        };
        let starts = code
            .match_indices("crate::")
            .chain(code.match_indices("super::"));
        let starts = starts.filter(|(at, _)| !code[..*at].ends_with(':'));
        for path in starts.flat_map(|(at, _)| leading_paths(&code[at..]).0) {
            let mut full = here.clone();
            for segment in path {
                match segment {
                    "crate" => full.clear(),
                    "super" => full.truncate(full.len().saturating_sub(1)),
                    _ => full.push(segment),
                }
            }
            imports
                .entry(module.clone())
                .or_default()
                .extend(module_of(&full));
        }
    }
    imports
}

#[test]
fn import_cycles_are_small() {
    let (sources, mut cycles) = (sources(), BTreeSet::new());
    for name in NODE_CRATES {
        let mut reached = imports(&sources, name);
        // Warshall's algorithm.
        for via in reached.clone().keys() {
            let further = reached[via].clone();
            for set in reached.values_mut().filter(|set| set.contains(via)) {
                set.extend(further.iter().cloned());
            }
        }
        for (module, set) in &reached {
            let leads_back = |other: &&String| {
                reached
                    .get(*other)
                    .is_some_and(|reachable| reachable.contains(module))
            };
            let cycle: Vec<_> = set.iter().filter(leads_back).cloned().collect();
            cycles.insert((name, cycle));
        }
    }
    assert!(
        cycles.iter().any(|(_, cycle)| cycle.len() > 1),
        "the imports were not found"
    );
    let broken = cycles
        .iter()
        .filter(|(_, cycle)| cycle.len() > MAX_CYCLE_MODULES);
    let broken = broken.map(|(name, cycle)| format!("src/{name}: {}", cycle.join(", ")));
    report("too many modules import each other", broken.collect());
}

/// The names of the fields that code outside the option tables reads.
fn read_fields(sources: &[Source]) -> BTreeSet<&str> {
    sources
        .iter()
        // Validation does not count as a use, but some options take effect only in these files.
        .filter(|source| {
            let readers = ["load.rs", "declared_topics.rs", "topic_policy.rs"];
            !source.path.starts_with("common/base/config")
                || readers.iter().any(|file| source.path.ends_with(file))
        })
        .filter(|source| !source.is_test())
        .flat_map(Source::code_lines)
        .flat_map(|(_, line)| line.split('.').skip(1))
        .filter_map(|text| {
            let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
            let (name, rest) = text.split_at(end.unwrap_or(text.len()));
            (!rest.starts_with('(')).then_some(name)
        })
        .collect()
}

#[test]
fn an_unused_option_is_documented_as_unused() {
    let sources = sources();
    let fields = read_fields(&sources);
    let is_read = |name: &str| fields.contains(name.replace('.', "_").as_str());
    let topics: Vec<_> = TOPIC_OPTIONS
        .iter()
        .map(|spec| (spec, is_read(spec.name)))
        .collect();
    // Some broker options only supply the default of a topic option.
    let brokers = broker_options().iter().map(|spec| {
        let gives = topics
            .iter()
            .any(|(topic, is_read)| *is_read && topic.synonyms.contains(&spec.name));
        (spec, gives || is_read(spec.name))
    });
    let broken = brokers
        .chain(topics.iter().copied())
        // The broker reads them by name, because it cannot depend on the services.
        .filter(|(spec, _)| !matches!(spec.name, "schema.registry.listen" | "rest.proxy.listen"))
        // The controller reads the cluster's values of the grace periods by name.
        .filter(|(spec, _)| !spec.name.ends_with(".grace.ms"))
        // Partitions read it through `TopicConfig::delivery_delay`.
        .filter(|(spec, _)| spec.name != "delivery.delay.ms")
        // Its whole effect is that validation permits a change.
        .filter(|(spec, _)| spec.name != "remote.log.delete.on.disable")
        .filter(|(spec, is_read)| *is_read == spec.doc.to_lowercase().contains("without effect"))
        .map(|(spec, is_read)| format!("{}: read: {is_read}; {:?}", spec.name, spec.doc))
        .collect();
    report("an option without effect says so, and no other", broken);
}

#[test]
fn module_declarations_are_recognized() {
    assert_eq!(module_name("pub(crate) mod http;").as_deref(), Some("http"));
    assert_eq!(module_name("mod tests {"), None);
}

#[test]
fn only_inline_test_modules_are_skipped() {
    let text = [
        "#[cfg(test)]",
        "mod declared;",
        "fn before() {}",
        "#[cfg(test)]",
        "#[allow(clippy::panic)]",
        "pub(crate) mod tests {",
        "    fn test() {",
        "    }",
        "}",
        "#[cfg(test)]",
        "fn helper() {",
        "}",
        "mod inline {",
        "}",
    ];
    let kept = lines_outside_tests(&text.join("\n"));
    let expected = [1, 2, 3, 10, 11, 12, 13, 14];
    assert_eq!(kept, expected.map(|at| (at, text[at - 1].to_owned())));
}
