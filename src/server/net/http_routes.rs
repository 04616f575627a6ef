//! A set of HTTP routes. Each is declared with its method, its `Class` and its parameters, which `http_gate` enforces.
//!
//! Unless a route is `filtered`, only a caller who may describe every topic and group can read it, or see why a change through it failed.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::MatchedPath;
use axum::http::Method;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use axum::routing::MethodRouter;
use futures_util::future::BoxFuture;

use crate::http::HttpState;
use crate::http_caller::Denied;
use crate::http_gate::Class;
use crate::http_parameters::{self, InputError, Parameter};

/// The method of a route that accepts all methods.
pub const ANY: &str = "ANY";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Declaration {
    /// `GET` includes `HEAD`.
    pub method: &'static str,
    pub path: &'static str,
    pub class: Class,
}

type Reject = Arc<dyn Fn(Denied, Parts) -> BoxFuture<'static, Response> + Send + Sync>;
/// Returns `None` for a path that does not exist.
pub type Classify = fn(&Parts) -> Option<Class>;

#[derive(Clone)]
pub(crate) struct Rule {
    pub(crate) class: Class,
    pub(crate) is_filtered: bool,
    /// `None` if the query is not checked.
    parameters: Option<&'static [Parameter]>,
    reject: Option<Reject>,
}

impl Rule {
    pub(crate) fn check_input(&self, parts: &Parts, body: &Body) -> Result<(), InputError> {
        let Some(declared) = self.parameters else {
            return Ok(());
        };
        if self.class.is_administration() && body.size_hint().lower() > 0 {
            return Err(InputError::UnexpectedBody);
        }
        http_parameters::check(declared, parts.uri.query().unwrap_or_default())
    }

    pub(crate) async fn reject(&self, denied: Denied, parts: Parts) -> Response {
        match &self.reject {
            Some(reject) => reject(denied, parts).await,
            None => denied.into_response(),
        }
    }
}

#[must_use]
#[derive(Clone)]
pub struct Routes<S = HttpState> {
    router: Router<S>,
    rules: Vec<(Declaration, Rule)>,
    /// Classifies the requests of the fallback, whose rule is in `rules` under the path `FALLBACK`.
    classify: Option<Classify>,
    /// The routes that the fallback serves.
    of_fallback: &'static [Declaration],
}

/// No route has this path.
const FALLBACK: &str = "";

impl<S: Clone + Send + Sync + 'static> Default for Routes<S> {
    fn default() -> Self {
        Self {
            router: Router::new(),
            rules: Vec::new(),
            classify: None,
            of_fallback: &[],
        }
    }
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    pub fn get(self, path: &'static str, class: Class, handler: MethodRouter<S>) -> Self {
        self.route("GET", path, class, handler)
    }

    pub fn put(self, path: &'static str, class: Class, handler: MethodRouter<S>) -> Self {
        self.route("PUT", path, class, handler)
    }

    pub fn post(self, path: &'static str, class: Class, handler: MethodRouter<S>) -> Self {
        self.route("POST", path, class, handler)
    }

    pub fn delete(self, path: &'static str, class: Class, handler: MethodRouter<S>) -> Self {
        self.route("DELETE", path, class, handler)
    }

    pub fn any(self, path: &'static str, class: Class, handler: MethodRouter<S>) -> Self {
        self.route(ANY, path, class, handler)
    }

    /// For a service that does its own routing. `declared` lists its routes for the manual and for tests, and must agree with `classify`.
    pub fn fallback(
        mut self,
        classify: Classify,
        declared: &'static [Declaration],
        handler: MethodRouter<S>,
    ) -> Self {
        (self.classify, self.of_fallback) = (Some(classify), declared);
        self.router = self.router.fallback(handler);
        self.declare(ANY, FALLBACK, Class::Administer)
    }

    fn route(
        mut self,
        method: &'static str,
        path: &'static str,
        class: Class,
        handler: MethodRouter<S>,
    ) -> Self {
        self.router = self.router.route(path, handler);
        self.declare(method, path, class)
    }

    fn declare(mut self, method: &'static str, path: &'static str, class: Class) -> Self {
        // Browsers, forms and identity providers add parameters of their own to the console's pages.
        let is_page = path.starts_with("/console");
        let rule = Rule {
            class,
            is_filtered: false,
            parameters: (!is_page).then_some(&[]),
            reject: None,
        };
        self.rules.push((
            Declaration {
                method,
                path,
                class,
            },
            rule,
        ));
        self
    }

    /// Declares the query parameters of the route added last. Otherwise it has none.
    pub fn taking(self, parameters: &'static [Parameter]) -> Self {
        self.with_parameters(Some(parameters))
    }

    /// States that the route added last belongs to another project's API, whose clients may send parameters that dohle does not know.
    pub fn with_foreign_parameters(self) -> Self {
        self.with_parameters(None)
    }

    fn with_parameters(mut self, parameters: Option<&'static [Parameter]>) -> Self {
        if let Some((_, rule)) = self.rules.last_mut() {
            rule.parameters = parameters;
        }
        self
    }

    /// States that the handlers added so far name only the topics and groups that their `Caller` may describe.
    pub fn filtered(mut self) -> Self {
        for (_, rule) in &mut self.rules {
            rule.is_filtered = true;
        }
        self
    }

    /// Formats the gate's rejections for the routes added so far.
    pub fn rejecting_with(
        mut self,
        reject: impl Fn(Denied, Parts) -> BoxFuture<'static, Response> + Send + Sync + 'static,
    ) -> Self {
        let reject: Reject = Arc::new(reject);
        for (_, rule) in &mut self.rules {
            rule.reject = Some(Arc::clone(&reject));
        }
        self
    }

    /// Adds layers or a state. The layers run after the gate.
    pub fn map<T>(self, wrap: impl FnOnce(Router<S>) -> Router<T>) -> Routes<T> {
        Routes {
            router: wrap(self.router),
            rules: self.rules,
            classify: self.classify,
            of_fallback: self.of_fallback,
        }
    }

    pub fn merge(mut self, other: Self) -> Self {
        self.router = self.router.merge(other.router);
        self.rules.extend(other.rules);
        if other.classify.is_some() {
            (self.classify, self.of_fallback) = (other.classify, other.of_fallback);
        }
        self
    }

    pub fn declarations(&self) -> Vec<Declaration> {
        let declared = self.rules.iter().map(|(declaration, _)| declaration);
        let routed = declared.filter(|declaration| declaration.path != FALLBACK);
        routed.chain(self.of_fallback).copied().collect()
    }

    pub(crate) fn into_parts(self) -> (Router<S>, RuleTable) {
        let mut table = RuleTable {
            by_path: HashMap::new(),
            classify: self.classify,
        };
        for (Declaration { method, path, .. }, rule) in self.rules {
            table.by_path.entry(path).or_default().push((method, rule));
        }
        (self.router, table)
    }
}

pub(crate) struct RuleTable {
    by_path: HashMap<&'static str, Vec<(&'static str, Rule)>>,
    classify: Option<Classify>,
}

impl RuleTable {
    /// The rule of the route that the router has chosen. The error lists the path's other methods, as for an `Allow` header.
    pub(crate) fn find(&self, parts: &Parts) -> Result<Rule, String> {
        let matched = parts.extensions.get::<MatchedPath>();
        let rules = self
            .by_path
            .get(matched.map_or(FALLBACK, MatchedPath::as_str));
        let rules = rules.map_or(&[][..], Vec::as_slice);
        let wanted = match parts.method {
            Method::HEAD => "GET",
            _ => parts.method.as_str(),
        };
        let found = rules
            .iter()
            .find(|(method, _)| [wanted, ANY].contains(method));
        let Some((_, rule)) = found else {
            let methods = rules
                .iter()
                .map(|(method, _)| method.replace("GET", "GET,HEAD"));
            return Err(methods.collect::<Vec<_>>().join(","));
        };
        let class = match matched {
            Some(_) => Some(rule.class),
            None => self.classify.and_then(|classify| classify(parts)),
        };
        Ok(Rule {
            class: class.ok_or_else(String::new)?,
            ..rule.clone()
        })
    }
}
