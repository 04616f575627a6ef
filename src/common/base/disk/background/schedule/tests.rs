//! Simulates a disk that serves one request at a time, with a producer and background jobs.

use super::*;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const FULL_STEP_BYTES: u64 = 16 << 20;
const JOBS: [Work; 4] = [Work::Upload, Work::Compaction, Work::Move, Work::Deletion];
/// The microseconds per request and the MB/s of a local SSD, a network volume and a hard disk.
const DISKS: [(u64, u64); 3] = [(200, 1000), (1000, 250), (8000, 150)];

#[derive(Debug, Default)]
struct Outcome {
    longest_flush: Duration,
    produced_bytes: u64,
    job_bytes: Vec<u64>,
}

/// `producer` has the bytes of each flush, and the pause after it.
fn simulate(
    (latency, rate): (u64, u64),
    producer: Option<(u64, Duration)>,
    jobs: &[Work],
) -> Outcome {
    let (mut schedule, mut outcome) = (Schedule::default(), Outcome::default());
    let mut busy_until = Duration::ZERO;
    let mut submit = |now: Duration, bytes: u64| {
        busy_until = busy_until.max(now) + Duration::from_micros(latency + bytes / rate);
        busy_until
    };
    let (mut flush, mut next_flush) = (None::<(Flush, Duration)>, Duration::ZERO);
    let mut steps = vec![None::<(u64, Duration)>; jobs.len()];
    outcome.job_bytes = vec![0; jobs.len()];
    jobs.iter()
        .for_each(|work| schedule.on_step_queued(*work, Duration::ZERO));
    let tick = Duration::from_micros(latency / 4);
    for now in (0..6000).map(|ticks| ticks * tick) {
        if let Some((bytes, pause)) = producer {
            if let Some((flush, _)) = flush.take_if(|(_, ends)| *ends <= now) {
                schedule.on_flush_ended(flush, now);
                schedule.on_written(bytes);
                outcome.longest_flush = outcome.longest_flush.max(now - flush.started);
                outcome.produced_bytes += bytes;
                next_flush = now + pause;
            }
            if flush.is_none() && now >= next_flush {
                flush = Some((schedule.on_flush_started(now), submit(now, bytes)));
            }
        }
        for ((work, step), total) in jobs.iter().zip(&mut steps).zip(&mut outcome.job_bytes) {
            if let Some((bytes, _)) = step.take_if(|(_, ends)| *ends <= now) {
                schedule.on_step_ended(*work, bytes, now);
                schedule.on_step_queued(*work, now);
                *total += bytes;
            }
            if step.is_none()
                && let Decision::Start(max_bytes) = schedule.decide(*work, now)
            {
                let bytes = max_bytes.unwrap_or(FULL_STEP_BYTES);
                *step = Some((bytes, submit(now, bytes)));
            }
        }
    }
    outcome
}

#[test]
fn flushes_of_a_light_producer_stay_short_and_every_job_advances() {
    for disk in DISKS {
        for pause in [Duration::ZERO, MS, 50 * MS] {
            let producer = Some((1024, pause));
            let (usual, beside) = (
                simulate(disk, producer, &[]),
                simulate(disk, producer, &JOBS),
            );
            assert!(
                beside.longest_flush <= 4 * usual.longest_flush,
                "{disk:?} {pause:?} {beside:?}"
            );
            let alone: u64 = simulate(disk, None, &JOBS).job_bytes.iter().sum();
            let share = alone / JOBS.len() as u64;
            assert!(
                beside.job_bytes.iter().all(|bytes| *bytes >= share / 10),
                "{disk:?} {pause:?} {beside:?}"
            );
        }
    }
}

#[test]
fn every_job_outruns_a_producer_that_saturates_the_disk() {
    for disk in DISKS {
        for bytes in [64 << 10, 1 << 20, 4 << 20] {
            let outcome = simulate(disk, Some((bytes, Duration::ZERO)), &JOBS);
            let is_faster = |bytes: &u64| *bytes > outcome.produced_bytes;
            assert!(
                outcome.job_bytes.iter().all(is_faster),
                "{disk:?} {bytes} {outcome:?}"
            );
        }
    }
}

#[test]
fn reads_keep_their_minimum_rate_on_a_slow_disk() {
    let outcome = simulate((8000, 80), Some((1024, Duration::ZERO)), &[Work::Read]);
    // The simulation of this disk lasts 12 s.
    let due = 12_000_000 * MIN_AWAITED_BYTES_PER_MICROSECOND;
    assert!(
        outcome.job_bytes[0] + 2 * BEHIND_BYTES >= due,
        "{outcome:?}"
    );
}

#[test]
fn awaited_work_gets_most_of_a_disk_beside_a_light_producer() {
    for disk in DISKS {
        for work in [Work::Read, Work::Copy] {
            let producer = Some((1024, 10 * Duration::from_micros(disk.0)));
            let usual = simulate(disk, producer, &[]).longest_flush;
            let beside = simulate(disk, producer, &[work]);
            let resting = simulate(disk, producer, &[Work::Compaction]);
            assert!(
                beside.longest_flush <= 4 * usual + AWAITED_STEP,
                "{disk:?} {beside:?}"
            );
            assert!(
                2 * beside.job_bytes[0] >= 3 * resting.job_bytes[0],
                "{disk:?} {beside:?} {resting:?}"
            );
        }
    }
}

#[test]
fn reads_precede_other_work_without_starving_it() {
    let jobs = [Work::Read, Work::Copy, Work::Compaction];
    let bytes = simulate(DISKS[0], Some((1024, MS)), &jobs).job_bytes;
    assert!(bytes[0] > bytes[1] + bytes[2], "{bytes:?}");
    assert!(bytes[1] > 0 && bytes[2] > 0, "{bytes:?}");
}

#[test]
fn awaited_work_rests_after_it_has_stalled_a_flush() {
    for (flush_time, rests) in [(MS, false), (50 * MS, true)] {
        let mut schedule = Schedule::default();
        let flush = schedule.on_flush_started(Duration::ZERO);
        schedule.on_flush_ended(flush, MS);
        schedule.on_step_queued(Work::Copy, MS);
        assert!(matches!(
            schedule.decide(Work::Copy, MS),
            Decision::Start(_)
        ));
        let (flush, now) = (schedule.on_flush_started(MS), MS + flush_time);
        schedule.on_flush_ended(flush, now);
        schedule.on_step_ended(Work::Copy, MIN_STEP_BYTES, now);
        schedule.on_step_queued(Work::Copy, now);
        let decision = schedule.decide(Work::Copy, now);
        assert_eq!(matches!(decision, Decision::WaitUntil(_)), rests);
    }
}

#[test]
fn a_copy_stops_yielding_when_its_leader_outruns_it() {
    let mut schedule = Schedule::default();
    schedule.on_flush_started(Duration::ZERO);
    assert!(schedule.must_yield(Work::Copy, MS));
    schedule.on_backlog_grown(Work::Copy, BEHIND_BYTES);
    assert!(!schedule.must_yield(Work::Copy, MS));
}

#[test]
fn steps_are_unlimited_without_a_recent_flush() {
    let mut schedule = Schedule::default();
    let flush = schedule.on_flush_started(Duration::ZERO);
    schedule.on_flush_ended(flush, MS);
    for work in JOBS.repeat(8) {
        schedule.on_step_queued(work, SECOND);
        assert_eq!(schedule.decide(work, SECOND), Decision::Start(None));
    }
}

#[test]
fn a_step_starts_even_if_a_flush_and_other_steps_hang() {
    let (mut schedule, mut now) = (Schedule::default(), Duration::ZERO);
    schedule.on_flush_started(now);
    for work in [Work::Scrub, Work::Read, Work::FirstFlush] {
        schedule.on_step_queued(work, now);
        let deadline = now + schedule.max_wait(work);
        assert_eq!(schedule.decide(work, now), Decision::WaitUntil(deadline));
        now = deadline;
        assert_eq!(
            schedule.decide(work, now),
            Decision::Start(Some(MIN_STEP_BYTES))
        );
    }
}

#[test]
fn a_long_burst_of_first_flushes_stops_yielding() {
    let (mut schedule, work) = (Schedule::default(), Work::FirstFlush);
    schedule.on_flush_started(Duration::ZERO);
    for now in [SECOND, 60 * SECOND] {
        schedule.on_step_queued(work, now);
        assert!(matches!(schedule.decide(work, now), Decision::WaitUntil(_)));
        assert_eq!(
            schedule.decide(work, now + MAX_BURST),
            Decision::Start(None)
        );
        schedule.on_step_ended(work, 0, now + MAX_BURST);
    }
}
