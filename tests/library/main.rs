//! Pins every public item of the `Embedded` API: its signatures and its trait implementations.
//!
//! Add a line for each new item. Do not change or delete a line, because users' tests depend on it.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::path::Path;
use std::time::Duration;

use dohle::{
    Control, Coordinator, Embedded, EmbeddedBuilder, EmbeddedError, Fault, InjectedFault, Record,
};

type Outcome<T = ()> = Result<T, EmbeddedError>;
type Configs<'a> = &'a [(&'a str, &'a str)];

const _: fn() -> EmbeddedBuilder = Embedded::builder;
const _: fn(&Embedded) -> String = Embedded::bootstrap_servers;
const _: fn(&Embedded, i32) -> Option<&Path> = Embedded::log_dir;
const _: fn(&mut Embedded, i32) -> Result<(), EmbeddedError> = Embedded::kill;
const _: fn(&mut Embedded, i32) -> Result<(), EmbeddedError> = Embedded::stop;
const _: fn(&mut Embedded, i32) -> Result<(), EmbeddedError> = Embedded::restart;
const _: fn(&mut Embedded) -> Result<(), EmbeddedError> = Embedded::restart_all;
const _: fn(&mut Embedded, i32) -> Outcome = Embedded::pause;
const _: fn(&mut Embedded, i32) -> Outcome = Embedded::resume;
const _: fn(&Embedded) -> Control = Embedded::control;

const _: fn(&Control, Duration) -> Control = Control::with_timeout;
const _: fn(&Control, Fault) -> Outcome<InjectedFault> = Control::inject;
const _: fn(&Control) = Control::clear_faults;
const _: fn(&Control, &InjectedFault) -> Outcome = Control::wait_for_fault;
const _: fn(&Control, &str, i32) -> Outcome<i32> = Control::leader;
const _: fn(&Control, &str, i32, Option<i32>) -> Outcome<i32> = Control::move_leader;
const _: fn(&Control, Coordinator) -> Outcome<i32> = Control::coordinator;
const _: fn(&Control, Coordinator, Option<i32>) -> Outcome<i32> = Control::move_coordinator;
const _: fn(&Control, &str) -> Outcome = Control::rebalance;
const _: fn(&Control, &str, i32, Configs) -> Outcome = Control::create_topic;
const _: fn(&Control, &str, Configs) -> Outcome = Control::configure_group;
const _: fn(&Control, &str, usize) -> Outcome<Vec<Record>> = Control::records;
const _: fn(&Control, &str, Option<usize>) -> Outcome = Control::wait_until_stable;
const _: fn(&Control, &str, &[&str]) -> Outcome = Control::wait_until_consumed;
const _: fn(&Control) -> Outcome = Control::wait_until_in_sync;
const _: [Coordinator; 2] = [Coordinator::Group(""), Coordinator::Transaction("")];

const _: fn(&str, &str) -> Fault = Fault::fail;
const _: fn(&str, Duration) -> Fault = Fault::delay;
const _: fn(&str) -> Fault = Fault::lose_response;
const _: fn(Fault, u64) -> Fault = Fault::times;
const _: fn(Fault, i32) -> Fault = Fault::broker;
const _: fn(Fault, &str) -> Fault = Fault::client_id;
const _: fn(&InjectedFault) -> u64 = InjectedFault::hits;
const _: fn(&InjectedFault) = InjectedFault::clear;

const _: fn(Record) = |record| {
    let _: (i32, i64, i64) = (record.partition, record.offset, record.timestamp_ms);
    let _: [Option<Vec<u8>>; 2] = [record.key, record.value];
    let _: Vec<(String, Option<Vec<u8>>)> = record.headers;
};

const _: fn(EmbeddedBuilder, u8) -> EmbeddedBuilder = EmbeddedBuilder::brokers;
const _: fn(EmbeddedBuilder) -> Result<Embedded, EmbeddedError> = EmbeddedBuilder::start;

/// A function pointer would pin only one choice of the generic arguments.
fn _set(builder: EmbeddedBuilder, key: impl Into<String>, value: impl ToString) -> EmbeddedBuilder {
    builder.set(key, value)
}

const _: fn() = || {
    fn cluster<T: Debug + Send + Sync + Unpin + 'static>() {}
    fn builder<T: Clone + Debug + Default + Send + Sync + Unpin + 'static>() {}
    fn error<T: Debug + Display + Error + Send + Sync + Unpin + 'static>() {}

    cluster::<Embedded>();
    cluster::<(Control, Fault, InjectedFault, Record)>();
    builder::<EmbeddedBuilder>();
    error::<EmbeddedError>();
};
