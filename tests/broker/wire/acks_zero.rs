//! A producer with `acks=0` disconnects while the broker has not started its requests.

use super::*;

/// Sends `first` and then `count` batches, in one write.
async fn send_behind(node: &TestNode, first: &[u8], count: usize) -> Client {
    let mut client = node.connect().await;
    let batches = frame(0, 9, 2, &produce("t", 0, &[&"x".repeat(500)])).repeat(count);
    client.send(&[first, &batches].concat()).await;
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_survive_a_reset_and_a_failed_predecessor() {
    let waiting = frame(1, 11, 1, &fetch("idle", 0, 300));
    let failing = frame(0, 8, 1, &produce("missing", 0, &["x"]));
    let node = TestNode::start(&[]);
    create(&node, "t").await;
    create(&node, "idle").await;
    let mut total = 0;
    // Two batches fit into the connection's buffer. Most of forty remain in the socket.
    for count in [2, 40] {
        let answered = frame(18, 0, 1, &ApiVersionsRequest::default());
        let client = send_behind(&node, &[&answered[..], &waiting].concat(), count).await;
        // Closing a socket with unread data resets the connection.
        client.0.peek(&mut [0]).await.unwrap();
        drop(client);
        total += count as i64;
        read_batches(&node, total).await;

        let gate = frame(1, 11, 1, &fetch("t", total, 60_000));
        drop(send_behind(&node, &[&gate[..], &failing].concat(), count).await);
        let mut other = node.connect().await;
        other.send(&frame(0, 8, 1, &produce("t", 1, &["x"]))).await;
        other.reply().await;
        total += count as i64 + 1;
        read_batches(&node, total).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_metadata_response_waits_a_limited_time_for_the_next_batch() {
    let node = TestNode::start(&[]);
    let metadata = frame(3, 1, 7, &MetadataRequest::default());
    let batch = frame(0, 8, 8, &produce("t", 0, &["x"]));
    let (mut client, start) = (node.connect().await, std::time::Instant::now());
    client.send(&[&metadata[..], &batch[..30]].concat()).await;
    assert_eq!(client.reply().await.0, 7);
    assert!(start.elapsed() >= Duration::from_secs(1));
}
