//! A seeded simulation of the planner and the controller's security state. Three voters with different declarations take turns as the active
//! controller. Plans are interrupted after any step, and clients change entries between steps. The checks never read `Managed`.
//!
//! With an odd seed, the declarations are revisions that reach the voters at different times, and `Revisions` decides whether one applies.
//!
//! A command takes effect before the next plan or never: the simulation does not delay a command past a controller change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::declare;
use crate::access_errors::first_error;
use crate::declared_access::declaration::{self, Declaration, QuotaId};
use crate::declared_access::plan::{self, Managed, PasswordHasher, Step};
use crate::declared_access::revisions::{Fingerprints, Revisions};
use dohle_base::types::NodeId;
use dohle_controller::security_changes::{ScramChange, SecurityCommand, decide};
use dohle_controller::security_image::SecurityImage;
use dohle_security::acl::Acl;
use dohle_security::quota::Limit;
use dohle_security::scram::{MIN_ITERATIONS, ScramCredential, ScramMechanism};

const SEEDS: u64 = 120;
const EVENTS: usize = 120;
const VOTERS: usize = 3;
const USERS: [&str; 2] = ["alice", "bob"];
/// The password or limit that clients set. No declaration has it.
const MANUAL: u8 = b'm';

/// Stores the password as the salt.
struct Unhashed;

impl PasswordHasher for Unhashed {
    fn hash(&self, _: ScramMechanism, password: &str) -> ScramCredential {
        ScramCredential {
            salt: password.into(),
            stored_key: Vec::new(),
            server_key: Vec::new(),
            iterations: MIN_ITERATIONS,
        }
    }

    fn verify(&self, _: ScramMechanism, password: &str, stored: &ScramCredential) -> bool {
        stored.salt == password.as_bytes()
    }
}

/// The value of an entry is one byte: a password, a limit, or 0 for an ACL.
enum Entry {
    Password(&'static str, ScramMechanism),
    Acl(Acl),
    Quota(QuotaId),
}

impl Entry {
    /// The ACLs differ in one field each, so that an inexact filter deletes too much.
    fn all() -> Vec<Self> {
        let declared = declare(&[
            "acls=allow User:a read,all topic/t;allow User:a read topic/t*;deny User:a read topic/t",
            "quotas=user=a produce=1 consume=1",
        ]).unwrap();
        let mut all = Vec::from_iter(declared.acls.unwrap().into_iter().map(Self::Acl));
        all.extend(declared.quotas.unwrap().into_keys().map(Self::Quota));
        for user in USERS {
            all.extend(ScramMechanism::ALL.map(|mechanism| Self::Password(user, mechanism)));
        }
        all
    }

    fn stored(&self, image: &SecurityImage) -> Option<u8> {
        match self {
            Self::Password(user, mechanism) => Some(image.scram(user, *mechanism)?.salt[0]),
            Self::Acl(acl) => image.acls().contains(acl).then_some(0),
            Self::Quota(id) => Some(image.quotas().get(&id.0, id.1)?.value() as u8),
        }
    }

    /// `None` if the option is unset, and `Some(None)` if the option omits the entry.
    fn declared(&self, options: &Declaration) -> Option<Option<u8>> {
        Some(match self {
            Self::Password(user, _) => options
                .users
                .as_ref()?
                .get(*user)
                .map(|password| password.as_bytes()[0]),
            Self::Acl(acl) => options.acls.as_ref()?.contains(acl).then_some(0),
            Self::Quota(id) => options
                .quotas
                .as_ref()?
                .get(id)
                .map(|limit| limit.value() as u8),
        })
    }

    fn manual_change(&self, creates: bool) -> SecurityCommand {
        match self {
            Self::Password(user, mechanism) => SecurityCommand::AlterScram(vec![ScramChange {
                user: (*user).to_owned(),
                mechanism: mechanism.code(),
                credential: creates
                    .then(|| Unhashed.hash(*mechanism, &char::from(MANUAL).to_string())),
            }]),
            Self::Acl(acl) if creates => SecurityCommand::CreateAcls(vec![acl.clone()]),
            Self::Acl(acl) => SecurityCommand::DeleteAcls(vec![plan::exact_filter(acl)]),
            Self::Quota(id) => {
                plan::alter_quota(id, creates.then(|| Limit::new(f64::from(MANUAL))))
            }
        }
    }
}

fn random_declaration(entries: &[Entry], rng: &mut SmallRng) -> Declaration {
    let (mut users, mut acls, mut quotas) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
    for entry in entries {
        let value: u8 = rng.random_range(b'a'..=b'b');
        match entry {
            _ if rng.random_bool(0.6) => {}
            Entry::Password(user, _) => {
                users.insert((*user).to_owned(), char::from(value).to_string());
            }
            Entry::Acl(acl) => {
                acls.insert(acl.clone());
            }
            Entry::Quota(id) => {
                quotas.insert(id.clone(), Limit::new(f64::from(value)));
            }
        }
    }
    Declaration {
        users: rng.random_bool(0.8).then_some(users),
        acls: rng.random_bool(0.8).then_some(acls),
        quotas: rng.random_bool(0.8).then_some(quotas),
    }
}

/// The model of one entry.
#[derive(Clone, Default)]
struct History {
    value: Option<u8>,
    /// A plan has declared the entry, and no complete plan has omitted it since.
    was_declared: bool,
    is_set_by_plan: bool,
}

#[derive(Clone, Copy)]
enum Mutation {
    /// Entries are created before they are in `Managed`.
    RecordsLate,
    /// Deleted entries stay in `Managed`.
    NeverReleases,
    /// Every controller applies its declaration.
    IgnoresRevisions,
}

type Verdict = Result<(), &'static str>;

const CHANGED_MANUAL_ENTRY: &str = "a plan changed a manual entry";
const LEFT_STALE_ENTRY: &str = "an entry outlived its declaration";
const UNDID_REVISION: &str = "an older revision replaced a newer one";

fn ensure(holds: bool, violation: &'static str) -> Verdict {
    holds.then_some(()).ok_or(violation)
}

/// A revision's index is also its fingerprint.
#[derive(Default)]
struct Rollout {
    published: Vec<Declaration>,
    deployed: [usize; VOTERS],
    applied: usize,
    revisions: Revisions,
}

impl Rollout {
    fn lists(&self, voter: usize) -> Fingerprints {
        [declaration::USERS, declaration::ACLS, declaration::QUOTAS]
            .map(|option| (option, Some(self.deployed[voter] as u64)))
    }

    fn deploy(&mut self, voter: usize, revision: usize) {
        self.deployed[voter] = revision;
        let lists = self.lists(voter);
        self.revisions.report(NodeId(voter as i32), &lists);
    }

    /// The declaration that the active controller applies.
    fn choose(
        &mut self,
        active: usize,
        mutation: Option<Mutation>,
    ) -> Result<Declaration, &'static str> {
        let voters = (0..).take(VOTERS).map(NodeId).collect();
        self.revisions.choose(NodeId(active as i32), &voters, false);
        let mut superseded = self.revisions.superseded(&self.lists(active));
        superseded.retain(|_| !matches!(mutation, Some(Mutation::IgnoresRevisions)));
        let own = self.deployed[active];
        match superseded.is_empty() {
            true => ensure(own >= self.applied, UNDID_REVISION)?,
            false => ensure(own < self.applied, "a new revision was not applied")?,
        }
        self.applied = self.applied.max(own);
        Ok(self.published[own].without(&superseded))
    }
}

#[derive(Default)]
struct World<'a> {
    entries: &'a [Entry],
    histories: Vec<History>,
    image: SecurityImage,
    managed: Managed,
    voters: [Declaration; VOTERS],
    active: usize,
    rollout: Option<Rollout>,
    /// The remaining steps of the active controller's plan.
    steps: VecDeque<Step>,
    mutation: Option<Mutation>,
}

impl World<'_> {
    /// Returns whether the whole command succeeded.
    fn submit(&mut self, command: &SecurityCommand) -> bool {
        let (records, reply) = decide(&self.image, command);
        records.iter().for_each(|record| self.image.replay(record));
        first_error(reply).is_none()
    }

    fn change_manually(&mut self, index: usize, creates: bool) {
        let command = self.entries[index].manual_change(creates);
        self.submit(&command);
        let (entry, history) = (&self.entries[index], &mut self.histories[index]);
        history.value = entry.stored(&self.image);
        history.is_set_by_plan = false;
    }

    fn start_plan(&mut self) -> Verdict {
        if let Some(rollout) = &mut self.rollout {
            self.voters[self.active] = rollout.choose(self.active, self.mutation)?;
        }
        let options = &self.voters[self.active];
        for (entry, history) in self.entries.iter().zip(&mut self.histories) {
            history.was_declared |= entry.declared(options).flatten().is_some();
        }
        self.steps = plan::steps(options, &self.image, &self.managed, &Unhashed).into();
        let is_record = |step: &Step| matches!(step, Step::Record(_));
        match self.mutation {
            Some(Mutation::RecordsLate) => self.steps.make_contiguous().sort_by_key(is_record),
            Some(Mutation::NeverReleases) if self.steps.back().is_some_and(is_record) => {
                self.steps.pop_back();
            }
            _ => {}
        }
        self.check_if_complete()
    }

    /// Applies the next step, or starts a plan.
    fn advance(&mut self) -> Verdict {
        match self.steps.pop_front() {
            None => return self.start_plan(),
            Some(Step::Record(managed)) => self.managed = managed,
            Some(Step::Change(_, command)) => {
                let has_succeeded = self.submit(&command);
                self.check_changes()?;
                if !has_succeeded {
                    self.steps.clear();
                    return Ok(());
                }
            }
        }
        self.check_if_complete()
    }

    fn check_changes(&mut self) -> Verdict {
        for (entry, history) in self.entries.iter().zip(&mut self.histories) {
            let value = entry.stored(&self.image);
            if value == history.value {
                continue;
            }
            ensure(history.was_declared, CHANGED_MANUAL_ENTRY)?;
            let declared = entry.declared(&self.voters[self.active]);
            ensure(declared == Some(value), "a change was not declared")?;
            history.value = value;
            history.is_set_by_plan = value.is_some();
        }
        Ok(())
    }

    fn check_if_complete(&mut self) -> Verdict {
        if !self.steps.is_empty() {
            return Ok(());
        }
        for (entry, history) in self.entries.iter().zip(&mut self.histories) {
            if entry.declared(&self.voters[self.active]) == Some(None) {
                ensure(!history.is_set_by_plan, LEFT_STALE_ENTRY)?;
                history.was_declared = false;
            }
        }
        Ok(())
    }

    /// Without faults, one plan must be enough.
    fn converge(&mut self) -> Verdict {
        self.start_plan()?;
        while !self.steps.is_empty() {
            self.advance()?;
        }
        self.start_plan()?;
        ensure(self.steps.is_empty(), "a second plan has steps")?;
        for (entry, history) in self.entries.iter().zip(&self.histories) {
            let declared = entry.declared(&self.voters[self.active]).flatten();
            let is_settled = declared.is_none() || declared == history.value;
            ensure(is_settled, "an entry differs from its declaration")?;
        }
        Ok(())
    }
}

fn run(entries: &[Entry], seed: u64, mutation: Option<Mutation>) -> Verdict {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut world = World {
        entries,
        histories: vec![History::default(); entries.len()],
        voters: std::array::from_fn(|_| random_declaration(entries, &mut rng)),
        mutation,
        ..World::default()
    };
    if seed % 2 == 1 {
        let rollout = world.rollout.insert(Rollout::default());
        rollout.published.push(world.voters[0].clone());
        (0..VOTERS).for_each(|voter| rollout.deploy(voter, 0));
    }
    for _ in 0..EVENTS {
        match rng.random_range(0..24_u8) {
            // A crash, or a lost request.
            0 => world.steps.clear(),
            // A lost response.
            1 => {
                world.advance()?;
                world.steps.clear();
            }
            // A controller change.
            2 | 3 => {
                world.steps.clear();
                world.active = rng.random_range(0..VOTERS);
            }
            // A voter restarts with another declaration.
            4 | 5 => {
                let voter = rng.random_range(0..VOTERS);
                world.voters[voter] = random_declaration(entries, &mut rng);
                if let Some(rollout) = &mut world.rollout {
                    let next = rollout.deployed[voter] + 1;
                    if next == rollout.published.len() {
                        rollout.published.push(world.voters[voter].clone());
                    }
                    rollout.deploy(voter, next);
                }
                if voter == world.active {
                    world.steps.clear();
                }
            }
            6..=9 => {
                world.change_manually(rng.random_range(0..entries.len()), rng.random_bool(0.5))
            }
            10 => world.converge()?,
            _ => world.advance()?,
        }
    }
    world.converge()
}

#[test]
fn declarations_converge_and_manual_entries_survive() {
    let entries = Entry::all();
    for seed in 0..SEEDS {
        assert_eq!(run(&entries, seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn mutations_are_detected() {
    let entries = Entry::all();
    for (mutation, violation) in [
        (Mutation::RecordsLate, LEFT_STALE_ENTRY),
        (Mutation::NeverReleases, CHANGED_MANUAL_ENTRY),
        (Mutation::IgnoresRevisions, UNDID_REVISION),
    ] {
        let detects = |seed| run(&entries, seed, Some(mutation)) == Err(violation);
        assert!((0..SEEDS).any(detects), "{violation}");
    }
}
