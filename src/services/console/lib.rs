//! The web console, its JSON API and the REST proxy, served on the HTTP port.
//!
//! Pages are rendered on the node, from its own metadata and from requests to the cluster, with templates that escape every value. They work
//! without scripts and load nothing from other sites; `live.js` refreshes their figures through the public JSON routes. The cluster's users
//! and ACLs control access (`admission`): a resource that a user may not describe appears not to exist.
//!
//! Each area has a `routes()` function, listed in `routes`. Shared by all: `admission`, `render`, `routing`, `assets` and `state`.

mod actions;
mod admission;
mod assets;
mod cluster;
mod groups;
mod records;
mod render;
mod rest_proxy;
mod routing;
mod service_pages;
mod state;
mod topics;
mod traffic;
mod transactions;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, header};
use axum::middleware::{self, FromFnLayer, Next};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Router};

use admission::viewer::Viewer;
use admission::{listings, login, quota, read_only, viewer};
use cluster::{access, balance, brokers, clients, findings, overview};
use dohle_base::config::BrokerConfig;
use dohle_net::http::HttpState;
use dohle_net::http_gate::Class;
use dohle_net::http_routes::Routes;
use dohle_node::hooks::Hooks;
use dohle_pages::Pages;
use dohle_registry::SchemaRegistry;
use dohle_service::{Context, Service, Stop};
use records::{produce, record_routes};
pub(crate) use state::ConsoleState;
use topics::{topic_activity, topic_list, topic_routes};

/// The web console service, with the other services that its pages show.
#[derive(Clone)]
pub struct Console {
    /// Decodes records.
    registry: SchemaRegistry,
    pages: Arc<[Arc<dyn Pages>]>,
    /// All HTTP ports share the REST proxy's consumer instances.
    instances: Arc<rest_proxy::Instances>,
    logouts: Arc<admission::logouts::Logouts>,
}

impl Service for Console {
    fn hooks(&self, _config: &BrokerConfig, hooks: &mut Hooks) {
        hooks.on_query(traffic::report::TrafficReports);
        hooks.on_query(actions::RecentCommits);
        hooks.on_peer_request(Arc::clone(&self.logouts));
        hooks.on_peer_request(Arc::new(admission::claims::Claims::default()));
    }

    fn routes(&self, http: &HttpState) -> Routes {
        self.http_routes(http)
    }

    fn start(&self, context: &Context) -> std::io::Result<Stop> {
        Ok(self.instances.start(context))
    }
}

impl Console {
    pub fn new(registry: SchemaRegistry, pages: Vec<Arc<dyn Pages>>) -> Self {
        Self {
            registry,
            pages: pages.into(),
            logouts: Arc::default(),
            instances: Arc::default(),
        }
    }

    /// The routes of `rest.proxy.listen`.
    pub fn proxy_routes(&self, http: &HttpState) -> Routes {
        rest_proxy::dedicated_routes(&ConsoleState::new(http, self.clone()))
    }

    pub fn http_routes(&self, http: &HttpState) -> Routes {
        let state = ConsoleState::new(http, self.clone());
        let proxy = rest_proxy::shared_routes(&state);
        self.logouts.0.get_or_init(|| Arc::downgrade(&state.access));
        // The handlers filter pages and authorize changes by the ACLs.
        routes(&state)
            .filtered()
            .rejecting_with(move |denied, request| {
                if rest_proxy::is_named_in(&request.headers) {
                    return rest_proxy::reject(denied);
                }
                let response = login::prompt(&state, &request, denied.into_response());
                let (state, response) = (State(state.clone()), with_security_headers(response));
                Box::pin(render::base_path::apply(state, response))
            })
            .merge(proxy)
    }
}

/// A function pointer, so that axum's layer is compiled once per extractor instead of once per function.
type Middleware<T> = fn(T, Request, Next) -> routing::ResponseFuture;
type Layer<T> = FromFnLayer<Middleware<T>, ConsoleState, (T, Request)>;

fn routes(state: &ConsoleState) -> Routes {
    let of_services = state.services.pages.iter().map(|pages| pages.page_routes());
    of_services
        .fold(Routes::default(), Routes::merge)
        .map(|router| router.with_state::<ConsoleState>(()))
        .merge(overview::routes())
        .merge(topic_list::routes())
        .merge(topic_routes::routes())
        .merge(topic_activity::routes())
        .merge(record_routes::routes())
        .merge(produce::routes())
        .merge(records::webhook::routes())
        .merge(groups::routes())
        .merge(transactions::routes())
        .merge(brokers::routes())
        .merge(balance::routes())
        .merge(access::routes())
        .merge(clients::routes())
        .merge(cluster::memory::routes())
        .merge(findings::routes())
        .merge(traffic::routes())
        .merge(actions::routes())
        .merge(render::not_found::routes())
        .map(|router| with_viewer(router, state))
        // The routes below need no login.
        .merge(login::routes())
        .get(
            "/console/",
            Class::Probe,
            get(|| async { Redirect::permanent("/console") }),
        )
        .merge(assets::routes())
        .map(|router| {
            let secure = |response| std::future::ready(with_security_headers(response));
            let rebase =
                middleware::map_response_with_state(state.clone(), render::base_path::apply);
            let router = router.route_layer(middleware::map_response(secure));
            router.route_layer(rebase).with_state(state.clone())
        })
}

fn with_viewer(router: Router<ConsoleState>, state: &ConsoleState) -> Router<ConsoleState> {
    let layer = |run: Middleware<Extension<Viewer>>| -> Layer<Extension<Viewer>> {
        middleware::from_fn_with_state(state.clone(), run)
    };
    router
        .route_layer(layer(|_, request, next| rest_proxy::divert(request, next)))
        .route_layer(layer(|viewer, request, next| {
            Box::pin(listings::lease(viewer, request, next))
        }))
        .route_layer(layer(|viewer, request, next| {
            Box::pin(quota::meter(viewer, request, next))
        }))
        .route_layer(layer(|viewer, request, next| {
            Box::pin(read_only::enforce(viewer, request, next))
        }))
        .route_layer(middleware::from_fn_with_state(
            state.clone(),
            viewer::attach,
        ))
}

/// Lets pages load only the console's own files, and keeps other sites from framing them.
fn with_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in [
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
        ),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With no-referrer, browsers would send `Origin: null` with our own forms.
        (header::REFERRER_POLICY, "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    let fresh = HeaderValue::from_static("no-store");
    headers.entry(header::CACHE_CONTROL).or_insert(fresh);
    response
}
