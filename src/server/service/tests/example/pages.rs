//! The example's console page, navigation entry and action, served by the real console.

use std::future::ready;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use axum::Extension;
use axum::routing::get;
use futures_util::future::BoxFuture;
use maud::Html;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{Freezer, Frozen, start};
use dohle_base::logging::LogLevels;
use dohle_console::Console;
use dohle_net::http::{HttpState, serve_routes};
use dohle_net::http_access::{Access, Users};
use dohle_net::http_gate::CONSOLE_READ;
use dohle_net::http_routes::Routes;
use dohle_pages::actions::{Action, Actions, Change, Effect, Form, Kind};
use dohle_pages::response::PageError;
use dohle_pages::{Entry, Pages, TOPICS, Viewer};
use dohle_security::{Operation, Principal};

const SECTION: &str = "/console/freezer";
const FREEZE: Action = Action {
    slug: "freeze",
    label: "Freeze",
    notice: "Topic NAME was frozen.",
    section: SECTION,
    resource_type: "TOPIC",
    kind: Kind::Update,
};

impl Pages for Freezer {
    fn page_routes(&self) -> Routes<()> {
        Routes::default().get("/console/freezer", CONSOLE_READ, get(show))
    }

    fn navigation(&self) -> &'static [Entry] {
        &[Entry {
            after: TOPICS,
            label: "Freezer",
            path: SECTION,
        }]
    }

    fn actions(&self) -> Option<&dyn Actions> {
        Some(self)
    }
}

async fn show(Extension(viewer): Extension<Arc<dyn Viewer>>) -> Html {
    viewer.page(SECTION, "Frozen topics", viewer.button(&FREEZE, ""))
}

impl Actions for Freezer {
    fn list(&self) -> &'static [Action] {
        &[FREEZE]
    }

    fn render<'a>(
        &'a self,
        _: &'a Action,
        form: &'a dyn Form,
    ) -> BoxFuture<'a, Result<Html, PageError>> {
        Box::pin(ready(Ok(form.post_form(form.input("name", "Topic", "")))))
    }

    fn prepare<'a>(
        &'a self,
        _: &'a Action,
        form: &'a dyn Form,
    ) -> BoxFuture<'a, Result<Change, PageError>> {
        Box::pin(async move {
            let topic = form.fields().required("name", "topic")?.to_owned();
            let frozen = Frozen {
                reason: "frozen in the console".to_owned(),
            };
            let image = form.viewer().node()?.metadata();
            Ok(Change {
                effect: Effect::Metadata(vec![image.replace_service_record(&topic, Some(&frozen))]),
                details: String::new(),
            })
        })
    }
}

struct NoLogins;

impl Users for NoLogins {
    fn know(&self, _: &str, _: &str) -> bool {
        false
    }

    fn are_asked(&self) -> bool {
        false
    }

    fn are_asked_here(&self) -> bool {
        false
    }

    fn allow(&self, _: &Principal, _: IpAddr, _: Operation) -> bool {
        true
    }
}

async fn call(address: SocketAddr, method_and_path: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let request = format!(
        "{method_and_path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn the_console_serves_the_page_and_applies_the_action_of_a_service() {
    let node = start(&[]).await.0.node;
    let http = HttpState {
        metrics: Arc::clone(&node.metrics),
        readiness: Arc::default(),
        log_levels: Arc::new(LogLevels::detached("info").unwrap()),
        ensemble: Arc::default(),
        spreads: false,
        access: Arc::new(Access::new(&node.config())),
        node: Arc::new(OnceLock::from(Arc::clone(&node))),
    };
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join(dohle_log::ZAB_DIR)).unwrap();
    http.access.begin(dir.path(), Arc::new(NoLogins)).unwrap();
    let console = Console::new(Default::default(), vec![Arc::new(Freezer::default())]);
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, routes) = (socket.local_addr().unwrap(), console.http_routes(&http));
    let (_running, shutdown) = tokio::sync::watch::channel(false);
    tokio::spawn(serve_routes(socket, None, http, routes, shutdown));

    let page = call(address, "GET /console/freezer", "").await;
    let entry = r#"Topics</a><a href="/console/freezer" aria-current="page">Freezer</a>"#;
    assert!(page.contains(entry), "{page}");
    assert!(page.contains("/console/actions/freeze"), "{page}");
    let rejected = call(address, "POST /console/actions/freeze", "").await;
    assert!(rejected.contains("enter the topic"), "{rejected}");
    let applied = call(address, "POST /console/actions/freeze", "name=a").await;
    assert!(applied.contains("/console/freezer#done"), "{applied}");
    let frozen = node.metadata().service_record::<Frozen>(&"a".to_owned());
    assert!(frozen.unwrap().is_some());
}
