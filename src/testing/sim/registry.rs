//! Simulates schema registrations with leader changes, paused leaders, compaction, restores and a deletion of the topic.
//!
//! The production state machine runs on a model of the log. The simulation checks that an acknowledged id never identifies two schemas, and that ids
//! have no gaps until a restore.

use std::collections::BTreeMap;

use crate::chance::Chance;
use crate::runner::{Check, Simulation, count, soak_and_replay};
use dohle_base::cluster_format::ClusterFormat;
use dohle_registry_logic::{
    Environment, Origin, Record, Request, SchemaCache, State, decide, route,
};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mutation {
    NoFence,
    RespondBeforeCommit,
    NoHighestIdRecord,
    IgnoreRestores,
    NoIdsInMetadata,
}

#[derive(Clone)]
struct Batch {
    epoch: i32,
    records: Vec<Record>,
    /// The id and schema to report once the batch is committed.
    response: Option<(i64, u64)>,
}

struct World {
    chance: Chance,
    mutation: Option<Mutation>,
    log: Vec<Batch>,
    /// The state after a prefix of the log, and the length of that prefix. Any change but an append discards it.
    replayed: Option<(State, usize)>,
    committed: usize,
    epoch: i32,
    /// The highest id in the metadata.
    stored_id: i32,
    /// The log, the epoch and `stored_id`.
    backup: (Vec<Batch>, i32, i32),
    /// Batches that a paused leader has prepared but not yet appended, each with the log length on which it was based.
    paused: Vec<(usize, Batch)>,
    issued: BTreeMap<i64, u64>,
    is_restored: bool,
}

impl World {
    fn decide(&mut self) -> Option<Batch> {
        let (state, end) = self.replayed.get_or_insert_default();
        for batch in &self.log[std::mem::replace(end, self.log.len())..] {
            state.replay_batch(batch.epoch, &batch.records);
        }
        let (subject, schema) = (self.chance.below(3), self.chance.below(50));
        // Pairs of schemas differ only in their rules.
        let body = format!(
            r#"{{"schema":"{{\"type\":\"fixed\",\"name\":\"F\",\"size\":{}}}","ruleSet":{{"domainRules":[{{"name":"r{}","type":"CEL"}}]}}}}"#,
            schema / 2 + 1,
            schema % 2
        );
        let request = match self.chance.below(3) {
            0 => route(
                "POST",
                &format!("/subjects/s{subject}/versions"),
                "",
                body.as_bytes(),
            ),
            kind => route(
                "DELETE",
                &format!("/subjects/s{subject}"),
                &format!("permanent={}", kind == 1),
                b"",
            ),
        };
        let Request::Write(change) = request.unwrap() else {
            unreachable!()
        };
        // The metadata would hide most mutations.
        let issued = self
            .mutation
            .is_none()
            .then(|| (".".to_owned(), self.stored_id));
        let origin = Origin {
            issued: Vec::from_iter(issued),
            leader_epoch: self.epoch,
            random: self.chance.next(),
            ..Origin::default()
        };
        let mut decision = decide(
            state,
            &SchemaCache::default(),
            &change,
            &Environment {
                origin,
                max_bytes: usize::MAX,
                format: ClusterFormat::Current,
            },
        )
        .ok()?;
        if self.mutation == Some(Mutation::NoHighestIdRecord) {
            decision
                .records
                .retain(|record| !record.key.contains("__dohle_ids"));
        }
        let id = decision
            .response
            .split(r#""id":"#)
            .nth(1)
            .and_then(|rest| rest.split(',').next()?.parse().ok());
        let response = id.map(|id| (id, schema));
        (!decision.records.is_empty()).then_some(Batch {
            epoch: self.epoch,
            records: decision.records,
            response,
        })
    }

    fn acknowledge(&mut self, response: Option<(i64, u64)>) -> Result<(), String> {
        let Some((id, schema)) = response else {
            return Ok(());
        };
        self.stored_id = self.stored_id.max(i32::try_from(id).unwrap());
        let highest = self.issued.keys().next_back().copied().unwrap_or(0);
        if *self.issued.entry(id).or_insert(schema) != schema {
            return Err(format!("id {id} was given to two schemas"));
        }
        match id > highest + 1 && !self.is_restored {
            true => Err(format!("id {id} leaves a gap")),
            false => Ok(()),
        }
    }

    fn compact(&mut self) {
        self.replayed = None;
        let mut seen = std::collections::BTreeSet::new();
        for batch in self.log[..self.committed].iter_mut().rev() {
            batch
                .records
                .retain(|record| seen.insert(record.key.clone()) && record.value.is_some());
        }
    }

    fn delete_topic(&mut self) {
        (self.log, self.committed, self.replayed) = (Vec::new(), 0, None);
        self.paused.clear();
    }

    fn step(&mut self) -> Result<(), String> {
        match self.chance.below(100) {
            0..45 => {
                let decision = self.decide().map(|batch| (self.log.len(), batch));
                self.paused.extend(decision);
            }
            45..75 => {
                let Some((end, batch)) = self.paused.pop() else {
                    return Ok(());
                };
                if (end, batch.epoch) == (self.log.len(), self.epoch)
                    || self.mutation == Some(Mutation::NoFence)
                {
                    if self.mutation == Some(Mutation::RespondBeforeCommit) {
                        self.acknowledge(batch.response)?;
                    }
                    self.log.push(batch);
                }
            }
            75..88 => {
                for at in std::mem::replace(&mut self.committed, self.log.len())..self.log.len() {
                    self.acknowledge(self.log[at].response)?;
                }
            }
            88..92 => {
                self.log.truncate(
                    self.chance
                        .between(self.committed as u64, self.log.len() as u64)
                        as usize,
                );
                self.epoch += 1;
                self.replayed = None;
            }
            92..97 => self.compact(),
            97..99 => {
                self.backup = (
                    self.log[..self.committed].to_vec(),
                    self.epoch,
                    self.stored_id,
                )
            }
            _ => {
                let jump = if self.mutation == Some(Mutation::IgnoreRestores) {
                    1
                } else {
                    Origin::RESTORE_EPOCH_JUMP
                };
                (self.log, self.epoch) = (self.backup.0.clone(), self.backup.1 + jump);
                self.stored_id = self.backup.2;
                (self.committed, self.is_restored) = (self.log.len(), true);
                self.paused.clear();
                self.replayed = None;
            }
        }
        Ok(())
    }
}

fn run(seed: u64, mutation: Option<Mutation>) -> Check {
    let mut world = World {
        chance: Chance::new(seed),
        mutation,
        log: Vec::new(),
        replayed: None,
        committed: 0,
        epoch: 0,
        stored_id: 0,
        backup: (Vec::new(), 0, 0),
        paused: Vec::new(),
        issued: BTreeMap::new(),
        is_restored: false,
    };
    (0..50).try_for_each(|_| world.step())?;
    if matches!(mutation, None | Some(Mutation::NoIdsInMetadata)) {
        world.delete_topic();
    }
    (0..200).try_for_each(|_| world.step())?;
    count("ids", world.issued.len() as u64);
    Ok(())
}

static SIMULATION: Simulation<Option<Mutation>> = Simulation::searching(200, &run);
soak_and_replay!(SIMULATION);

#[test]
fn an_id_is_never_given_to_two_schemas() {
    SIMULATION.cover(0..40, &[("ids", 101)]);
}

#[test]
fn every_mutation_is_detected() {
    SIMULATION.detect(&[
        (Some(Mutation::NoFence), 0, ""),
        (Some(Mutation::RespondBeforeCommit), 0, ""),
        (Some(Mutation::NoHighestIdRecord), 4, ""),
        (Some(Mutation::IgnoreRestores), 0, ""),
        (Some(Mutation::NoIdsInMetadata), 3, ""),
    ]);
}
