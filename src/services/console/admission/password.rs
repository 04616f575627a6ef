//! Enforces `console.password`, the console's login on a cluster that has no users.

use std::time::Instant;

use axum::Extension;
use axum::extract::Request;
use axum::http::header;
use axum::middleware::Next;
use axum::response::Response;

use crate::admission::viewer::Viewer;
use dohle_base::config::Password;
use dohle_base::config::Valid::Any;
use dohle_net::http_access::{Refused, Visitor};
use dohle_net::http_audit;
use dohle_security::http_login::Shown;
use dohle_security::{Principal, is_same};

const USER: &str = "admin";
const OPTION: &str = "console.password";

dohle_base::service_options! {
    /// The options of the console's own login.
    pub struct OPTIONS as LoginOptions {
        after "console.read.only" {
            console_password: Option<Password> = "console.password" "" Any, None, ReadOnly, "The password of the user admin, which the console and its JSON API then require. For clusters whose clients do not authenticate; other clusters use their own users. Kafka clients, the schema registry and the other routes of http.listen are not affected.";
        }
    }
}

pub(crate) async fn enforce(
    Extension(viewer): Extension<Viewer>,
    request: Request,
    next: Next,
) -> Response {
    let shown = request.headers().get(header::AUTHORIZATION);
    let shown = Shown::parse(shown.map(|value| value.as_bytes()));
    let has_credentials = shown != Shown::Nothing;
    match check(&viewer, shown).await {
        Ok(()) => next.run(request).await,
        Err(refused) => viewer.state().access.refuse(refused, has_credentials).await,
    }
}

/// Unlike a user's password, this one is accepted without TLS: it grants nothing that the open Kafka port does not.
async fn check(viewer: &Viewer, shown: Shown) -> Result<(), Refused> {
    if viewer.caller().visitor() != Some(&Visitor::Unrestricted) {
        return Ok(());
    }
    let (state, client) = (viewer.state(), viewer.caller().host());
    let config = state.node.get().ok_or(Refused::TooSoon)?.config();
    let Some(expected) = LoginOptions::of(&config).console_password else {
        return Ok(());
    };
    let Shown::Basic { user, password } = &shown else {
        let has_token = matches!(shown, Shown::Bearer(_))
            && state.access.writer(shown.into(), client).await == Ok(Visitor::Owner);
        return has_token.then_some(()).ok_or(Refused::ShowsNothing);
    };
    if user == USER && is_same(password.as_bytes(), expected.text().as_bytes()) {
        http_audit::note_login(OPTION, Ok(&Principal::user(USER)));
        return Ok(());
    }
    let reason = Refused::WrongPassword.why();
    http_audit::note_login(OPTION, Err(reason));
    if let Some(unlogged) = state
        .access
        .refusals
        .admit(&client.to_string(), Instant::now())
    {
        dohle_base::warn!(%client, reason, unlogged, "console request rejected");
    }
    Err(Refused::WrongPassword)
}
