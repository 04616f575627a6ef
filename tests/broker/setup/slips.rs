//! The slips of a careless operator during `dohle init` and `dohle join`. Each must cause a clear error, create no file, and use up no token.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use super::*;

/// Fails unless the command fails for this reason, and leaves the machine's files as they were.
pub(super) fn rejected(machine: &Machine, line: &str, reason: &str) -> Result<()> {
    let entries = || {
        (
            files_below(machine.home.path()),
            machine.path("node").exists(),
        )
    };
    let before = entries();
    // With this flag, a command that succeeds by mistake still exits.
    let output = machine.setup_command(line).arg("--no-start").output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && text.contains(reason),
        "{line}: {text}"
    );
    ensure!(
        !text.contains("--token dohle1.") && entries() == before,
        "{line}: {text}"
    );
    Ok(())
}

pub(super) fn create_files(machine: &Machine, line: &str) -> String {
    process::run(machine.setup_command(line).arg("--no-start")).unwrap()
}

fn node_id(machine: &Machine) -> String {
    let options = fs::read_to_string(machine.path("node/dohle.toml")).unwrap();
    let options: toml::Table = options.parse().unwrap();
    options["node.id"].as_str().unwrap().to_owned()
}

#[test]
fn a_failed_init_leaves_nothing_behind() {
    let machine = Machine::new(1);
    for (flag, port) in ["--port", "--peer-port", "--http-port"]
        .iter()
        .zip(machine.ports)
    {
        let _taken = TcpListener::bind((machine.host.as_str(), port)).unwrap();
        rejected(&machine, "init", &format!("{flag}: port {port} is in use")).unwrap();
    }
    for (line, reason) in [
        ("init --host *.example", "is not a host name"),
        ("init --host 0.0.0.0", "is not a host name"),
        (
            "init --set super.users=User:x",
            "this command chooses that option",
        ),
        ("init --set num.partitions=many", "num.partitions"),
        ("init --set log.dirs=data", "must be an absolute path"),
        ("init --set log.dirs=/dev/null/data", "cannot write to"),
        ("init --port 1 --http-port 1", "must differ"),
        ("init --dir a,b", "choose another --dir"),
    ] {
        rejected(&machine, line, reason).unwrap();
    }
    for (file, reason) in [
        ("dohle.toml", "is not a valid file of `dohle init`"),
        ("data/meta.properties", "has the data of another node"),
        ("meta.properties", "is the log directory of another node"),
        ("setup/ca.key", "already exists"),
        ("admin.properties", "already exists"),
    ] {
        let file = machine.path("node").join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "").unwrap();
        rejected(&machine, "init", reason).unwrap();
        fs::remove_dir_all(machine.path("node")).unwrap();
    }
}

#[test]
fn a_failed_join_leaves_nothing_behind() {
    let [mut first, second, third, fourth] = [1, 2, 3, 4].map(Machine::new);
    let join = join_line(&first.start("init"));
    let (address, token) = (
        join.split(' ').nth(1).unwrap(),
        join.split(' ').nth(3).unwrap(),
    );
    let other_cluster = Machine::new(9);
    let other_join = join_line(&create_files(&other_cluster, "init"));
    let other_token = other_join.split(' ').nth(3).unwrap();
    let foreign = join.replace(token, other_token);
    rejected(&second, &foreign, "the token was not sent").unwrap();
    assert!(!first.log().contains("join request failed"));

    let wrong_secret = format!("{}{}", &token[..token.len() - 8], "AAAAAAAA");
    let port_of = |port: u16| join.replace(address, &format!("{}:{port}", first.host));
    for (line, reason) in [
        (
            join.replace(token, &wrong_secret),
            "the join token is not valid",
        ),
        (
            join.replace(token, &token[..40]),
            "the join token is malformed",
        ),
        (format!("join {address}"), "no join token"),
        (format!("join {token}"), "not a host"),
        (port_of(ports::free_port().unwrap()), "cannot connect to"),
        (port_of(first.ports[1]), "the token was not sent"),
        (port_of(first.ports[0]), "not the node's HTTP port"),
        (
            format!("{join} --host {}", first.host),
            "node 1, which is running",
        ),
        (
            format!("{join} --set log.dirs=/dev/null/data"),
            "cannot write to",
        ),
        (format!("{join} --replace"), "no node has the host"),
    ] {
        rejected(&second, &line, reason).unwrap();
    }
    let taken = TcpListener::bind((second.host.as_str(), second.ports[1])).unwrap();
    rejected(&second, &join, "is in use").unwrap();
    drop(taken);
    rejected(&other_cluster, &join, "a node of another cluster").unwrap();

    // The join is interrupted before its last step, and then before it has written a file.
    create_files(&second, &join);
    let partial = second.path("node/dohle.partial.toml");
    fs::rename(second.path("node/dohle.toml"), &partial).unwrap();
    create_files(&second, &join);
    assert!(!partial.exists());
    fs::remove_dir_all(second.path("node")).unwrap();
    create_files(&second, &join);
    create_files(&third, &join);
    assert_eq!([&second, &third].map(node_id), ["2", "3"]);
    assert!(!second.path("node/setup/ca.key").exists());
    rejected(&fourth, &join, "has already been used").unwrap();
    // Nodes that have never started do not count toward the quorum.
    first.await_lines("voters list --all", "127.0.0.", 1);
}

#[test]
fn an_expired_token_is_rejected() {
    let [mut first, second] = [1, 2].map(Machine::new);
    let join = join_line(&create_files(&first, "init"));
    let file = first.path("node/setup/first-token.json");
    let mut stored: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    stored["expires_ms"] = 1.into();
    fs::write(file, stored.to_string()).unwrap();
    first.start("init");
    rejected(&second, &join, "the join token has expired").unwrap();
    create_files(&second, &first.new_token());
}

#[test]
fn a_script_gets_the_token_and_the_outcome_as_json() {
    let [mut first, second] = [1, 2].map(Machine::new);
    let outcome = |machine: &Machine, line: &str| -> serde_json::Value {
        create_files(machine, &format!("{line} --json"))
            .parse()
            .unwrap()
    };
    let created = outcome(&first, "init");
    assert_eq!(created["changed"], true);
    let join = join_line(created["message"].as_str().unwrap());
    assert!(
        join.contains(created["token"].as_str().unwrap()),
        "{created}"
    );
    assert_eq!(outcome(&first, "init")["changed"], false);
    first.start("init");
    for is_changed in [true, false] {
        let joined = outcome(&second, &join);
        assert!(
            joined["changed"] == is_changed && joined["token"].is_null(),
            "{joined}"
        );
        assert!(second.path(joined["file"].as_str().unwrap()).exists());
    }
}

#[test]
fn a_repeated_command_changes_nothing() {
    let [mut first, mut second] = [1, 2].map(Machine::new);
    let join = join_line(&first.start("init"));
    second.start(&join);
    first.await_bootstrap_servers(2);
    second.await_bootstrap_servers(2);
    for (machine, line) in [(&first, "init"), (&second, &join), (&second, "init")] {
        let files = [
            "node/dohle.toml",
            "node/setup/node.pem",
            "config/dohle/admin.properties",
        ];
        let contents = || files.map(|file| fs::read(machine.path(file)).unwrap());
        let before = contents();
        let output = process::run(&mut machine.setup_command(line)).unwrap();
        assert!(output.contains("already running"), "{output}");
        assert_eq!(contents(), before);
        for file in files {
            let mode = fs::metadata(machine.path(file))
                .unwrap()
                .permissions()
                .mode();
            assert_eq!(mode & 0o077, 0, "{file}");
        }
    }
    // The token has a use left, but not for a host whose node has started.
    let again = Machine::new(2);
    let reason = "has already been used";
    wait::eventually(reason, || rejected(&again, &join, reason)).unwrap();
    // With two nodes, the first one does not depend on the second.
    second.node = None;
    first.await_lines("voters list", "127.0.0.", 1);
    first.admin("topics create orders --replicas 1").unwrap();
}

#[test]
fn neither_another_directory_nor_a_lost_volume_creates_a_second_cluster() {
    let mut machine = Machine::new(1);
    machine.start("init");
    wait::soon("the first start is complete", || {
        Ok(!machine.path("node/setup/first-token.json").exists())
    })
    .unwrap();
    machine.node = None;
    let again = printed(&mut machine.setup_command("init --dir other"));
    assert!(again.contains("already names a cluster"), "{again}");
    assert!(!machine.path("other").exists());
    fs::rename(machine.path("node/data"), machine.path("unmounted")).unwrap();
    let empty = printed(&mut machine.setup_command("init"));
    assert!(empty.contains("the only voter of a cluster"), "{empty}");
}
