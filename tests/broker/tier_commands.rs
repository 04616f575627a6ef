//! The sizes and problems of tiered topics, as the `dohle` command shows them.

use std::process::Command;
use std::time::{Duration, Instant};

use dohle::Embedded;
use dohle_testkit::process;

fn run(broker: &Embedded, line: &str) -> String {
    let server = format!("--bootstrap-server={}", broker.bootstrap_servers());
    let mut command = Command::new(env!("CARGO_BIN_EXE_dohle"));
    process::run(command.args(line.split(' ')).arg(server)).unwrap()
}

/// Repeats the command until its output contains `expected`.
fn wait_for(broker: &Embedded, line: &str, expected: &str) -> String {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let output = run(broker, line);
        if output.contains(expected) {
            return output;
        }
        assert!(Instant::now() < deadline, "{line}: {output}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn commands_show_the_tiers_and_a_failing_store() {
    let root = tempfile::tempdir().unwrap();
    let (bucket, moved) = (root.path().join("bucket"), root.path().join("moved"));
    let url = format!("file://{}", bucket.display());
    let broker = Embedded::builder()
        .set("remote.log.storage.system.enable", "true")
        .set("remote.log.storage.url", url.as_str())
        .set("log.retention.check.interval.ms", "100")
        .start()
        .unwrap();
    run(&broker, "topics create plain");
    run(
        &broker,
        "topics create old --partitions 1 --config remote.storage.enable=true --config local.retention.ms=1",
    );
    run(&broker, "produce old first");
    let described = wait_for(&broker, "topics describe old --json", r#""local_start":1"#);
    let described: serde_json::Value = serde_json::from_str(&described).unwrap();
    assert_eq!(described["start"], 0);
    assert!(described["remote_bytes"].as_u64().unwrap() > 0);
    let listed = run(&broker, "topics list --json");
    assert_eq!(listed.matches("remote_bytes").count(), 1, "{listed}");

    std::fs::rename(&bucket, &moved).unwrap();
    run(&broker, "produce old second");
    let explained = wait_for(&broker, "explain old", "waiting for upload");
    assert!(explained.contains("store is failing"), "{explained}");
    assert!(explained.contains("the local disk of"), "{explained}");
    assert!(!run(&broker, "explain plain").contains("store"));

    std::fs::rename(&moved, &bucket).unwrap();
    wait_for(&broker, "topics describe old --json", r#""local_start":2"#);
}
