//! Decides which pieces of a move yield to the producers on the destination's disk. That disk's scheduler does not see the source log grow.

/// The last pieces never yield, because the swap begins only when no record has arrived since the previous piece.
const LAST_BYTES: u64 = 8 << 20;
/// The copy must grow this many times faster than the source.
const SPEEDUP: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct Pace {
    source_bytes: Option<u64>,
    deficit_bytes: u64,
}

impl Pace {
    /// Counts a copied piece, given the sizes of both logs. Returns whether the move may yield.
    pub fn on_piece(&mut self, piece_bytes: u64, source_bytes: u64, copy_bytes: u64) -> bool {
        let before = self
            .source_bytes
            .replace(source_bytes)
            .unwrap_or(source_bytes);
        let due = self.deficit_bytes + SPEEDUP * source_bytes.saturating_sub(before);
        self.deficit_bytes = due.saturating_sub(piece_bytes);
        self.deficit_bytes == 0 && source_bytes > copy_bytes + LAST_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_catches_up_with_a_log_that_grows_while_the_move_yields() {
        for growth in [100, 1 << 20, 20 << 20] {
            let (mut pace, mut source, mut copy) = (Pace::default(), 100_u64 << 20, 0);
            for _ in 0..200 {
                let piece = (source - copy).min(1 << 20);
                copy += piece;
                if pace.on_piece(piece, source, copy) {
                    source += growth;
                }
            }
            assert!(source > 100 << 20);
            assert_eq!(copy, source);
        }
    }
}
