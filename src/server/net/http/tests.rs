//! Sends requests to the HTTP endpoint of a node that has not joined a cluster.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use std::time::Instant;

use super::*;
use crate::http_access::Users;
use crate::http_gate::Audience;
use dohle_audit_events::{Event, Queue};
use dohle_host::wall_clock;
use dohle_node::hooks::{EventHook, Hooks};
use dohle_node::monitoring::readiness::Phase;
use dohle_security::Operation;
use dohle_security::authorizer::Requester;
use dohle_security::http_login::basic;

/// The only class of changes that a node accepts before it has joined.
const LOG_LEVELS: Class = Class::Configure(Operation::AlterConfigs);

struct Served {
    address: SocketAddr,
    state: HttpState,
    shutdown: watch::Sender<bool>,
    task: tokio::task::JoinHandle<std::io::Result<()>>,
}

async fn start() -> Served {
    start_with(&[]).await
}

async fn start_with(set: &[&str]) -> Served {
    start_with_routes(set, Routes::default()).await
}

async fn start_with_routes(set: &[&str], routes: Routes) -> Served {
    start_with_hooks(set, routes, Hooks::default()).await
}

async fn start_with_hooks(set: &[&str], routes: Routes, hooks: Hooks) -> Served {
    let set: Vec<String> = set.iter().map(|option| (*option).to_owned()).collect();
    let config = dohle_base::config::load(None, &set).unwrap();
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut access = Access::new(&config);
    access.hooks = Arc::new(hooks);
    let state = HttpState {
        metrics: Arc::new(Metrics::new([(3, "Metadata")]).unwrap()),
        readiness: Arc::default(),
        log_levels: Arc::new(LogLevels::detached("info").unwrap()),
        ensemble: Arc::default(),
        spreads: true,
        access: Arc::new(access),
        node: Arc::default(),
    };
    let (shutdown, stopping) = watch::channel(false);
    Served {
        address: socket.local_addr().unwrap(),
        state: state.clone(),
        shutdown,
        task: tokio::spawn(serve(socket, None, state, routes, stopping)),
    }
}

impl Served {
    /// Returns the status, the headers and the body.
    async fn call(&self, method: &str, path: &str) -> (u16, String, String) {
        self.call_with(method, path, "").await
    }

    /// Like `call`, with additional request headers.
    async fn call_with(&self, method: &str, path: &str, more: &str) -> (u16, String, String) {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let request =
            format!("{method} {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{more}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        (status, head.to_owned(), body.to_owned())
    }

    async fn status(&self, method: &str, path: &str) -> u16 {
        self.call(method, path).await.0
    }
}

#[tokio::test]
async fn a_node_is_ready_only_while_it_serves_and_live_all_along() {
    let served = start().await;
    for (phase, status, word) in [
        (Phase::Starting, 503, "\"starting\""),
        (Phase::Ready, 200, "\"ready\""),
        (Phase::ShuttingDown, 503, "\"shutting down\""),
    ] {
        served.state.readiness.enter(phase);
        let (code, head, body) = served.call("GET", "/health/ready").await;
        assert_eq!(code, status, "{body}");
        assert!(head.contains("content-type: application/json") && body.contains(word));
        assert_eq!(served.status("GET", "/health/reads").await, status);
        assert_eq!(served.status("GET", "/health/live").await, 200);
    }
    served.shutdown.send(true).unwrap();
    served.task.await.unwrap().unwrap();
}

#[tokio::test]
async fn redpandas_probes_pass_only_while_the_node_is_ready() {
    let served = start_with_routes(&["http.token=hush"], redpanda::routes()).await;
    for (phase, status) in [(Phase::Starting, 503), (Phase::Ready, 200)] {
        served.state.readiness.enter(phase);
        let (code, _, body) = served.call("GET", "/v1/status/ready").await;
        assert_eq!((code, body.contains("ready")), (status, status == 200));
        for path in ["/v1/brokers", "/v1/cluster/health_overview"] {
            assert_eq!(served.status("GET", path).await, status);
            assert_eq!(served.status("PUT", path).await, 405);
        }
    }
}

#[tokio::test]
async fn changes_require_the_token() {
    let delay = "connection.failed.authentication.delay.ms=300";
    let served = start_with(&["http.token=hush", delay]).await;
    let path = "/loggers/dohle?level=debug";
    for method in ["GET", "HEAD"] {
        assert_eq!(served.status(method, "/loggers").await, 200);
    }
    assert_eq!(served.status("PUT", path).await, 401);
    for (token, status) in [("hus", 401), ("hush", 200)] {
        let line = format!("Authorization: bearer {token}\r\n");
        let started = Instant::now();
        assert_eq!(served.call_with("PUT", path, &line).await.0, status);
        let is_late = started.elapsed() >= Duration::from_millis(300);
        assert!(is_late || status == 200, "a wrong token must be delayed");
    }
}

#[tokio::test]
async fn the_log_has_changes_and_no_other_requests() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let lines = Arc::new(log.reopen().unwrap());
    let subscriber = tracing_subscriber::fmt().with_writer(lines).finish();
    let _logs = tracing::subscriber::set_default(subscriber);
    let served = start().await;
    for (method, path, status, is_change) in [
        ("POST", "/loggers/dohle?level=debug", 405, false),
        ("PUT", "/loggers/dohle?level=loud", 400, false),
        ("PUT", "/loggers/dohle?level=debug", 200, true),
    ] {
        assert_eq!(served.status(method, path).await, status);
        let text = std::fs::read_to_string(log.path()).unwrap();
        assert_eq!(text.contains("HTTP admin request"), is_change, "{text}");
    }
}

#[tokio::test]
async fn metrics_are_shown_as_prometheus_reads_them() {
    let served = start().await;
    let (code, head, body) = served.call("GET", "/metrics").await;
    assert_eq!(code, 200);
    assert!(
        head.contains("content-type: text/plain; version=0.0.4"),
        "{head}"
    );
    assert!(
        body.contains("\ndohle_requests_total{api=\"Metadata\"} 0\n"),
        "{body}"
    );
    assert_eq!(served.status("POST", "/metrics").await, 405);
    assert_eq!(served.status("GET", "/nothing").await, 404);
}

/// Every user may alter the cluster, but only `admin` may describe all topics and groups.
struct Operators;

impl Users for Operators {
    fn know(&self, _: &str, _: &str) -> bool {
        true
    }
    fn are_asked(&self) -> bool {
        true
    }
    fn allow(&self, _: &Principal, _: std::net::IpAddr, _: Operation) -> bool {
        true
    }
    fn allow_describing_all(&self, user: Requester<'_>) -> bool {
        user.principal.name() == "admin"
    }
}

#[tokio::test]
async fn a_new_route_reveals_no_names_by_default() {
    let conflict = || async { (StatusCode::CONFLICT, "secret") };
    let routes = Routes::default()
        .get(
            "/new",
            Class::Read(Audience::Operators),
            get(|| async { "secret" }),
        )
        .put("/new", Class::Administer, axum::routing::put(conflict));
    let served = start_with_routes(&["listeners=SASL_PLAINTEXT://h:1"], routes).await;
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join(dohle_log::ZAB_DIR)).unwrap();
    let access = &served.state.access;
    access.begin(dir.path(), Arc::new(Operators)).unwrap();
    for (method, user, status, is_named) in [
        ("GET", None, 401, false),
        ("GET", Some("bob"), 403, false),
        ("GET", Some("admin"), 200, true),
        ("PUT", None, 401, false),
        ("PUT", Some("bob"), 409, false),
        ("PUT", Some("admin"), 409, true),
    ] {
        let login = user.map(|user| format!("Authorization: {}\r\n", basic(user, "p")));
        let login = login.unwrap_or_default();
        let (code, _, body) = served.call_with(method, "/new", &login).await;
        let outcome = (code, body.contains("secret"));
        assert_eq!(outcome, (status, is_named), "{method} {user:?}");
    }
}

#[tokio::test]
async fn an_undeclared_method_or_path_reaches_no_handler() {
    let handler = get(|| async {}).delete(|| async {});
    let routes = Routes::default().get("/new", Class::Probe, handler);
    let routes = routes.map(|router| router.route("/hidden", get(|| async {})));
    let served = start_with_routes(&[], routes).await;
    for (method, path, status) in [
        ("GET", "/new", 200),
        ("DELETE", "/new", 405),
        ("GET", "/hidden", 404),
    ] {
        assert_eq!(served.status(method, path).await, status, "{method} {path}");
    }
}

struct EventLines(parking_lot::Mutex<Queue>);

impl Default for EventLines {
    fn default() -> Self {
        Self(Queue::new(1, 60_000, wall_clock()).into())
    }
}

impl EventHook for EventLines {
    fn on_event(&self, event: &Event) {
        self.0.lock().record(event, wall_clock());
    }
}

#[tokio::test]
async fn a_new_route_is_audited_unless_it_declares_that_it_changes_nothing() {
    let dry_run = || async { http_audit::declare_no_change() };
    let routes = Routes::default()
        .put("/new", LOG_LEVELS, axum::routing::put(|| async {}))
        .post("/new", LOG_LEVELS, axum::routing::post(dry_run));
    let (events, mut hooks) = (Arc::new(EventLines::default()), Hooks::default());
    hooks.on_event(events.clone());
    let served = start_with_hooks(&[], routes, hooks).await;
    for method in ["PUT", "POST"] {
        assert_eq!(served.status(method, "/new").await, 200);
    }
    let lines = events.0.lock().peek(usize::MAX);
    let change = r#""action":"PUT","resource":{"type":"PATH","name":"/new"}"#;
    assert!(lines.len() == 1 && lines[0].contains(change), "{lines:?}");
}

#[tokio::test]
async fn the_token_opens_protected_metrics_even_before_the_node_has_joined() {
    let served = start_with(&["http.metrics.login.required=true", "http.token=hush"]).await;
    let token = "Authorization: Bearer hush\r\n";
    assert_eq!(served.call_with("GET", "/metrics", token).await.0, 200);
    assert_eq!(served.status("GET", "/metrics").await, 503);
}

#[tokio::test]
async fn the_first_page_leads_to_the_others() {
    let served = start().await;
    let (code, head, body) = served.call("GET", "/").await;
    assert!(
        code == 200 && head.contains("content-type: text/html"),
        "{head}"
    );
    let links: Vec<&str> = body.split("<a href=\"").skip(1).collect();
    assert_eq!(links.len(), 13);
    for link in links {
        let path = format!("/{}", link.split('"').next().unwrap());
        let is_of_a_service =
            ["/console", "/iceberg/v1/config", "/links", "/subjects"].contains(&path.as_str());
        let is_missing = served.status("GET", &path).await == 404;
        assert_eq!(is_missing, is_of_a_service, "{path}");
    }
}

#[tokio::test]
async fn levels_are_changed_while_running() {
    let served = start().await;
    let net = || served.state.log_levels.loggers()["dohle::net"];
    assert_eq!(
        served
            .status("PUT", "/loggers/dohle::net?level=debug")
            .await,
        200
    );
    assert_eq!(net(), "DEBUG");
    let (_, _, listed) = served.call("GET", "/loggers").await;
    assert!(listed.contains("dohle::net DEBUG\n") && listed.contains("root INFO\n"));
    for (method, path, status) in [
        ("PUT", "/loggers/dohle::net?level=loud", 400),
        ("PUT", "/loggers/dohle::net", 400),
        ("PUT", "/loggers/kafka?level=debug", 404),
        ("DELETE", "/loggers/kafka", 404),
    ] {
        assert_eq!(served.status(method, path).await, status, "{method} {path}");
    }
    assert_eq!(net(), "DEBUG");
    assert_eq!(served.status("DELETE", "/loggers/dohle::net").await, 200);
    assert_eq!(net(), "INFO");
}
