//! Scenes whose advice has several steps, or needs further nodes.

use std::path::{Path, PathBuf};
use std::process::Command;

use dohle_testkit::process::run;

use super::scenes::{self, Scene};
use super::{commands, type_in};
use crate::process::{BINARY, BrokerProcess, free_address};

const CONTROLLER: &str = "process.roles=controller listeners=";

/// Broker 2 has led `t`. Broker 3 hangs, so it cannot confirm the new leader.
pub(super) fn unconfirmed_leader() -> Scene {
    let mut scene = Scene::start(3, "broker.session.timeout.ms=600000");
    scene.place("2,1,3");
    scene.run(
        "configs set topic/t quorum.acks=true min.insync.replicas=2",
        "",
    );
    scene.run("elect preferred --topic t --partition 0", "");
    scene.run("topics describe t --json", "\"leader\":2");
    scene.write(b"v", 0);
    scene.nodes[2].pause();
    scene.nodes[1].kill();
    scene
}

/// Two voters. Node 2 has these options.
fn voters(options: &str) -> Scene {
    let voters = format!("ensemble.voters=1@{},2@{}", free_address(), free_address());
    let mut scene = Scene::start(0, &voters);
    for (id, own) in [(1, ""), (2, options)] {
        let options = format!("node.id={id} {} {own}", scene.options);
        scene.nodes.push(BrokerProcess::spawn(options.trim()));
    }
    scene
        .nodes
        .iter()
        .for_each(|node| node.wait_for("/health/ready", " 200 "));
    scene
}

/// Turns node 2, which has both roles, into a dedicated controller.
fn dedicate(scene: &mut Scene, drain: &str, advice: &str) {
    type_in(scene, drain);
    scene.restart_after(2, CONTROLLER, |_| ());
    type_in(scene, commands(advice).last().unwrap());
    scene.run("consume t --raw", "v");
    assert_eq!(scene.run("brokers --json", "").lines().count(), 1);
}

pub(super) fn without_broker_role() -> Scene {
    let mut scene = voters("");
    scene.place("2");
    scene.write(b"v", 0);
    scene.restart_after(2, CONTROLLER, |_| ());
    scene.procedure = Some(|scene, drain, advice| {
        scene.restart_after(2, "", |_| ());
        dedicate(scene, drain, advice);
    });
    scene
}

pub(super) fn without_roles() -> Scene {
    let mut scene = voters(CONTROLLER);
    scene.restart_after(2, "", |_| ());
    scene.place("2");
    scene.write(b"v", 0);
    scene.procedure = Some(dedicate);
    scene
}

fn copy(from: &Path, into: &Path) {
    run(Command::new("cp")
        .arg("-R")
        .arg(from)
        .arg(into.join("data")))
    .unwrap();
}

/// Recovers the record in the strays of the last node, and deletes them.
fn adopt(scene: &mut Scene, command: &str, _advice: &str) {
    let data = scene.nodes.last().unwrap().dir.path().join("data");
    let paths = std::fs::read_dir(data)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let strays: Vec<PathBuf> = paths
        .filter(|path| path.to_str().unwrap().ends_with("-stray"))
        .collect();
    let mut separate = Scene::start(1, "");
    let options = format!("node.id=1 log.dirs=data {}", separate.options);
    separate.restart_after(1, "", |dir| {
        strays.iter().for_each(|stray| copy(stray, dir));
        let words = command.split(' ').skip(1).filter(|word| *word != "--help");
        let settings = options.split(' ').flat_map(|option| ["--set", option]);
        run(Command::new(BINARY)
            .args(words.chain(settings))
            .current_dir(dir))
        .unwrap();
    });
    separate.run("consume t --raw", "v");
    strays
        .iter()
        .for_each(|stray| std::fs::remove_dir_all(stray).unwrap());
}

/// The node has the directory of a topic that its metadata has never had.
pub(super) fn unknown_stray() -> Scene {
    let (mut scene, mut other) = (Scene::start(1, ""), scenes::placed(1, "1"));
    assert!(other.nodes[0].stop());
    scene.restart_after(1, "", |dir| {
        copy(&other.nodes[0].dir.path().join("data/t-0"), dir)
    });
    scene.procedure = Some(adopt);
    scene
}

/// Broker 2 returns with a record that an unclean election has lost.
pub(super) fn diverged_stray() -> Scene {
    let mut scene = scenes::dead_leader();
    scene.run("elect unclean --yes", "");
    scene.run("reassign move t --to 1 --replicas 1", "");
    scene.run("topics describe t --json", "\"replicas\":[1]");
    scene.nodes[1].restart(&format!("node.id=2 {}", scene.options));
    scene.procedure = Some(adopt);
    scene
}
