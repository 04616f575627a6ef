//! Reads the objects that were adopted from Kafka, and deletes the expired ones if the operator allows it. `dohle_tiered_logic::adoption` has the formats.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::memory;
use crate::store::{Store, blocking};
use dohle_base::memory::Lease;
use dohle_node::Node;
use dohle_tiered_logic::adoption::inventory;
use dohle_tiered_logic::adoption::source::{Piece, Source};
use dohle_tiered_logic::table::Chunk;
use dohle_tiered_logic::{ObjectId, TierError};

const SHARED_PIECES_BYTES: usize = 64 << 20;

#[derive(Debug)]
struct SharedPiece {
    /// The segment, and the piece's position in its object.
    key: (ObjectId, u64),
    lease: Lease,
    remaining_uses: usize,
    data: Arc<OnceCell<Bytes>>,
}

/// Decompressed pieces that a neighboring chunk still needs, oldest first. A sequential reader leaves about one piece here.
#[derive(Debug, Default)]
pub(crate) struct SharedPieces(Mutex<VecDeque<SharedPiece>>);

impl SharedPieces {
    /// Counts one use of a piece, and forgets the piece after its last use.
    fn claim(&self, segment: ObjectId, piece: &Piece) -> Arc<OnceCell<Bytes>> {
        let (key, mut pieces) = ((segment, piece.stored.start), self.0.lock());
        let found = pieces.iter().position(|entry| entry.key == key);
        let found = found.and_then(|at| pieces.remove(at));
        let mut shared = found.unwrap_or_else(|| SharedPiece {
            key,
            lease: memory::charge(piece.bytes()),
            remaining_uses: piece.chunks.len(),
            data: Arc::default(),
        });
        let data = Arc::clone(&shared.data);
        shared.remaining_uses = shared.remaining_uses.saturating_sub(1);
        if shared.remaining_uses > 0 {
            let mut bytes = shared.lease.bytes()
                + pieces
                    .iter()
                    .map(|entry| entry.lease.bytes())
                    .sum::<usize>();
            while bytes > SHARED_PIECES_BYTES.min(memory::cache_bytes())
                && let Some(oldest) = pieces.pop_front()
            {
                bytes -= oldest.lease.bytes();
            }
            pieces.push_back(shared);
        }
        data
    }

    /// Forgets the pieces of a damaged segment, so that a restored object is downloaded again.
    fn forget(&self, segment: ObjectId) {
        self.0.lock().retain(|piece| piece.key.0 != segment);
    }
}

async fn download_piece(store: &Store, key: String, piece: Piece) -> Result<Bytes, TierError> {
    let stored = store.get_range(&key, piece.stored.clone()).await?;
    blocking(move || piece.decompress(&key, &stored).map(Bytes::from)).await
}

/// The part of a piece that belongs to a chunk.
async fn get_part(
    store: &Store,
    segment: ObjectId,
    source: &Source,
    piece: Piece,
    chunk: Chunk,
) -> Result<Bytes, TierError> {
    let cell = store.shared_pieces.claim(segment, &piece);
    let download = download_piece(store, source.key(), piece.clone());
    let data = cell.get_or_try_init(move || download).await?;
    Ok(data.slice_ref(piece.part_of(&chunk, data)))
}

/// Downloads and verifies a chunk, which is one of `chunks`. The result ends at the chunk's end offset, so it can be shorter than the chunk.
pub(crate) async fn get_chunk(
    store: &Store,
    segment: ObjectId,
    source: &Source,
    chunks: &[Chunk],
    chunk: Chunk,
) -> Result<Bytes, TierError> {
    let parts = match &source.blocks {
        None => vec![store.get_range(&source.key(), chunk.range()).await?],
        Some(blocks) => {
            let mut downloads = Vec::new();
            for piece in blocks.pieces(source.bytes, chunks, &chunk) {
                downloads.push(get_part(store, segment, source, piece, chunk));
            }
            try_join_all(downloads).await?
        }
    };
    let source = source.clone();
    let verified = blocking(move || {
        let data = match parts.as_slice() {
            [only] => only.clone(),
            several => Bytes::from(several.concat()),
        };
        source.verify(&chunk, &data).map(|kept| data.slice(..kept))
    });
    let verified = verified.await;
    if verified.is_err() {
        store.shared_pieces.forget(segment);
    }
    verified
}

/// Runs until the service stops. It sends no request unless `remote.log.storage.adopted.delete.enable` is true.
pub(crate) async fn delete_expired(node: Arc<Node>, store: Arc<Store>) {
    loop {
        let interval_ms = store.options().remote_log_manager_task_interval_ms;
        tokio::time::sleep(Duration::from_millis(interval_ms.unsigned_abs())).await;
        if !store.options().remote_log_storage_adopted_delete_enable || !store.admits_jobs() {
            continue;
        }
        let directory = inventory::directory(&node.metadata());
        let expired_below = |key| inventory::expired_below(&node.metadata(), key);
        match inventory::delete_expired(&*store, &directory, expired_below).await {
            Ok(0) => {}
            Ok(segments) => {
                dohle_base::info!(segments, "deleted expired segments that Kafka uploaded");
            }
            Err(error) => {
                dohle_base::warn!(%error, "cannot delete expired segments that Kafka uploaded; retrying");
            }
        }
    }
}
