//! Tests how Kafka's own configuration files and examples are translated.

use super::*;
use crate::config::Origin;

fn translated(pairs: &str) -> Result<Settings, String> {
    let mut settings = Settings::default();
    for pair in pairs.split_whitespace() {
        let (name, value) = pair.split_once('=').unwrap();
        settings.set(name, value, Origin::File);
    }
    match translate(&mut settings) {
        Ok(_) => Ok(settings),
        Err((key, reason)) => Err(format!("{key}: {reason}")),
    }
}

fn assert_translation(pairs: &str, expected: &str) {
    let settings = translated(pairs).unwrap();
    for pair in expected.split_whitespace() {
        let (name, value) = pair.split_once('=').unwrap();
        let found = settings.get(name).map_or("-", |set| &set.value);
        assert_eq!(found, value, "{name} of {pairs}");
    }
}

fn refuses(pairs: &str, expected: &str) {
    let message = translated(pairs).map(drop).unwrap_err();
    assert!(message.contains(expected), "{message}");
}

const STOCK: &str = "process.roles=broker,controller node.id=1 controller.quorum.bootstrap.servers=localhost:9093 \
    listeners=PLAINTEXT://:9092,CONTROLLER://:9093 inter.broker.listener.name=PLAINTEXT \
    advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093 controller.listener.names=CONTROLLER \
    listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL";

#[test]
fn the_file_of_the_distribution_is_an_ensemble_of_one_that_only_this_machine_reaches() {
    let expected = "listeners=PLAINTEXT://:9092 advertised.listeners=PLAINTEXT://localhost:9092 \
        ensemble.voters=1@localhost:9093 ensemble.listener=- controller.listener.names=- \
        controller.quorum.bootstrap.servers=-";
    assert_translation(STOCK, expected);
    let older = STOCK.replace("bootstrap.servers=", "voters=1@");
    assert_translation(&older, expected);
}

#[test]
fn a_controller_alone_has_no_listener_for_clients() {
    let file = "process.roles=controller node.id=1 controller.quorum.bootstrap.servers=localhost:9093 \
        listeners=CONTROLLER://:9093 advertised.listeners=CONTROLLER://localhost:9093 controller.listener.names=CONTROLLER";
    assert_translation(
        file,
        "listeners= advertised.listeners= ensemble.voters=1@localhost:9093",
    );
    assert_translation("process.roles=controller", "listeners=");
    assert_translation(
        "process.roles=controller inter.broker.listener.name=PLAINTEXT",
        "inter.broker.listener.name=-",
    );
    refuses(
        "process.roles=controller listeners=PLAINTEXT://:9092",
        "serves no clients",
    );
}

#[test]
fn three_servers_on_machines_of_their_own() {
    let node = "process.roles=broker,controller node.id=2 controller.listener.names=controller \
        listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT \
        controller.quorum.voters=1@kafka-1:9093,2@kafka-2:9093,3@kafka-3:9093 \
        listeners=PLAINTEXT://:19092,CONTROLLER://:9093,PLAINTEXT_HOST://:9092";
    let expected = "listeners=PLAINTEXT://:19092,PLAINTEXT_HOST://:9092 ensemble.listener=:9093 \
        ensemble.voters=1@kafka-1:9093,2@kafka-2:9093,3@kafka-3:9093 ensemble.plaintext=auto";
    assert_translation(node, expected);
    assert_translation(&format!("{node} ensemble.secret=s"), "ensemble.plaintext=-");
    for (mode, plaintext) in [("allow", "auto"), ("prefer", "auto"), ("require", "-")] {
        assert_translation(
            &format!("{node} ensemble.secret=s ensemble.secret.mode={mode}"),
            &format!("ensemble.plaintext={plaintext}"),
        );
    }
    let broker = "process.roles=broker node.id=4 controller.listener.names=CONTROLLER listeners=PLAINTEXT://:9092 \
        controller.quorum.voters=1@kafka-1:9093";
    assert_translation(
        broker,
        "ensemble.voters=1@kafka-1:9093 ensemble.listener=- ensemble.plaintext=-",
    );
}

#[test]
fn an_ensemble_that_is_not_known_is_not_guessed() {
    let joins = "controller.quorum.bootstrap.servers=localhost:9093";
    refuses(joins, "set controller.quorum.voters=ID@localhost:9093");
    let three = STOCK.replace("=localhost:9093", "=a:9093,b:9093");
    refuses(&three, "set controller.quorum.voters=ID@a:9093,ID@b:9093");
    refuses(
        &STOCK.replace("servers=localhost", "servers=elsewhere.example"),
        "ID@elsewhere",
    );
    assert_translation(
        &format!("{joins} ensemble.voters=1@b:1"),
        "ensemble.voters=1@b:1",
    );
}

#[test]
fn a_broker_learns_the_voters_from_the_controllers() {
    let broker = "process.roles=broker node.id=2 controller.quorum.bootstrap.servers=a:9093,b:9093 \
        controller.listener.names=CONTROLLER listeners=PLAINTEXT://:9092";
    let expected = "ensemble.bootstrap.servers=a:9093,b:9093 ensemble.voters=- ensemble.secret=-";
    assert_translation(broker, expected);
    assert_translation(
        &format!("{broker} ensemble.voters=1@c:1"),
        "ensemble.voters=1@c:1 ensemble.bootstrap.servers=-",
    );
    refuses(&broker.replace("a:9093", "a"), "not of the form host:port");
    // The secret comes from the password that controllers use with each other.
    for (own, secret) in [(None, "hush"), (Some("own"), "own")] {
        let mut settings = Settings::default();
        let jaas = "x.PlainLoginModule required username=c password=hush;";
        for (name, value) in [
            ("process.roles", "broker"),
            ("controller.quorum.bootstrap.servers", "a:9093"),
            ("controller.listener.names", "C"),
            (
                "listener.security.protocol.map",
                "A:PLAINTEXT,C:SASL_PLAINTEXT",
            ),
            ("listener.name.c.plain.sasl.jaas.config", jaas),
            ("ensemble.secret", own.unwrap_or_default()),
        ] {
            settings.set(name, value, Origin::File);
        }
        translate(&mut settings).unwrap();
        assert_eq!(settings.text("ensemble.secret"), Some(secret));
    }
}

#[test]
fn what_contradicts_itself_is_refused() {
    let voters = "controller.quorum.voters=1@a:1,2@b:1";
    refuses(
        &format!("process.roles=broker node.id=2 {voters}"),
        "but is not a controller",
    );
    refuses(
        &format!("process.roles=controller node.id=3 {voters}"),
        "but is not listed as a voter",
    );
    refuses("process.roles=zookeeper", "neither broker nor controller");
    refuses("controller.quorum.voters=a:1", "id@host:port");
    refuses("broker.id=1 node.id=2", "node.id is 2");
}

#[test]
fn what_a_controllers_listener_speaks_is_kept_or_refused() {
    let speaks = |more: &str| {
        format!(
            "controller.listener.names=C listeners=A://:1,C://:2 controller.quorum.voters=1@h:2 {more}"
        )
    };
    assert_translation(&speaks(""), "ensemble.plaintext=auto ensemble.listener=:2");
    let tls = speaks("listener.security.protocol.map=A:PLAINTEXT,C:SSL");
    refuses(&tls, "C uses SSL");
    refuses(
        &format!("{tls} ssl.keystore.location=/k.jks"),
        "-srckeystore /k.jks ",
    );
    assert_translation(
        &format!("{tls} ensemble.tls.ca.file=/ca"),
        "ensemble.plaintext=-",
    );
    refuses(
        &speaks("listener.security.protocol.map=A:PLAINTEXT"),
        "no entry for listener",
    );
    let beside_tls = speaks("").replace("A://", "SSL://");
    refuses(&beside_tls, "give the protocol of listener C");
}

#[test]
fn only_a_broker_that_is_the_sole_voter_runs_without_its_controller_listener() {
    let file = "process.roles=broker,controller controller.listener.names=C listeners=A://:1,C://:2 \
        controller.quorum.voters=1@h:2 listener.security.protocol.map=A:PLAINTEXT,C:SASL_PLAINTEXT";
    let expected = "listeners=A://:1 ensemble.voters=- ensemble.listener=- ensemble.plaintext=-";
    assert_translation(file, expected);
    let set: Vec<String> = file.split_whitespace().map(str::to_owned).collect();
    let warnings = crate::config::warnings(&crate::config::load(None, &set).unwrap()).concat();
    assert!(warnings.contains("runs alone") && warnings.contains("ensemble.secret"));
    for more in [
        "controller.quorum.voters=1@h:2,2@i:2",
        "process.roles=controller listeners=C://:2",
        "ensemble.listener=:3",
    ] {
        refuses(&format!("{file} {more}"), "C uses SASL_PLAINTEXT");
    }
}

#[test]
fn other_names_of_an_option_give_way_to_its_own() {
    assert_translation("log.dir=/a", "log.dirs=/a log.dir=-");
    assert_translation("log.dir=/a log.dirs=/b,/c", "log.dirs=/b,/c");
    assert_translation("broker.id=3", "node.id=3");
    assert_translation("broker.id=-1", "node.id=- broker.id=-");
    assert_translation("broker.id=-1 node.id=2 ensemble.voters=2@a:1", "node.id=2");
    refuses(
        "broker.id=-1 ensemble.voters=1@a:1,2@b:1",
        "no automatic ids",
    );
    assert_translation(
        "log.flush.scheduler.interval.ms=5",
        "log.flush.interval.ms=5",
    );
    let mut settings = Settings::default();
    settings.set("log.dirs", "/a", Origin::File);
    settings.set("log.dir", "/b", Origin::CommandLine);
    translate(&mut settings).unwrap();
    assert_eq!(settings.text("log.dirs"), Some("/b"));
}

#[test]
fn what_secures_controllers_secures_the_ensemble() {
    let mut settings = Settings::default();
    let jaas = "x.ScramLoginModule required /* password=\"old\" */ user_password=\"no\" username=\"c\" password='hush';";
    let common = [
        ("process.roles", "controller"),
        ("controller.quorum.voters", "1@h:1"),
        ("controller.listener.names", "C"),
        ("listeners", "C://:1"),
        ("listener.security.protocol.map", "C:SASL_SSL"),
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.location", "ca.pem"),
        ("listener.name.c.ssl.keystore.type", "PEM"),
        ("listener.name.c.ssl.keystore.location", "own.pem"),
        ("listener.name.c.plain.sasl.jaas.config", jaas),
        ("listener.name.c.ssl.principal.mapping.rules", "RULE:x/y/"),
    ];
    for (name, value) in common {
        settings.set(name, value, Origin::File);
    }
    translate(&mut settings).unwrap();
    for (name, value) in [
        ("ensemble.tls.ca.file", "ca.pem"),
        ("ensemble.tls.certificate.file", "own.pem"),
        ("ensemble.tls.key.file", "own.pem"),
        ("ensemble.secret", "hush"),
        ("ensemble.tls.principal.mapping.rules", "RULE:x/y/"),
    ] {
        assert_eq!(settings.text(name), Some(value), "{name}");
    }
    assert!(
        settings
            .iter()
            .all(|one| !one.name.starts_with("listener.name."))
    );
    // A store's contents decide its format, regardless of its configured type.
    let dir = tempfile::tempdir().unwrap();
    let store = |name: &str, bytes: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (pem, other) = (store("a", "-----BEGIN CERTIFICATE-----"), store("b", "0"));
    for (of_clients, is_taken) in [(&pem, true), (&other, false)] {
        let mut settings = Settings::default();
        for (name, value) in common {
            let value = match name {
                "listener.name.c.ssl.keystore.type" => "JKS",
                "listener.name.c.ssl.keystore.location" => pem.as_str(),
                "ssl.truststore.location" => of_clients.as_str(),
                _ => value,
            };
            settings.set(name, value, Origin::File);
        }
        assert_eq!(translate(&mut settings).is_ok(), is_taken, "{of_clients}");
    }
    // Partial security settings are not enough.
    for (without, value) in [(9, "x.ScramLoginModule required;"), (5, "JKS")] {
        let mut settings = Settings::default();
        for (at, (name, set)) in common.into_iter().enumerate() {
            let value = if at == without { value } else { set };
            settings.set(name, value, Origin::File);
        }
        let (option, reason) = translate(&mut settings).unwrap_err();
        assert_eq!(option, "controller.listener.names");
        assert!(reason.contains("C uses SASL_SSL"), "{reason}");
    }
}
