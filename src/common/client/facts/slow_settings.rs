//! Collects the settings that can delay writes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;

use super::gaps::error_text;
use super::soon;
use crate::configs::{BROKER, TOPIC};
use crate::{Client, ClientError, Refusal, To};
use dohle_base::cold::join_all;
use dohle_explain::Finding;
use dohle_explain::slow_settings::{Check, Described, Setting};
use dohle_protocol::messages::describe_configs_request::DescribeConfigsResource;
use dohle_protocol::messages::{DescribeConfigsRequest, StrBytes};
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

const MAX_TOPICS: usize = 2_000;

/// Names or rules out the settings that could cause the findings about latency.
pub fn check_slow_settings<'a>(
    client: &'a Client,
    findings: &'a mut [Finding],
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        for finding in findings {
            if let Some(check) = Check::of(finding) {
                let described = read(client, check).await;
                let described = described.unwrap_or_else(|error| vec![Err(error_text(&error))]);
                check.add_verdict(&described, finding);
            }
        }
    })
}

async fn read(client: &Client, check: Check) -> Result<Vec<Described>, ClientError> {
    let metadata = soon(client.metadata(None, false)).await?;
    let (mut topics, mut brokers) = (BTreeSet::new(), BTreeSet::new());
    for topic in &metadata.topics {
        for state in &topic.partitions {
            let is_led = state.leader_id.0 == check.broker;
            for replica in &state.isr_nodes {
                let is_own = replica.0 == check.broker;
                if (check.is_about_followers && is_led && !is_own)
                    || (!check.is_about_followers && is_own)
                {
                    topics.extend(topic.name.as_ref().map(|name| name.as_str().to_owned()));
                    brokers.insert(replica.0);
                }
            }
        }
    }
    let mut described: Vec<Described> = Vec::new();
    if topics.len() > MAX_TOPICS {
        described.push(Err(format!("only {MAX_TOPICS} topics were checked")));
    }
    let topics = Vec::from_iter(topics.into_iter().take(MAX_TOPICS));
    let mut requests = vec![describe(
        client,
        check.broker,
        TOPIC,
        topics,
        check.of_topics,
    )];
    if !check.of_brokers.is_empty() {
        for id in brokers {
            requests.push(describe(
                client,
                id,
                BROKER,
                vec![id.to_string()],
                check.of_brokers,
            ));
        }
    }
    for response in join_all(requests).await {
        described.extend(response);
    }
    Ok(described)
}

/// Describes the resources as broker `id` applies them, because a topic inherits that broker's defaults.
fn describe<'a>(
    client: &'a Client,
    id: i32,
    kind: i8,
    names: Vec<String>,
    settings: &[Setting],
) -> BoxFuture<'a, Vec<Described>> {
    let keys = Vec::from_iter(
        settings
            .iter()
            .map(|setting| StrBytes::from_static_str(setting.name)),
    );
    let mut described: Vec<Described> = Vec::new();
    let mut request = DescribeConfigsRequest::default();
    for name in names {
        let resource = match kind {
            TOPIC => (ResourceType::Topic, name.as_str()),
            _ => (ResourceType::Cluster, CLUSTER),
        };
        if let Err(error) = client.authorize_user(Operation::DescribeConfigs, resource, "options") {
            described.push(Err(error_text(&error)));
            continue;
        }
        let resource = DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(StrBytes::from_string(name))
            .with_configuration_keys(Some(keys.clone()));
        request.resources.push(resource);
    }
    Box::pin(async move {
        let response = match soon(client.call(To::Broker(id), &request)).await {
            Ok(response) => response,
            Err(error) => return vec![Err(error_text(&error))],
        };
        let noun = if kind == TOPIC { "topic" } else { "broker" };
        for result in response.results {
            let mut options = BTreeMap::new();
            for config in &result.configs {
                let value = config.value.as_deref().unwrap_or_default();
                options.insert(config.name.to_string(), value.to_owned());
            }
            described.push(match Refusal::of(result.error_code, None) {
                Some(refusal) => Err(refusal.to_string()),
                None => Ok((format!("{noun} {}", result.resource_name.as_str()), options)),
            });
        }
        described
    })
}
