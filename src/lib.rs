//! dohle: a drop-in Apache Kafka broker. `src/ARCHITECTURE.md` describes the crates behind this one.

#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod released;
#[cfg(test)]
mod tidy;

pub use dohle_base::KAFKA_VERSION;
#[doc(hidden)]
pub use released::*;
