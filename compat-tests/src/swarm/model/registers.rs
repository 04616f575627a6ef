//! The model of values that a client overwrites: committed offsets, ACLs and schema ids.

use std::collections::BTreeMap;
use std::time::Instant;

use super::Violation;

#[derive(Debug, Clone)]
struct Update {
    /// `None` deletes the value.
    value: Option<i64>,
    acknowledged: Option<Instant>,
    is_rolled_back: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Registers(BTreeMap<String, Vec<Update>>);

impl Registers {
    pub fn send(&mut self, name: &str, value: Option<i64>) {
        let update = Update {
            value,
            acknowledged: None,
            is_rolled_back: false,
        };
        self.0.entry(name.to_owned()).or_default().push(update);
    }

    /// Acknowledges the update that was sent last.
    pub fn acknowledge(&mut self, name: &str, now: Instant) {
        if let Some(update) = self.0.get_mut(name).and_then(|updates| updates.last_mut()) {
            update.acknowledged = Some(now);
        }
    }

    pub(super) fn roll_back(&mut self, backup: Instant) {
        for update in self.0.values_mut().flatten() {
            update.acknowledged.take_if(|at| *at > backup);
            update.is_rolled_back = update.acknowledged.is_none();
        }
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// The value must be the last acknowledged one. An update without a response may have taken effect at any later time, but not after a restore.
    pub fn check(&self, name: &str, found: Option<i64>) -> Result<(), Violation> {
        let updates = &self.0[name];
        let last = updates
            .iter()
            .rposition(|update| update.acknowledged.is_some());
        let expected = last.and_then(|last| updates[last].value);
        let mut possible = updates.iter().enumerate().filter(|(index, update)| {
            Some(*index) > last || update.acknowledged.is_none() && !update.is_rolled_back
        });
        if found == expected || possible.any(|(_, update)| update.value == found) {
            return Ok(());
        }
        Err(Violation::new(
            "acknowledged change lost",
            format!("{name} is {found:?} instead of {expected:?}"),
        ))
    }
}
