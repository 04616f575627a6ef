//! Follows the steps that a node prints for a controller listener with JKS stores. Needs `keytool`, `openssl` and Python, and is skipped without `keytool`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use dohle_testkit::ports::free_port;
use dohle_testkit::process::{Process, run};
use dohle_testkit::wait;

const DOHLE: &str = env!("CARGO_BIN_EXE_dohle");
/// With its line feed, it has eight bytes. A program that buffers its input therefore leaves whole lines for the next one.
const PASSWORD: &str = "hushhus";
/// Contains a space, which the printed commands must quote.
const STORES: &str = "the stores";

/// The steps of Kafka's manual: the key store gets the CA's certificate before the signed one.
const CREATE_STORES: &str = r#"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=authority -days 9 -keyout ca.key -out ca.crt
    keys="-storetype JKS -keystore keys.jks -storepass $PASSWORD -noprompt"
    keytool -genkeypair $keys -alias localhost -keypass $PASSWORD -keyalg RSA -dname CN=localhost
    keytool -certreq $keys -alias localhost -file request
    echo subjectAltName=DNS:localhost,IP:127.0.0.1 >extensions
    openssl x509 -req -in request -CA ca.crt -CAkey ca.key -set_serial 2 -days 9 -extfile extensions -out signed.crt
    keytool -importcert $keys -alias CARoot -file ca.crt
    keytool -importcert $keys -alias localhost -file signed.crt
    keytool -importcert -storetype JKS -keystore trusted.jks -storepass $PASSWORD -noprompt -alias CARoot -file ca.crt
"#;

/// Runs a script without a terminal, and answers every prompt with the password.
fn shell(dir: &Path, script: &str) {
    // macOS has no program `setsid`.
    const DETACHED: &str = r#"yes "$PASSWORD" |
        python3 -c 'import os, sys; os.setsid(); os.execvp("sh", sys.argv[1:])' sh -ec "$0""#;
    let mut command = Command::new("sh");
    command
        .args(["-c", DETACHED, script])
        .env("PASSWORD", PASSWORD)
        .env("JAVA_TOOL_OPTIONS", "-XX:TieredStopAtLevel=1")
        .current_dir(dir);
    run(&mut command).unwrap();
}

struct Node {
    file: PathBuf,
    options: String,
    address: String,
}

impl Node {
    fn command(&self, dir: &Path, more: &[&str]) -> Command {
        fs::write(&self.file, format!("{}{}", self.options, more.join("\n"))).unwrap();
        let mut command = Command::new(DOHLE);
        command.arg(&self.file).current_dir(dir);
        command
    }
}

fn kafka_nodes(dir: &Path) -> [Node; 3] {
    let ports = [1, 2, 3].map(|id| (id, free_port().unwrap()));
    let voters = ports.map(|(id, port)| format!("{id}@127.0.0.1:{port}"));
    let voters = voters.join(",");
    ports.map(|(id, port)| {
        let address = format!("127.0.0.1:{}", free_port().unwrap());
        let options = format!(
            "process.roles=broker,controller
            node.id={id}
            log.dirs=data-{id}
            http.listen=
            listeners=PLAINTEXT://{address},CONTROLLER://127.0.0.1:{port}
            listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_SSL
            controller.listener.names=CONTROLLER
            controller.quorum.voters={voters}
            ssl.keystore.location={STORES}/keys.jks
            ssl.keystore.password={PASSWORD}
            ssl.key.password={PASSWORD}
            ssl.truststore.location={STORES}/trusted.jks
            ssl.truststore.password={PASSWORD}
            "
        );
        Node {
            file: dir.join(format!("{id}.properties")),
            options,
            address,
        }
    })
}

#[test]
fn the_printed_steps_turn_jks_stores_into_a_working_cluster() {
    if Command::new("keytool").arg("-help").output().is_err() {
        eprintln!("skipped: keytool is not installed");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::create_dir(dir.join(STORES)).unwrap();
    shell(&dir.join(STORES), CREATE_STORES);
    let nodes = kafka_nodes(dir);

    let log = dir.join("rejected.log");
    let mut rejected = Process::start(&mut nodes[0].command(dir, &[]), &log).unwrap();
    assert!(!rejected.wait_for_exit(wait::SOON).unwrap().success());
    let error = fs::read_to_string(log).unwrap();
    let commands: Vec<&str> = error.split('`').skip(1).step_by(2).collect();
    assert_eq!(commands.len(), 2, "{error}");
    for command in commands {
        shell(dir, command);
    }
    let (_, advice) = error.split_once("Then set ").unwrap();
    let (files, _) = advice.split_once(", and ensemble.secret ").unwrap();
    let mut options: Vec<&str> = files.split(", ").collect();
    options.push("ensemble.secret=the same random text on all nodes");

    let mut started = nodes.each_ref().map(|node| {
        let log = node.file.with_extension("log");
        let process = Process::start(&mut node.command(dir, &options), &log);
        (process.unwrap(), log)
    });
    let is_replicated = || {
        let mut create = Command::new(DOHLE);
        create.args("topics create t --if-not-exists --replication-factor 3".split(' '));
        run(create.args(["--bootstrap-server", &nodes[0].address])).is_ok()
    };
    let (first, log) = &mut started[0];
    first
        .wait_until(log, 2 * wait::SOON, &is_replicated)
        .unwrap();
}
