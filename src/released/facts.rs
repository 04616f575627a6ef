//! `dohle::facts` of release 0.1.

use dohle_client::{Client, ClientError};
use dohle_explain::diagnostics::ClientActivity;

pub use dohle_client::facts::{
    LOOK_FOR, any_group, broker, brokers, disks, group, health, partitions,
    query_brokers as ask_brokers, retention, soon, troubled, troubled_disks,
};

pub async fn clients(client: &Client) -> Result<Option<Vec<ClientActivity>>, ClientError> {
    Ok(dohle_client::facts::client_reports(client).await?.clients)
}
