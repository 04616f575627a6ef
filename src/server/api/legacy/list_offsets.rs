//! ListOffsets version 0, which returns a descending list: the end offset, and the base offsets of the segments that were written before a time.
//!
//! The handler authorizes the request and finds the first or last offset. The other offsets come from the local log. The remote tier counts as one
//! segment, which is older than any time.

use std::collections::HashMap;

use anyhow::{Context as _, Result};
use bytes::{Buf, BufMut, Bytes};
use indexmap::IndexMap;

use super::{HEADER_BYTES, LegacyRequest, NoResponse};
use dohle_base::error::ErrorCode;
use dohle_base::types::PartitionId;
use dohle_data_plane::{RequestContext, Response, ResponsePart};
use dohle_host::long_work;
use dohle_protocol::legacy::partitions::{self, Key};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The most segments that one request may visit. A small request could otherwise list a long log many times.
const MAX_SEGMENTS: usize = 1 << 20;

#[derive(Clone, Copy)]
struct Lookup {
    timestamp: i64,
    max_offsets: usize,
}

impl Lookup {
    fn needs_segments(self) -> bool {
        self.timestamp >= 0 || self.timestamp == LATEST && self.max_offsets > 1
    }
}

pub(super) async fn serve(request: &LegacyRequest, mut body: Bytes) -> Result<Response> {
    let replica_id = body.try_get_i32()?;
    let lookups = partitions::read(&mut body, |input| {
        Ok(Lookup {
            timestamp: input.try_get_i64()?,
            max_offsets: input.try_get_i32()?.max(0) as usize,
        })
    })?;
    let starts = find(request, replica_id, &lookups, EARLIEST).await?;
    let ends = find(request, replica_id, &lookups, LATEST).await?;
    let reads_log = lookups.iter().any(|(_, lookup)| lookup.needs_segments());
    let ctx = request.ctx.clone();
    let encode = move || {
        let (mut frame, mut remaining) = (vec![0; HEADER_BYTES], MAX_SEGMENTS);
        let results = lookups.iter().map(|(key, lookup)| {
            let bounds = if lookup.timestamp == EARLIEST {
                &starts
            } else {
                &ends
            };
            let bound = bounds
                .get(key)
                .copied()
                .unwrap_or(Err(ErrorCode::UnknownServerError));
            (
                key,
                bound.and_then(|bound| offsets(&ctx, key, *lookup, bound, &mut remaining)),
            )
        });
        partitions::write(&mut frame, results, |out, result| {
            out.put_i16(result.as_ref().err().map_or(0, |error| error.code()));
            let offsets = result.as_deref().unwrap_or_default();
            out.put_i32(offsets.len() as i32);
            out.extend(offsets.iter().flat_map(|offset| offset.to_be_bytes()));
        });
        frame
    };
    let frame = match reads_log {
        true => long_work::block_for(request.ctx.application(), encode).await?,
        false => encode(),
    };
    Ok(Response::new(vec![ResponsePart::Bytes(
        request.seal(frame, 0),
    )]))
}

/// Finds the earliest or latest offsets for the lookups that need them. Version 1 allows each partition only once.
async fn find(
    request: &LegacyRequest,
    replica_id: i32,
    lookups: &[(Key, Lookup)],
    timestamp: i64,
) -> Result<HashMap<Key, Result<i64, ErrorCode>>> {
    let mut wanted = IndexMap::new();
    for (key, lookup) in lookups {
        if (lookup.timestamp == EARLIEST) == (timestamp == EARLIEST) {
            wanted.insert(key, timestamp);
        }
    }
    if wanted.is_empty() {
        return Ok(HashMap::new());
    }
    let mut body = replica_id.to_be_bytes().to_vec();
    partitions::write(&mut body, wanted, |out, timestamp| out.put_i64(*timestamp));
    let served = request.dispatch(body.into())?;
    let mut response = served.await?.ok_or(NoResponse)?;
    let results = partitions::read(&mut request.take_body(&mut response), |input| {
        let (error, _timestamp, offset) = (
            input.try_get_i16()?,
            input.try_get_i64()?,
            input.try_get_i64()?,
        );
        Ok(
            match ErrorCode::from_code(error).context("unknown error code")? {
                ErrorCode::None => Ok(offset),
                error => Err(error),
            },
        )
    })?;
    Ok(results.into_iter().collect())
}

/// `bound` is the handler's result. A lookup by time may read from disk.
fn offsets(
    ctx: &RequestContext,
    (topic, index): &Key,
    lookup: Lookup,
    bound: i64,
    remaining_segments: &mut usize,
) -> Result<Vec<i64>, ErrorCode> {
    if lookup.timestamp < EARLIEST {
        return Err(ErrorCode::UnsupportedVersion);
    }
    if !lookup.needs_segments() {
        return Ok(vec![bound; lookup.max_offsets.min(1)]);
    }
    let partition = ctx.node.partition_by_name(topic, PartitionId(*index))?;
    let (now, state) = (ctx.node.now(), partition.offsets());
    *remaining_segments = remaining_segments
        .checked_sub(state.segments)
        .ok_or(ErrorCode::InvalidRequest)?;
    let lists_all = lookup.timestamp == LATEST || lookup.timestamp >= now.0;
    let has_remote_records = partition.with_log(|log| log.log_start_offset()) > state.log_start;
    let mut found = Vec::from_iter(has_remote_records.then_some(state.log_start.0));
    for at in 0..state.segments {
        let base_offset = partition.with_log(|log| {
            // An empty segment has the time -1, and may follow newer records in the remote tier.
            let is_older =
                lists_all || (0..=lookup.timestamp).contains(&log.segment_write_time(at, now)?.0);
            std::io::Result::Ok(
                log.segment_extent(at)
                    .filter(|_| is_older)
                    .map(|(offsets, _)| offsets.start),
            )
        });
        match base_offset.map_err(|_| ErrorCode::KafkaStorageError)? {
            Some(offset) => found.push(offset.max(state.log_start).0.min(bound)),
            None => break,
        }
    }
    found.extend(lists_all.then_some(bound));
    found.dedup();
    Ok(found.into_iter().rev().take(lookup.max_offsets).collect())
}
