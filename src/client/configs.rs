//! Reads the current configs of topics, brokers and groups.

use futures_util::future::BoxFuture;

use super::{Client, ClientError, Refusal, To};
use dohle_protocol::messages::describe_configs_request::DescribeConfigsResource;
use dohle_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use dohle_protocol::messages::{DescribeConfigsRequest, StrBytes};

/// Kafka's codes for config resource types.
pub const TOPIC: i8 = 2;
pub const BROKER: i8 = 4;

impl Client {
    /// All configs of a resource by name, with the source of each value. A broker describes only its own broker configs.
    pub fn configs<'a>(
        &'a self,
        to: To,
        (kind, name): (i8, &'a str),
    ) -> BoxFuture<'a, Result<Vec<DescribeConfigsResourceResult>, ClientError>> {
        Box::pin(async move {
            let described = DescribeConfigsResource::default()
                .with_resource_type(kind)
                .with_resource_name(StrBytes::from_string(name.to_owned()))
                .with_configuration_keys(None);
            let request = DescribeConfigsRequest::default()
                .with_resources(vec![described])
                .with_include_synonyms(true);
            let response = self.call(to, &request).await?;
            let mut configs = Vec::new();
            for result in response.results {
                if let Some(refusal) =
                    Refusal::of(result.error_code, result.error_message.as_deref())
                {
                    return Err(refusal.about(name));
                }
                configs.extend(result.configs);
            }
            configs.sort_by(|a, b| a.name.as_str().cmp(b.name.as_str()));
            Ok(configs)
        })
    }
}
