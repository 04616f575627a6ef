//! The admin clients that run during the faults, and the record of their acknowledged changes.
//!
//! Each client has its own topics and makes one change at a time, so the order of changes is unambiguous. It creates a topic,
//! increments the topic's `retention.ms`, deletes the topic, and never reuses the name. A request without a response may take effect at
//! any later time, so the client stops using that topic or option.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::{RngExt as _, rngs::StdRng};

use crate::ensemble::Nodes;
use crate::requests::{create_topic, delete_topic, set_topic_config};

pub const OPTION: &str = "retention.ms";
/// The timeout after which a client switches to another node.
pub const PATIENCE: Duration = Duration::from_secs(3);
/// The pause between a client's requests. The test does not need high load.
const PAUSE: Duration = Duration::from_millis(4);
/// The maximum number of topics that a client has at one time.
const MOST_TOPICS: usize = 40;
/// The number of requests after which a client that has switched nodes retries its home node.
const AWAY: u32 = 20;

/// The node did not hear from the leader in time, so the outcome of the request is unknown.
const REQUEST_TIMED_OUT: i16 = 7;
/// Returned by a node that is stopping.
const NOT_CONTROLLER: i16 = 41;
/// Returned by a node whose disk is full.
const KAFKA_STORAGE_ERROR: i16 = 56;

/// The last known state of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Created,
    Deleted,
    /// A change was requested, but its outcome is unknown.
    Unknown,
}

/// The value of the one topic config that clients change. Values only increase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Setting {
    pub acknowledged: Option<u64>,
    /// The last value sent, if its outcome is unknown.
    pub unknown: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Topic {
    pub fate: Fate,
    pub setting: Setting,
}

/// The observations of one client.
#[derive(Debug, Default)]
pub struct Seen {
    pub topics: BTreeMap<String, Topic>,
    /// The topics that are known to exist.
    living: BTreeSet<String>,
    pub altered: usize,
    pub unknown: usize,
    /// When each change was acknowledged.
    pub times: Vec<Instant>,
    /// Responses that contradict the client's history.
    pub wrong: Vec<String>,
}

/// State shared by the clients and the checker.
pub struct Clients {
    pub seen: Vec<Mutex<Seen>>,
    /// Taking the write lock pauses the clients between requests.
    pub gate: RwLock<()>,
    pub stop: AtomicBool,
}

enum Request {
    Create,
    Delete,
    Alter(u64),
}

impl Clients {
    pub fn new(count: u16) -> Self {
        Self {
            seen: (0..count).map(|_| Mutex::default()).collect(),
            gate: RwLock::new(()),
            stop: AtomicBool::new(false),
        }
    }

    pub fn all(&self) -> impl Iterator<Item = MutexGuard<'_, Seen>> {
        let seen = self.seen.iter();
        seen.map(|seen| seen.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs one client.
    pub fn run(&self, cluster: &dyn Nodes, client: usize, mut random: StdRng) {
        let home = 1 + client as u16 % cluster.nodes();
        let (mut node, mut away) = (home, 0);
        let mut number = 0;
        while !self.stop.load(Ordering::Relaxed) {
            let open = self.gate.read().unwrap_or_else(PoisonError::into_inner);
            let seen = || {
                self.seen[client]
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
            };
            number += 1;
            let new = format!("ensemble-{client}-{number}");
            let (name, request) = seen().choose(new, &mut random);
            let response = ask(&cluster.address(node), &name, &request);
            let sure = seen().note(name, &request, response, node);
            drop(open);
            if sure {
                away = u32::saturating_sub(away, 1);
                if away == 0 {
                    node = home;
                }
            } else {
                node = 1 + node % cluster.nodes();
                away = AWAY;
            }
            thread::sleep(PAUSE);
        }
    }
}

fn ask(address: &str, name: &str, request: &Request) -> Result<i16> {
    match request {
        Request::Create => create_topic(address, name, PATIENCE),
        Request::Delete => delete_topic(address, name, PATIENCE),
        Request::Alter(value) => {
            set_topic_config(address, name, OPTION, &value.to_string(), PATIENCE)
        }
    }
}

impl Seen {
    fn choose(&self, new: String, random: &mut StdRng) -> (String, Request) {
        let any = |random: &mut StdRng| {
            let at = random.random_range(0..self.living.len());
            self.living.iter().nth(at).cloned().unwrap_or_default()
        };
        let few = self.living.len() < MOST_TOPICS;
        if self.living.is_empty() || few && random.random_ratio(2, 5) {
            return (new, Request::Create);
        }
        let name = any(random);
        let setting = self.topics[&name].setting;
        if setting.unknown.is_some() || random.random_ratio(1, 2) {
            return (name, Request::Delete);
        }
        let next = setting.acknowledged.map_or(1_000_000, |last| last + 1);
        (name, Request::Alter(next))
    }

    /// Records the outcome of a request, and returns whether it succeeded.
    fn note(&mut self, name: String, request: &Request, response: Result<i16>, node: u16) -> bool {
        let done = matches!(response, Ok(0));
        let what = match request {
            Request::Create => "create",
            Request::Delete => "delete",
            Request::Alter(_) => "alter",
        };
        match response {
            Ok(0) => self.times.push(Instant::now()),
            Ok(REQUEST_TIMED_OUT | NOT_CONTROLLER | KAFKA_STORAGE_ERROR) | Err(_) => {
                self.unknown += 1
            }
            // Any other error means that the request was applied twice, or that an acknowledged change was lost.
            Ok(code) => self
                .wrong
                .push(format!("{what} {name} by node {node}: error {code}")),
        }
        let topic = self.topics.entry(name.clone()).or_insert(Topic {
            fate: Fate::Unknown,
            setting: Setting::default(),
        });
        match (request, done) {
            (Request::Create, true) => {
                topic.fate = Fate::Created;
                self.living.insert(name);
            }
            (Request::Create, false) => {}
            (Request::Delete, _) => {
                topic.fate = if done { Fate::Deleted } else { Fate::Unknown };
                self.living.remove(&name);
            }
            (Request::Alter(value), true) => {
                self.altered += 1;
                topic.setting.acknowledged = Some(*value);
            }
            (Request::Alter(value), false) => topic.setting.unknown = Some(*value),
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(seen: &mut Seen, request: Request, response: Result<i16>) -> Topic {
        seen.note("t".into(), &request, response, 1);
        seen.topics["t"]
    }

    fn silence() -> Result<i16> {
        Err(anyhow::anyhow!("nobody"))
    }

    #[test]
    fn what_is_answered_is_promised_and_what_is_not_is_unknown() {
        let mut seen = Seen::default();
        assert_eq!(noted(&mut seen, Request::Create, Ok(0)).fate, Fate::Created);
        let altered = noted(&mut seen, Request::Alter(5), Ok(0)).setting;
        assert_eq!((altered.acknowledged, altered.unknown), (Some(5), None));
        let altered = noted(&mut seen, Request::Alter(6), silence()).setting;
        assert_eq!((altered.acknowledged, altered.unknown), (Some(5), Some(6)));
        let fate = noted(&mut seen, Request::Delete, Ok(REQUEST_TIMED_OUT)).fate;
        assert_eq!(fate, Fate::Unknown);
        assert!(seen.living.is_empty() && seen.wrong.is_empty());
        assert_eq!((seen.times.len(), seen.altered, seen.unknown), (2, 1, 2));
    }

    #[test]
    fn an_answer_that_cannot_be_is_told() {
        let mut seen = Seen::default();
        noted(&mut seen, Request::Create, Ok(36));
        assert_eq!(seen.wrong, ["create t by node 1: error 36"]);
    }

    #[test]
    fn an_option_in_doubt_is_not_set_again() {
        let mut random = rand::SeedableRng::seed_from_u64(1);
        let mut seen = Seen::default();
        noted(&mut seen, Request::Create, Ok(0));
        noted(&mut seen, Request::Alter(6), silence());
        for _ in 0..100 {
            let (_, request) = seen.choose("new".into(), &mut random);
            assert!(!matches!(request, Request::Alter(_)));
        }
    }
}
