//! Pins every public item of the `Embedded` API: its signatures and its trait implementations.
//!
//! Add a line for each new item. Do not change or delete a line, because users' tests depend on it.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::path::Path;

use dohle::broker::Broker;
use dohle::{Embedded, EmbeddedBuilder, EmbeddedError};

const _: fn() -> EmbeddedBuilder = Embedded::builder;
const _: fn(&Embedded) -> String = Embedded::bootstrap_servers;
const _: fn(&Embedded, i32) -> Option<&Path> = Embedded::log_dir;
const _: fn(&mut Embedded, i32) -> Result<(), EmbeddedError> = Embedded::kill;
const _: fn(&mut Embedded, i32) -> Result<(), EmbeddedError> = Embedded::stop;
const _: fn(&mut Embedded, i32) -> Result<(), EmbeddedError> = Embedded::restart;
const _: fn(&mut Embedded) -> Result<(), EmbeddedError> = Embedded::restart_all;
const _: fn(&Embedded, i32) -> Option<&Broker> = Embedded::broker;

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
    builder::<EmbeddedBuilder>();
    error::<EmbeddedError>();
};
