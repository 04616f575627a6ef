//! Throttles a client that exceeds a quota (KIP-219). The response is sent immediately and carries the throttle time, and the
//! connection's next request waits for that long.

use bytes::BytesMut;

use dohle_api::Api;
use dohle_data_plane::{Response, ResponsePart};
use dohle_protocol::{guard, schema};

/// CreateTopics, DeleteTopics and CreatePartitions, whose responses may already contain a throttle time.
const PAID: [i16; 3] = [19, 20, 37];

/// Throttles the client for `ms`, or for the time already in its response if that is longer.
pub(crate) fn throttle(api: &Api, version: i16, response: &mut Response, ms: u64) {
    if ms == 0 && !PAID.contains(&api.key) {
        return;
    }
    let throttle_ms = set_throttle_time(api, version, response, ms).unwrap_or(ms);
    response.rest_ms = response.rest_ms.max(throttle_ms);
}

/// Updates the response's throttle time and returns it. Returns `None` if the response has no such field.
fn set_throttle_time(api: &Api, version: i16, response: &mut Response, ms: u64) -> Option<u64> {
    let ResponsePart::Bytes(first) = response.parts.first_mut()? else {
        return None;
    };
    let schema = schema::api_in_version(api.key, version)?;
    let header = match schema.response_header_version(version) {
        0 => 8,
        _ => 9,
    };
    let body = first.get(header..)?;
    let at = header + guard::throttle_time(&schema.response, version, body)?;
    let before = i32::from_be_bytes(*first.get(at..)?.first_chunk()?);
    let throttle_ms = i32::try_from(ms).unwrap_or(i32::MAX).max(before);
    if throttle_ms != before {
        let mut bytes = BytesMut::from(&first[..]);
        bytes
            .get_mut(at..at + 4)?
            .copy_from_slice(&throttle_ms.to_be_bytes());
        *first = bytes.freeze();
    }
    u64::try_from(throttle_ms).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_api as api;
    use kafka_protocol::messages::{CreateTopicsResponse, MetadataResponse, ProduceResponse};
    use kafka_protocol::protocol::Encodable;

    /// Returns the response bytes and the throttle time after throttling `answer` by `ms`.
    fn throttled<M: Encodable>(key: i16, version: i16, answer: &M, ms: u64) -> (Vec<u8>, u64) {
        let api = api::find(key).unwrap();
        let mut response = api::answer(api, version, 7, answer).unwrap();
        throttle(api, version, &mut response, ms);
        let ResponsePart::Bytes(bytes) = &response.parts[0] else {
            panic!()
        };
        (bytes.to_vec(), response.rest_ms)
    }

    #[test]
    fn a_response_reports_the_throttle_time() {
        for version in [3, 9, 12] {
            let expected = MetadataResponse::default().with_throttle_time_ms(500);
            let expected = throttled(3, version, &expected, 0).0;
            let answer = MetadataResponse::default();
            assert_eq!(
                throttled(3, version, &answer, 500),
                (expected, 500),
                "{version}"
            );
        }
        // In a Produce response, the throttle time follows the results. An existing longer throttle time is kept.
        let answer = ProduceResponse::default().with_throttle_time_ms(700);
        assert_eq!(
            throttled(0, 9, &answer, 500),
            (throttled(0, 9, &answer, 0).0, 700)
        );
        // Old versions have no throttle time field.
        assert_eq!(throttled(3, 0, &MetadataResponse::default(), 500).1, 500);
    }

    #[test]
    fn creating_partitions_throttles_for_the_reported_time() {
        let answer = CreateTopicsResponse::default().with_throttle_time_ms(300);
        assert_eq!(throttled(19, 7, &answer, 0).1, 300);
        assert_eq!(throttled(19, 7, &answer, 500).1, 500);
    }
}
