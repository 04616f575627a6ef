//! The console's side of `dohle-pages`: the navigation entries of services, and the page frame that their handlers use.

use std::sync::Arc;

use axum::response::Response;
use futures_util::future::BoxFuture;
use maud::Html;

use crate::admission::viewer::Viewer;
use crate::render::layout::{Section, html_response, page};
use crate::topics::topic_pages::{Tab, of_topic};
use crate::topics::topic_routes::require_topic;
use crate::{Console, actions};
use dohle_client::Client;
use dohle_host::task::spawn_blocking;
use dohle_net::http_access::Access;
use dohle_net::http_caller::Caller;
use dohle_node::Node;
use dohle_pages::actions::Action;
use dohle_pages::response::PageError;
use dohle_pages::{Entry, Render};
use dohle_security::{Operation, ResourceType};

impl Console {
    pub(crate) fn entries_after(&self, path: &str) -> Vec<&'static Entry> {
        let entries = self.pages.iter().flat_map(|pages| pages.navigation());
        entries.filter(|entry| entry.after == path).collect()
    }
}

impl dohle_pages::Viewer for Viewer {
    fn caller(&self) -> &Caller {
        Viewer::caller(self)
    }

    fn access(&self) -> &Access {
        &self.state().access
    }

    fn node(&self) -> Result<&Arc<Node>, PageError> {
        self.state().node()
    }

    fn client(&self) -> Result<Arc<Client>, PageError> {
        Viewer::client(self)
    }

    fn needs_cluster(&self) -> Result<(), PageError> {
        Viewer::needs_cluster(self)
    }

    fn may_on_any_topic(&self, node: &Node, operation: Operation) -> bool {
        actions::may_on_any(self, node, operation, ResourceType::Topic)
    }

    fn render_blocking(&self, render: Render) -> BoxFuture<'_, Result<Html, PageError>> {
        Box::pin(async move {
            let permit = Arc::clone(&self.state().readers).acquire_owned().await;
            let task = spawn_blocking(move || {
                let _permit = permit;
                render()
            });
            task.await.unwrap_or(Err(PageError::Internal))
        })
    }

    fn page(&self, section: &'static str, title: &str, body: Html) -> Html {
        page(self, Section::At(section), title, body)
    }

    fn topic_page(&self, topic: &str, tab: &'static str, body: Html) -> Result<Html, PageError> {
        require_topic(self.state(), self, topic)?;
        Ok(of_topic(self, topic, Tab::At(tab), body))
    }

    fn respond(&self, section: &'static str, page: Result<Html, PageError>) -> Response {
        html_response(self, Section::At(section), page)
    }

    fn button_with(
        &self,
        action: &'static Action,
        label: &str,
        name: &str,
        fields: &[(&str, &str)],
    ) -> Html {
        actions::service_button(self, action, label, name, fields)
    }
}
