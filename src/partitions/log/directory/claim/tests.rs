use std::sync::Arc;

use uuid::Uuid;

use super::*;
use crate::LogManager;
use dohle_base::disk::memory::MemStorage;

const OURS: &str = "cluster.id=c\ndirectory.id=tYGMhc_aQXejKsXptq15Rw\nnode.id=1\n";

/// Builds a directory for the table. `what` is `new`, or a comma-separated list of contents.
fn seen(path: &str, what: &str) -> InspectedDir {
    let has = |word: &str| what.split(',').any(|found| found == word);
    let id = Uuid::from_u128(path.len() as u128 + u128::from(path.as_bytes()[1]));
    let meta = format!("node.id=1\ndirectory.id={}\n", TopicId(id));
    InspectedDir {
        path: path.into(),
        meta: match (has("ours"), has("begun")) {
            (true, _) => Some(format!("cluster.id=c\n{meta}")),
            (_, true) => Some(meta),
            _ => None,
        },
        kafka_file: has("kafka").then_some("bootstrap.checkpoint"),
        has_metadata: has("zab"),
        holds: has("notes").then(|| "notes".to_owned()),
        is_half_imported: false,
    }
}

/// Each row has the directories in order, the exceptions, and the expected directory and wording of the error.
#[test]
fn all_directories_are_judged_together() {
    let nothing = Admitted::default();
    let others_vote = Admitted {
        lost_metadata: true,
        ..nothing
    };
    let other_files = Admitted {
        other_files: true,
        ..nothing
    };
    for (dirs, admitted, refused) in [
        (&["new"][..], nothing, None),
        (&["new", "new"], nothing, None),
        (&["ours,zab", "ours"], nothing, None),
        // A directory was added, or its disk was replaced. Missing logs are handled per partition.
        (&["ours,zab", "new"], nothing, None),
        // The first startup stopped before a cluster existed.
        (&["begun", "begun"], nothing, None),
        (&["begun,zab", "new"], nothing, None),
        (
            &["new", "ours"],
            nothing,
            Some("/a is empty, but /b contains this node's logs"),
        ),
        (
            &["begun", "ours"],
            nothing,
            Some("/a is empty, but /b contains this node's logs"),
        ),
        (&["new", "ours"], others_vote, None),
        (
            &["new", "ours,zab"],
            nothing,
            Some("is in /b, but /a is listed first"),
        ),
        (&["ours", "ours,zab"], others_vote, Some("is in /b, but /a")),
        (
            &["ours", "ours"],
            nothing,
            Some("/a contains logs of cluster c but no cluster metadata"),
        ),
        (&["notes"], nothing, Some("/a is not empty (found notes")),
        (&["notes"], other_files, None),
        (&["ours,zab", "notes"], nothing, Some("/b is not empty")),
        (
            &["ours,zab", "kafka"],
            other_files,
            Some("/b contains Apache Kafka data"),
        ),
    ] {
        let names = ["/a", "/b"];
        let seen: Vec<InspectedDir> = names
            .iter()
            .zip(dirs)
            .map(|(at, what)| seen(at, what))
            .collect();
        let claimant = StartingNode {
            node: NodeId(1),
            cluster: None,
            admitted,
        };
        let message = validate(&seen, claimant)
            .err()
            .map(|error| error.to_string());
        match refused {
            None => assert_eq!(message, None, "{dirs:?}"),
            Some(words) => {
                let message = message.unwrap_or_default();
                assert!(
                    message.starts_with("log.dirs: ") && message.contains(words),
                    "{dirs:?}: {message}"
                );
            }
        }
    }
}

fn put(storage: &Arc<dyn Storage>, path: &str, text: &str) {
    let path = Path::new(path);
    storage.create_dir_all(path.parent().unwrap()).unwrap();
    write_atomically(&**storage, path, text.as_bytes()).unwrap();
}

/// The entries of a fresh volume are accepted, but a user's files are not. A rejection leaves every directory unchanged.
#[test]
fn nothing_is_written_before_every_directory_was_looked_at() {
    let storage: Arc<dyn Storage> = Arc::new(MemStorage::default());
    for own in ["/a/lost+found/x", "/a/.bashrc", "/a/..data/x"] {
        put(&storage, own, "");
    }
    let claim = |admitted| {
        let dirs = ["/a", "/b"].map(PathBuf::from).into();
        let logs = LogManager::open(Arc::clone(&storage), dirs).unwrap();
        logs.admitting(admitted).claim(NodeId(1), None)
    };
    put(&storage, "/b/meta.properties", OURS);
    let refused = claim(Admitted::default()).unwrap_err().to_string();
    assert!(
        refused.contains("/a is empty, but /b contains this node's logs"),
        "{refused}"
    );
    assert!(!storage.exists(Path::new("/a/meta.properties")));

    storage
        .remove_file(Path::new("/b/meta.properties"))
        .unwrap();
    put(&storage, "/b/photos-2024/1.jpg", "precious");
    let refused = claim(Admitted::default()).unwrap_err().to_string();
    assert!(
        refused.contains("log.dirs.allow.other.files=true"),
        "{refused}"
    );
    assert!(!storage.exists(Path::new("/a/meta.properties")));
    let admitted = Admitted {
        other_files: true,
        ..Admitted::default()
    };
    assert_eq!(claim(admitted).unwrap().len(), 2);
    assert_eq!(
        claim(Admitted::default()).unwrap().len(),
        2,
        "it is one now"
    );
    assert!(storage.exists(Path::new("/b/photos-2024/1.jpg")));
}

#[test]
fn a_folder_that_is_refused_is_left_as_it_was() {
    use dohle_base::disk::storage::RealStorage;

    for (found, lock_stays) in [
        (&["letter"][..], false),
        (&["bootstrap.checkpoint", ".lock"], true),
    ] {
        let dir = tempfile::tempdir().unwrap();
        for name in found {
            std::fs::write(dir.path().join(name), "hi").unwrap();
        }
        let logs = LogManager::open(Arc::new(RealStorage), vec![dir.path().to_owned()]).unwrap();
        logs.claim(NodeId(1), None).unwrap_err();
        assert_eq!(dir.path().join(".lock").exists(), lock_stays, "{found:?}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), found.len());
    }
}
