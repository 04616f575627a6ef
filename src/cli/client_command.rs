//! The commands that connect as a Kafka client, and so work with any Kafka cluster. Each has its own module.

use clap::Subcommand;

use super::{
    acls, configs, consume, explain, groups, log, produce, quotas, reassign, topics, transactions,
    users,
};

#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// List, describe, create, delete and alter topics
    #[command(alias = "topic")]
    Topics(topics::Topics),
    /// Write records to a topic
    Produce(produce::Produce),
    /// Read records from topics
    Consume(consume::Consume),
    /// List, describe and delete consumer groups, and reset their offsets
    Groups(groups::Groups),
    /// Show and change the options of topics, brokers and groups at runtime
    Configs(configs::Configs),
    /// List, add and remove ACLs
    Acls(acls::Acls),
    /// Manage SCRAM users and their passwords
    Users(users::Users),
    /// List, set and remove client quotas
    Quotas(quotas::Quotas),
    /// Move the replicas of a topic to other brokers
    Reassign(reassign::Reassign),
    /// List transactional ids and describe transactions
    Transactions(transactions::Transactions),
    /// Show log sizes, delete old records, and verify log files
    Log(log::Log),
    /// Diagnose problems such as consumer lag or a partition without a leader
    Explain(explain::Explain),
}

pub fn run(command: ClientCommand) -> Result<(), String> {
    match command {
        ClientCommand::Topics(topics) => topics::run(topics),
        ClientCommand::Produce(produce) => produce::run(produce),
        ClientCommand::Consume(consume) => consume::run(consume),
        ClientCommand::Groups(groups) => groups::run(groups),
        ClientCommand::Configs(configs) => configs::run(configs),
        ClientCommand::Acls(acls) => acls::run(acls),
        ClientCommand::Users(users) => users::run(users),
        ClientCommand::Quotas(quotas) => quotas::run(quotas),
        ClientCommand::Reassign(reassign) => reassign::run(reassign),
        ClientCommand::Transactions(transactions) => transactions::run(transactions),
        ClientCommand::Log(log) => log::run(log),
        ClientCommand::Explain(explain) => explain::run(explain),
    }
}
