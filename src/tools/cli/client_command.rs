//! The commands that connect as a Kafka client, and so work with any Kafka cluster. Each has its own module.

use clap::Subcommand;

use crate::admin::{
    acls, brokers, configs, groups, quotas, reassign, schemas, topics, transactions, users,
};
use crate::monitoring::explain;
use crate::records::{consume, produce};
use crate::selection::Cluster;
use crate::storage::{log, retention};

#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// List, describe, create, delete and alter topics
    #[command(visible_alias = "topic")]
    Topics(topics::Topics),
    /// Write records to a topic
    Produce(produce::Produce),
    /// Read records from topics
    Consume(consume::Consume),
    /// Show live rates by topic, client and group
    Top(crate::monitoring::top::Top),
    /// List, register, check, compare, delete and import schemas
    #[command(visible_alias = "schema")]
    Schemas(schemas::Schemas),
    /// List, describe and delete consumer groups, and reset their offsets
    #[command(visible_alias = "group")]
    Groups(groups::Groups),
    /// Show and change the options of topics, brokers and groups at runtime
    Configs(configs::Configs),
    /// List, add and remove ACLs
    #[command(visible_alias = "acl")]
    Acls(acls::Acls),
    /// Manage SCRAM users and their passwords
    #[command(visible_alias = "user")]
    Users(users::Users),
    /// List, set and remove client quotas
    #[command(visible_alias = "quota")]
    Quotas(quotas::Quotas),
    /// List the brokers of the cluster
    #[command(visible_alias = "broker")]
    Brokers(brokers::Brokers),
    /// Move the replicas of a topic to other brokers
    Reassign(reassign::Reassign),
    /// List transactional ids and describe transactions
    #[command(visible_alias = "transaction")]
    Transactions(transactions::Transactions),
    /// Inspect, trim, verify and recover partition logs
    Log(log::Log),
    /// Show what retention would delete, and resume it after a restore or an import
    Retention(retention::Retention),
    /// Diagnose problems such as consumer lag or a partition without a leader
    Explain(explain::Explain),
}

pub fn run(command: ClientCommand, cluster: &Cluster) -> Result<(), String> {
    match command {
        ClientCommand::Topics(topics) => topics::run(topics, cluster),
        ClientCommand::Produce(produce) => produce::run(produce, cluster),
        ClientCommand::Consume(consume) => consume::run(consume, cluster),
        ClientCommand::Top(top) => crate::monitoring::top::run(top, cluster),
        ClientCommand::Schemas(schemas) => schemas::run(schemas, cluster),
        ClientCommand::Groups(groups) => groups::run(groups, cluster),
        ClientCommand::Configs(configs) => configs::run(configs, cluster),
        ClientCommand::Acls(acls) => acls::run(acls, cluster),
        ClientCommand::Users(users) => users::run(users, cluster),
        ClientCommand::Quotas(quotas) => quotas::run(quotas, cluster),
        ClientCommand::Brokers(brokers) => brokers::run(&brokers, cluster),
        ClientCommand::Reassign(reassign) => reassign::run(reassign, cluster),
        ClientCommand::Transactions(transactions) => transactions::run(transactions, cluster),
        ClientCommand::Log(log) => log::run(log, cluster),
        ClientCommand::Retention(retention) => retention::run(retention, cluster),
        ClientCommand::Explain(explain) => explain::run(explain, cluster),
    }
}
