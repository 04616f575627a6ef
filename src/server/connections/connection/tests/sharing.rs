//! Tests of how connections identify their applications and take turns.

use futures_util::FutureExt;
use tokio::io::DuplexStream;

use super::*;
use dohle_host::long_work::processors;
use dohle_host::sharing::Slots;

async fn connect(node: &Arc<Node>, input: &[u8]) -> (DuplexStream, Connection) {
    let config = node.config();
    let security = Arc::new(ListenerSecurity::new(&config, "PLAINTEXT").unwrap());
    let authentication = Authentication {
        principal: Principal::anonymous(),
        login: Login::new(security, Vec::new()),
    };
    let (mut client, server) = tokio::io::duplex(1 << 16);
    client.write_all(input).await.unwrap();
    let transport = Transport::in_process(server, ([127, 0, 0, 1], 0).into());
    let connection = Connection::new(
        Arc::clone(node),
        transport,
        "PLAINTEXT".into(),
        BrokerHosts::default(),
        Limits::of(&config),
        authentication,
    );
    (client, connection)
}

fn run_until_blocked(connection: &mut Connection) {
    let (_stop, mut stopping) = watch::channel(false);
    let running = tokio::task::unconstrained(connection.run(&mut stopping));
    assert!(running.now_or_never().is_none());
}

#[tokio::test]
async fn an_incomplete_first_request_identifies_its_application() {
    let node = node(BrokerConfig::default()).await;
    // The header of a produce request of 64 KiB.
    let header = [&[0, 1, 0, 0, 0, 0, 0, 8, 0, 0, 0, 1, 0, 4][..], b"shop"].concat();
    let (_client, mut connection) = connect(&node, &header).await;
    run_until_blocked(&mut connection);
    assert_eq!(
        connection.transport.application(),
        connection.application("shop")
    );
}

#[tokio::test]
async fn a_connection_with_a_pending_join_is_not_idle() {
    let (node, slots) = (node(BrokerConfig::default()).await, Slots::default());
    let (_client, mut connection) = connect(&node, &[]).await;
    let slot = slots.add(connection.application("shop"));
    connection.transport = connection
        .transport
        .with_limits(Default::default(), Some(slot));
    let (join_group, pending) = (
        dohle_api::find(11).unwrap(),
        Box::pin(std::future::pending()),
    );
    connection.pipeline.start(join_group, 5, 0, pending).await;
    run_until_blocked(&mut connection);
    assert!(!slots.evict(|slot| !slot.is_waiting));
}

#[tokio::test]
async fn expensive_requests_queue_behind_their_own_application() {
    let node = node(BrokerConfig::default()).await;
    let mut starts = Vec::new();
    for client_id in std::iter::repeat_n("flood", processors() + 1).chain(["shop"]) {
        let (_client, mut connection) = connect(&node, &request_frame(1)).await;
        let application = connection.application(client_id);
        connection.transport.set_application(application);
        connection
            .inbox
            .read(&mut connection.transport, true)
            .await
            .unwrap();
        connection.thread_time.add(Duration::from_millis(10));
        let start = async move { connection.start_buffered_requests().await };
        let mut start = Box::pin(tokio::task::unconstrained(start));
        assert!(start.as_mut().now_or_never().is_none());
        starts.push(start);
    }
    let mut last_completes = || {
        let mut start = starts.pop().unwrap();
        (0..10).any(|_| start.as_mut().now_or_never().is_some())
    };
    assert_eq!([last_completes(), last_completes()], [true, false]);
}
