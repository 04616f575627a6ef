//! The action buttons that other pages show below their heading.

use maud::{Markup, html};

use crate::viewer::Viewer;

pub(crate) fn topic_list_buttons(_viewer: &Viewer) -> Markup {
    html! {}
}

pub(crate) fn topic_buttons(_viewer: &Viewer, _topic: &str) -> Markup {
    html! {}
}

pub(crate) fn group_buttons(_viewer: &Viewer, _group: &str) -> Markup {
    html! {}
}

pub(crate) fn broker_buttons(_viewer: &Viewer, _broker: i32) -> Markup {
    html! {}
}

pub(crate) fn access_buttons(_viewer: &Viewer) -> Markup {
    html! {}
}
