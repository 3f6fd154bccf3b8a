use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

use super::*;

fn recorder() -> (FailureHandler, Arc<Mutex<Vec<&'static str>>>) {
    let failed = Arc::new(Mutex::new(Vec::new()));
    let names = Arc::clone(&failed);
    (Arc::new(move |name| names.lock().push(name)), failed)
}

fn panics(name: &str) -> u64 {
    let counts = panic_counts();
    counts.iter().find(|(of, _)| *of == name).map_or(0, |(_, count)| *count)
}

async fn fail() {
    panic!("the task failed");
}

/// Returns a task whose first `failures` runs panic after `run_time`, and the number of its runs.
fn flaky(name: &'static str, stop: CancellationToken, failures: u32, run_time: Duration) -> (Task<()>, Arc<AtomicU32>) {
    let runs = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&runs);
    let task = restarting(name, stop, move || {
        let run = counter.fetch_add(1, Ordering::Relaxed);
        async move {
            tokio::time::sleep(run_time).await;
            assert!(run >= failures, "the run failed");
        }
    });
    (task, runs)
}

/// The only test that sets the process's handler.
#[tokio::test]
async fn process_handler_gets_only_critical_failures_without_a_handler_of_their_own() {
    let ((process, failed), (own, failed_own)) = (recorder(), recorder());
    set_failure_handler(process);
    assert!(isolated("connection", fail()).spawn().await.unwrap_err().is_panic());
    assert!(critical("syncer", fail()).spawn().await.unwrap_err().is_panic());
    assert_eq!(critical("finished", async { 7 }).spawn().await.unwrap(), 7);
    critical("raft", fail()).reporting_to(own).spawn().await.unwrap_err();
    let aborted = critical("aborted", std::future::pending::<()>()).spawn();
    aborted.abort();
    assert!(aborted.await.unwrap_err().is_cancelled());
    for thread in [Thread::isolated("job"), Thread::critical("writer")] {
        let thread = thread.spawn(|| assert_eq!(std::thread::current().name(), None));
        thread.unwrap().join().unwrap_err();
    }
    assert_eq!(*failed.lock(), ["syncer", "writer"]);
    assert_eq!(*failed_own.lock(), ["raft"]);
    assert_eq!(["connection", "syncer", "job", "finished"].map(panics), [1, 1, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn restarting_task_starts_again_after_a_backoff() {
    let (task, runs) = flaky("informer", CancellationToken::new(), 3, Duration::ZERO);
    let started = Instant::now();
    task.spawn().await.unwrap();
    assert_eq!(started.elapsed(), Duration::from_millis(100 + 200 + 400));
    assert_eq!((runs.load(Ordering::Relaxed), panics("informer")), (4, 3));
}

#[tokio::test(start_paused = true)]
async fn restarting_task_that_keeps_failing_is_critical() {
    let (handler, failed) = recorder();
    let (task, runs) = flaky("crash loop", CancellationToken::new(), u32::MAX, Duration::ZERO);
    task.reporting_to(handler).spawn().await.unwrap_err();
    assert_eq!(*failed.lock(), ["crash loop"]);
    assert_eq!((runs.load(Ordering::Relaxed), panics("crash loop")), (11, 11));
}

#[tokio::test(start_paused = true)]
async fn rare_panics_of_a_restarting_task_do_not_add_up() {
    let (task, runs) = flaky("rare", CancellationToken::new(), 30, STABLE_RUN);
    task.spawn().await.unwrap();
    assert_eq!(runs.load(Ordering::Relaxed), 31);
}

#[tokio::test(start_paused = true)]
async fn stopped_task_is_not_restarted() {
    let stop = CancellationToken::new();
    stop.cancel();
    let (task, runs) = flaky("stopped", stop, u32::MAX, Duration::ZERO);
    task.spawn().await.unwrap();
    assert_eq!(runs.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn restarting_until_drops_the_run_at_the_stop() {
    let stop = CancellationToken::new();
    let mut task = restarting_until("endless", stop.clone(), std::future::pending).spawn();
    tokio::time::timeout(STABLE_RUN, &mut task).await.unwrap_err();
    stop.cancel();
    tokio::time::timeout(STABLE_RUN, task).await.unwrap().unwrap();
}
