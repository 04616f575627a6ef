//! Chooses the log directory, and checks what it holds.

use crate::container::{Container, Kind};
use crate::plan::{Outcome, Plan, Preparation, Rejection};

pub(crate) const DEFAULT: &str = "/data";
/// Holds the data if `DEFAULT` has the user's own files.
const SPARE: &str = "/var/lib/kafka/data";
const META: &str = "meta.properties";
const REDPANDA_DIR: &str = "/var/lib/redpanda/data";

/// A place where some image keeps its data.
struct Place {
    dir: &'static str,
    /// A volume at one of these paths contains `dir`.
    volumes: &'static [&'static str],
    /// An earlier image ignored this volume, so a volume that dohle cannot use must not prevent the start.
    is_optional: bool,
}

const fn place(dir: &'static str, volumes: &'static [&'static str], is_optional: bool) -> Place {
    Place {
        dir,
        volumes,
        is_optional,
    }
}

/// In order of precedence, both among directories that have data and among volumes.
const PLACES: [Place; 8] = [
    place(
        "/bitnami/kafka/data",
        &["/bitnami", "/bitnami/kafka", "/bitnami/kafka/data"],
        false,
    ),
    place(
        "/var/lib/kafka/data",
        &["/var/lib/kafka", "/var/lib/kafka/data"],
        false,
    ),
    place("/kafka/dohle", &["/kafka"], true),
    place(DEFAULT, &[], false),
    place("/tmp/kafka-logs", &["/tmp/kafka-logs"], true),
    place(
        "/tmp/kraft-combined-logs",
        &["/tmp/kraft-combined-logs"],
        true,
    ),
    place("/kafka/data", &["/kafka/data"], true),
    place(REDPANDA_DIR, &["/var/lib/redpanda", REDPANDA_DIR], false),
];

/// Entries that only Redpanda creates in its data directory.
const REDPANDA_ENTRIES: [&str; 5] = [
    "redpanda/controller",
    "redpanda/kvstore",
    "startup_log",
    "config_cache.yaml",
    "pid.lock",
];

fn has(container: &dyn Container, dir: &str, entry: &str) -> bool {
    container.kind(&format!("{dir}/{entry}")).is_some()
}

fn has_redpanda_data(dir: &str, container: &dyn Container) -> bool {
    !has_data(dir, container)
        && REDPANDA_ENTRIES
            .iter()
            .any(|entry| has(container, dir, entry))
}

impl Place {
    fn has_data(&self, container: &dyn Container) -> bool {
        // Kafka writes `meta.properties` too. The node refuses such a directory, and advises an import.
        let is_optional_volume = self.is_optional && self.volumes.contains(&self.dir);
        has(
            container,
            self.dir,
            if is_optional_volume { "zab" } else { META },
        )
    }

    fn volume(&self, container: &dyn Container) -> Option<&'static str> {
        self.volumes
            .iter()
            .rev()
            .copied()
            .find(|volume| container.is_mounted(volume))
    }

    fn is_usable(&self, volume: &str, container: &dyn Container) -> bool {
        let is_directory = |name: &String| {
            name != "lost+found"
                && container.kind(&format!("{}/{name}", self.dir)) == Some(Kind::Directory)
        };
        let is_foreign =
            has(container, self.dir, META) || container.entries(self.dir).iter().any(is_directory);
        if self.dir == REDPANDA_DIR {
            return container.is_writable(volume)
                && !is_foreign
                && !has_redpanda_data(self.dir, container);
        }
        !self.is_optional || container.is_writable(volume) && !is_foreign
    }
}

/// The directory for a node whose options name none. `wanted` is a directory that the user prefers to a volume.
///
/// A container that `is_redpanda` expects its records in Redpanda's volume, so it gets that volume even if `refuse_redpanda_data` then rejects it.
pub(crate) fn choose(wanted: Option<&str>, is_redpanda: bool, container: &dyn Container) -> String {
    let with_data = PLACES.iter().find(|place| place.has_data(container));
    let mounted = || {
        let is_usable = |place: &&Place| {
            let is_required = is_redpanda && place.dir == REDPANDA_DIR;
            place
                .volume(container)
                .is_some_and(|volume| is_required || place.is_usable(volume, container))
        };
        PLACES.iter().find(is_usable).map(|place| place.dir)
    };
    let dir = with_data.map(|place| place.dir).or(wanted).or_else(mounted);
    dir.unwrap_or(DEFAULT).to_owned()
}

/// The paths in `DEFAULT` that the user has mounted for another purpose. A hidden file, a README or a saved cluster id may belong to a volume for the broker.
fn users_paths(container: &dyn Container) -> Vec<String> {
    if has_data(DEFAULT, container) {
        return Vec::new();
    }
    let is_users = |name: &String| {
        let letters = name.to_ascii_lowercase().replace(['-', '_', '.'], "");
        let is_note = letters.contains("clusterid") || letters.starts_with("readme");
        !name.starts_with('.') && name != "lost+found" && !is_note
    };
    let names = container.entries(DEFAULT).into_iter().filter(is_users);
    names.map(|name| format!("{DEFAULT}/{name}")).collect()
}

/// Kafka's images do not use `DEFAULT`, so files that were written for them mount samples there. Returns the directory that then replaces it.
/// A subdirectory still prevents the start, because it may be the node's real log directory.
pub(crate) fn spare(plan: &Plan, container: &dyn Container) -> Option<&'static str> {
    let is_for_kafka = plan.variables.keys().any(|name| {
        name.ends_with("_ZOOKEEPER_CONNECT") || name.ends_with("_CONTROLLER_LISTENER_NAMES")
    });
    let paths = users_paths(container);
    let has_only_files = !paths.is_empty() && paths.iter().all(|path| container.is_file(path));
    (is_for_kafka && has_only_files && container.is_writable(SPARE)).then_some(SPARE)
}

/// `dir` is the image's choice. The node's own messages name `log.dirs`, which the user has not set.
pub(crate) fn note_users_files(dir: &str, container: &dyn Container, plan: &mut Plan) {
    let is_unmounted = || {
        !["/var/lib/kafka", SPARE]
            .iter()
            .any(|path| container.is_mounted(path))
    };
    let text = match dir {
        _ if users_paths(container).is_empty() => return,
        DEFAULT => "has other files, but is this image's log directory. To keep the node's data apart from them, set KAFKA_LOG_DIRS".to_owned(),
        SPARE if is_unmounted() => format!(
            "has other files, so the node's data is in {SPARE}, and is deleted with the container. To keep the records, mount a volume there, or set KAFKA_LOG_DIRS"
        ),
        _ => return,
    };
    plan.note(DEFAULT, Outcome::Warning, text);
}

/// The id of the node that owns `dir`.
pub(crate) fn stored_id(dir: &str, container: &dyn Container) -> Option<String> {
    let text = container.read(&format!("{dir}/{META}"))?;
    let id = text
        .lines()
        .find_map(|line| line.strip_prefix("node.id="))?;
    Some(id.trim().to_owned())
}

pub(crate) fn has_data(dir: &str, container: &dyn Container) -> bool {
    has(container, dir, META)
}

fn contains(volume: &str, dir: &str) -> bool {
    std::path::Path::new(dir).starts_with(volume)
}

/// Warns about each volume for data that the node will not use, because its user expects the records to survive the container.
pub(crate) fn note_volumes(dirs: &[String], container: &dyn Container, plan: &mut Plan) {
    let first = dirs.first().map_or(DEFAULT, String::as_str);
    for place in &PLACES {
        let Some(volume) = place.volume(container) else {
            continue;
        };
        let input = format!("the volume {volume}");
        if dirs.iter().any(|dir| contains(volume, dir)) {
            plan.note(&input, Outcome::Translated, "holds the node's data");
        } else if place.is_usable(volume, container) {
            let text = format!(
                "not used, because the node's data is in {first}. Mount a volume there to keep the records"
            );
            plan.note(&input, Outcome::Warning, text);
        } else {
            let text = format!(
                "not used, because it is read-only or has another broker's files. Mount a volume at {first} to keep the records"
            );
            plan.note(&input, Outcome::Warning, text);
        }
    }
}

pub(crate) fn refuse_redpanda_data(
    dirs: &[String],
    container: &dyn Container,
) -> Result<(), Rejection> {
    match dirs.iter().find(|dir| has_redpanda_data(dir, container)) {
        None => Ok(()),
        Some(dir) => Err(Rejection::new(
            dir,
            "this directory has Redpanda's data, which dohle cannot read and has not changed. Mount a new volume, and copy the topics from a running Redpanda with `dohle link create`",
        )),
    }
}

/// A new log directory must be empty, which protects a mistyped path. A volume that was named for the broker often has a few files, such as the cluster id.
/// Subdirectories still prevent the start, because one of them may be the node's real log directory.
pub(crate) fn admit_files(dirs: &[String], container: &dyn Container, plan: &mut Plan) {
    let mut has_files = false;
    for dir in dirs.iter().filter(|dir| !has_data(dir, container)) {
        for name in container
            .entries(dir)
            .into_iter()
            .filter(|name| name != "lost+found")
        {
            let path = format!("{dir}/{name}");
            // The image itself has these directories.
            if PLACES.iter().any(|place| place.dir == path) && container.entries(&path).is_empty() {
                plan.preparations.push(Preparation::RemoveEmptyDir(path));
            } else if container.is_file(&path) {
                has_files = true;
            } else {
                return;
            }
        }
    }
    if has_files {
        plan.set(
            "the files in the new log directory",
            "log.dirs.allow.other.files",
            "true",
        );
    }
}
