//! Summarizes repeated events, and holds the encoded events until a writer acknowledges them.
//!
//! Every event belongs to a class with its own limits, so a flood in one class cannot displace the events of another. Within a window,
//! the first event with a given key is queued at once, and its repetitions are counted. When a table is full, further events are counted
//! per client, and then in total. An event is lost only if its class has used up its share of the queue, and such a loss is reported.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use crate::event::{Actor, Event, Kind, Outcome, Summary, number};
use crate::json::Value;
use dohle_base::small_map::SmallMap;
use dohle_base::types::TimestampMs;

/// The number of clients whose overflow a class counts separately.
const MAX_OVERFLOW_KEYS: usize = 1024;
/// How many repetitions of a routine change are logged with their details in each window. An offset reset looks like a commit by a consumer that
/// assigns its own partitions, but it is rarely repeated this often.
const DETAILED_REPETITIONS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Change,
    UnknownChange,
    FailedChange,
    RoutineChange,
    Login,
    FailedLogin,
    Denial,
    Access,
    Audit,
}

impl Class {
    fn of(event: &Event) -> Self {
        match (event.kind, event.outcome) {
            (Kind::Change, _) if event.is_routine => Self::RoutineChange,
            (Kind::Change, Outcome::Success | Outcome::Partial) => Self::Change,
            (Kind::Change, Outcome::Unknown) => Self::UnknownChange,
            (Kind::Change, Outcome::Failure) => Self::FailedChange,
            (Kind::Login, Outcome::Success) => Self::Login,
            (Kind::Login, _) => Self::FailedLogin,
            (Kind::Denial, _) => Self::Denial,
            (Kind::Access, _) => Self::Access,
            (Kind::Audit, _) => Self::Audit,
        }
    }

    /// The number of keys per window, in total and for one client. `None` if the class is never summarized.
    fn max_keys(self) -> Option<(usize, usize)> {
        match self {
            Self::Change | Self::UnknownChange | Self::Audit => None,
            Self::FailedLogin => Some((1024, 64)),
            Self::FailedChange | Self::RoutineChange | Self::Login | Self::Denial => {
                Some((4096, 256))
            }
            Self::Access => Some((16_384, 8192)),
        }
    }

    fn max_queued_bytes(self, capacity_bytes: usize) -> usize {
        let bytes = (capacity_bytes / 12).min(8 << 20);
        match self {
            Self::Change => 4 * bytes,
            _ => bytes,
        }
    }
}

/// Identifies the repetitions of an event: the event without its variable fields, and a hash of its details if those must match too.
type Key = (Event, u64);

fn key_of(event: &Event, class: Class) -> Key {
    let mut hasher = DefaultHasher::new();
    if class == Class::FailedChange {
        event.details.hash(&mut hasher);
    }
    let actor = Actor {
        listener: event.actor.listener.clone(),
        credential: event.actor.credential.clone(),
        ..client_of(&event.actor)
    };
    let mut key = Event::new(event.kind, event.outcome, actor, &event.action);
    key.user.clone_from(&event.user);
    key.resource.clone_from(&event.resource);
    key.reason.clone_from(&event.reason);
    key.is_routine = event.is_routine;
    (key, hasher.finish())
}

/// Identifies a client for the per-client limits. The port and the client id are omitted, because a client can change them freely.
fn client_of(actor: &Actor) -> Actor {
    Actor {
        principal: actor.principal.clone(),
        address: actor.address,
        via: actor.via,
        ..Actor::default()
    }
}

#[derive(Debug, Default)]
struct Table {
    repeated: BTreeMap<Key, Summary>,
    /// The number of repetitions that were queued instead of counted. Every key in this map is also in `repeated`.
    detailed: BTreeMap<Key, usize>,
    keys_by_client: BTreeMap<Actor, usize>,
    overflow: BTreeMap<Event, Summary>,
}

impl Table {
    /// Returns whether `event` must be queued. Otherwise it was counted.
    fn admit(&mut self, event: &Event, class: Class, now: TimestampMs) -> bool {
        let Some((max_keys, max_keys_per_client)) = class.max_keys() else {
            return true;
        };
        let summary = |is_overflow| Summary {
            is_overflow,
            count: 0,
            since: now,
        };
        let key = key_of(event, class);
        if let Some(known) = self.repeated.get_mut(&key) {
            if class == Class::RoutineChange {
                let detailed = self.detailed.entry(key).or_default();
                if *detailed < DETAILED_REPETITIONS {
                    *detailed += 1;
                    return true;
                }
            }
            known.count += 1;
            return false;
        }
        let client = client_of(&event.actor);
        if self.repeated.len() < max_keys {
            let keys = self.keys_by_client.entry(client.clone()).or_default();
            if *keys < max_keys_per_client {
                *keys += 1;
                self.repeated.insert(key, summary(false));
                return true;
            }
        }
        let mut key = Event::new(event.kind, event.outcome, client, "");
        key.is_routine = event.is_routine;
        if self.overflow.len() >= MAX_OVERFLOW_KEYS && !self.overflow.contains_key(&key) {
            key.actor = Actor::default();
        }
        self.overflow.entry(key).or_insert(summary(true)).count += 1;
        false
    }
}

/// The counts of a finished window. It is separate from the queue, so that the caller can process it without holding a lock.
#[derive(Debug, Default)]
pub struct Window(SmallMap<Class, Table>);

impl Window {
    /// The events to pass to `Queue::record`.
    pub fn into_summaries(self) -> impl Iterator<Item = Event> {
        let counts = self.0.into_values().flat_map(|table| {
            let repeated = table.repeated.into_iter();
            let repeated = repeated.map(|((event, _), summary)| (event, summary));
            repeated.chain(table.overflow)
        });
        let counts = counts.filter(|(_, summary)| summary.count > 0);
        counts.map(|(event, summary)| Event {
            summary: Some(summary),
            ..event
        })
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Statistics {
    pub queued_lines: usize,
    pub queued_bytes: usize,
    pub written_lines: u64,
    pub dropped_events: u64,
    pub write_errors: u64,
}

/// The events of one node for one destination.
#[derive(Debug)]
pub struct Queue {
    node: i32,
    window_ms: u64,
    window_start: TimestampMs,
    window: Window,
    lines: VecDeque<(Class, Arc<str>)>,
    capacity_bytes: usize,
    bytes_by_class: SmallMap<Class, usize>,
    /// The sequence number. A dropped line also consumes a number, so a reader can see the gap.
    sequence: u64,
    unreported_drops: SmallMap<Kind, u64>,
    statistics: Statistics,
}

impl Queue {
    pub fn new(node: i32, window_ms: u64, now: TimestampMs) -> Self {
        Self {
            node,
            window_ms,
            window_start: now,
            window: Window::default(),
            lines: VecDeque::new(),
            capacity_bytes: usize::MAX,
            bytes_by_class: SmallMap::new(),
            sequence: 0,
            unreported_drops: SmallMap::new(),
            statistics: Statistics::default(),
        }
    }

    pub fn record(&mut self, event: &Event, now: TimestampMs) {
        let class = Class::of(event);
        let table = self.window.0.entry(class).or_default();
        if event.summary.is_none() && !table.admit(event, class, now) {
            return;
        }
        self.sequence += 1;
        let bytes = self.bytes_by_class.entry(class).or_default();
        if *bytes >= class.max_queued_bytes(self.capacity_bytes) {
            *self.unreported_drops.entry(event.kind).or_default() += event.count();
            self.statistics.dropped_events += event.count();
            return;
        }
        let line = event.encode(self.node, self.sequence, now);
        *bytes += line.len();
        self.lines.push_back((class, line.into()));
    }

    /// Lowers the limits of the classes in proportion, so that they add up to about `bytes`.
    pub fn set_capacity(&mut self, bytes: usize) {
        self.capacity_bytes = bytes;
    }

    /// A clock that was set back also ends the window.
    pub fn is_window_over(&self, now: TimestampMs) -> bool {
        now.0.abs_diff(self.window_start.0) >= self.window_ms
    }

    pub fn end_window(&mut self, now: TimestampMs) -> Window {
        self.window_start = now;
        std::mem::take(&mut self.window)
    }

    /// The oldest lines, up to the first that reaches `max_bytes`. They stay queued until they are acknowledged.
    pub fn peek(&self, max_bytes: usize) -> Vec<Arc<str>> {
        let (mut lines, mut bytes) = (Vec::new(), 0);
        for (_, line) in &self.lines {
            lines.push(Arc::clone(line));
            bytes += line.len();
            if bytes >= max_bytes {
                break;
            }
        }
        lines
    }

    /// Removes the oldest `count` lines, which were written, and queues a report of the events that were dropped since the last report.
    pub fn acknowledge(&mut self, count: usize, now: TimestampMs) {
        let count = count.min(self.lines.len());
        for (class, line) in self.lines.drain(..count) {
            *self.bytes_by_class.entry(class).or_default() -= line.len();
            self.statistics.written_lines += 1;
        }
        if self.unreported_drops.is_empty() {
            return;
        }
        let drops = std::mem::take(&mut self.unreported_drops).into_iter();
        let drops = drops.map(|(kind, count)| (kind.name(), number(count)));
        let report = Event::new(Kind::Audit, Outcome::Failure, Actor::default(), "dropped");
        self.record(&report.with_details(&Value::Object(drops.collect())), now);
    }

    pub fn count_write_error(&mut self) {
        self.statistics.write_errors += 1;
    }

    pub fn statistics(&self) -> Statistics {
        Statistics {
            queued_lines: self.lines.len(),
            queued_bytes: self.bytes_by_class.values().sum(),
            ..self.statistics
        }
    }
}

#[cfg(test)]
mod tests;
