//! Remembers the forms that this broker has applied, so that a second click, a reload or the Back button does not repeat a change.
//!
//! A form is identified by its user, its inputs and the random `NONCE` that it was rendered with. The URL of a preview has the same nonce as its
//! confirmation, so a return to that URL is recognized too. A request without a nonce does not come from a rendered form, and is not remembered.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, Hash, RandomState};

use parking_lot::Mutex;

use dohle_pages::fields::{Fields, NONCE, is_pin};

const MAX_SUBMISSIONS: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Running,
    Applied,
    Failed,
}

impl State {
    pub(super) fn message(self) -> &'static str {
        match self {
            Self::Running => "this form was already submitted, and its change is still running",
            Self::Applied => "this form was already submitted, and its change was applied once",
            Self::Failed => {
                "this form was already submitted, and its change has failed, possibly after a part of it was applied"
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Key(u64);

#[derive(Default)]
pub(crate) struct Submissions {
    /// Has a random key, because an input can be a password.
    hasher: RandomState,
    /// Newest first.
    states: Mutex<VecDeque<(Key, State)>>,
}

pub(super) fn identity<'a>(
    user: Option<&'a str>,
    slug: &'a str,
    fields: &'a Fields,
) -> Option<impl Hash> {
    let mut inputs = fields.pairs();
    inputs.retain(|(field, _)| !is_pin(field));
    Some((user, slug, fields.get(NONCE)?, inputs))
}

impl Submissions {
    pub(super) fn key(&self, user: Option<&str>, slug: &str, fields: &Fields) -> Option<Key> {
        Some(Key(self.hasher.hash_one(identity(user, slug, fields)?)))
    }

    pub(super) fn state(&self, key: Key) -> Option<State> {
        let states = self.states.lock();
        let found = states.iter().find(|(other, _)| *other == key);
        found.map(|(_, state)| *state)
    }

    /// Fails with the state of an earlier submission.
    pub(super) fn claim(&self, key: Key) -> Result<Claim<'_>, State> {
        let mut states = self.states.lock();
        if let Some((_, state)) = states.iter().find(|(other, _)| *other == key) {
            return Err(*state);
        }
        states.push_front((key, State::Running));
        states.truncate(MAX_SUBMISSIONS);
        Ok(Claim {
            submissions: self,
            key,
            outcome: None,
        })
    }
}

/// Keeps a submission in the state `Running` until it is dropped.
pub(super) struct Claim<'a> {
    submissions: &'a Submissions,
    key: Key,
    /// With `None`, nothing was changed, and the form may be submitted again.
    pub(super) outcome: Option<State>,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut states = self.submissions.states.lock();
        states.retain(|(key, _)| *key != self.key);
        if let Some(state) = self.outcome {
            states.push_front((self.key, state));
        }
    }
}

pub(super) fn new_nonce() -> String {
    format!("{:016x}", rand::random::<u64>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_is_claimed_once_unless_it_changed_nothing() {
        let submissions = Submissions::default();
        let key = |user, body: &str| {
            let fields = Fields::new(dohle_pages::form::fields(body.as_bytes()));
            submissions.key(Some(user), "copy-records", &fields)
        };
        assert!(key("ann", "name=t").is_none());
        let first = key("ann", "name=t&nonce=1").unwrap();
        let claim = submissions.claim(first).unwrap();
        assert_eq!(submissions.claim(first).err(), Some(State::Running));
        drop(claim);
        submissions.claim(first).unwrap().outcome = Some(State::Applied);

        for (user, body, expected) in [
            ("ann", "name=t&nonce=1&version=7", Some(State::Applied)),
            ("ann", "name=t&nonce=2", None),
            ("ann", "name=u&nonce=1", None),
            ("bob", "name=t&nonce=1", None),
        ] {
            let state = submissions.state(key(user, body).unwrap());
            assert_eq!(state, expected, "{user} {body}");
        }
    }
}
