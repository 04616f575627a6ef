//! A peer's pending writes, and the messages that wait for them.
//!
//! Writes become durable in the order requested. A message that asserts durable state is queued behind the last write that it depends on,
//! and is released by that write's receipt. It is dropped if its attempt to follow or lead has ended, because an acknowledgement for one
//! leader must never reach a later one.

use std::collections::VecDeque;

use crate::message::{Message, Proposal};
use crate::ready::{Persist, Receipt, Snapshot, Write};
use dohle_base::types::{NodeId, Zxid};

#[derive(Debug)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Waiting {
    receipt: u64,
    pub attempt: u64,
    pub to: NodeId,
    pub message: Message,
}

impl Waiting {
    /// Whether `later` makes this message redundant. An ACK covers all earlier ones, and the ACK of NEWLEADER covers the initial history.
    fn is_covered_by(&self, later: &Self) -> bool {
        (self.attempt, self.to) == (later.attempt, later.to)
            && matches!((&self.message, &later.message),
                (Message::Ack(before), Message::Ack(_)) if before.counter() != 0)
    }
}

#[derive(Debug, Default)]
#[cfg_attr(any(test, feature = "test-hooks"), derive(Clone))]
pub struct Disk {
    /// The writes requested since the last `take`.
    writes: Vec<Write>,
    next_receipt: u64,
    /// The outstanding receipts, each with the zxid up to which the history is durable once that receipt returns.
    ends: VecDeque<(u64, Zxid)>,
    /// Oldest first.
    waiting: VecDeque<Waiting>,
    /// Snapshots that are being written.
    restores: VecDeque<(u64, Snapshot)>,
    /// The end of the durable history.
    durable: Zxid,
}

/// The actions that a receipt releases.
#[derive(Debug, Default)]
pub struct Released {
    pub messages: Vec<Waiting>,
    /// Only the latest snapshot is restored.
    pub restore: Option<Snapshot>,
}

impl Disk {
    pub fn new(durable: Zxid) -> Self {
        Self {
            durable,
            ..Self::default()
        }
    }

    pub fn durable(&self) -> Zxid {
        self.durable
    }

    pub fn write(&mut self, write: Write) {
        if let Write::Install(snapshot) = &write {
            self.restores
                .push_back((self.next_receipt, snapshot.clone()));
        }
        self.writes.push(write);
    }

    /// Consecutive proposals share a flush.
    pub fn append(&mut self, proposal: Proposal) {
        match self.writes.last_mut() {
            Some(Write::Append(before)) => before.push(proposal),
            _ => self.writes.push(Write::Append(vec![proposal])),
        }
    }

    /// Holds a message until all writes requested so far are durable. Returns the message if they already are.
    pub fn when_durable(&mut self, attempt: u64, to: NodeId, message: Message) -> Option<Message> {
        let receipt = if self.writes.is_empty() {
            // The last outstanding write, if any.
            match self.ends.back() {
                Some((receipt, _)) => *receipt,
                None => return Some(message),
            }
        } else {
            self.next_receipt
        };
        let waiting = Waiting {
            receipt,
            attempt,
            to,
            message,
        };
        match self.waiting.back_mut() {
            Some(last) if last.receipt == receipt && last.is_covered_by(&waiting) => {
                *last = waiting
            }
            _ => self.waiting.push_back(waiting),
        }
        None
    }

    /// `last` is the end of the history, including all requested writes.
    pub fn take(&mut self, last: Zxid) -> Option<Persist> {
        if self.writes.is_empty() {
            return None;
        }
        let writes = std::mem::take(&mut self.writes);
        let number = self.next_receipt;
        self.next_receipt += 1;
        self.ends.push_back((number, last));
        let receipt = Receipt(number);
        Some(Persist { writes, receipt })
    }

    /// Everything up to the receipt is durable.
    pub fn on_durable(&mut self, receipt: &Receipt) -> Released {
        while let Some((_, end)) = self.ends.pop_front_if(|(number, _)| *number <= receipt.0) {
            self.durable = end;
        }
        let mut released = Released::default();
        while let Some(waiting) = self.waiting.pop_front_if(|w| w.receipt <= receipt.0) {
            match released.messages.last_mut() {
                Some(last) if last.is_covered_by(&waiting) => *last = waiting,
                _ => released.messages.push(waiting),
            }
        }
        while let Some((_, snapshot)) = self.restores.pop_front_if(|(n, _)| *n <= receipt.0) {
            released.restore = Some(snapshot);
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: NodeId = NodeId(2);

    fn ack(counter: u32) -> Message {
        Message::Ack(Zxid::new(1, counter))
    }

    fn append(disk: &mut Disk, counter: u32) {
        disk.append(Proposal::data(Zxid::new(1, counter), "p"));
        assert_eq!(disk.when_durable(1, LEADER, ack(counter)), None);
    }

    fn let_go(disk: &mut Disk, persist: Persist) -> Vec<Message> {
        let released = disk.on_durable(&persist.receipt);
        released.messages.into_iter().map(|w| w.message).collect()
    }

    #[test]
    fn nothing_waits_for_nothing() {
        let mut disk = Disk::default();
        assert_eq!(disk.when_durable(1, LEADER, ack(1)), Some(ack(1)));
        assert!(disk.take(Zxid::ZERO).is_none());
    }

    #[test]
    fn one_ack_speaks_for_a_flush() {
        let mut disk = Disk::default();
        append(&mut disk, 1);
        let first = disk.take(Zxid::new(1, 1)).unwrap();
        append(&mut disk, 2);
        append(&mut disk, 3);
        let second = disk.take(Zxid::new(1, 3)).unwrap();
        assert_eq!(second.writes.len(), 1);
        assert_eq!(let_go(&mut disk, first), [ack(1)]);
        assert_eq!(disk.durable(), Zxid::new(1, 1));
        assert_eq!(let_go(&mut disk, second), [ack(3)]);
    }

    #[test]
    fn a_receipt_speaks_for_everything_before_it() {
        let mut disk = Disk::default();
        append(&mut disk, 1);
        let _first = disk.take(Zxid::new(1, 1));
        append(&mut disk, 2);
        let second = disk.take(Zxid::new(1, 2)).unwrap();
        assert_eq!(let_go(&mut disk, second), [ack(2)]);
        assert_eq!(disk.durable(), Zxid::new(1, 2));
    }

    #[test]
    fn what_needs_no_write_waits_for_those_before() {
        let mut disk = Disk::default();
        disk.write(Write::AcceptedEpoch(4));
        let persist = disk.take(Zxid::ZERO).unwrap();
        assert_eq!(disk.when_durable(1, LEADER, ack(0)), None);
        assert_eq!(let_go(&mut disk, persist), [ack(0)]);
    }

    #[test]
    fn the_ack_of_new_leader_is_never_merged_away() {
        for share_a_write in [true, false] {
            let mut disk = Disk::default();
            disk.write(Write::CurrentEpoch(1));
            disk.when_durable(1, LEADER, ack(0));
            if !share_a_write {
                disk.take(Zxid::new(1, 0)).unwrap();
            }
            append(&mut disk, 1);
            let persist = disk.take(Zxid::new(1, 1)).unwrap();
            assert_eq!(let_go(&mut disk, persist), [ack(0), ack(1)]);
        }
    }
}
