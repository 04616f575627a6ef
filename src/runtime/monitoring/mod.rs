//! Metrics, readiness and rate-limited logging.

pub mod collectors;
pub mod log_limit;
pub mod rates;
pub mod readiness;
pub mod tiers;
mod topic_rates;
pub mod traffic;
