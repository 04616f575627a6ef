//! Everything in the console that changes the cluster.

mod buttons;

use axum::Router;

use crate::state::ConsoleState;
pub(crate) use buttons::{
    access_buttons, broker_buttons, group_buttons, topic_buttons, topic_list_buttons,
};

pub(crate) fn routes() -> Router<ConsoleState> {
    Router::new()
}
