//! Tables with fast, slow and hung stores compete for one permit, in virtual time.

use tokio::time::{Instant, sleep};

use super::*;

fn table(isolation: &Isolation, number: u128) -> Arc<Admission> {
    isolation.of(TopicId(uuid::Uuid::from_u128(number)))
}

/// Returns whether a step with one request succeeded.
async fn step(table: &Arc<Admission>, latency_seconds: u64) -> bool {
    let _step = table.step(Some(1)).await;
    let started = Instant::now();
    let _permit = table.permit(0).await;
    let request = Box::pin(async move {
        sleep(Duration::from_secs(latency_seconds)).await;
        Ok(())
    });
    let is_ok = table.watch("file", 0, request).await.is_ok();
    table.on_finished(!is_ok, started.elapsed());
    is_ok
}

async fn retry(table: Arc<Admission>, latency_seconds: u64) {
    while !step(&table, latency_seconds).await {
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_hung_table_delays_a_healthy_one_only_once() {
    let isolation = Isolation::new(1);
    for number in 1..=5 {
        tokio::spawn(retry(table(&isolation, number), 300));
    }
    let mut delay = Duration::ZERO;
    for _ in 0..50 {
        sleep(Duration::from_secs(10)).await;
        let started = Instant::now();
        assert!(step(&table(&isolation, 0), 0).await);
        delay += started.elapsed();
    }
    assert!(delay <= 5 * OVERDUE_AFTER, "{delay:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_tables_make_progress_and_return_to_the_first_lane() {
    let isolation = Isolation::new(1);
    assert!(step(&table(&isolation, 0), 100).await, "no table waits");
    let all = (0..9).map(|number| retry(table(&isolation, number), 10));
    let all = futures_util::future::join_all(all);
    timeout(Duration::from_secs(200), all).await.unwrap();
    let first = table(&isolation, 0);
    assert_ne!(first.state.lock().lane, 0);
    assert!(step(&first, 0).await);
    assert_eq!(first.state.lock().lane, 0);
}
