//! Sources, pace and status of a singleton reconciler.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use engenho_control::runtime::{ControlError, Followed, Key, Reconciler, Requeue, Watches};
use engenho_store::KeyRange;
use k8s_openapi::api::core::v1::ConfigMap;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::it::world::{Term, World, put};

const SECOND: Duration = Duration::from_secs(1);

/// Records the start of each reconcile, and returns scripted results.
#[derive(Default)]
struct Script {
    starts: Mutex<Vec<Instant>>,
    results: Mutex<VecDeque<Result<Requeue, ControlError>>>,
    duration: Duration,
    followed: Followed,
    signal: watch::Sender<u64>,
}

impl Script {
    fn returning(results: impl IntoIterator<Item = Result<Requeue, ControlError>>) -> Arc<Self> {
        Arc::new(Self {
            results: Mutex::new(results.into_iter().collect()),
            ..Self::default()
        })
    }

    fn start(self: &Arc<Self>, world: &World) -> Term {
        world.run(1, |manager| manager.add_reconciler(Scripted(self.clone())))
    }

    async fn run(&self) -> Result<Requeue, ControlError> {
        self.starts.lock().push(Instant::now());
        sleep(self.duration).await;
        self.results.lock().pop_front().unwrap_or(Ok(Requeue::OnChange))
    }

    /// Returns the number of reconciles after `wait` has passed.
    async fn runs_after(&self, wait: Duration) -> usize {
        sleep(wait).await;
        self.starts.lock().len()
    }

    /// Returns the intervals between reconciles in tenths of a second, which hides the debounce.
    fn intervals(&self) -> Vec<u128> {
        let starts = self.starts.lock();
        Vec::from_iter(starts.windows(2).map(|pair| (pair[1] - pair[0]).as_millis() / 100))
    }
}

struct Scripted(Arc<Script>);

impl Reconciler for Scripted {
    const NAME: &'static str = "scripted";

    fn watch(self: Arc<Self>, on: &Watches) {
        let singleton = on.singleton().prefix("/fixed/").key("/one").kind::<ConfigMap>();
        singleton.follows(&self.0.followed).signal(self.0.signal.subscribe());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        self.0.followed.set(vec![KeyRange::prefix("/followed/")]);
        self.0.run().await
    }
}

fn failure() -> ControlError {
    ControlError::Other { what: "no".into() }
}

#[tokio::test(start_paused = true)]
async fn singleton_runs_once_for_each_source_and_resyncs() {
    let world = World::new(Vec::new());
    let script = Script::returning([]);
    let term = script.start(&world);
    assert_eq!(script.runs_after(SECOND).await, 1);
    let map = r#"{"metadata":{"name":"m","namespace":"n"}}"#;
    for (key, runs) in [
        ("/fixed/a", 2),
        ("/one", 3),
        ("/one-more", 3),
        ("/followed/a", 4),
        ("/registry/core/configmaps/n/m", 5),
    ] {
        put(&world, key, map).await;
        assert_eq!(script.runs_after(SECOND).await, runs, "{key}");
    }
    for _ in 0..3 {
        script.signal.send_modify(|count| *count += 1);
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(script.runs_after(SECOND).await, 6, "a burst is one reconcile");
    assert_eq!(script.runs_after(598 * SECOND).await, 6);
    assert_eq!(script.runs_after(2 * SECOND).await, 7);
    assert_eq!(term.health("scripted").queue, None);
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_reconcile_is_not_cancelled_and_misses_no_change() {
    let world = World::new(Vec::new());
    let script = Arc::new(Script {
        duration: 200 * SECOND,
        ..Script::default()
    });
    let term = script.start(&world);
    sleep(SECOND).await;
    put(&world, "/followed/a", "x").await;
    assert_eq!(script.runs_after(450 * SECOND).await, 2);
    let health = term.health("scripted");
    assert_eq!((health.succeeded, health.last_error), (2, None));
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn singleton_backs_off_up_to_five_seconds_and_stops_when_done() {
    let world = World::new(Vec::new());
    let failures = (0..8).map(|_| Err(failure()));
    let script = Script::returning(failures.chain([Ok(Requeue::After(3 * SECOND)), Ok(Requeue::Done)]));
    let term = script.start(&world);
    sleep(60 * SECOND).await;
    put(&world, "/one", "x").await;
    sleep(1000 * SECOND).await;
    assert_eq!(script.intervals(), [1, 2, 4, 8, 16, 32, 50, 50, 30]);
    assert_eq!(term.health("scripted").last_error.unwrap().text, "no");
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn changes_shorten_only_the_backoff_of_a_partial_failure() {
    for (is_partial, expected) in [(true, [1, 2, 4, 4, 4]), (false, [1, 2, 4, 8, 16])] {
        let world = World::new(Vec::new());
        let script = Script::returning(
            (0..6).map(|_| match ControlError::partial("things", 2, vec![failure()]) {
                Some(partial) if is_partial => Err(partial),
                _ => Err(failure()),
            }),
        );
        let term = script.start(&world);
        while script.runs_after(Duration::from_millis(20)).await < 6 {
            script.signal.send_modify(|count| *count += 1);
        }
        assert_eq!(script.intervals()[..5], expected);
        term.stop().await;
    }
}
