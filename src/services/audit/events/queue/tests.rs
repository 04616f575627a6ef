//! Tests the summaries and the limits of the queue.

use core::net::{Ipv4Addr, SocketAddr};

use serde_json::Value as Json;

use super::*;

const NOW: TimestampMs = TimestampMs(1_000);

fn actor(host: u32, port: u16) -> Actor {
    let client = SocketAddr::from((Ipv4Addr::from(host), port));
    Actor::kafka(client, "L", Some(&format!("client-{port}"))).with_principal(&"User:a")
}

fn change(outcome: Outcome, port: u16, details: &str) -> Event {
    let event = Event::new(Kind::Change, outcome, actor(1, port), "AlterConfigs");
    event.with_details(&Value::text(details))
}

fn denial(host: u32, topic: &str) -> Event {
    Event::denial(actor(host, 1), "READ", "TOPIC", topic)
}

/// Ends the window, and returns all lines.
fn drain(queue: &mut Queue) -> Vec<Json> {
    for summary in queue.end_window(NOW).into_summaries() {
        queue.record(&summary, NOW);
    }
    let mut parsed = Vec::new();
    while queue.statistics().queued_lines > 0 {
        let lines = queue.peek(100_000);
        queue.acknowledge(lines.len(), NOW);
        let parse = |line: &Arc<str>| serde_json::from_str::<Json>(line).unwrap();
        parsed.extend(lines.iter().map(parse));
    }
    assert_eq!(queue.statistics().queued_bytes, 0);
    parsed
}

fn counts(lines: &[Json]) -> Vec<u64> {
    let counts = lines.iter().map(|line| line["count"].as_u64().unwrap());
    counts.collect()
}

#[test]
fn repetitions_are_counted_unless_they_change_something() {
    type Make = fn(u16) -> Event;
    let table: [(Make, &[u64]); 9] = [
        (|n| Event::login(actor(1, n), "PLAIN"), &[1, 3]),
        (|n| Event::login(actor(n.into(), 1), "PLAIN"), &[1; 4]),
        (|_| denial(1, "t"), &[1, 3]),
        (|n| denial(1, &n.to_string()), &[1; 4]),
        (|n| change(Outcome::Success, n, "a"), &[1; 4]),
        (|n| change(Outcome::Unknown, n, "a"), &[1; 4]),
        (|n| change(Outcome::Failure, n, "a"), &[1, 3]),
        (|n| change(Outcome::Failure, n, &n.to_string()), &[1; 4]),
        (
            |n| Event {
                is_routine: true,
                ..change(Outcome::Success, n, &n.to_string())
            },
            &[1; 4],
        ),
    ];
    for (row, (make, expected)) in table.into_iter().enumerate() {
        let mut queue = Queue::new(1, 60_000, NOW);
        for _window in 0..2 {
            (0..4).for_each(|n| queue.record(&make(n), NOW));
            assert_eq!(counts(&drain(&mut queue)), expected, "row {row}");
        }
    }
}

#[test]
fn a_window_ends_after_its_length_or_when_the_clock_is_set_back() {
    let queue = Queue::new(1, 500, NOW);
    let is_over = [1_499, 1_500, 400].map(|now| queue.is_window_over(TimestampMs(now)));
    assert_eq!(is_over, [false, true, true]);
}

#[test]
fn a_flood_from_one_client_does_not_hide_another_client() {
    let mut queue = Queue::new(1, 60_000, NOW);
    (0..10_000).for_each(|n| queue.record(&denial(1, &n.to_string()), NOW));
    queue.record(&denial(2, "payments"), NOW);
    let lines = drain(&mut queue);
    assert_eq!(lines.len(), 256 + 2);
    assert_eq!(lines[256]["resource"]["name"], "payments");
    assert_eq!(lines[257]["summary"], "overflow");
    assert_eq!(lines[257]["address"], "0.0.0.1");
    assert_eq!(lines[257]["count"], 10_000 - 256);
}

#[test]
fn a_flood_from_many_clients_is_counted_exactly_in_bounded_tables() {
    let mut queue = Queue::new(1, 60_000, NOW);
    (0..20_000).for_each(|host| queue.record(&denial(host, "t"), NOW));
    let lines = drain(&mut queue);
    assert_eq!(lines.len(), 4096 + MAX_OVERFLOW_KEYS + 1);
    assert_eq!(counts(&lines).iter().sum::<u64>(), 20_000);
}

#[test]
fn a_full_class_reports_its_losses_and_leaves_room_for_changes() {
    let mut queue = Queue::new(1, 60_000, NOW);
    let large = change(Outcome::Unknown, 1, &"x".repeat(1_000));
    (0..8_000).for_each(|_| queue.record(&large, NOW));
    queue.record(&change(Outcome::Success, 1, "kept"), NOW);
    let dropped = queue.statistics().dropped_events;
    assert!(dropped > 0);
    let lines = drain(&mut queue);
    let [.., kept, report] = lines.as_slice() else {
        panic!("{} lines", lines.len());
    };
    assert_eq!(kept["details"], "kept");
    assert_eq!(kept["sequence"], 8_001);
    assert_eq!(report["action"], "dropped");
    assert_eq!(report["details"]["change"], dropped);
    assert_eq!(lines.len() as u64 + dropped, 8_002);
}

#[test]
fn the_first_offset_commits_of_a_window_keep_their_details() {
    let mut queue = Queue::new(1, 60_000, NOW);
    for offset in 0..8 {
        let mut event = change(Outcome::Success, 1, &offset.to_string());
        event.is_routine = true;
        queue.record(&event, NOW);
    }
    let lines = drain(&mut queue);
    assert_eq!(counts(&lines), [1, 1, 1, 1, 1, 3]);
    assert_eq!(lines[1]["details"], "1");
}
