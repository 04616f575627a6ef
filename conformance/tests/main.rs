//! The comparisons with Apache Kafka share one binary, so that the broker is linked once.

mod cleaner;
mod configs;
mod golden;
mod identity;
mod matrix;
mod produce;
mod scripts;
