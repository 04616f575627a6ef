//! Authentication with JSON Web Tokens, and with delegation tokens that `kafka-delegation-tokens` creates and expires.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dohle_testkit::wait;
use serde_json::{Value, json};

use super::Test;
use super::security::{certificates, refused};
use super::security_changes::{LANGUAGES, each};
use crate::broker::Broker;
use crate::client::CLIENTS;
use crate::driver::Driver;
use crate::{paths, tools};

const TOKENS: &str = "org.apache.kafka.tools.DelegationTokenCommand";
const AUTHORIZER: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

pub fn listed() -> Vec<Test> {
    let needs = [super::tools::NEEDS, &["python3", "go", "node", "npm"]].concat();
    vec![
        Test::new("security::delegation_tokens", |_| delegation_tokens())
            .needs(&needs)
            .ours_only(),
        Test::new("security::json_web_tokens", |_| json_web_tokens())
            .needs(&needs)
            .ours_only(),
    ]
}

pub(super) fn client(name: &str, address: &str, how: &str, ca: &Path) -> Result<Driver> {
    let client = CLIENTS.iter().find(|client| client.name == name);
    let client = client.context("no such client")?;
    let login = format!("{how} {}", ca.display());
    let place = paths::unique(&format!("{name}-login"));
    client.new_driver_as(&place, address, &login)
}

pub(super) fn list_topics(driver: &mut Driver) -> Result<Value> {
    driver.call("list_topics", json!({}))
}

fn delegation_tokens() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (ca, store) = certificates(dir.path())?;
    let (_broker, secured) = Broker::start_secured(&[
        &format!("ssl.keystore.location={}", store.display()),
        "sasl.enabled.mechanisms=SCRAM-SHA-256",
        "scram.first.users=SCRAM-SHA-256=[name=alice,password=alices];SCRAM-SHA-256=[name=bob,password=bobs]",
        "delegation.token.secret.key=of-this-cluster",
        // Connections that use an expired token are closed after this time.
        "connections.max.reauth.ms=4000",
        AUTHORIZER,
        "super.users=User:alice",
    ])?;
    let login = |user: &str| -> Result<String> {
        let file = dir.path().join(format!("{user}.properties"));
        let jaas = "org.apache.kafka.common.security.scram.ScramLoginModule required";
        let text = format!(
            "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-256\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
             sasl.jaas.config={jaas} username=\"{user}\" password=\"{user}s\";\n",
            ca.display()
        );
        fs::write(&file, text)?;
        Ok(file.display().to_string())
    };
    let (alice, bob) = (login("alice")?, login("bob")?);
    let run = |by: &str, args: &[&str]| {
        let common = ["--bootstrap-server", &secured, "--command-config", by];
        tools::ok(TOKENS, &[&common[..], args].concat(), "")
    };
    let create = [
        "--create",
        "--max-life-time-period",
        "-1",
        "--renewer-principal",
        "User:bob",
    ];
    let created = run(&alice, &create)?;
    let row = created.lines().find(|line| line.contains("User:alice"));
    let row = row.with_context(|| created.clone())?;
    let mut columns = row.split_whitespace();
    let (id, hmac) = (
        columns.next().context("no id")?,
        columns.next().context("no hmac")?,
    );
    // A renewer can describe and renew the token.
    let described = run(&bob, &["--describe", "--owner-principal", "User:alice"])?;
    ensure!(described.contains(id), "{described}");
    run(
        &bob,
        &["--renew", "--renew-time-period", "-1", "--hmac", hmac],
    )?;
    // The token authenticates as Alice.
    let how = format!("SCRAM-SHA-256+TOKEN {id} {hmac}");
    let mut inside = client("go-franz", &secured, &how, &ca)?;
    let topic = paths::unique("by-token");
    inside.call("create_topic", json!({"topic": topic, "partitions": 1}))?;
    let mut java = client("java-4.4.0", &secured, &how, &ca)?;
    list_topics(&mut java)?;
    let wrong = format!("SCRAM-SHA-256+TOKEN {id} wrong");
    refused(
        list_topics(&mut client("java-4.4.0", &secured, &wrong, &ca)?),
        "authentication",
    )?;
    run(
        &alice,
        &["--expire", "--expiry-time-period", "-1", "--hmac", hmac],
    )?;
    refused(
        list_topics(&mut client("java-4.4.0", &secured, &how, &ca)?),
        "authentication",
    )?;
    for driver in [&mut inside, &mut java] {
        wait::soon("it is out with its token", || {
            Ok(list_topics(driver).is_err())
        })?;
    }
    Ok(())
}

/// A token issuer, with its key and the file that publishes the key.
struct Authority {
    pair: EcdsaKeyPair,
    random: SystemRandom,
}

impl Authority {
    fn new(published: &Path) -> Result<Self> {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random);
        let document = document.ok().context("no key")?;
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref());
        let pair = pair.ok().context("no key")?;
        let point = pair.public_key().as_ref();
        let (x, y) = point[1..].split_at(32);
        let part = |bytes| URL_SAFE_NO_PAD.encode(bytes);
        let key = json!({"kty": "EC", "crv": "P-256", "kid": "k", "x": part(x), "y": part(y)});
        fs::write(published, json!({"keys": [key]}).to_string())?;
        Ok(Self { pair, random })
    }

    fn token(&self, user: &str, audience: &str, seconds: i64) -> Result<String> {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
        let now = i64::try_from(now.as_secs())?;
        let claims = json!({
            "sub": user, "aud": audience, "iss": "tests", "scope": "x", "iat": now - 100, "exp": now + seconds,
        });
        let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let said = format!(
            "{}.{}",
            part(&json!({"alg": "ES256", "kid": "k"})),
            part(&claims)
        );
        let signature = self.pair.sign(&self.random, said.as_bytes());
        let signature = signature.ok().context("no signature")?;
        Ok(format!("{said}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}

fn json_web_tokens() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (ca, store) = certificates(dir.path())?;
    let published = dir.path().join("keys.json");
    let authority = Authority::new(&published)?;
    let stranger = Authority::new(&dir.path().join("others.json"))?;
    let (_broker, secured) = Broker::start_secured(&[
        &format!("ssl.keystore.location={}", store.display()),
        "sasl.enabled.mechanisms=OAUTHBEARER",
        &format!(
            "sasl.oauthbearer.jwks.endpoint.url=file://{}",
            published.display()
        ),
        "sasl.oauthbearer.expected.audience=kafka",
        "sasl.oauthbearer.expected.issuer=tests",
        "sasl.oauthbearer.clock.skew.seconds=0",
        AUTHORIZER,
        "super.users=User:alice",
    ])?;
    let bearing = |token: String| format!("OAUTHBEARER - {token}");
    let good = bearing(authority.token("alice", "kafka", 600)?);
    let all = || LANGUAGES.map(|name| (name, ())).to_vec();
    each(all(), |name, ()| {
        let topic = json!({"topic": paths::unique("borne"), "partitions": 1});
        let mut inside = client(name, &secured, &good, &ca)?;
        inside.call("create_topic", topic).map(drop)
    })?;
    let bad = [
        authority.token("alice", "others", 600)?,
        authority.token("alice", "kafka", -60)?,
    ];
    // Each client reports the rejection differently.
    let strangers = bearing(stranger.token("alice", "kafka", 600)?);
    each(all(), |name, ()| {
        let outside = client(name, &secured, &strangers, &ca);
        let told = match name {
            "java-4.4.0" => "authentication",
            _ => "",
        };
        let listed = outside.and_then(|mut outside| list_topics(&mut outside));
        refused(listed, told)
    })?;
    for token in bad {
        let mut outside = client("go-franz", &secured, &bearing(token), &ca)?;
        refused(list_topics(&mut outside), "")?;
    }
    // A client whose token has expired is rejected.
    let short = bearing(authority.token("alice", "kafka", 8)?);
    let mut inside = client("go-franz", &secured, &short, &ca)?;
    list_topics(&mut inside)?;
    wait::soon("its token has ended", || {
        Ok(list_topics(&mut inside).is_err())
    })
}
