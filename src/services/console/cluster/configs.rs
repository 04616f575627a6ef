//! The effective options of a topic or broker. They are fetched with DescribeConfigs, because only a broker knows its own configuration.

use maud::{Html, html};
use serde::Serialize;

use dohle_base::cold::ColdSort;
use dohle_client::config_units::readable;
use dohle_client::{Client, ClientError, Refusal, To};
use dohle_pages::components::{Tone, badge, empty};
use dohle_protocol::messages::describe_configs_request::DescribeConfigsResource;
use dohle_protocol::messages::{DescribeConfigsRequest, StrBytes};

pub(crate) const TOPIC: i8 = 2;
pub(crate) const BROKER: i8 = 4;

/// Kafka's config source codes, with their labels.
const SOURCES: [(i8, &str); 6] = [
    (1, "topic"),
    (2, "this broker"),
    (3, "all brokers"),
    (4, "file"),
    (5, "default"),
    (8, "group"),
];
const DEFAULT: i8 = 5;

#[derive(Debug, Clone, Serialize, PartialEq, Eq)]
pub(crate) struct Opt {
    pub(crate) name: String,
    /// `None` if the value is secret or unset.
    pub(crate) value: Option<String>,
    pub(crate) source: &'static str,
    pub(crate) is_set: bool,
    pub(crate) documentation: String,
}

/// Fetches the options, sorted with explicitly set ones first.
pub(crate) async fn of(
    client: &Client,
    kind: i8,
    name: &str,
    to: To,
) -> Result<Vec<Opt>, ClientError> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(StrBytes::from_string(name.to_owned()));
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true)
        .with_include_documentation(true);
    let answer = client.call(to, &request).await?;
    let mut options = Vec::new();
    for result in answer.results {
        let message = result.error_message.as_deref();
        if let Some(refusal) = Refusal::of(result.error_code, message) {
            return Err(refusal.about(format!("options of {name}")));
        }
        options.extend(result.configs.into_iter().map(|config| {
            let source = SOURCES
                .iter()
                .find(|(code, _)| *code == config.config_source);
            let source = match dohle_client::configs::is_topic_default(&config) {
                true => "inherited",
                false => source.map_or("", |(_, name)| name),
            };
            Opt {
                name: config.name.to_string(),
                value: config.value.map(|value| value.to_string()),
                source,
                is_set: config.config_source != DEFAULT,
                documentation: config
                    .documentation
                    .map_or_else(String::new, |text| text.to_string()),
            }
        }));
    }
    options.cold_sort_by(|a, b| (!a.is_set, &a.name).cmp(&(!b.is_set, &b.name)));
    Ok(options)
}

/// A table of the options that are set, and a collapsed table of the defaults.
pub(crate) fn tables(options: &[Opt], how: &str) -> Html {
    let at = options
        .iter()
        .position(|option| !option.is_set)
        .unwrap_or(options.len());
    let (set, defaults) = options.split_at_checked(at).unwrap_or((options, &[]));
    html! {
        @if set.is_empty() { (empty("All options have their default values.", how)) } @else { (table(set)) p.quiet { (how) } }
        @if !defaults.is_empty() { details { summary { (defaults.len()) " options with default values" } (table(defaults)) } }
    }
}

fn table(options: &[Opt]) -> Html {
    html! { div.wide { table.options {
        thead { tr { th { "Option" } th { "Value" } th { "Source" } th { "Description" } } }
        tbody { @for option in options { tr {
            td { code { (option.name) } }
            td {
                code { (option.value.as_deref().unwrap_or("–")) }
                @if let Some(with_unit) = option.value.as_deref().and_then(|value| readable(&option.name, value)) { " " small { "(" (with_unit) ")" } }
            }
            td { (badge(Tone::Plain, option.source)) }
            td { small { (option.documentation) } }
        } } }
    } } }
}
