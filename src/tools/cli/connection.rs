//! Connections to a cluster: as a Kafka client, to the admin endpoints of a node, and to the schema registry.

pub(crate) mod admin_http;
pub(crate) mod connect;
pub(crate) mod registry_connection;
