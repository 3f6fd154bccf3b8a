//! The lifecycle of this member's replica.
//!
//! | From | To | Cause |
//! |---|---|---|
//! | `Closed` | `Opening` | The member is in the Raft configuration, a leader replicates to it, or it recovers |
//! | `Opening` | `Ready` | The replica has caught up with a leader |
//! | `Opening`, `Ready` | The same | Raft restarts on the same log |
//! | `Opening`, `Ready` | `Closed` | Demotion, a new epoch, a full disk, a recovery or shutdown |
//! | Any | `Lost` | The log is missing, damaged or a copy, or the state has diverged |
//! | `Lost` | `Closed` | An empty log is in place for the rebuild, or a recovery starts from the copy |
//! | `Lost` | `Opening` | A replica of a later epoch opens |
//!
//! A recovery and a full disk are not states, because each lasts through several: a recovery closes and opens the replica
//! twice, and a disk is full before the replica has closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::Instant;

use super::ReplicaPhase;
use crate::raft::replica::Replica;

/// A replica that must be rebuilt before it takes part again.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaLoss {
    pub(super) epoch: u64,
    pub(super) reason: String,
    pub(super) since: Instant,
    pub(super) remains: Remains,
}

/// What is left of a lost replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remains {
    /// Nothing that can be used.
    Nothing,
    /// A whole log, which may be an old copy. The cluster can be recovered from it.
    Copy { last_index: u64 },
}

/// The state of the replica. `R` is another type than [`Replica`] only in tests.
pub(crate) enum State<R> {
    /// No replica is open. The files of an earlier one are kept.
    Closed,
    /// The files cannot be trusted, and wait for a rebuild.
    Lost(ReplicaLoss),
    /// Open, but not yet caught up with a leader.
    Opening(Arc<R>),
    /// Open, and following a leader or leading.
    Ready(Arc<R>),
}

impl<R> State<R> {
    /// Returns the replica if it is open.
    pub(super) fn replica(&self) -> Option<&Arc<R>> {
        match self {
            Self::Opening(replica) | Self::Ready(replica) => Some(replica),
            Self::Closed | Self::Lost(_) => None,
        }
    }
}

/// Owns the replica's [`State`], and publishes its changes. Opening and closing need a [`LifecycleGuard`].
pub(crate) struct Lifecycle<R = Replica> {
    state: watch::Sender<State<R>>,
    /// Follows `state`, for the layer above.
    phase: watch::Sender<ReplicaPhase>,
    /// The term in which this member leads. The leader loop sets it, and a restart or close of the replica clears it.
    pub(super) leadership: watch::Sender<Option<u64>>,
    /// Held for the whole of an open, restart or close, including its I/O.
    changing: Mutex<()>,
    is_recovering: AtomicBool,
    lacks_space: AtomicBool,
}

impl<R> Lifecycle<R> {
    /// Returns a lifecycle in the state `Closed`.
    pub(super) fn closed() -> Self {
        Self {
            state: watch::Sender::new(State::Closed),
            phase: watch::Sender::new(ReplicaPhase::None),
            leadership: watch::Sender::new(None),
            changing: Mutex::new(()),
            is_recovering: AtomicBool::new(false),
            lacks_space: AtomicBool::new(false),
        }
    }

    /// Returns the replica if it is open.
    pub(super) fn running(&self) -> Option<Arc<R>> {
        self.state.borrow().replica().cloned()
    }

    /// Returns the loss in the state `Lost`, whatever its epoch.
    pub(super) fn loss(&self) -> Option<ReplicaLoss> {
        match &*self.state.borrow() {
            State::Lost(loss) => Some(loss.clone()),
            _ => None,
        }
    }

    /// Returns whether the replica is open and has yet to catch up.
    pub(super) fn is_opening(&self) -> bool {
        matches!(*self.state.borrow(), State::Opening(_))
    }

    /// Subscribes to the state. The receiver wakes only when a replica is opened, restarted or closed.
    pub(super) fn watch(&self) -> watch::Receiver<State<R>> {
        self.state.subscribe()
    }

    pub(super) fn watch_phase(&self) -> watch::Receiver<ReplicaPhase> {
        self.phase.subscribe()
    }

    /// Moves from `Opening` to `Ready`. Does nothing in other states.
    pub(super) fn mark_ready(&self) {
        self.change_quietly(|state| match state {
            State::Opening(replica) => {
                // The caller has no guard. Publishing under the state's lock keeps this before a concurrent close.
                self.phase.send_replace(ReplicaPhase::Ready);
                Some(State::Ready(Arc::clone(replica)))
            }
            _ => None,
        });
    }

    /// Publishes the term in which `replica` leads, unless it is no longer the open one. The leader loop of a restarted
    /// instance can end after its successor has won an election.
    pub(super) fn set_leadership(&self, replica: &R, term: Option<u64>) {
        // Holding the state's lock keeps this before a concurrent restart or close.
        let state = self.state.borrow();
        if state.replica().is_some_and(|open| std::ptr::eq(&**open, replica)) {
            self.leadership
                .send_if_modified(|current| std::mem::replace(current, term) != term);
        }
    }

    /// Waits until no other task opens, restarts or closes the replica.
    pub(super) async fn lock(&self) -> LifecycleGuard<'_, R> {
        LifecycleGuard {
            lifecycle: self,
            _changing: self.changing.lock().await,
        }
    }

    pub(super) fn is_locked(&self) -> bool {
        self.changing.try_lock().is_err()
    }

    /// Returns whether a recovery has the replica to itself.
    pub(super) fn is_recovering(&self) -> bool {
        self.is_recovering.load(Ordering::Acquire)
    }

    pub(super) fn set_recovering(&self, is_recovering: bool) {
        self.is_recovering.store(is_recovering, Ordering::Release);
    }

    /// Returns whether the replica must close, or stay closed, because the disk is full.
    pub(super) fn lacks_space(&self) -> bool {
        self.lacks_space.load(Ordering::Relaxed)
    }

    pub(super) fn set_lacks_space(&self, lacks_space: bool) {
        self.lacks_space.store(lacks_space, Ordering::Relaxed);
    }

    /// Moves to the state that `next` returns, if any, and wakes no receiver.
    fn change_quietly(&self, next: impl FnOnce(&State<R>) -> Option<State<R>>) {
        self.state.send_if_modified(|state| {
            if let Some(next) = next(state) {
                *state = next;
            }
            false
        });
    }
}

/// The exclusive right to open, restart and close the replica.
pub(crate) struct LifecycleGuard<'a, R = Replica> {
    lifecycle: &'a Lifecycle<R>,
    _changing: MutexGuard<'a, ()>,
}

impl<R> LifecycleGuard<'_, R> {
    /// Moves to `Opening`.
    pub(super) fn open(&self, replica: Arc<R>) {
        self.lifecycle.phase.send_replace(ReplicaPhase::Opening);
        self.lifecycle.state.send_replace(State::Opening(replica));
    }

    /// Replaces the open replica with its restarted instance, keeps the phase, and ends its leadership.
    pub(super) fn restart(&self, restarted: Arc<R>) {
        self.lifecycle.state.send_modify(|state| {
            if let State::Opening(replica) | State::Ready(replica) = state {
                *replica = restarted;
            }
        });
        self.lifecycle.leadership.send_replace(None);
    }

    /// Moves to `Closed`, or to `Lost` with a new or an earlier loss. Returns the replica that was open, which the
    /// caller must shut down.
    #[must_use]
    pub(super) fn close(&self, loss: Option<ReplicaLoss>) -> Option<Arc<R>> {
        let lifecycle = self.lifecycle;
        let next = loss.or_else(|| lifecycle.loss()).map_or(State::Closed, State::Lost);
        let replica = lifecycle.state.send_replace(next).replica().cloned()?;
        lifecycle.phase.send_replace(ReplicaPhase::None);
        lifecycle.leadership.send_replace(None);
        Some(replica)
    }

    /// Moves to `Lost` after a failed attempt to open. An open replica is lost through [`LifecycleGuard::close`].
    pub(super) fn mark_lost(&self, loss: ReplicaLoss) {
        self.lifecycle
            .change_quietly(|state| state.replica().is_none().then_some(State::Lost(loss)));
    }

    /// Moves from `Lost` to `Closed`. Does nothing in other states.
    pub(super) fn clear_loss(&self) {
        self.lifecycle
            .change_quietly(|state| matches!(state, State::Lost(_)).then_some(State::Closed));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn loss(epoch: u64) -> ReplicaLoss {
        ReplicaLoss {
            epoch,
            reason: "the log is missing".to_owned(),
            since: Instant::now(),
            remains: Remains::Nothing,
        }
    }

    /// Returns the open replica, the published phase and the epoch of the loss.
    fn seen(lifecycle: &Lifecycle<u8>) -> (Option<u8>, ReplicaPhase, Option<u64>) {
        let phase = *lifecycle.watch_phase().borrow();
        let lost = lifecycle.loss().map(|loss| loss.epoch);
        (lifecycle.running().map(|replica| *replica), phase, lost)
    }

    #[tokio::test]
    async fn restart_keeps_the_phase_and_close_ends_leadership() {
        let lifecycle = Lifecycle::<u8>::closed();
        let guard = lifecycle.lock().await;
        lifecycle.mark_ready();
        assert_eq!(seen(&lifecycle), (None, ReplicaPhase::None, None));
        guard.open(Arc::new(1));
        guard.restart(Arc::new(2));
        assert_eq!(seen(&lifecycle), (Some(2), ReplicaPhase::Opening, None));
        lifecycle.mark_ready();
        guard.restart(Arc::new(3));
        assert_eq!(seen(&lifecycle), (Some(3), ReplicaPhase::Ready, None));
        assert!(!lifecycle.is_opening());

        lifecycle.leadership.send_replace(Some(7));
        assert_eq!(guard.close(None), Some(Arc::new(3)));
        assert_eq!(seen(&lifecycle), (None, ReplicaPhase::None, None));
        assert_eq!(*lifecycle.leadership.borrow(), None);
    }

    #[tokio::test]
    async fn only_the_open_instance_changes_leadership() {
        let lifecycle = Lifecycle::<u8>::closed();
        let guard = lifecycle.lock().await;
        let (old, new) = (Arc::new(1), Arc::new(2));
        guard.open(Arc::clone(&old));
        lifecycle.set_leadership(&old, Some(2));
        guard.restart(Arc::clone(&new));
        assert_eq!(*lifecycle.leadership.borrow(), None);

        lifecycle.set_leadership(&new, Some(3));
        lifecycle.set_leadership(&old, None);
        assert_eq!(*lifecycle.leadership.borrow(), Some(3));

        assert!(guard.close(None).is_some());
        lifecycle.set_leadership(&new, Some(3));
        assert_eq!(*lifecycle.leadership.borrow(), None);
    }

    #[tokio::test]
    async fn loss_lasts_until_a_rebuild_or_another_replica() {
        let lifecycle = Lifecycle::<u8>::closed();
        let guard = lifecycle.lock().await;
        guard.open(Arc::new(1));
        assert_eq!(guard.close(Some(loss(1))), Some(Arc::new(1)));
        assert_eq!(guard.close(None), None);
        assert_eq!(seen(&lifecycle), (None, ReplicaPhase::None, Some(1)));
        guard.clear_loss();
        assert_eq!(seen(&lifecycle), (None, ReplicaPhase::None, None));

        guard.mark_lost(loss(2));
        assert_eq!(seen(&lifecycle), (None, ReplicaPhase::None, Some(2)));
        guard.open(Arc::new(2));
        guard.mark_lost(loss(2));
        guard.clear_loss();
        assert_eq!(seen(&lifecycle), (Some(2), ReplicaPhase::Opening, None));
    }

    #[tokio::test]
    async fn only_open_restart_and_close_wake_a_receiver() {
        let lifecycle = Lifecycle::<u8>::closed();
        let (guard, mut states) = (lifecycle.lock().await, lifecycle.watch());
        let mut woke = || states.changed().now_or_never().is_some();
        guard.mark_lost(loss(1));
        guard.clear_loss();
        assert!(!woke());
        guard.open(Arc::new(1));
        assert!(woke());
        lifecycle.mark_ready();
        assert!(!woke());
        guard.restart(Arc::new(2));
        assert!(woke());
        assert!(guard.close(None).is_some());
        assert!(woke());
    }

    #[tokio::test]
    async fn guard_is_exclusive() {
        let lifecycle = Lifecycle::<u8>::closed();
        let guard = lifecycle.lock().await;
        assert!(lifecycle.is_locked());
        assert!(lifecycle.lock().now_or_never().is_none());
        drop(guard);
        assert!(!lifecycle.is_locked());
    }
}
