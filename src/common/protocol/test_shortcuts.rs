//! Short forms of methods, for tests.

use anyhow::Result;
use bytes::Bytes;

use crate::fetch::{FetchRequest, FetchResponse, HasLength, Part};
use crate::guard::GuardError;

impl FetchRequest {
    pub fn parse(body: Bytes, version: i16) -> Result<FetchRequest, GuardError> {
        Self::parse_pipelined(body, version).map(|(request, _)| request)
    }
}

impl<T: HasLength> FetchResponse<T> {
    pub fn into_parts(self, correlation_id: i32, version: i16) -> Result<Vec<Part<T>>> {
        self.into_parts_with(correlation_id, version, None)
    }
}
