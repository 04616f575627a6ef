use super::duckdb::{Connection, Login, query};
use super::*;

const HOUR: i64 = 3_600_000;
const NOW: i64 = 1000 * HOUR;

type Change = fn(&mut TableStatus);

fn status(change: Change) -> TableStatus {
    let mut status = TableStatus {
        topic: "Orders".to_owned(),
        table: "orders".to_owned(),
        namespace: "kafka".to_owned(),
        location: Some("file:///tables/orders".to_owned()),
        lag: 100,
        caught_up_ms: Some(NOW - 30_000),
        retention_wait_ms: 24 * HOUR,
        last_commit_ms: Some(NOW),
        ..TableStatus::default()
    };
    change(&mut status);
    status.evaluate(NOW, NOW - 1000, 30_000);
    status
}

fn fail(status: &mut TableStatus, age_ms: i64) {
    status.error = Some("access denied".to_owned());
    status.failing_since_ms = Some(NOW - age_ms);
    status.caught_up_ms = status.failing_since_ms;
}

fn add_gap(status: &mut TableStatus, cause: GapCause, age_ms: i64) {
    status.gaps.push(Gap {
        partition: 0,
        from: 5,
        to: 9,
        cause,
        at_ms: NOW - age_ms,
    });
}

#[test]
fn only_current_problems_are_findings() {
    let table: [(Change, &[&str]); 12] = [
        (|_| (), &[]),
        (|s| *s = TableStatus::default(), &[]),
        (|s| fail(s, 1000), &[]),
        (|s| fail(s, HOUR), &["for 60 min: access denied"]),
        (|s| fail(s, 20 * HOUR), &["is ending", "denied"]),
        (|s| s.caught_up_ms = Some(NOW - 20 * HOUR), &["100 offsets"]),
        (|s| add_gap(s, GapCause::Deleted, HOUR), &["5 to 8"]),
        (|s| add_gap(s, GapCause::Truncated, 0), &["drop orders"]),
        (|s| add_gap(s, GapCause::Deleted, 25 * HOUR), &[]),
        (|s| s.last_dead_letter_ms = Some(NOW), &["orders_dlq"]),
        (|s| s.last_dead_letter_ms = Some(NOW - 2 * HOUR), &[]),
        (|s| s.warnings.push("x".to_owned()), &["topic/Orders"]),
    ];
    for (change, expected) in table {
        let findings = explain(&[status(change)]);
        assert_eq!(findings.len(), expected.len(), "{findings:?}");
        for (finding, text) in findings.iter().zip(expected) {
            assert!(finding.to_string().contains(text), "{finding}");
        }
    }
}

#[test]
fn a_long_commit_interval_is_not_lag() {
    let mut status = status(|_| ());
    status.evaluate(NOW + HOUR, 0, HOUR);
    assert_eq!(status.state, State::Running);
    status.evaluate(NOW + 3 * HOUR, 0, HOUR);
    assert_eq!(status.state, State::Lagging);
    assert!(delayed_retention(&[status]).is_some());
}

#[test]
fn an_outage_is_one_finding() {
    let findings = explain(&vec![status(|s| fail(s, HOUR)); 1000]);
    assert_eq!((findings.len(), findings[0].evidence.len()), (1, 11));
    assert!(findings[0].cause.ends_with("1000 Iceberg tables"));
}

#[test]
fn the_reason_for_a_dead_letter_can_be_hidden() {
    let mut status = status(|s| s.last_dead_letter_ms = Some(NOW));
    status.last_dead_letter = Some("hunter2".to_owned());
    assert!(
        explain(std::slice::from_ref(&status))[0]
            .to_string()
            .contains("hunter2")
    );
    status.hide_records();
    assert!(!serde_json::to_string(&status).unwrap().contains("hunter2"));
}

#[test]
fn a_folder_needs_no_secret() {
    let connection = Connection {
        catalog_url: "http://localhost:9404/iceberg".to_owned(),
        is_built_in: true,
        ..Connection::default()
    };
    assert_eq!(
        query(&status(|_| ()), &connection)
            .split_once('\n')
            .unwrap()
            .1,
        "ATTACH IF NOT EXISTS '' AS lake (TYPE iceberg, ENDPOINT 'http://localhost:9404/iceberg', AUTHORIZATION_TYPE 'none');\n\
         SELECT * FROM lake.\"kafka\".\"orders\" LIMIT 10;"
    );
}

#[test]
fn a_query_quotes_names_and_omits_credentials() {
    let mut status = status(|s| s.namespace = "a\"b".to_owned());
    status.location = Some("s3://lake/orders".to_owned());
    let connection = Connection {
        catalog_url: "https://bob:hunter2@catalog.example/api/".to_owned(),
        warehouse: "bob's".to_owned(),
        login: Login::Token,
        s3_endpoint: Some("http://localhost:9000/".to_owned()),
        ..Connection::default()
    };
    assert_eq!(
        query(&status, &connection),
        "CREATE OR REPLACE SECRET lake_files (TYPE s3, KEY_ID '<access key>', SECRET '<secret key>', ENDPOINT 'localhost:9000', USE_SSL false, URL_STYLE 'path');\n\
         ATTACH IF NOT EXISTS 'bob''s' AS lake (TYPE iceberg, ENDPOINT 'https://catalog.example/api', TOKEN '<token>');\n\
         SELECT * FROM lake.\"a\"\"b\".\"orders\" LIMIT 10;"
    );
}

#[test]
fn a_hung_step_shows_in_the_state_and_the_lag() {
    let mut status = status(|s| (s.lag, s.offsets) = (0, [(0, 4)].into()));
    status.on_long_step(NOW, &[(0, 5), (1, 2)].into());
    for (age_ms, state) in [(5000, State::Running), (15_000, State::Lagging)] {
        status.evaluate(NOW + age_ms, 0, 1000);
        assert_eq!((status.state, status.lag), (state, 3));
    }
}

#[test]
fn a_permanent_error_is_reported_at_once() {
    let mut status = status(|s| fail(s, 0));
    status.needs_operator = true;
    assert_eq!(explain(&[status]).len(), 1);
}

#[test]
fn a_kept_table_has_no_lag_and_no_deletion_warning() {
    let mut status = status(|_| ());
    assert!(status.deletion_warning().is_some());
    status.state = State::Kept;
    assert_eq!(
        (status.known_lag(), status.deletion_warning()),
        (None, None)
    );
}

#[test]
fn only_tables_in_a_directory_use_its_space() {
    let statuses = [status(|s| s.size_bytes = 5)];
    assert!(disk_usage(&statuses, 1, "/tables").is_some());
    assert_eq!(disk_usage(&statuses, 1, "/tab"), None);
}
