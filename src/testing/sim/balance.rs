//! Simulates days of skewed load on a cluster, with the real controller and rebalancer.
//!
//! Brokers are reduced to disks, throttled copying and load reports. `world` checks racks, disk space and the limit on moves after every
//! step, `runs` checks the balance and its cost over random clusters, and `scenarios` and `repairs` cover one rule each.

mod directories;
mod repairs;
mod runs;
mod scenarios;
mod world;
