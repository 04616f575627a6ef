//! A simulated share group member, which creates requests and handles their responses.
//!
//! It always releases some records, rejects others, and takes longer than the lock duration for some. It has one request in flight at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::leader::WorkerResponse;
use super::world::LOCK_MS;
use crate::chance::Chance;
use dohle_group::share::partition::{AcknowledgeType, Acknowledgement, Wanted};

#[derive(Debug)]
pub(super) enum WorkerRequest {
    Fetch(Wanted),
    Acknowledge(Vec<Acknowledgement>),
}

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) id: Arc<str>,
    /// When each held record was acquired.
    held: BTreeMap<i64, u64>,
    /// The records that the last request accepted, released or rejected.
    settling: Vec<i64>,
}

impl Worker {
    pub(super) fn new(number: u64) -> Self {
        Self {
            id: format!("w{number}").into(),
            held: BTreeMap::new(),
            settling: Vec::new(),
        }
    }

    pub(super) fn next(&mut self, now: u64, chance: &mut Chance) -> WorkerRequest {
        self.settling.clear();
        if self.held.is_empty() || chance.permille(150) {
            return WorkerRequest::Fetch(Wanted {
                member: Arc::clone(&self.id),
                records: chance.between(1, 8) as i64,
                is_exact: chance.permille(500),
                part: chance.between(1, 8) as i64,
            });
        }
        let mut acks: Vec<Acknowledgement> = Vec::new();
        for (offset, since) in &self.held {
            if chance.permille(100) {
                continue;
            }
            let kind = verdict(*offset, now - since, chance);
            if kind != AcknowledgeType::Renew {
                self.settling.push(*offset);
            }
            match acks.last_mut() {
                Some(before) if before.last + 1 == *offset => {
                    before.last = *offset;
                    before.types.push(kind);
                }
                _ => acks.push(Acknowledgement {
                    first: *offset,
                    last: *offset,
                    types: vec![kind],
                }),
            }
        }
        for ack in &mut acks {
            if ack.types.iter().all(|kind| *kind == ack.types[0]) {
                ack.types.truncate(1);
            }
        }
        WorkerRequest::Acknowledge(acks)
    }

    /// Handles a response. After an error, the worker usually drops all its records, and sometimes repeats its acknowledgements.
    pub(super) fn on_reply(&mut self, response: WorkerResponse, now: u64, chance: &mut Chance) {
        match response {
            Ok(given) => {
                let settled = &self.settling;
                self.held.retain(|offset, _| !settled.contains(offset));
                let offsets = given.iter().flat_map(|part| part.first..=part.last);
                self.held.extend(offsets.map(|offset| (offset, now)));
            }
            Err(_) if chance.permille(300) => {}
            Err(_) => self.held.clear(),
        }
    }
}

fn verdict(offset: i64, had_ms: u64, chance: &mut Chance) -> AcknowledgeType {
    match offset % 29 {
        3 => AcknowledgeType::Release,
        11 | 12 => AcknowledgeType::Reject,
        20 if had_ms < LOCK_MS * 3 / 2 => AcknowledgeType::Renew,
        _ if chance.permille(80) => AcknowledgeType::Release,
        _ => AcknowledgeType::Accept,
    }
}
