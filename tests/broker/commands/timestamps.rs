//! Commands that meet records with missing, old and future timestamps.

use std::process::Output;

use dohle_client::log_position::before_now;
use dohle_client::{NewRecord, Producer, ProducerOptions};

use super::User;

const MISSING: i64 = -1;
const OLD: i64 = 1_600_000_000_000;

/// Creates a topic, and writes each record in a batch of its own.
fn fill(user: &User, topic: &str, retention: &str, timestamps: &[i64]) {
    user.text(&format!(
        "topics create {topic} -p 1 -c retention.ms={retention}"
    ));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = crate::client(&user.broker.bootstrap_servers());
        let mut producer = Producer::new(&client, topic, ProducerOptions::default())
            .await
            .unwrap();
        for timestamp in timestamps {
            let record = NewRecord {
                timestamp: Some(*timestamp),
                ..NewRecord::default()
            };
            producer.add(&record).unwrap();
            producer.flush(&mut Vec::new()).await.unwrap();
        }
    });
}

fn stderr(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_trim_by_time_stops_at_a_record_without_a_timestamp() {
    let (user, now) = (User::new(), before_now(0));
    let table: [(&[i64], usize, bool); 5] = [
        (&[MISSING, MISSING], 2, true),
        (&[OLD, MISSING, OLD, now], 3, true),
        (&[MISSING, now], 2, true),
        (&[OLD, now + 600_000, OLD, MISSING], 3, false),
        (&[OLD, OLD], 0, false),
    ];
    for (number, (timestamps, remaining, warns)) in table.into_iter().enumerate() {
        fill(&user, &format!("t{number}"), "-1", timestamps);
        let warning = stderr(&user.run(&format!("log trim t{number} --before 7d"), b""));
        assert_eq!(
            warning.contains("no timestamp"),
            warns,
            "{timestamps:?}: {warning}"
        );
        let records = user.text(&format!("consume t{number} --json"));
        assert_eq!(records.lines().count(), remaining, "{timestamps:?}");
    }
}

#[test]
fn records_without_a_timestamp_are_not_reported_as_old() {
    let user = User::new();
    fill(&user, "t", "7d", &[MISSING, MISSING]);
    for line in ["explain retention t", "retention status"] {
        let report = user.text(line);
        assert!(
            report.contains("no timestamp") && !report.contains("have expired"),
            "{report}"
        );
    }
    let reset = "groups reset g -t t --to 1h --yes";
    assert!(user.error(reset, b"").contains("no timestamp"));
    assert_eq!(user.text("groups list --json"), "");
    user.text(&format!("{reset} --skip-missing-timestamps"));
}

#[test]
fn loading_expired_records_fails_unless_the_current_time_is_used() {
    let user = User::new();
    let input = format!("{{\"value\":\"a\",\"timestamp\":{OLD}}}\n").repeat(2);
    let error = user.error("produce old --json --create", input.as_bytes());
    assert!(error.contains("--current-time"), "{error}");
    assert_eq!(user.text("consume old --json"), "");
    user.stdout("produce old --json --keep-timestamps", input.as_bytes());
    let output = user.run(
        "produce new --json --create --current-time",
        input.as_bytes(),
    );
    assert!(!stderr(&output).contains("warning"), "{output:?}");
    assert_eq!(user.text("consume new --from 1h --json").lines().count(), 2);
}
