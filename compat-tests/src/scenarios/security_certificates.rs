//! Authentication with client certificates (`ssl.client.auth`).

use anyhow::{Result, ensure};
use dohle_testkit::certificates::Authority;

use super::Test;
use crate::broker::Broker;
use crate::{kcat, paths};

pub fn listed() -> Vec<Test> {
    vec![
        Test::new("security::client_certificates", |_| client_certificates())
            .needs(&["kcat"])
            .ours_only(),
    ]
}

fn client_certificates() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let [ours, others] = ["ours.pem", "others.pem"].map(|name| Authority::create(&dir.join(name)));
    let store = |name: &str, by: &Authority, last_year: i32| {
        let path = dir.join(format!("{name}-{last_year}.store"));
        by.issue(name, &["127.0.0.1"], last_year).write(&path)
    };
    let ca = dir.join("ours.pem").display().to_string();
    let (broker, secured) = Broker::start_secured(&[
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SSL",
        &format!("ssl.keystore.location={}", store("server", &ours, 2090)),
        &format!("ssl.truststore.location={ca}"),
        "ssl.client.auth=required",
        "ssl.principal.mapping.rules=RULE:^CN=(a.*)$/$1/U,DEFAULT",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:ANONYMOUS;User:ALICE",
    ])?;
    let topic = paths::unique("certified");
    kcat::run(&broker.address, &["-P", "-t", &topic], b"a\n")?;
    let list = |store: Option<String>| {
        let mut options = vec![
            "security.protocol=SSL".to_owned(),
            format!("ssl.ca.location={ca}"),
        ];
        if let Some(store) = store {
            options.push(format!("ssl.certificate.location={store}"));
            options.push(format!("ssl.key.location={store}"));
        }
        let options = options.iter().flat_map(|option| ["-X", option.as_str()]);
        let args = [&["-L", "-m", "5"], &options.collect::<Vec<_>>()[..]].concat();
        let listed = kcat::run(&secured, &args, b"")?;
        anyhow::Ok(String::from_utf8(listed)?.contains(&topic))
    };
    ensure!(list(Some(store("alice", &ours, 2090)))?, "she sees nothing");
    ensure!(!list(Some(store("bob", &ours, 2090)))?, "he sees a topic");
    let expired = store("alice", &ours, 2021);
    for stranger in [None, Some(store("alice", &others, 2090)), Some(expired)] {
        ensure!(list(stranger.clone()).is_err(), "let in: {stranger:?}");
    }
    Ok(())
}
