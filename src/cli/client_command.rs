//! The commands that speak to any Kafka cluster as its clients do. Each is a file of its own.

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
    /// Read records of topics
    Consume(consume::Consume),
    /// Consumer groups: list, describe, reset and delete them
    Groups(groups::Groups),
    /// Options of topics, brokers and groups while they run
    Configs(configs::Configs),
    /// Who may do what
    Acls(acls::Acls),
    /// Who logs in by SCRAM
    Users(users::Users),
    /// How much users and clients may take
    Quotas(quotas::Quotas),
    /// Which brokers hold a topic
    Reassign(reassign::Reassign),
    /// Transactional ids and open transactions
    Transactions(transactions::Transactions),
    /// Show the sizes of logs, trim them, and verify their files
    Log(log::Log),
    /// Say why a group lags, or why a partition has no leader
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
