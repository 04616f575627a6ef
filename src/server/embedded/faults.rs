//! Faults in client requests: their description, the cluster's list of active faults, and the hook that applies them on each broker.
//!
//! All brokers share the list, so a count applies to the whole cluster. A request gets at most one fault of each kind, the oldest.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dohle_base::error::ErrorCode;
use dohle_node::hooks::faults::{Action, ClientRequest, FaultHook};
use dohle_protocol::schema;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::control::Incomplete;
use crate::error_response::{self, Failure};
use crate::{Control, EmbeddedError};

const MAX_ACTIVE_FAULTS: usize = 1024;

/// A fault for [`Control::inject`]. APIs and errors have the names of Kafka's protocol guide, such as `Produce` and
/// `NOT_LEADER_OR_FOLLOWER`. Faults affect only clients, never the requests between brokers.
#[derive(Debug, Clone)]
#[must_use = "a fault has no effect until it is injected"]
pub struct Fault {
    api: String,
    effect: Effect<String>,
    times: u64,
    broker_id: Option<i32>,
    client_id: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect<Error> {
    Fail(Error),
    Delay(Duration),
    LoseResponse,
}

impl Fault {
    fn new(api: &str, effect: Effect<String>, times: u64) -> Self {
        Self {
            api: api.to_owned(),
            effect,
            times,
            broker_id: None,
            client_id: None,
        }
    }

    /// Responds to the next request with `error`, without executing the request.
    pub fn fail(api: &str, error: &str) -> Self {
        Self::new(api, Effect::Fail(error.to_owned()), 1)
    }

    /// Delays every request before executing it. Later requests on the same connection wait too.
    pub fn delay(api: &str, duration: Duration) -> Self {
        Self::new(api, Effect::Delay(duration), u64::MAX)
    }

    /// Executes the next request, and closes the connection instead of responding. A request that fails does not count.
    pub fn lose_response(api: &str) -> Self {
        Self::new(api, Effect::LoseResponse, 1)
    }

    /// Sets the number of requests to affect. With `u64::MAX`, the fault lasts until it is cleared.
    pub fn times(mut self, count: u64) -> Self {
        self.times = count;
        self
    }

    /// Affects only the requests to this broker.
    pub fn broker(mut self, broker_id: i32) -> Self {
        self.broker_id = Some(broker_id);
        self
    }

    /// Affects only the requests with this `client.id`.
    pub fn client_id(mut self, client_id: &str) -> Self {
        self.client_id = Some(client_id.to_owned());
        self
    }
}

/// A fault that has been injected. Dropping this value does not clear the fault.
#[derive(Debug, Clone)]
pub struct InjectedFault(Arc<Rule>);

impl InjectedFault {
    /// Returns the number of requests that the fault has affected.
    pub fn hits(&self) -> u64 {
        self.0.hits.load(Ordering::Relaxed)
    }

    /// Ends the fault, and releases the requests that it is delaying.
    pub fn clear(&self) {
        self.0.is_cleared.send_replace(true);
    }
}

#[derive(Debug)]
struct Rule {
    fault: Fault,
    key: i16,
    effect: Effect<ErrorCode>,
    hits: AtomicU64,
    /// Each delayed request has a receiver.
    is_cleared: watch::Sender<bool>,
}

impl Rule {
    fn is_active(&self) -> bool {
        self.hits.load(Ordering::Relaxed) < self.fault.times && !*self.is_cleared.borrow()
    }

    fn matches(&self, request: &ClientRequest) -> bool {
        let Fault {
            broker_id,
            client_id,
            ..
        } = &self.fault;
        self.key == request.key
            && self.is_active()
            && broker_id.is_none_or(|id| id == request.node.id.0)
            && (client_id.is_none() || client_id.as_deref() == request.client_id.as_deref())
    }

    /// Counts a hit, unless a concurrent request has used up the fault.
    fn claim(&self) -> bool {
        let next = |hits: u64| (hits < self.fault.times).then(|| hits + 1);
        self.hits
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, next)
            .is_ok()
    }
}

#[derive(Clone, Default)]
pub(crate) struct Rules(Arc<Mutex<Vec<Arc<Rule>>>>);

impl Rules {
    fn matching(&self, request: &ClientRequest) -> Vec<Arc<Rule>> {
        self.0
            .lock()
            .iter()
            .filter(|rule| rule.matches(request))
            .cloned()
            .collect()
    }
}

impl Control {
    /// Applies a fault to the requests that arrive from now on.
    ///
    /// # Errors
    ///
    /// Fails if the API, the error or the broker is unknown, or if a broker listens on an address other than loopback.
    pub fn inject(&self, fault: Fault) -> Result<InjectedFault, EmbeddedError> {
        let rejected = |reason: &str| {
            Err(EmbeddedError(format!(
                "cannot inject a fault into {}: {reason}",
                fault.api
            )))
        };
        let key = look_up(
            "API",
            &fault.api,
            schema::apis().iter().map(|api| (api.name, api.key)),
        )?;
        let errors = ErrorCode::ALL
            .iter()
            .filter(|code| code.is_error())
            .map(|code| (code.name(), *code));
        let effect = match &fault.effect {
            Effect::Fail(name) => Effect::Fail(look_up("error", name, errors)?),
            Effect::Delay(duration) => Effect::Delay(*duration),
            Effect::LoseResponse => Effect::LoseResponse,
        };
        fault.broker_id.map_or(Ok(()), |id| self.check_broker(id))?;
        if fault.times == 0 {
            return rejected("times must be at least 1");
        }
        if fault.api.starts_with("Sasl") {
            return rejected("logins are exempt from faults; use a wrong password instead");
        }
        if self.brokers.lock().are_exposed {
            return rejected("listeners must use only loopback addresses");
        }
        let mut rules = self.rules.0.lock();
        rules.retain(|rule| rule.is_active() || rule.is_cleared.receiver_count() > 0);
        if rules.len() >= MAX_ACTIVE_FAULTS {
            return rejected(&format!(
                "{MAX_ACTIVE_FAULTS} faults are already active; clear some of them"
            ));
        }
        let rule = Arc::new(Rule {
            fault,
            key,
            effect,
            hits: AtomicU64::new(0),
            is_cleared: watch::Sender::new(false),
        });
        rules.push(Arc::clone(&rule));
        Ok(InjectedFault(rule))
    }

    /// Clears all injected faults.
    pub fn clear_faults(&self) {
        for rule in self.rules.0.lock().drain(..) {
            InjectedFault(rule).clear();
        }
    }

    /// Waits until a fault has affected all of its requests, or one request if its number is unlimited.
    pub fn wait_for_fault(&self, injected: &InjectedFault) -> Result<(), EmbeddedError> {
        let Fault { api, times, .. } = &injected.0.fault;
        let expected = if *times == u64::MAX { 1 } else { *times };
        self.retry(&format!("a fault in {api}"), async |_| {
            match injected.hits() {
                hits if hits >= expected => Ok(()),
                hits => Err(Incomplete::Pending(format!(
                    "{hits} of {expected} requests were affected"
                ))),
            }
        })
    }
}

fn look_up<T>(
    kind: &str,
    name: &str,
    known: impl Iterator<Item = (&'static str, T)>,
) -> Result<T, EmbeddedError> {
    let similarity =
        |other: &str| strsim::jaro_winkler(&name.to_lowercase(), &other.to_lowercase());
    match known.max_by(|a, b| similarity(a.0).total_cmp(&similarity(b.0))) {
        Some((closest, value)) if closest == name => Ok(value),
        Some((closest, _)) if similarity(closest) > 0.8 => Err(EmbeddedError(format!(
            "{name}: unknown {kind} (did you mean {closest}?)"
        ))),
        _ => Err(EmbeddedError(format!(
            "{name}: unknown {kind}; use a name from Kafka's protocol guide"
        ))),
    }
}

/// The fault hook of one broker.
pub(crate) struct BrokerFaults {
    rules: Rules,
    holds_requests: watch::Sender<bool>,
}

impl BrokerFaults {
    pub(crate) fn new(control: &Control) -> Self {
        Self {
            rules: control.rules.clone(),
            holds_requests: watch::Sender::new(false),
        }
    }

    /// While requests are held, no client request starts.
    pub(crate) fn hold_requests(&self, holds: bool) {
        self.holds_requests.send_replace(holds);
    }

    async fn delay(&self, request: &ClientRequest) {
        for rule in self.rules.matching(request) {
            let mut is_cleared = rule.is_cleared.subscribe();
            if let Effect::Delay(duration) = rule.effect
                && rule.claim()
            {
                let _ =
                    tokio::time::timeout(duration, is_cleared.wait_for(|is_cleared| *is_cleared))
                        .await;
                break;
            }
        }
        // This cannot fail, because `self` owns the sender.
        let _ = self
            .holds_requests
            .subscribe()
            .wait_for(|holds| !*holds)
            .await;
    }

    fn fail(&self, request: &ClientRequest) -> Action {
        for rule in self.rules.matching(request) {
            let Effect::Fail(error) = rule.effect else {
                continue;
            };
            match error_response::build(request, error) {
                Some(Failure::Reported(action)) if rule.claim() => return action,
                Some(Failure::SessionReset(frame)) => return Action::Respond(frame),
                _ => {}
            }
        }
        Action::Serve
    }
}

impl FaultHook for BrokerFaults {
    fn intercepts(&self, key: i16) -> bool {
        *self.holds_requests.borrow()
            || self
                .rules
                .0
                .lock()
                .iter()
                .any(|rule| rule.key == key && rule.is_active())
    }

    fn before<'a>(&'a self, request: &'a ClientRequest) -> BoxFuture<'a, Action> {
        Box::pin(async move {
            self.delay(request).await;
            self.fail(request)
        })
    }

    fn loses_response(&self, request: &ClientRequest, frame: &[u8]) -> bool {
        let rules = self.rules.matching(request);
        rules.iter().any(|rule| {
            rule.effect == Effect::LoseResponse
                && !error_response::has_error(request, frame)
                && rule.claim()
        })
    }
}
