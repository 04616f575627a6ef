//! Proves that the other brokers read the store to which this broker writes. The broker writes a *probe*, which half of its *readers* must find.
//!
//! A reader that cannot tell, because it is starting or its store fails, neither confirms nor refutes the store, and is asked again. A broker without
//! readers writes without a proof, so that the last running broker does not fill its disk.

use std::fmt;

use dohle_base::state_machine::Tick;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::MetadataImage;

const MAX_READERS: usize = 8;
/// How long a write waits for the first reader that can tell. The wait is limited, because only the readers' credentials may be wrong.
pub const MAX_WAIT_MS: i64 = 30_000;
/// How soon the readers that could not tell are asked again.
const RECHECK_MS: i64 = 60_000;

/// A broker's process, by its broker epoch.
pub type Reader = (NodeId, Zxid);

/// `option` has the URL of the store.
pub fn readers(image: &MetadataImage, me: NodeId, option: &'static str) -> Vec<Reader> {
    let all = image
        .store_witnesses(me, option)
        .filter_map(|id| Some((id, image.broker(id)?.epoch)));
    all.take(MAX_READERS).collect()
}

/// The key is in the directory of the claims, whose listing ignores it.
pub fn probe_key(cluster: &str, node: NodeId) -> String {
    format!("{cluster}owner/{node}.probe")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Write,
    AskAgain,
}

/// The brokers that have not found the probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refuted(Vec<NodeId>);

impl fmt::Display for Refuted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(NodeId::to_string)).join(", "))
    }
}

/// The results of the earlier probes.
#[derive(Debug, Default)]
pub struct Proof {
    /// Each reader, and whether it need not be asked again.
    readers: Vec<(Reader, bool)>,
    at: Tick,
    /// Several readers have refuted the store. One alone may have the wrong store itself, so its refutation ends when it stops.
    refusal: Option<Refuted>,
    /// A store that this process has written to before is refuted only while the readers run, because they may be the ones that have changed.
    has_written: bool,
}

impl Proof {
    fn is_settled(&self, reader: &Reader) -> Option<bool> {
        let known = self.readers.iter().find(|(known, _)| known == reader);
        known.map(|(_, is_settled)| *is_settled)
    }

    /// Whether a write needs a new probe first.
    pub fn is_due(&mut self, readers: &[Reader], now: Tick) -> bool {
        let is_recent = now < self.at.plus_ms(RECHECK_MS);
        let needs_no_probe = |reader| {
            self.is_settled(reader)
                .is_some_and(|is_settled| is_settled || is_recent)
        };
        let is_due = self.refusal.is_some() || !readers.iter().all(needs_no_probe);
        self.has_written |= !is_due;
        is_due
    }

    /// `reads` has, for each reader, whether it has found the probe that was written at `written`. With one wrong store among three, only that one fails.
    pub fn on_reads(
        &mut self,
        reads: &[(Reader, Option<bool>)],
        written: Tick,
        now: Tick,
    ) -> Result<Verdict, Refuted> {
        let told = reads.iter().filter(|(_, read)| read.is_some()).count();
        let missed = reads.iter().filter(|(_, read)| *read == Some(false));
        let missed = Vec::from_iter(missed.map(|((id, _), _)| *id));
        if missed.len() * 2 > told {
            let error = Refuted(missed);
            if error.0.len() > 1 && !self.has_written {
                self.refusal = Some(error.clone());
            }
            return Err(error);
        }
        self.refusal.take_if(|_| told > 0);
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone());
        }
        let has_new_reader = reads
            .iter()
            .any(|(reader, _)| self.is_settled(reader).is_none());
        if told == 0 && has_new_reader && now < written.plus_ms(MAX_WAIT_MS) {
            return Ok(Verdict::AskAgain);
        }
        let is_conclusive = (told - missed.len()) * 2 >= reads.len();
        let settled = reads
            .iter()
            .map(|(reader, read)| (*reader, is_conclusive || read.is_some()));
        self.readers = settled.collect();
        self.at = now;
        Ok(Verdict::Write)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter per reader: the probe was found, was missing, or the reader could not tell.
    fn reads(letters: &str) -> Vec<(Reader, Option<bool>)> {
        let readers = (2..).map(|id| (NodeId(id), Zxid(1)));
        let reads = letters
            .chars()
            .map(|read| (read != '?').then_some(read == 'f'));
        readers.zip(reads).collect()
    }

    fn readers_of(letters: &str) -> Vec<Reader> {
        Vec::from_iter(reads(letters).into_iter().map(|(reader, _)| reader))
    }

    #[test]
    fn half_of_the_readers_that_can_tell_must_find_the_probe() {
        for (letters, expected) in [
            ("", Some(Verdict::Write)),
            ("fm", Some(Verdict::Write)),
            ("f?", Some(Verdict::Write)),
            ("ffmm", Some(Verdict::Write)),
            ("??", Some(Verdict::AskAgain)),
            ("m", None),
            ("m?", None),
            ("fmmm", None),
        ] {
            let mut proof = Proof::default();
            let verdict = proof.on_reads(&reads(letters), Tick(0), Tick(0)).ok();
            assert_eq!(verdict, expected, "{letters}");
            let is_due = proof.is_due(&readers_of(letters), Tick(0));
            assert_eq!(is_due, expected != Some(Verdict::Write), "{letters}");
        }
    }

    #[test]
    fn readers_that_cannot_tell_delay_one_write_and_are_asked_again() {
        let (mut proof, readers) = (Proof::default(), readers_of("??"));
        let waited = Tick(0).plus_ms(MAX_WAIT_MS);
        assert_eq!(
            proof.on_reads(&reads("??"), Tick(0), waited),
            Ok(Verdict::Write)
        );
        let later = waited.plus_ms(RECHECK_MS);
        assert!(!proof.is_due(&readers, waited) && proof.is_due(&readers, later));
        assert_eq!(
            proof.on_reads(&reads("??"), later, later),
            Ok(Verdict::Write)
        );
        assert!(proof.on_reads(&reads("m?"), later, later).is_err());
    }

    #[test]
    fn a_refutation_by_several_readers_outlasts_them_unless_the_broker_has_written_before() {
        for (earlier, refuting, lasts) in [("f", "m?", false), ("f", "mm", true), ("", "mm", false)]
        {
            let mut proof = Proof::default();
            assert_eq!(
                proof.is_due(&readers_of(earlier), Tick(0)),
                !earlier.is_empty()
            );
            let mut ask = |letters| proof.on_reads(&reads(letters), Tick(0), Tick(0));
            assert!(ask(refuting).is_err());
            assert_eq!(ask("").is_err(), lasts);
            assert_eq!(ask("f?"), Ok(Verdict::Write));
        }
    }

    #[test]
    fn a_complete_proof_lasts_until_a_reader_restarts() {
        let (mut proof, mut readers) = (Proof::default(), readers_of("ff"));
        proof.on_reads(&reads("ff"), Tick(0), Tick(0)).unwrap();
        assert!(!proof.is_due(&readers, Tick(u32::MAX.into())));
        readers[0].1 = Zxid(2);
        assert!(proof.is_due(&readers, Tick(0)));
    }
}
