//! Starts the brokers of a memory test, each in its own cgroup.

use std::sync::Arc;

use anyhow::{Result, ensure};
use dohle_testkit::certificates::trusting;
use dohle_testkit::ports::free_port;
use dohle_testkit::wait;
use tokio_rustls::TlsConnector;

use super::Options;
use super::cgroup::Cgroup;
use super::client::Client;
use crate::broker::Broker;

/// Retention bounds the disk space of a long run. The clients do not follow leader changes.
const OPTIONS: [&str; 5] = [
    "log.segment.bytes=67108864",
    "log.retention.bytes=134217728",
    "log.retention.check.interval.ms=2000",
    "log.segment.delete.delay.ms=1000",
    "auto.rebalance.enable=false",
];

pub struct Brokers {
    pub all: Vec<Broker>,
    /// Declared after the brokers, because only an empty cgroup can be removed.
    pub cgroups: Vec<Cgroup>,
    tls: Option<TlsConnector>,
}

impl Brokers {
    pub fn start(options: &Options) -> Result<Self> {
        let identity =
            rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()])?;
        let tls = trusting(identity.cert.der()).with_no_client_auth();
        let mut brokers = Self {
            all: Vec::new(),
            cgroups: Vec::new(),
            tls: options.tls.then(|| Arc::new(tls).into()),
        };
        let voters = (1..=options.brokers).map(|id| Ok(format!("{id}@127.0.0.1:{}", free_port()?)));
        let voters = voters.collect::<Result<Vec<_>>>()?.join(",");
        for id in 1..=options.brokers {
            let mut broker = Broker::unstarted(&OPTIONS)?;
            broker.set(&format!("node.id={id}"));
            broker.set(&format!("ensemble.voters={voters}"));
            if options.tls {
                let keys = broker.log().with_file_name("keys.pem");
                std::fs::write(
                    &keys,
                    identity.signing_key.serialize_pem() + &identity.cert.pem(),
                )?;
                broker.set(&format!("listeners=SSL://{}", broker.address));
                broker.set("ssl.keystore.type=PEM");
                broker.set(&format!("ssl.keystore.location={}", keys.display()));
            }
            options.set.iter().for_each(|option| broker.set(option));
            if options.limit_mb > 0 {
                let cgroup = Cgroup::create(options.cgroup.as_deref(), options.limit_mb << 20)?;
                broker.cgroup = Some(cgroup.dir.clone());
                brokers.cgroups.push(cgroup);
            }
            broker.spawn()?;
            brokers.all.push(broker);
        }
        for broker in &brokers.all {
            wait::until("the broker is ready", wait::SOON, || {
                Ok(broker.http_get("/health/ready").ok())
            })?;
        }
        Ok(brokers)
    }

    pub fn check_running(&mut self) -> Result<()> {
        for broker in &mut self.all {
            let status = broker.exited()?;
            ensure!(status.is_none(), "a broker exited with {status:?}");
        }
        Ok(())
    }

    /// Connects to the leader of partition `index`.
    pub async fn connect(&self, index: i32) -> Result<Client> {
        Client::connect(
            &self.all[index as usize % self.all.len()].address,
            self.tls.as_ref(),
        )
        .await
    }

    /// The first warnings in the brokers' logs.
    pub fn warnings(&self) -> String {
        let logs: String = self
            .all
            .iter()
            .filter_map(|broker| std::fs::read_to_string(broker.log()).ok())
            .collect();
        let lines: Vec<_> = logs
            .lines()
            .filter(|line| line.contains(" WARN "))
            .take(10)
            .collect();
        format!("the brokers' warnings: {lines:#?}")
    }

    /// The sum of all series that start with `prefix`, over all brokers.
    pub fn metric(&self, prefix: &str) -> Result<u64> {
        let mut sum = 0.0;
        for broker in &self.all {
            for line in broker
                .http_get("/metrics")?
                .lines()
                .filter(|line| line.starts_with(prefix))
            {
                sum += line.rsplit(' ').next().unwrap_or_default().parse::<f64>()?;
            }
        }
        Ok(sum as u64)
    }
}
