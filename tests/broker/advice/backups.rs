//! Scenes with an object store. Backups start only on request.

use std::process::Command;

use dohle_testkit::messages;
use dohle_testkit::process::run;

use super::scenes::Scene;
use super::type_in;
use crate::process::BrokerProcess;

const KEY: &str = "5b1f0c7e9a3d48626fd0e4a7c1b95328e07a6d3cf8419b25a6c3e0d7f2841b9e";

/// A scene without nodes. The bucket is in the directory of the returned node.
fn beside_a_bucket(options: &str) -> (Scene, BrokerProcess) {
    let node = BrokerProcess::stopped();
    let bucket = node.dir.path().join("bucket");
    let options = format!(
        "remote.log.storage.url=file://{} remote.log.backup.interval.ms=3600000 {options}",
        bucket.display()
    );
    (Scene::start(0, &options), node)
}

fn start(scene: &mut Scene, mut node: BrokerProcess, options: &str) {
    node.restart(format!("node.id=1 {} {options}", scene.options).trim());
    node.wait_for("/health/ready", " 200 ");
    scene.nodes.push(node);
}

fn single(options: &str) -> Scene {
    let (mut scene, node) = beside_a_bucket(options);
    start(&mut scene, node, "");
    scene
}

pub(super) fn not_started() -> Scene {
    single("")
}

pub(super) fn added_topic() -> Scene {
    let scene = single("");
    scene.create("t", "remote.backup.enable=false");
    scene.write(b"v", 0);
    scene.run("backup now", "");
    scene.run("configs reset topic/t remote.backup.enable", "");
    scene
}

pub(super) fn different_keys() -> Scene {
    let key = |digit: &str| format!("remote.log.backup.key={digit}{}", &KEY[1..]);
    let user = "scram.first.users=SCRAM-SHA-256=[name=alice,password=secret]";
    let mut scene = single(&format!("{user} {}", key("1")));
    scene.add_node();
    scene.restart_after(2, &key("2"), |_| ());
    scene.procedure = Some(|scene, command, _| {
        scene.restart_after(2, "", |_| ());
        type_in(scene, command);
    });
    scene
}

/// The log directory is from the previous release.
pub(super) fn unfinished_upgrade() -> Scene {
    let (mut scene, node) = beside_a_bucket("super.users=User:ANONYMOUS");
    let archive = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/broker/stored_data/format-4.tar.gz"
    );
    run(Command::new("tar")
        .args(["-xzf", archive, "-C"])
        .arg(node.dir.path()))
    .unwrap();
    start(&mut scene, node, "ensemble.voters=");
    scene
}

/// The only copy of offset 0 has been deleted from the bucket.
pub(super) fn lost_segment() -> Scene {
    let mut scene = single(
        "remote.log.storage.system.enable=true log.retention.check.interval.ms=100 remote.log.manager.task.interval.ms=50",
    );
    scene.create("t", "remote.storage.enable=true local.retention.ms=1");
    scene.write(b"lost-record", 0);
    scene.run("topics describe t --json", "\"local_start\":1");
    scene.restart_after(1, "", |dir| {
        let holders = run(Command::new("grep")
            .args(["-rl", "lost-record"])
            .arg(dir.join("bucket")));
        holders
            .unwrap()
            .lines()
            .for_each(|file| std::fs::remove_file(file).unwrap());
    });
    scene.write(b"intact", 0);
    // Only a read finds the loss.
    let mut connection = crate::connect(scene.nodes[0].kafka.parse().unwrap());
    let request = messages::fetch("t", &[0], 0, 1 << 20)
        .with_min_bytes(1)
        .with_max_wait_ms(5000);
    let response = connection.call(12, &request).unwrap();
    assert_ne!(response.responses[0].partitions[0].error_code, 0);
    scene.procedure = Some(|scene, command, _| {
        type_in(scene, command);
        assert_eq!(scene.run("consume t --raw", ""), "intact\n");
    });
    scene
}
