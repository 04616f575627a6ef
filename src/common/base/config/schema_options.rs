//! The topic option that marks `_schemas` as an internal topic. The core sets and reads it, also in a program without the schema registry.

use super::options::Valid::Any;
use super::service_topic_options::Handling;

pub const WRITABLE: &str = "schema.registry.writable";

crate::topic_options! {
    /// The options of the topic `_schemas`.
    pub struct SchemasTopicOptions {
        is_writable: bool = "schema.registry.writable" "false" Any, None, "For the topic _schemas: whether the broker's schema registry may write to it. dohle schemas take-over sets this option.";
    }
    with Handling {
        title: "schemas",
        position: 11,
        is_mirrored: false,
        audits_values: false,
    };
}
