//! The parameters `find` and `case` of the lists that are both a page and a JSON route.

use std::collections::BTreeMap;

use dohle_pages::components::is_found;
use dohle_pages::response::{PageError, Params};

#[derive(Debug, Clone)]
pub(crate) struct NameSearch {
    pub(crate) text: String,
    ignores_case: bool,
}

impl NameSearch {
    pub(crate) fn parse(params: &BTreeMap<String, String>) -> Result<Self, PageError> {
        let param = |name: &str| params.get(name).map_or("", |value| value.trim());
        let ignores_case = match param("case") {
            "" | "match" => false,
            "ignore" => true,
            _ => {
                return Err(PageError::BadRequest(
                    "case: expected match or ignore".to_owned(),
                ));
            }
        };
        Ok(Self {
            text: param("find").to_owned(),
            ignores_case,
        })
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        name.contains(self.text.as_str()) || (self.ignores_case && is_found(name, &self.text))
    }
}

/// For pages. JSON routes match case by default, because scripts act on their results.
pub(crate) fn ignoring_case(mut params: Params) -> Params {
    params
        .entry("case".to_owned())
        .or_insert_with(|| "ignore".to_owned());
    params
}
