//! What is served at the ensemble's port, to tools that name it as `--bootstrap-controller` (KIP-919): the requests that Kafka's controllers take
//! from admin clients. Records and groups are not.

use super::RequestContext;

/// The name of its listener. Those of the options are in upper case.
pub(crate) const NAME: &str = "controller";

const SERVED: [&str; 22] = [
    "AddRaftVoter",
    "AlterClientQuotas",
    "AlterConfigs",
    "AlterPartitionReassignments",
    "AlterUserScramCredentials",
    "ApiVersions",
    "CreateAcls",
    "CreatePartitions",
    "CreateTopics",
    "DeleteAcls",
    "DeleteTopics",
    "DescribeAcls",
    "DescribeCluster",
    "DescribeConfigs",
    "DescribeQuorum",
    "ElectLeaders",
    "IncrementalAlterConfigs",
    "ListPartitionReassignments",
    "RemoveRaftVoter",
    "UnregisterBroker",
    "UnregisterController",
    "UpdateFeatures",
];

pub(super) fn is_reached_by(ctx: &RequestContext) -> bool {
    &*ctx.listener == NAME
}

/// Whether an API is served where the client has come in.
pub(super) fn serves(ctx: &RequestContext, api: &super::Api) -> bool {
    !is_reached_by(ctx) || SERVED.contains(&api.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::APIS;

    #[test]
    fn each_name_is_an_api() {
        for name in SERVED {
            assert!(APIS.iter().any(|api| api.name == name), "{name}");
        }
    }
}
