//! The Records tab of a topic.

use std::collections::BTreeMap;

use maud::{Markup, html};

use crate::decoding::Decoded;
use crate::formats::{self, Format};
use crate::layout::{empty, segment};
use crate::messages::{Message, Messages};
use crate::topic_pages::{Tab, ids, of_topic};
use crate::viewer::Viewer;
use dohle_client::log_position;
use dohle_registry_client::Field;

/// `read` says why there are none where there are none.
pub(crate) fn page(
    viewer: &Viewer,
    (topic, asked): (&str, &BTreeMap<String, String>),
    read: Result<(Messages, Decoded), String>,
) -> Markup {
    let word = |name: &str| asked.get(name).map_or("", String::as_str);
    let format = Format::named(word("as"));
    let field = |name: &str, hint: &str, size: &str| {
        html! { input name=(name) value=(word(name)) placeholder=(hint) size=(size); }
    };
    let body = html! {
        form data-search=(format!("/topics/{}/search", segment(topic))) {
            label { "From" (field("from", "newest", "18")) }
            label { "Partition" (field("partition", "all", "6")) }
            label { "Key contains" (field("key", "", "14")) }
            label { "Value contains" (field("value", "", "18")) }
            label { "Format" select name="as" {
                @for (one, name, told) in Format::ALL {
                    option value=(name) selected[one == format] { (told) }
                }
            } }
            button.first { "Show" }
            button type="button" data-search-all hidden { "Search all" }
            button formaction={ "/topics/" (segment(topic)) "/messages.csv" } { "Download as CSV" }
            div.search-state hidden { progress max="1" value="0" {} span {} button type="button" { "Cancel" } }
        }
        p { small { "The From field accepts newest, start, an offset, a duration ago (15m), or a timestamp such as 2026-12-23T06:15Z." } }
        @match &read {
            Err(why) => { p.problem { (why) } }
            Ok((read, decoded)) => {
                @if read.is_cut {
                    p.problem { "The results are incomplete because the size or time limit was reached. Specify a partition or a starting position." }
                }
                @if !read.leaderless.is_empty() {
                    p.problem { "Skipped partitions that have no leader: " (ids(&read.leaderless)) "." }
                }
                (table(&read.messages, format, decoded))
                @if read.is_full { p.quiet.full { "Only " (read.messages.len()) " records are shown. Change the From field to see others." } }
            }
        }
    };
    of_topic(viewer, topic, Tab::Messages, body)
}

fn table(messages: &[Message], format: Format, decoded: &Decoded) -> Markup {
    html! {
        div.wide { table.messages {
            thead { tr {
                th { "Time" } th.number { "Partition" } th.number { "Offset" } th { "Key" } th { "Value" }
            } }
            tbody { @for message in messages { tr {
                td { time { (log_position::show(message.timestamp)) } }
                td.number { (message.partition) }
                td.number { (message.offset) }
                td { (formats::show(message.key.as_deref(), format, decoded.of(message, Field::Key))) }
                td { (formats::show(message.value.as_deref(), format, decoded.of(message, Field::Value)))
                    @if !message.headers.is_empty() { dl.headers { @for (name, value) in &message.headers {
                        dt { (String::from_utf8_lossy(name)) } dd { (formats::show(value.as_deref(), format, None)) }
                    } } }
                }
            } } }
        } }
        @if messages.is_empty() { (empty("No records found.", "Try an earlier starting position or a less specific filter.")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_users_write_stays_text() {
        let hostile = "<script>alert(1)</script>\"'&";
        let message = Message {
            partition: 0,
            offset: 1,
            timestamp: 0,
            key: Some(hostile.into()),
            value: Some(hostile.repeat(20).into()),
            headers: vec![(hostile.into(), Some(hostile.into()))],
        };
        let page = table(&[message], Format::Auto, &Decoded::default()).into_string();
        assert!(!page.contains("<script"), "{page}");
        assert!(page.contains("&lt;script&gt;alert(1)"), "{page}");
    }
}
