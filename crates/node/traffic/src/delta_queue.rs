//! Queue of configuration changes for the data plane. It keeps a slow or hung gateway from delaying the virtual IPs.

use std::time::Duration;

use engenho_gateway_config::Delta;
use tokio::sync::watch;

/// The longest time that [`DeltaQueue::push`] waits for the data plane.
const PUSH_WAIT: Duration = Duration::from_secs(1);

/// Changes that wait are merged, so the queue holds at most one for each entry.
#[derive(Default)]
pub(crate) struct DeltaQueue(watch::Sender<State>);

#[derive(Default)]
struct State {
    queued: Option<Delta>,
    is_applying: bool,
}

impl DeltaQueue {
    /// Adds a change, and waits until it is applied, for at most [`PUSH_WAIT`].
    pub(crate) async fn push(&self, delta: Delta) {
        self.0.send_modify(|state| match &mut state.queued {
            Some(queued) if !delta.is_complete => queued.changes.extend(delta.changes),
            queued => *queued = Some(delta),
        });
        let _ = tokio::time::timeout(PUSH_WAIT, self.drained()).await;
    }

    /// Waits until all changes are applied.
    pub(crate) async fn drained(&self) {
        self.until(|state| state.queued.is_none() && !state.is_applying).await;
    }

    /// Passes the changes to `apply`, in order. Never returns.
    pub(crate) async fn run<F: Future<Output = ()>>(&self, apply: impl Fn(Delta) -> F) {
        loop {
            self.until(|state| state.queued.is_some()).await;
            let taken = self.0.send_replace(State {
                queued: None,
                is_applying: true,
            });
            apply(taken.queued.unwrap_or_default()).await;
            self.0.send_modify(|state| state.is_applying = false);
        }
    }

    async fn until(&self, condition: fn(&State) -> bool) {
        let _ = self.0.subscribe().wait_for(condition).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::{Instant, sleep};

    use super::*;

    fn delta(is_complete: bool, keys: &[&str]) -> Delta {
        let changes = keys.iter().map(|key| ((*key).into(), None)).collect();
        Delta { is_complete, changes }
    }

    /// Returns the time that pushing `deltas` takes, and the changes that reach a data plane with this latency.
    async fn push_all(deltas: &[Delta], latency: Duration) -> (Duration, Vec<Delta>) {
        let (queue, applied, started) = (DeltaQueue::default(), &RefCell::new(Vec::new()), Instant::now());
        let apply = |delta| async move {
            sleep(latency).await;
            applied.borrow_mut().push(delta);
        };
        let push = async {
            for delta in deltas {
                queue.push(delta.clone()).await;
            }
            let took = started.elapsed();
            queue.drained().await;
            (took, applied.take())
        };
        tokio::select! {
            () = queue.run(apply) => unreachable!(),
            result = push => result,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn push_waits_for_a_healthy_data_plane() {
        let (deltas, latency) = (vec![delta(true, &["a"]), delta(false, &["b"])], PUSH_WAIT / 4);
        assert_eq!(push_all(&deltas, latency).await, (2 * latency, deltas));
    }

    #[tokio::test(start_paused = true)]
    async fn changes_are_merged_while_the_data_plane_hangs() {
        let deltas = [(false, "a"), (false, "b"), (true, "c"), (false, "d")].map(|(all, key)| delta(all, &[key]));
        let merged = vec![delta(false, &["a"]), delta(true, &["c", "d"])];
        assert_eq!(push_all(&deltas, 100 * PUSH_WAIT).await, (4 * PUSH_WAIT, merged));
    }
}
