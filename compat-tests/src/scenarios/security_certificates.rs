//! Authentication with client certificates (`ssl.client.auth`).

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    date_time_ymd,
};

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

fn named(name: &str) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

/// Creates a CA and writes its certificate to `<name>.pem`.
fn authority(dir: &Path, name: &str) -> Result<Issuer<'static, KeyPair>> {
    let mut params = named(name)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate()?;
    let pem = params.self_signed(&key)?.pem();
    fs::write(dir.join(format!("{name}.pem")), pem)?;
    Ok(Issuer::new(params, key))
}

/// Writes a key and its certificate to one file.
fn store(dir: &Path, name: &str, by: &Issuer<'static, KeyPair>) -> Result<String> {
    store_until(2090, dir, name, by)
}

fn store_until(year: i32, dir: &Path, name: &str, by: &Issuer<'static, KeyPair>) -> Result<String> {
    let mut params = named(name)?;
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(year, 12, 31);
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, by)?;
    let path = dir.join(format!("{name}-{year}.store"));
    fs::write(&path, key.serialize_pem() + &certificate.pem())?;
    Ok(path.display().to_string())
}

fn client_certificates() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let (ours, others) = (authority(dir, "ours")?, authority(dir, "others")?);
    let ca = dir.join("ours.pem").display().to_string();
    let (broker, secured) = Broker::start_secured(&[
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SSL",
        &format!("ssl.keystore.location={}", store(dir, "server", &ours)?),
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
    ensure!(list(Some(store(dir, "alice", &ours)?))?, "she sees nothing");
    ensure!(!list(Some(store(dir, "bob", &ours)?))?, "he sees a topic");
    let expired = store_until(2021, dir, "alice", &ours)?;
    for stranger in [None, Some(store(dir, "alice", &others)?), Some(expired)] {
        ensure!(list(stranger.clone()).is_err(), "let in: {stranger:?}");
    }
    Ok(())
}
