//! The form that writes a record to a topic.

use std::collections::BTreeMap;

use maud::{Markup, html};

use crate::topic_pages::{Tab, of_topic, path};
use crate::viewer::Viewer;

/// The form, with what was written before and what became of it.
pub(crate) fn page(
    viewer: &Viewer,
    (topic, written): (&str, &BTreeMap<String, String>),
    outcome: Option<Result<(i32, i64), String>>,
) -> Markup {
    let word = |name: &str| written.get(name).map_or("", String::as_str);
    let body = html! {
        @match outcome {
            None => {}
            Some(Err(why)) => { p.problem role="alert" { (why) } }
            Some(Ok((partition, offset))) => {
                p.note role="status" { "Written to partition " (partition) " at offset " (offset) ". "
                    a href={ (path(topic, "")) "?partition=" (partition) "&from=" (offset) } { "View the record" } }
            }
        }
        form method="post" action=(path(topic, "/produce")) {
            label { "Key" input name="key" value=(word("key")) placeholder="none" size="30"; }
            label { "Partition" input name="partition" value=(word("partition")) placeholder="by key" size="9" inputmode="numeric"; }
            label.whole { "Value" textarea name="value" spellcheck="false" { (word("value")) } }
            label.whole { "Headers (one name=value per line)" textarea name="headers" spellcheck="false" rows="2" { (word("headers")) } }
            button.first { "Write" }
        }
    };
    of_topic(viewer, topic, Tab::Produce, body)
}
