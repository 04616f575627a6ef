//! Decodes submitted forms.

use std::collections::BTreeMap;

use dohle_base::cold::CollectMap;

/// Decodes an `application/x-www-form-urlencoded` body.
pub fn fields(body: &[u8]) -> BTreeMap<String, String> {
    form_urlencoded::parse(body).into_owned().collect_map()
}
