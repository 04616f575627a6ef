//! The building blocks of responses: the page frame, plots, and the escaping of users' data.

pub(crate) mod base_path;
pub(crate) mod formats;
pub(crate) mod layout;
pub(crate) mod name_search;
pub(crate) mod plots;
pub(crate) mod response;
