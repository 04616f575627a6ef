//! The model of values that a client overwrites: committed offsets, ACLs and schema ids.

use std::collections::BTreeMap;
use std::time::Instant;

use super::Violation;

#[derive(Debug, Clone)]
struct Update {
    /// `None` deletes the value.
    value: Option<i64>,
    acknowledged: Option<Instant>,
}

#[derive(Debug, Clone, Default)]
pub struct Registers(BTreeMap<String, Vec<Update>>);

impl Registers {
    pub fn send(&mut self, name: &str, value: Option<i64>) {
        let update = Update {
            value,
            acknowledged: None,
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
        }
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// The value must be the last acknowledged one. An update without a response may have taken effect at any later time.
    pub fn check(&self, name: &str, found: Option<i64>) -> Result<(), Violation> {
        let (acknowledged, unknown): (Vec<_>, Vec<_>) = self.0[name]
            .iter()
            .partition(|update| update.acknowledged.is_some());
        let expected = acknowledged.last().and_then(|update| update.value);
        if found == expected || unknown.iter().any(|update| update.value == found) {
            return Ok(());
        }
        Err(Violation::new(
            "acknowledged change lost",
            format!("{name} is {found:?} instead of {expected:?}"),
        ))
    }
}
