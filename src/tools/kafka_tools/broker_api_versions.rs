//! `kafka-broker-api-versions`: lists the API versions that each broker supports, and the version this program would use.

use std::collections::HashMap;
use std::fmt::Write as _;

use dohle_base::cold::ColdSort;
use dohle_client::{Refusal, To};
use dohle_command::terminal::print_text;
use dohle_protocol::messages::api_versions_response::ApiVersion;
use dohle_protocol::messages::metadata_response::MetadataResponseBroker;
use dohle_protocol::messages::{ApiVersionsRequest, StrBytes};
use dohle_protocol::schema;

use super::flags::{Arity, ToolArgs};
use super::{ToolExit, client, java, run_async};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
];

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    args.needs(&["bootstrap-server"])?;
    let client = client(args)?;
    let request = ApiVersionsRequest {
        client_software_name: StrBytes::from_static_str("dohle"),
        client_software_version: StrBytes::from_static_str(env!("CARGO_PKG_VERSION")),
        ..ApiVersionsRequest::default()
    };
    run_async(async {
        for broker in client.metadata(Some(&[]), false).await?.brokers {
            let node = node(&broker);
            let response = client.call(To::Broker(broker.node_id.0), &request).await;
            let refusal = |code| Refusal::of(code, None);
            print_text(&match response {
                Err(error) => format!("{node} -> ERROR: {}\n", java::error(&error)),
                Ok(response) => match refusal(response.error_code) {
                    Some(refusal) => format!("{node} -> ERROR: {}\n", java::message(&refusal)),
                    None => format!("{node} -> {}\n", shown(&response.api_keys)),
                },
            });
        }
        Ok(())
    })
}

/// Formats a broker as the Java client does.
fn node(broker: &MetadataResponseBroker) -> String {
    let rack = broker.rack.as_ref().map_or("null", |rack| rack.as_str());
    let (host, port) = (broker.host.as_str(), broker.port);
    let id = broker.node_id.0;
    format!("{host}:{port} (id: {id} rack: {rack} isFenced: false)")
}

fn shown(apis: &[ApiVersion]) -> String {
    let theirs: HashMap<i16, &ApiVersion> = apis.iter().map(|api| (api.api_key, api)).collect();
    let ours = schema::apis().iter().map(|api| api.key);
    let all = apis.iter().map(|api| api.api_key).chain(ours);
    let mut all: Vec<i16> = all.collect();
    all.cold_sort();
    all.dedup();
    let lines = all.iter().map(|key| line(*key, theirs.get(key).copied()));
    let lines: Vec<String> = lines.collect();
    format!("(\n\t{}\n)", lines.join(",\n\t"))
}

fn line(key: i16, theirs: Option<&ApiVersion>) -> String {
    let ours = schema::api(key);
    let mut line = format!("{}({key}): ", ours.map_or("UNKNOWN", |api| api.name));
    let Some(theirs) = theirs else {
        return line + "UNSUPPORTED";
    };
    let (min, max) = (theirs.min_version, theirs.max_version);
    line += &min.to_string();
    if min != max {
        let _ = write!(line, " to {max}");
    }
    line + &match ours.map(|api| api.request.versions) {
        None => String::new(),
        Some(ours) if ours.max < min => " [unusable: node too new]".to_owned(),
        Some(ours) if max < ours.min => " [unusable: node too old]".to_owned(),
        Some(ours) => format!(" [usable: {}]", ours.max.min(max)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_shown_with_what_can_be_used() {
        const METADATA: i16 = 3;
        let api = |key, min, max| ApiVersion {
            api_key: key,
            min_version: min,
            max_version: max,
            ..ApiVersion::default()
        };
        let table = [
            (METADATA, Some((0, 13)), "Metadata(3): 0 to 13 [usable: 13]"),
            (METADATA, Some((4, 4)), "Metadata(3): 4 [usable: 4]"),
            (
                METADATA,
                Some((90, 91)),
                "Metadata(3): 90 to 91 [unusable: node too new]",
            ),
            (METADATA, None, "Metadata(3): UNSUPPORTED"),
            (999, Some((1, 2)), "UNKNOWN(999): 1 to 2"),
            (72, None, "PushTelemetry(72): UNSUPPORTED"),
        ];
        for (key, theirs, expected) in table {
            let theirs = theirs.map(|(min, max)| api(key, min, max));
            assert_eq!(line(key, theirs.as_ref()), expected);
        }
    }
}
