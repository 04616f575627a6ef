//! Tests that span several modules.

mod full_disk;
mod model;
mod transaction;
mod twin;
