//! Builds the list of tests at run time, with one test for each pair of client and scenario, and runs them.
//!
//! `DOHLE_COMPAT=clients`, `extended` or `all` selects other tests than the quick suite.
//! `DOHLE_COMPAT_TARGET=host:port` runs them against an existing broker, such as Apache Kafka, to validate the scenarios themselves.
//! `DOHLE_REQUIRE_ALL_CLIENTS=1` fails the tests that would otherwise be ignored because a toolchain is missing.

use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use anyhow::{Result, anyhow};
use compat_tests::broker::{self, Broker};
use compat_tests::client::{CLIENTS, RDKAFKA_DRIVER};
use compat_tests::manual::kafka_scripts::KAFKA_TOOL;
use compat_tests::scenarios::{self, Test};
use compat_tests::suites::{self, Suite};
use compat_tests::{run_dirs, tools};
use libtest_mimic::{Arguments, Failed, Trial};

/// The broker that most scenarios share, started by the first of them.
type Shared = Arc<OnceLock<Result<Broker, String>>>;

fn main() -> Result<ExitCode> {
    let mut arguments = Arguments::from_args();
    // Run more tests at once than there are cores, because they spend most of their time waiting for rebalances.
    arguments.test_threads.get_or_insert(6);
    let _ = RDKAFKA_DRIVER.set(env!("CARGO_BIN_EXE_rdkafka-driver").into());
    let _ = KAFKA_TOOL.set(env!("CARGO_BIN_EXE_kafka-tool").into());
    let require_all = std::env::var("DOHLE_REQUIRE_ALL_CLIENTS").is_ok_and(|value| value == "1");
    let shared = Shared::default();
    let suite = Suite::selected(arguments.filter.is_some())?;
    let trials = scenarios::listed()
        .into_iter()
        .filter(|test| suite.contains(test))
        .map(|test| trial(test, require_all, &shared))
        .collect();
    let conclusion = libtest_mimic::run(&arguments, trials);
    for client in &CLIENTS {
        client.close();
    }
    tools::close();
    if conclusion.has_failed() {
        run_dirs::keep_all();
    }
    // A broker in a static would never be stopped.
    drop(shared);
    suites::write_times()?;
    Ok(conclusion.exit_code())
}

fn trial(test: Test, require_all: bool, shared: &Shared) -> Trial {
    let Test {
        name,
        missing,
        forbidden,
        ours_only,
        is_extended: _,
        run,
    } = test;
    if ours_only && broker::external().is_some() {
        return Trial::test(name, || Ok(()))
            .with_kind("needs a broker of ours")
            .with_ignored_flag(true);
    }
    if let Some(reason) = forbidden {
        // Every line of the report is padded to the longest kind, so the error in parentheses is left out.
        let (summary, _) = reason.split_once(" (").unwrap_or((&reason, ""));
        return Trial::test(name, || Ok(()))
            .with_kind(summary)
            .with_ignored_flag(true);
    }
    if let Some(reason) = missing {
        let failure = Failed::from(format!("{reason}, and DOHLE_REQUIRE_ALL_CLIENTS is set"));
        return Trial::test(name, || Err(failure))
            .with_kind(reason)
            .with_ignored_flag(!require_all);
    }
    let shared = Arc::clone(shared);
    Trial::test(name.clone(), move || {
        let started = Instant::now();
        let outcome = address(&shared, ours_only)
            .and_then(|address| run_dirs::keeping_on_failure(|| run(&address)));
        suites::record_time(name, started.elapsed());
        outcome.map_err(|error| Failed::from(format!("{error:#}")))
    })
}

fn address(shared: &Shared, own_broker: bool) -> Result<String> {
    if own_broker {
        return Ok(String::new());
    }
    let broker = shared.get_or_init(|| Broker::shared().map_err(|error| format!("{error:#}")));
    broker
        .as_ref()
        .map(|broker| broker.address.clone())
        .map_err(|error| anyhow!("{error}"))
}
