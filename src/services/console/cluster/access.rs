//! The Access page: ACLs, SCRAM users and quotas, all read from the local metadata.

use std::collections::{BTreeMap, BTreeSet};

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use serde::Serialize;

use crate::actions;
use crate::admission::viewer::Viewer;
use crate::render::layout::{Section, html_response, page};
use crate::render::name_search::{NameSearch, ignoring_case};
use crate::routing::get;
use crate::state::ConsoleState;
use dohle_base::cold::CollectMap;
use dohle_client::config_units::readable;
use dohle_controller::security_image::SecurityImage;
use dohle_net::http_gate::CONSOLE_READ;
use dohle_net::http_parameters::Parameter::Text;
use dohle_net::http_routes::Routes;
use dohle_pages::components::{Tone, badge, empty, finder, is_found, segment};
use dohle_pages::response::{PageError, Params, json_response};
use dohle_security::ResourceType;
use dohle_security::acl::{Acl, AclFilter, PatternFilter, PatternType, Permission};
use dohle_security::quota::{EntityName, QuotaEntity};

pub(crate) fn routes() -> Routes<ConsoleState> {
    Routes::default()
        .get("/console/access", CONSOLE_READ, get(show))
        .get("/access", CONSOLE_READ, get(as_json))
        .taking(&[Text("find"), Text("case")])
}

/// The maximum number of ACLs on a page.
const MOST: usize = 500;
const MAX_SUGGESTED_TOPICS: usize = 20;

#[derive(Debug, Clone, Serialize, PartialEq, Eq, PartialOrd, Ord)]
struct Rule {
    principal: String,
    allowed: bool,
    operation: &'static str,
    resource: &'static str,
    /// Prefixed patterns end with `*`.
    name: String,
    host: String,
    #[serde(skip)]
    acl: Acl,
}

#[derive(Debug, Serialize, PartialEq)]
struct User {
    user: String,
    mechanisms: Vec<String>,
}

#[derive(Debug, Serialize, PartialEq)]
struct Quota {
    client: String,
    limits: BTreeMap<&'static str, f64>,
    #[serde(skip)]
    entity: QuotaEntity,
}

#[derive(Debug, Serialize, PartialEq)]
struct Rights {
    acls: Vec<Rule>,
    /// The ACLs that apply to the searched name without containing it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    applying_acls: Vec<Rule>,
    /// The ACLs of `Group:` principals, if the search can name a user. Only the user's token shows which of them apply.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user_group_acls: Vec<Rule>,
    /// Whether more ACLs match than are shown.
    is_cut: bool,
    users: Vec<User>,
    /// `None` if the viewer lacks DescribeConfigs on the cluster, which DescribeClientQuotas requires.
    quotas: Option<Vec<Quota>>,
}

/// Describes a quota entity, such as `user alice, any client id`.
fn client(entity: &QuotaEntity) -> String {
    let parts = [
        ("user", &entity.user),
        ("client id", &entity.client_id),
        ("address", &entity.ip),
    ];
    let parts = parts.into_iter().filter_map(|(kind, name)| {
        Some(match name.as_ref()? {
            EntityName::Default => format!("any other {kind}"),
            EntityName::Named(name) => format!("{kind} {name}"),
        })
    });
    parts.collect::<Vec<_>>().join(", ")
}

fn rule(acl: &Acl) -> Rule {
    Rule {
        principal: acl.principal.clone(),
        allowed: acl.permission == Permission::Allow,
        operation: acl.operation.name(),
        resource: acl.resource.name(),
        name: match acl.pattern {
            PatternType::Literal => acl.name.clone(),
            PatternType::Prefixed => format!("{}*", acl.name),
        },
        host: acl.host.clone(),
        acl: acl.clone(),
    }
}

/// The DescribeAcls filters for the objects that a search can name. A bare name can be of any type, unless `is_topic`.
fn filters(text: &str, is_topic: bool) -> Vec<AclFilter> {
    let filter =
        |resource: Option<ResourceType>, name: Option<&str>, principal: Option<&str>| AclFilter {
            resource,
            pattern: PatternFilter::Match,
            name: name.map(str::to_owned),
            principal: principal.map(str::to_owned),
            ..AclFilter::ANY
        };
    let all_users = filter(None, None, Some("User:*"));
    let (resource, name) = match text.split_once('/') {
        Some(("topic", name)) => (ResourceType::Topic, name),
        Some(("group", name)) => (ResourceType::Group, name),
        Some(("transactional-id", name)) => (ResourceType::TransactionalId, name),
        _ if is_topic => (ResourceType::Topic, text),
        _ if text.starts_with("User:") => return vec![all_users],
        _ if text.starts_with("Group:") => {
            return vec![all_users, filter(None, None, Some("Group:*"))];
        }
        _ => return vec![filter(None, Some(text), None), all_users],
    };
    vec![filter(Some(resource), Some(name), None)]
}

fn rights(security: &SecurityImage, find: &NameSearch, is_topic: bool) -> Rights {
    let fits = |text: &str| find.matches(text);
    let rules: BTreeSet<Rule> = security
        .acls()
        .iter()
        .map(rule)
        .filter(|rule| fits(&rule.principal) || fits(&rule.name))
        .collect_set();
    let mut applying = BTreeSet::new();
    let mut is_user = false;
    for filter in filters(&find.text, is_topic) {
        is_user |= filter.principal.is_some() && !find.text.starts_with("Group:");
        let matching = security.acls().matching(&filter).into_iter().map(rule);
        applying.extend(matching.filter(|rule| !rules.contains(rule)));
    }
    let of_groups: BTreeSet<Rule> = security
        .acls()
        .iter()
        .filter(|acl| is_user && acl.principal.starts_with("Group:"))
        .map(rule)
        .filter(|rule| !rules.contains(rule) && !applying.contains(rule))
        .collect_set();
    let mut users: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (user, mechanism, _) in security.scram_users().filter(|(user, ..)| fits(user)) {
        users
            .entry(user)
            .or_default()
            .push(mechanism.name().to_owned());
    }
    let quotas = security.quotas().iter().map(|(entity, limits)| Quota {
        client: client(entity),
        entity: entity.clone(),
        limits: limits
            .iter()
            .map(|(key, limit)| (key.name(), limit.value()))
            .collect_map(),
    });
    Rights {
        is_cut: rules.len().max(applying.len()).max(of_groups.len()) > MOST,
        user_group_acls: of_groups.into_iter().take(MOST).collect(),
        applying_acls: applying.into_iter().take(MOST).collect(),
        acls: rules.into_iter().take(MOST).collect(),
        users: users
            .into_iter()
            .map(|(user, mechanisms)| User {
                user: user.to_owned(),
                mechanisms,
            })
            .collect(),
        quotas: Some(quotas.filter(|quota| fits(&quota.client)).collect()),
    }
}

fn find(state: &ConsoleState, viewer: &Viewer, params: &Params) -> Result<Rights, PageError> {
    viewer.needs_cluster()?;
    let find = NameSearch::parse(params)?;
    let image = state.node()?.metadata();
    let is_topic = image.topic(&find.text).is_some() && viewer.may_describe(&find.text);
    let mut found = rights(image.security(), &find, is_topic);
    // Require the same permission as the Kafka protocol does.
    if !viewer.may_describe_configs_of_cluster() {
        found.quotas = None;
    }
    Ok(found)
}

async fn as_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    params: Params,
) -> Response {
    json_response(find(&state, &viewer, &params))
}

async fn show(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    params: Params,
) -> Response {
    let params = ignoring_case(params);
    let words = params.get("find").map_or("", |find| find.trim());
    let is_on = state.node().is_ok_and(|node| node.authorizer.is_on());
    let page = find(&state, &viewer, &params);
    let page = page.map(|found| template(&viewer, &found, words, is_on));
    html_response(&viewer, Section::Access, page)
}

/// Names the access that the listed ACLs do not show.
fn omissions(viewer: &Viewer, words: &str) -> Html {
    let Ok(node) = viewer.state().node() else {
        return html! {};
    };
    let image = node.metadata();
    let names = image.topics().map(|topic| &*topic.name);
    let similar = names.filter(|name| {
        !words.is_empty() && *name != words && is_found(name, words) && viewer.may_describe(name)
    });
    let mut searches: Vec<String> = similar
        .take(MAX_SUGGESTED_TOPICS)
        .map(|name| format!("topic/{name}"))
        .collect();
    if image.topic(words).is_some() && viewer.may_describe(words) {
        searches
            .extend(["group/", "transactional-id/", "User:"].map(|kind| format!("{kind}{words}")));
    }
    let is_open = node.authorizer.is_on() && node.config().allow_everyone_if_no_acl_found;
    html! {
        @if is_open { p.warning { "Every user has full access to a resource without ACLs, because allow.everyone.if.no.acl.found is set." } }
        @if !searches.is_empty() { p {
            "Other prefixed and wildcard ACLs may apply to:"
            @for search in &searches { " " a href={ "/console/access?find=" (segment(search)) } { code { (search) } } }
        } }
    }
}

fn template(viewer: &Viewer, found: &Rights, words: &str, is_on: bool) -> Html {
    let body = html! {
        (actions::access_buttons(viewer))
        @if !is_on { p.problem { "Authorization is disabled: authorizer.class.name is not set, so ACLs have no effect and all operations are allowed." } }
        (finder("User, topic or group", words))
        h2 { "ACLs" }
        @if !found.acls.is_empty() { (acl_table(viewer, &found.acls)) }
        @else if found.applying_acls.is_empty() && found.user_group_acls.is_empty() { (empty("No ACLs found.", "On the command line: dohle acls allow User:NAME read topic/NAME")) }
        @if !found.applying_acls.is_empty() {
            p { "These ACLs " @if !found.acls.is_empty() { "also " } "apply to " code { (words) } ":" }
            (acl_table(viewer, &found.applying_acls))
        }
        @if !found.user_group_acls.is_empty() {
            p { "These ACLs apply to a user whose OAuth token lists the group:" }
            (acl_table(viewer, &found.user_group_acls))
        }
        (omissions(viewer, words))
        @if !words.is_empty() { p.quiet {
            "To select one type, search for topic/NAME, group/NAME, transactional-id/NAME or User:NAME. Super users need no ACL."
        } }
        @if found.is_cut { p.quiet { "Showing the first " (MOST) " ACLs." } }
        h2 { "SCRAM users" }
        @if found.users.is_empty() { (empty("No SCRAM users found.", "SASL/PLAIN users are not listed, because they are defined in each broker's configuration.")) } @else { div.wide { table {
            thead { tr { th { "User" } th { "Mechanisms" } th aria-label="Actions" {} } }
            tbody { @for user in &found.users { tr { td { (user.user) } td { (user.mechanisms.join(", ")) } td.row-buttons { (actions::user_buttons(viewer, &user.user)) } } } }
        } } }
        h2 { "Quotas" }
        @if found.quotas.is_none() { p.quiet { "Viewing quotas requires the DescribeConfigs permission on the cluster." } }
        @else if found.quotas.iter().all(Vec::is_empty) { (empty("No quotas found.", "On the command line: dohle quotas set --user NAME produce=10MiB")) } @else { div.wide { table {
            thead { tr { th { "Applies to" } th { "Limits" } th aria-label="Actions" {} } }
            tbody { @for quota in found.quotas.iter().flatten() { tr {
                td { (quota.client) }
                td { @for (name, limit) in &quota.limits { div { code { (name) "=" (readable(name, &limit.to_string()).unwrap_or_else(|| limit.to_string())) } } } }
                td.row-buttons { (actions::quota_buttons(viewer, &quota.entity)) }
            } } }
        } } }
    };
    page(viewer, Section::Access, "Access", body)
}

fn acl_table(viewer: &Viewer, rules: &[Rule]) -> Html {
    html! { div.wide { table {
        thead { tr { th { "User" } th { "Permission" } th { "Operation" } th { "Resource type" } th { "Name" } th { "Host" } th aria-label="Actions" {} } }
        tbody { @for rule in rules { tr {
            td { (rule.principal) }
            td { @if rule.allowed { (badge(Tone::Good, "allow")) } @else { (badge(Tone::Bad, "deny")) } }
            td { (rule.operation.to_lowercase()) } td { (rule.resource.to_lowercase()) } td { code { (rule.name) } }
            td { @if rule.host == "*" { span.quiet { "any" } } @else { code { (rule.host) } } }
            td.row-buttons { (actions::acl_buttons(viewer, &rule.acl)) }
        } } }
    } } }
}
