//! Kerberos logins with tickets from MIT's KDC: the Java client, kcat, dohle's own client, aliases, key rotation, and the logged cause of each failure.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use dohle_security::kerberos::ShortNameRules;
use dohle_testkit::process::Process;
use dohle_testkit::{ports, wait};

use super::Test;
use crate::broker::Broker;
use crate::kdc::{self, Kdc, REALM};
use crate::{binary, tools};

const MODULE: &str =
    "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true";
const KINIT: &str = "-k -t users.keytab alice";

pub fn listed() -> Vec<Test> {
    let with_kcat = [kdc::NEEDS, &["kcat"]].concat();
    let with_java = [kdc::NEEDS, super::tools::NEEDS].concat();
    vec![
        Test::new("security::kerberos_java", |_| java_client())
            .needs(&with_java)
            .ours_only(),
        Test::new("security::kerberos_rotation", |_| rotation())
            .needs(&with_kcat)
            .ours_only(),
        Test::new("security::kerberos_failures", |_| failures())
            .needs(&with_kcat)
            .ours_only(),
        Test::new("security::kerberos_own_command", |_| own_command())
            .needs(kdc::NEEDS)
            .ours_only(),
        Test::new("security::kerberos_own_link", |_| own_link())
            .needs(kdc::NEEDS)
            .ours_only(),
        Test::new("security::kerberos_names", |_| names())
            .needs(super::tools::NEEDS)
            .ours_only(),
    ]
}

/// A KDC, and a broker whose only listener requires Kerberos. Only alice is authorized.
struct Site {
    broker: Broker,
    kdc: Kdc,
    address: String,
}

impl Site {
    /// `krb5_defaults` are additional lines for the broker's `[libdefaults]`.
    fn start(options: &[&str], krb5_defaults: &str) -> Result<Self> {
        let kdc = Kdc::start()?;
        kdc.add("kafka/localhost", "kafka.keytab")?;
        kdc.add("alice", "users.keytab")?;
        let (keytab, krb5_conf) = (kdc.path("kafka.keytab"), kdc.path("broker.conf"));
        fs::write(
            &krb5_conf,
            format!("[libdefaults]\ndefault_realm = {REALM}\n{krb5_defaults}\n"),
        )?;
        let mut broker = Broker::unstarted(options)?;
        let address = broker.address.replace("127.0.0.1", "localhost");
        for option in [
            format!("listeners=SASL_PLAINTEXT://{}", broker.address),
            format!("advertised.listeners=SASL_PLAINTEXT://{address}"),
            format!("sasl.kerberos.krb5.conf={}", krb5_conf.display()),
            format!(
                "listener.name.sasl_plaintext.gssapi.sasl.jaas.config={MODULE} keyTab=\"{}\" principal=\"kafka/localhost@{REALM}\";",
                keytab.display()
            ),
        ] {
            broker.set(&option);
        }
        broker.set("security.inter.broker.protocol=SASL_PLAINTEXT");
        broker.set("sasl.mechanism.inter.broker.protocol=GSSAPI");
        broker.set("sasl.kerberos.service.name=kafka");
        broker.set("authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer");
        broker.set("super.users=User:alice");
        broker.launch()?;
        Ok(Self {
            broker,
            kdc,
            address,
        })
    }

    /// The arguments with which kcat lists the metadata, using the tickets in the cache.
    fn kcat_args(&self, extra: &str) -> String {
        format!(
            "-L -m 30 -b {} -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=GSSAPI -X sasl.kerberos.min.time.before.relogin=0{extra}",
            self.address
        )
    }

    fn log_in(&self, extra: &str) -> Result<()> {
        self.kdc.run("kcat", &self.kcat_args(extra))
    }

    /// Runs kcat until the broker logs `reason`.
    fn expect_failure(&self, extra: &str, reason: &str) -> Result<()> {
        let mut command = self.kdc.command("kcat");
        command
            .args(self.kcat_args(extra).split(' '))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut kcat = Process(command.spawn()?);
        wait::soon(reason, || {
            if kcat.try_wait()?.is_some() {
                kcat = Process(command.spawn()?);
            }
            Ok(fs::read_to_string(self.broker.log())?.contains(reason))
        })
    }

    /// Runs a `dohle` command with these client properties and `KAFKA_OPTS`.
    fn dohle(&self, args: &str, properties: &str, java_options: &str) -> Result<()> {
        let text = format!(
            "bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\n{properties}\n",
            self.address
        );
        fs::write(self.kdc.path("own.properties"), text)?;
        let output = self
            .kdc
            .command(&binary::dohle()?.to_string_lossy())
            .args(args.split(' '))
            .args(["--command-config", "own.properties"])
            .env("KAFKA_OPTS", java_options)
            .output()?;
        ensure!(
            output.status.success(),
            "{properties}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    fn edit_tickets(&self, edit: impl FnOnce(&mut [u8]) -> Option<()>) -> Result<()> {
        let mut cache = fs::read(self.kdc.path("tickets"))?;
        edit(&mut cache).context("unexpected format of the ticket cache")?;
        Ok(fs::write(self.kdc.path("tickets"), cache)?)
    }

    /// Runs one of Kafka's tools in its own JVM, because the Kerberos configuration is global to a JVM. Returns the tool's output.
    fn tool(&self, user: &str, tool: &str, args: &str) -> Result<String> {
        let properties = self.kdc.path("client.properties");
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.kerberos.service.name=kafka\n\
             sasl.jaas.config={MODULE} keyTab=\"{}\" principal=\"{user}@{REALM}\";\n",
            self.kdc.path("users.keytab").display()
        );
        fs::write(&properties, text)?;
        let krb5_conf = format!(
            "-Djava.security.krb5.conf={}",
            self.kdc.path("krb5.conf").display()
        );
        let output = tools::command(tool, &["--bootstrap-server", &self.address], "128m")?
            .arg("--command-config")
            .arg(properties)
            .args(args.split(' '))
            .env("JAVA_TOOL_OPTIONS", krb5_conf)
            .output()?;
        Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }
}

fn java_client() -> Result<()> {
    let rules = "listener.name.sasl_plaintext.sasl.kerberos.principal.to.local.rules=RULE:[2:$2](ALICE)/L,DEFAULT";
    let audit_dir = tempfile::tempdir()?;
    let audit_log = audit_dir.path().join("audit.log");
    let audit = format!("audit.log.file={}", audit_log.display());
    let site = Site::start(
        &[rules, "connections.max.reauth.ms=3000", audit.as_str()],
        "",
    )?;
    site.kdc.add("bob", "users.keytab")?;
    site.kdc.add("app/ALICE", "users.keytab")?;
    let denied = site.tool("bob", tools::TOPICS, "--create --topic orders")?;
    ensure!(denied.contains("Authorization failed"), "{denied}");
    let created = site.tool("app/ALICE", tools::TOPICS, "--create --topic orders")?;
    ensure!(created.contains("Created topic orders"), "{created}");
    // The tool makes up for a slow start by sending its records at once, which can take less than one session.
    let (mut reauthentications, mut report) = (0.0, String::new());
    for records in [80, 600] {
        let args = format!(
            "--topic orders --num-records {records} --throughput 10 --record-size 10 --print-metrics"
        );
        report = site.tool("alice", tools::PRODUCER_PERF, &args)?;
        let metric = |name: &str| {
            let line = report
                .lines()
                .find(|line| line.starts_with(&format!("producer-metrics:{name}:")));
            let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            value.with_context(|| format!("{name} is missing:\n{report}"))
        };
        ensure!(metric("record-error-total")? < 1.0, "{report}");
        reauthentications = metric("successful-reauthentication-total")?;
        if reauthentications >= 1.0 {
            break;
        }
    }
    ensure!(reauthentications >= 1.0, "{report}");
    let login =
        r#""event":"login","outcome":"success","principal":"User:alice","user":"app/ALICE@"#;
    wait::soon("the Kerberos login in the audit log", || {
        Ok(fs::read_to_string(&audit_log)?.contains(login))
    })
}

fn own_command() -> Result<()> {
    const KEYTAB: &str = "sasl.kerberos.keytab=users.keytab";
    const CACHE: &str = "sasl.mechanism=GSSAPI";
    let site = Site::start(&[], "")?;
    let kdc = &site.kdc;
    let log_in = |properties: &str| site.dohle("topics list", properties, "");
    let expect_error = |properties: &str, expected: &str| {
        let error = log_in(properties)
            .err()
            .with_context(|| format!("no error: {expected}"))?;
        ensure!(error.to_string().contains(expected), "{error}");
        Ok(())
    };
    expect_error(CACHE, "run kinit")?;
    kdc.run("kinit", KINIT)?;
    log_in(CACHE)?;
    expect_error("sasl.kerberos.principal=bob", "its principals are: alice@")?;
    expect_error(
        "sasl.kerberos.service.name=other",
        "KDC_ERR_S_PRINCIPAL_UNKNOWN",
    )?;
    fs::remove_file(kdc.path("tickets"))?;

    let module = format!("{MODULE} keyTab=\"users.keytab\" principal=\"alice@{REALM}\";");
    log_in(&format!("sasl.jaas.config={module}"))?;
    fs::write(
        kdc.path("jaas.conf"),
        format!("KafkaClient {{ {module} }};"),
    )?;
    site.dohle(
        "topics list",
        "",
        "-Djava.security.auth.login.config=jaas.conf",
    )?;

    kdc.admin("modprinc +requires_preauth alice")?;
    for key_type in ["aes128-sha1", "aes256-sha1", "aes128-sha2", "aes256-sha2"] {
        kdc.admin(&format!("ktadd -k users.keytab -e {key_type}:normal alice"))?;
        for server in [&format!("krbtgt/{REALM}"), "kafka/localhost"] {
            kdc.admin(&format!("setstr {server} session_enctypes {key_type}"))?;
        }
        log_in(KEYTAB).context(key_type)?;
    }

    // After the rename, the KDC issues tickets with the broker's key under a name that the keytab lacks.
    kdc.admin("renprinc -force kafka/localhost alias/localhost")?;
    log_in(&format!("{KEYTAB}\nsasl.kerberos.service.name=alias"))?;

    kdc.admin("cpw -randkey -e aes256-sha2:normal alice")?;
    expect_error(KEYTAB, "differs from the KDC's")
}

/// The first KDC in the link's `krb5.conf` is down.
fn own_link() -> Result<()> {
    let site = Site::start(&[], "")?;
    let path = |file| site.kdc.path(file).display().to_string();
    let (down, included) = (ports::free_port()?, path("krb5.conf"));
    fs::write(
        path("link.conf"),
        format!("[realms]\n{REALM} = {{\nkdc = 127.0.0.1:{down}\n}}\ninclude {included}\n"),
    )?;
    let properties = format!(
        "sasl.kerberos.keytab={}\nsasl.kerberos.krb5.conf={}",
        path("users.keytab"),
        path("link.conf")
    );
    site.dohle("topics create orders", &properties, "")?;
    site.dohle("produce orders first-order", &properties, "")?;
    let target = Broker::start(&[])?;
    target.command(&[
        "link",
        "create",
        "old",
        "--from",
        &site.address,
        "--command-config",
        &path("own.properties"),
    ])?;
    wait::soon("the mirrored record", || {
        let records = target.client_command(&["consume", "orders", "--raw"]);
        Ok(records.is_ok_and(|records| records.contains("first-order")))
    })
}

fn rotation() -> Result<()> {
    let site = Site::start(&[], "")?;
    site.kdc.run("kinit", KINIT)?;
    site.log_in("")?;
    // Raw tokens after SaslHandshake v0, and without any handshake.
    for version in ["0.10.0", "0.9.0"] {
        site.log_in(&format!(
            " -X api.version.request=false -X broker.version.fallback={version}"
        ))?;
    }
    fs::copy(site.kdc.path("tickets"), site.kdc.path("old-tickets"))?;
    for encryption_type in ["aes128-sha1", "aes256-sha1", "aes128-sha2", "aes256-sha2"] {
        site.kdc.admin(&format!(
            "ktadd -k kafka.keytab -e {encryption_type}:normal kafka/localhost"
        ))?;
        site.kdc.admin(&format!(
            "setstr kafka/localhost session_enctypes {encryption_type}"
        ))?;
        site.kdc.run("kinit", KINIT)?;
        site.log_in("").context(encryption_type)?;
    }
    fs::copy(site.kdc.path("old-tickets"), site.kdc.path("tickets"))?;
    site.log_in("").context("a ticket for the first key")?;
    site.kdc
        .admin("ktremove -k kafka.keytab kafka/localhost old")?;
    site.expect_failure("", "has key version 2, but the keytab has 6")
}

fn failures() -> Result<()> {
    let site = Site::start(
        &["sasl.kerberos.principal.to.local.rules=RULE:[1:$1](alice)"],
        "clockskew = 5",
    )?;
    let kdc = &site.kdc;
    kdc.add("other/localhost", "other.keytab")?;
    kdc.add("bob", "users.keytab")?;
    kdc.run("kinit", "-k -t users.keytab bob")?;
    site.expect_failure("", "maps to no user name")?;
    kdc.run("kinit", KINIT)?;
    site.expect_failure(
        " -X sasl.kerberos.service.name=other",
        "the ticket is for other/localhost",
    )?;

    // Bytes 8 to 11 of the cache hold an offset that the client adds to its clock.
    kdc.run("kinit", &format!("-S kafka/localhost {KINIT}"))?;
    site.edit_tickets(|cache| {
        cache
            .get_mut(8..12)?
            .copy_from_slice(&1000_u32.to_be_bytes());
        Some(())
    })?;
    site.expect_failure("", "s ahead of the broker's")?;
    // Remove the ticket cache, or kinit would inherit the clock offset.
    fs::remove_file(kdc.path("tickets"))?;

    kdc.run("kinit", &format!("-l 3s -S kafka/localhost {KINIT}"))?;
    site.edit_tickets(postpone_expiry)?;
    site.expect_failure("", "the Kerberos ticket has expired")?;

    for (keys, reason) in [
        ("aes256-sha1", "has key version 3, but the keytab has 2"),
        ("camellia128-cts", "unsupported Kerberos encryption type"),
    ] {
        kdc.admin(&format!("cpw -randkey -e {keys}:normal kafka/localhost"))?;
        kdc.run("kinit", KINIT)?;
        site.expect_failure("", reason)?;
    }

    fs::copy(kdc.path("other.keytab"), kdc.path("kafka.keytab"))?;
    // The file can be empty, because all options are on the command line.
    let empty = kdc.path("empty.properties");
    fs::write(&empty, "")?;
    let checked = site.broker.command(&["check", &empty.to_string_lossy()]);
    let error = checked
        .err()
        .context("dohle check accepted the keytab of another principal")?;
    ensure!(
        error
            .to_string()
            .contains("its principals are: other/localhost"),
        "{error}"
    );
    Ok(())
}

/// Makes the client believe that its ticket is valid for much longer, because it would not send an expired one. The cache stores the
/// authentication, start and end times of a ticket in a row.
fn postpone_expiry(cache: &mut [u8]) -> Option<()> {
    let now = std::time::UNIX_EPOCH.elapsed().ok()?.as_secs();
    let is_recent = |time: &[u8; 4]| u64::from(u32::from_be_bytes(*time)).abs_diff(now) < 600;
    let start = cache
        .windows(12)
        .position(|times| times.as_chunks::<4>().0.iter().all(is_recent))?;
    let end_time = u32::try_from(now + 3600).ok()?.to_be_bytes();
    cache
        .get_mut(start + 8..start + 12)?
        .copy_from_slice(&end_time);
    Some(())
}

const RULES: &str = r"DEFAULT
    RULE:[1:$1] RULE:[2:$1] RULE:[2:$2] RULE:[3:$1] RULE:[0:$0] RULE:[1:] RULE:[01:$01x$0] RULE:[1:$1@$0],DEFAULT
    RULE:[1:$2],DEFAULT RULE:[1:$] RULE:[1:$x] RULE:[1:$99999999999] RULE:[1:$1]/L RULE:[1:$1]U RULE:[1:$1]/
    RULE:[1:$1@$0](.*@B.TEST)s/@.*///L,DEFAULT RULE:[2:$1-$2](kafka-.*) RULE:[2:$1;$2](^.*;admin$)s/;admin$//
    RULE:[1:$1](lic) RULE:[1:$1]() RULE:[1:$1](\w+)s/[a-e]/_/ RULE:[1:$1]s/[a-e]/_/g RULE:[1:$1]s/[a-e]/_/g/U
    RULE:[1:$1]s/.*/x/ RULE:[1:$1]s/.*/x/g RULE:[1:$1]s//x/g RULE:[1:$1]s/(.)(.)/$2$1/ RULE:[1:$1]s/a/$1/
    RULE:[1:$1]s/a/\$/ RULE:[1:$1]s/(?i)B/@/ RULE:[2:$1/$2@$0](.*)s/@.*// RULE:[1:$1](Bob),RULE:[2:$2]/U,DEFAULT
    default DEFAULT/L RULE:[:$1] RULE:[1:$1]/l RULE:[1:$1]((a|b)) RULE:[1:$1]s/a/b RULE:[1:$1]s/[/b/ RULE:[1:$1](*)";
const PRINCIPALS: &str = r"alice@A.TEST alice@a.test Bob@B.TEST kafka/host.example@A.TEST joe/admin@B.TEST
    a/b/c@A.TEST a/@A.TEST HOST$@A.TEST a\@b.test@A.TEST";

fn names() -> Result<()> {
    let cases = RULES.split_whitespace().flat_map(|rules| {
        PRINCIPALS
            .split_whitespace()
            .map(move |principal| [rules, principal])
    });
    let cases: Vec<[&str; 2]> = cases.collect();
    let args = [&[REALM][..], cases.as_flattened()].concat();
    let expected = tools::ok("dohle.compat.KerberosNames", &args, "")?;
    ensure!(expected.lines().count() == cases.len(), "{expected}");
    for ([rules, principal], kafka) in cases.into_iter().zip(expected.lines()) {
        let list: Vec<String> = rules.split(',').map(str::to_owned).collect();
        let ours = match ShortNameRules::parse(&list).map(|rules| rules.apply(principal, REALM)) {
            Ok(Ok(user)) => format!("user {user}"),
            Ok(Err(_)) => "rejected".to_owned(),
            Err(_) => "invalid".to_owned(),
        };
        ensure!(
            ours == kafka,
            "{rules} on {principal}: dohle has {ours:?}, Kafka has {kafka:?}"
        );
    }
    Ok(())
}
