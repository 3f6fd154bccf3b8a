//! Crash tests: a power loss, an I/O error or a full disk at every operation of a workload.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use proptest::prelude::*;
use revoada_log::{Log, LogOptions, Poisoned};

use crate::it::model::{Call, Model, calls};
use crate::it::util::{all, dir, done, entry, inline, sync, threaded, wait};
use revoada_log::testing::{Fault, FaultDisk};

const SEEDS: std::ops::Range<u64> = 0..7;
/// The state slot that scripts write non-durably.
const LAZY: u8 = 3;

fn script() -> Vec<Call> {
    let append = |count, len, salt| Call::Append { count, len, salt };
    let state = |slot, durable| Call::State { slot, len: 40, durable };
    vec![
        state(0, true),
        append(1, 30, 0),
        append(3, 300, 1),
        state(LAZY, false),
        append(2, 700, 2),
        state(1, true),
        Call::Truncate { back: 2 },
        append(2, 500, 3),
        append(1, 3000, 4),
        Call::Purge { ahead: 2 },
        append(4, 200, 5),
        state(0, true),
        append(1, 900, 6),
        append(1, 900, 7),
        Call::Purge { ahead: 5 },
        Call::Reopen,
        append(2, 900, 8),
        Call::TruncateAll,
        append(2, 100, 9),
        Call::Purge { ahead: 20 },
        append(1, 100, 10),
    ]
}

/// Returns the model after each prefix of the calls. Non-durable state is excluded.
fn history(calls: &[Call]) -> Vec<Model> {
    let mut model = Model::default();
    let mut history = vec![model.clone()];
    for call in calls {
        model.apply(call);
        history.push(durable(model.clone()));
    }
    history
}

fn durable(mut model: Model) -> Model {
    model.states.remove(&LAZY);
    model
}

/// Runs a script until it fails. Returns the number of calls made and the number that completed with `Ok`.
fn run(disk: &FaultDisk, calls: &[Call]) -> (usize, usize) {
    let Ok(mut log) = Log::open(disk.arc(), dir(), inline()) else {
        return (0, 0);
    };
    let mut model = Model::default();
    for (at, call) in calls.iter().enumerate() {
        match model.apply(call) {
            Some(make) => {
                if sync(|done| make(&log, done)).is_err() {
                    return (at + 1, at);
                }
            }
            None => {
                let _ = log.close();
                match Log::open(disk.arc(), dir(), inline()) {
                    Ok(reopened) => log = reopened,
                    Err(_) => return (at + 1, at),
                }
            }
        }
    }
    drop(log);
    (calls.len(), calls.len())
}

/// Asserts that the recovered log matches a prefix of the calls that includes all acknowledged ones.
fn check(found: &Log, history: &[Model], acked: usize, made: usize, context: &str) {
    let found = durable(Model::of(found));
    let fits = history[acked..=made].contains(&found);
    assert!(
        fits,
        "{context}: acknowledged {acked} of {made} calls, found {found:?}, wanted {:?}",
        history[acked]
    );
}

fn reopen(disk: &FaultDisk, context: &str) -> Log {
    Log::open(disk.arc(), dir(), inline()).unwrap_or_else(|error| panic!("{context}: {error}"))
}

#[test]
fn acknowledged_writes_survive_any_power_loss() {
    let calls = script();
    let history = history(&calls);
    let whole = FaultDisk::new();
    assert_eq!(run(&whole, &calls), (calls.len(), calls.len()));
    for at in 0..whole.ops() {
        let disk = FaultDisk::new();
        disk.set_fault(at, Fault::PowerCut);
        let (made, acked) = run(&disk, &calls);
        for seed in SEEDS {
            let context = format!("power cut at operation {at}, seed {seed}");
            let after = disk.after_power_cut(seed);
            let log = reopen(&after, &context);
            check(&log, &history, acked, made, &context);
            // The recovered log accepts writes, and they survive another power loss.
            let next = log
                .last_index()
                .or(log.purged().map(|(index, _)| index))
                .map_or(0, |index| index + 1);
            sync(|done| log.append(vec![entry(next, 77, 50)], done)).unwrap();
            let again = reopen(&after.after_power_cut(seed), &context);
            assert_eq!(again.recovered().cut_bytes, 0, "{context}: cut twice");
            assert_eq!(all(&again).last(), Some(&entry(next, 77, 50)), "{context}");
            assert_eq!(all(&again), all(&log), "{context}");
        }
    }
}

#[test]
fn acknowledged_writes_survive_power_loss_during_recovery() {
    let calls = script();
    let history = history(&calls);
    let whole = FaultDisk::new();
    run(&whole, &calls);
    for at in (0..whole.ops()).step_by(3) {
        let disk = FaultDisk::new();
        disk.set_fault(at, Fault::PowerCut);
        let (made, acked) = run(&disk, &calls);
        for (seed, second) in SEEDS.zip(0..) {
            for seed2 in SEEDS {
                let context = format!("power cuts at operations {at} and {second} of recovery, seeds {seed}, {seed2}");
                let recovering = disk.after_power_cut(seed);
                recovering.set_fault(second, Fault::PowerCut);
                drop(Log::open(recovering.arc(), dir(), inline()));
                let log = reopen(&recovering.after_power_cut(seed2), &context);
                check(&log, &history, acked, made, &context);
            }
        }
    }
}

#[test]
fn acknowledged_writes_survive_any_io_error() {
    let calls = script();
    let history = history(&calls);
    let whole = FaultDisk::new();
    run(&whole, &calls);
    for fault in [Fault::Eio, Fault::NoSpace] {
        for at in 0..whole.ops() {
            let disk = FaultDisk::new();
            disk.set_fault(at, fault);
            let (made, acked) = run(&disk, &calls);
            disk.clear_fault();
            // Data that is visible after reopening without a power loss must survive a later one. That includes pages
            // that a failed fsync left clean in the cache.
            let context = format!("{fault:?} from operation {at}");
            let log = reopen(&disk, &context);
            check(&log, &history, acked, made, &context);
            let shown = durable(Model::of(&log));
            for seed in SEEDS {
                let after = reopen(&disk.after_power_cut(seed), &context);
                assert_eq!(durable(Model::of(&after)), shown, "{context}, seed {seed}");
            }
            // Writes acknowledged from here on must survive too, even in a segment whose name was not yet durable.
            sync(|done| log.put_state(0, Bytes::from_static(b"later"), true, done)).unwrap();
            for seed in SEEDS {
                let after = reopen(&disk.after_power_cut(seed), &context);
                assert_eq!(after.state(0).as_deref(), Some(&b"later"[..]), "{context}, seed {seed}");
            }
        }
    }
}

#[test]
fn write_to_full_disk_waits_for_space_or_close() {
    for is_freed in [true, false] {
        let disk = FaultDisk::new();
        let log = Log::open(disk.arc(), dir(), threaded()).unwrap();
        log.wait_for_space(true);
        sync(|done| log.append(vec![entry(0, 0, 100)], done)).unwrap();
        disk.set_fault(0, Fault::NoSpace);
        let (report, reported) = std::sync::mpsc::channel();
        log.append(
            vec![entry(1, 0, 4000)],
            Box::new(move |result| report.send(result).unwrap()),
        );
        let started = std::time::Instant::now();
        while !log.is_full() {
            assert!(started.elapsed().as_secs() < 60, "the log never reported a full disk");
            assert!(reported.try_recv().is_err(), "the append must wait");
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        assert_eq!(all(&log)[0], entry(0, 0, 100));
        if is_freed {
            disk.clear_fault();
            reported.recv().unwrap().unwrap();
            assert!(!log.is_full());
            log.close().unwrap();
        } else {
            assert_eq!(log.close().unwrap_err().kind(), io::ErrorKind::StorageFull);
            assert!(reported.recv().unwrap().is_err());
            disk.clear_fault();
        }
        let log = Log::open(disk.arc(), dir(), inline()).unwrap();
        assert_eq!(all(&log).len(), 1 + usize::from(is_freed));
    }
}

#[test]
fn the_first_error_poisons_the_log() {
    for (fault, kind) in [
        (Fault::Eio, io::Error::from_raw_os_error(5).kind()),
        (Fault::NoSpace, io::ErrorKind::StorageFull),
    ] {
        for options in [inline(), threaded()] {
            let disk = FaultDisk::new();
            let log = Log::open(disk.arc(), dir(), options).unwrap();
            sync(|done| log.append(vec![entry(0, 0, 100)], done)).unwrap();
            disk.set_fault(0, fault);
            // Larger than the rest of the segment, so that a new one must be allocated.
            let first = sync(|done| log.append(vec![entry(1, 0, 4000)], done)).unwrap_err();
            assert_eq!(first.kind(), kind);
            let poisoned = first
                .get_ref()
                .and_then(|e| e.downcast_ref::<Poisoned>())
                .expect("the inner error is Poisoned");
            assert!(poisoned.path.starts_with(dir()));
            disk.clear_fault();
            for result in [
                sync(|done| log.append(vec![entry(2, 0, 1)], done)),
                sync(|done| log.truncate_after(None, done)),
                sync(|done| log.purge_to(0, Bytes::new(), done)),
                sync(|done| log.put_state(0, Bytes::new(), false, done)),
                log.read(0..1, 10).map(|_| ()),
            ] {
                assert_eq!(result.unwrap_err().to_string(), first.to_string());
            }
            let ops = disk.ops();
            assert_eq!(log.close().unwrap_err().to_string(), first.to_string());
            assert_eq!(disk.ops(), ops, "a poisoned log writes nothing");
            let log = Log::open(disk.arc(), dir(), inline()).unwrap();
            assert_eq!(all(&log), [entry(0, 0, 100)]);
        }
    }
}

#[test]
fn failed_fsync_fails_its_batch_and_all_queued_writes() {
    let disk = FaultDisk::new();
    let log = Log::open(disk.arc(), dir(), threaded()).unwrap();
    disk.stall(true);
    let mut waiting = Vec::new();
    for index in 0..10 {
        let (done, receive) = done();
        log.append(vec![entry(index, 0, 10)], done);
        waiting.push(receive);
        if index == 0 {
            disk.wait_for_stall();
        }
    }
    disk.set_fault(0, Fault::Eio);
    disk.stall(false);
    for receive in waiting {
        assert!(wait(receive).is_err());
    }
}

#[test]
fn torn_batch_is_kept_or_dropped_atomically() {
    for seed in 0..40 {
        let disk = FaultDisk::new();
        let log = Log::open(
            disk.arc(),
            dir(),
            LogOptions {
                segment_bytes: 64 << 10,
                ..threaded()
            },
        )
        .unwrap();
        sync(|done| log.append(vec![entry(0, 0, 10)], done)).unwrap();
        disk.stall(true);
        let acked = Arc::new(Mutex::new(0));
        for index in 1..=20 {
            let acked = acked.clone();
            log.append(
                vec![entry(index, 0, 200)],
                Box::new(move |result| {
                    if result.is_ok() {
                        *acked.lock().unwrap() = index;
                    }
                }),
            );
            if index == 1 {
                disk.wait_for_stall();
            }
        }
        // The power fails during the current fsync, the next write, or the fsync after it.
        disk.set_fault(disk.ops() + seed % 3, Fault::PowerCut);
        disk.stall(false);
        let _ = log.close();
        let acked = *acked.lock().unwrap();
        let log = reopen(&disk.after_power_cut(seed), &format!("seed {seed}"));
        let last = log.last_index().unwrap();
        assert!(
            last >= acked && [0, 1, 20].contains(&last),
            "seed {seed}: last {last}, acknowledged {acked}"
        );
        assert_eq!(
            all(&log).last(),
            Some(&entry(last, 0, if last == 0 { 10 } else { 200 }))
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_calls_survive_random_power_cuts(calls in calls(), at in any::<prop::sample::Index>(), seed in 2..u64::MAX) {
        // The strategy writes any slot non-durably. Compare only the slots that are written durably.
        let calls: Vec<Call> = calls
            .into_iter()
            .map(|call| match call {
                Call::State { slot, len, durable } => {
                    Call::State { slot: if durable { slot % LAZY } else { LAZY }, len, durable }
                }
                other => other,
            })
            .collect();
        let whole = FaultDisk::new();
        run(&whole, &calls);
        let disk = FaultDisk::new();
        disk.set_fault(at.index(whole.ops() as usize) as u64, Fault::PowerCut);
        let (made, acked) = run(&disk, &calls);
        let log = reopen(&disk.after_power_cut(seed), "random");
        check(&log, &history(&calls), acked, made, "random");
    }
}
