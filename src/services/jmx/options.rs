//! The broker option that enables Kafka's metric names.

use dohle_base::config::Valid::Any;

dohle_base::service_options! {
    /// The typed value of the option.
    pub struct OPTIONS as JmxOptions {
        after "metrics.group.offsets.enable" {
            metrics_jmx_names_enable: bool = "metrics.jmx.names.enable" "false" Any, None, ReadOnly, "Whether /metrics also has Kafka's metrics, under the names that Strimzi's and Confluent's rules for the Prometheus JMX exporter give them.";
        }
    }
}
