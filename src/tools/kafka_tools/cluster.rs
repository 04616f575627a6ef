//! `kafka-cluster`: prints the cluster id, lists the endpoints of brokers or controllers, and unregisters a broker.

use dohle_base::cold::ColdSort;
use dohle_client::{Client, To};
use dohle_command::terminal::{print_text, println_line};
use dohle_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use dohle_protocol::messages::{BrokerId, DescribeClusterRequest, UnregisterBrokerRequest};

use super::flags::{Arity, ToolArgs};
use super::{ToolExit, check_response, client, run_async, table};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("b", Arity::Value),
    ("bootstrap-controller", Arity::Value),
    ("C", Arity::Value),
    ("command-config", Arity::Value),
    ("c", Arity::Value),
    ("config", Arity::Value),
    ("id", Arity::Value),
    ("i", Arity::Value),
    ("include-fenced-brokers", Arity::Nothing),
];

const CONTROLLER_ENDPOINTS: i8 = 2;

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    let args = args.with_synonyms(&[
        ("b", "bootstrap-server"),
        ("C", "bootstrap-controller"),
        ("c", "command-config"),
        ("i", "id"),
    ]);
    args.either("config", "command-config")?;
    args.check_exclusive("bootstrap-server", &["bootstrap-controller"])?;
    args.once(&["id"])?;
    if args.has("config") {
        println_line(
            "Option --config has been deprecated and will be removed in a future version. Use --command-config instead.",
        );
    }
    let args = args.with_synonyms(&[("config", "command-config")]);
    let words: Vec<&str> = args.words.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["cluster-id"] => run_async(print_id(&client(&args)?)),
        ["list-endpoints"] => run_async(list_endpoints(&client(&args)?, &args)),
        ["unregister"] => {
            let id = args.number("id")?;
            let id = id.ok_or_else(|| ToolExit::usage("argument --id/-i is required"))?;
            run_async(unregister(&client(&args)?, id))
        }
        _ => Err(ToolExit::usage(
            "expected one command: cluster-id, unregister or list-endpoints",
        )),
    }
}

async fn print_id(client: &Client) -> Result<(), ToolExit> {
    match client.metadata(Some(&[]), false).await?.cluster_id {
        Some(id) => println_line(&format!("Cluster ID: {}", id.as_str())),
        None => println_line("No cluster ID found. The Kafka version is probably too old."),
    }
    Ok(())
}

async fn unregister(client: &Client, id: i32) -> Result<(), ToolExit> {
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(id));
    match client.call(To::Controller, &request).await {
        Err(error) if error.is_unsupported() => {
            println_line("The target cluster does not support the broker unregistration API.");
        }
        response => {
            let response = response?;
            check_response(response.error_code, response.error_message.as_deref())?;
            println_line(&format!("Broker {id} is no longer registered."));
        }
    }
    Ok(())
}

async fn list_endpoints(client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
    let lists_controllers = args.has("bootstrap-controller");
    let includes_fenced = args.has("include-fenced-brokers");
    if lists_controllers && includes_fenced {
        return Err(ToolExit::failed(
            "The option --include-fenced-brokers is only supported with --bootstrap-server option",
        ));
    }
    let mut request =
        DescribeClusterRequest::default().with_include_fenced_brokers(includes_fenced);
    if lists_controllers {
        request.endpoint_type = CONTROLLER_ENDPOINTS;
    }
    let mut response = client.call(To::Any, &request).await?;
    check_response(response.error_code, response.error_message.as_deref())?;
    response.brokers.cold_sort_by_key(|node| node.broker_id.0);
    print_text(&endpoints(&response.brokers, lists_controllers));
    Ok(())
}

fn endpoints(nodes: &[DescribeClusterBroker], are_controllers: bool) -> String {
    let has_racks = nodes.iter().any(|node| node.rack.is_some());
    let rack_width = if has_racks { 1 } else { 10 };
    let mut columns = vec![("ID", 10), ("HOST", 1), ("PORT", 10), ("RACK", rack_width)];
    if !are_controllers {
        columns.push(("STATE", 10));
    }
    columns.push(("ENDPOINT_TYPE", 15));
    let rows = nodes.iter().map(|node| {
        let mut row = vec![
            node.broker_id.0.to_string(),
            node.host.to_string(),
            node.port.to_string(),
            node.rack.as_deref().unwrap_or("null").to_owned(),
        ];
        match (are_controllers, node.is_fenced) {
            (true, _) => row.push("controller".to_owned()),
            (false, true) => row.extend(["fenced", "broker"].map(str::to_owned)),
            (false, false) => row.extend(["unfenced", "broker"].map(str::to_owned)),
        }
        row
    });
    table::spaces(&columns, &rows.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use dohle_protocol::messages::StrBytes;

    use super::*;

    #[test]
    fn endpoints_have_kafkas_columns() {
        let node = DescribeClusterBroker::default()
            .with_broker_id(BrokerId(1))
            .with_host(StrBytes::from_static_str("localhost"))
            .with_port(9092);
        assert_eq!(
            endpoints(&[node], false),
            "ID         HOST      PORT       RACK       STATE      ENDPOINT_TYPE  \n\
             1          localhost 9092       null       unfenced   broker         \n"
        );
    }
}
