//! A private MIT Kerberos realm on loopback. Its configuration, database and ticket caches are in a temporary directory.

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::Result;
use dohle_testkit::ports::free_port;
use dohle_testkit::process::{self, Process};
use dohle_testkit::wait;

pub const REALM: &str = "A.TEST";
pub const NEEDS: &[&str] = &["krb5kdc", "kdb5_util", "kadmin.local", "kinit"];

pub struct Kdc {
    process: Option<Process>,
    dir: tempfile::TempDir,
}

impl Kdc {
    pub fn start() -> Result<Self> {
        let mut kdc = Self {
            dir: tempfile::tempdir()?,
            process: None,
        };
        let address = format!("127.0.0.1:{}", free_port()?);
        let dir = kdc.dir.path().display();
        let config = format!(
            "[libdefaults]\ndefault_realm = {REALM}\ndns_lookup_kdc = false\ndns_lookup_realm = false\n\
             dns_canonicalize_hostname = false\nrdns = false\nqualify_shortname = \"\"\nudp_preference_limit = 1\n\
             [realms]\n{REALM} = {{\nkdc = {address}\nkdc_listen = {address}\nkdc_tcp_listen = {address}\n\
             database_name = {dir}/principals\nkey_stash_file = {dir}/stash\n}}\n\
             [logging]\ndefault = FILE:{dir}/kdc.log\n"
        );
        fs::write(kdc.path("krb5.conf"), config)?;
        kdc.run("kdb5_util", "create -s -P master-secret")?;
        kdc.process = Some(Process(
            kdc.command("krb5kdc")
                .arg("-n")
                .stderr(Stdio::null())
                .spawn()?,
        ));
        wait::until("the KDC listens", wait::SOON, || {
            Ok(TcpStream::connect(&address).ok())
        })?;
        Ok(kdc)
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// A command that runs in the realm's directory, and uses the ticket cache `tickets` there.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.dir.path())
            .env("KRB5_CONFIG", self.path("krb5.conf"))
            .env("KRB5_KDC_PROFILE", self.path("krb5.conf"))
            .env("KRB5CCNAME", self.path("tickets"))
            // Cargo's library path would give kcat a librdkafka without GSSAPI.
            .env_remove("LD_LIBRARY_PATH")
            .stdin(Stdio::null());
        command
    }

    /// `args` are separated by spaces.
    pub fn run(&self, program: &str, args: &str) -> Result<()> {
        process::run(self.command(program).args(args.split(' '))).map(drop)
    }

    pub fn admin(&self, args: &str) -> Result<()> {
        self.run("kadmin.local", args)
    }

    /// Creates a principal, and adds its keys to a keytab.
    pub fn add(&self, principal: &str, keytab: &str) -> Result<()> {
        self.admin(&format!("addprinc -randkey {principal}"))?;
        self.admin(&format!("ktadd -k {keytab} {principal}"))
    }
}
