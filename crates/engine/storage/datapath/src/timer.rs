//! The one thread that keeps the deadlines of all volumes. It never waits for a disk or a peer.

use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

use crate::volume::Volume;

#[derive(Default)]
struct State {
    volumes: Vec<Weak<Volume>>,
    wake_at: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Timer {
    state: Mutex<State>,
    changed: Condvar,
}

impl Timer {
    pub(crate) fn add(&self, volume: &Arc<Volume>) {
        self.state.lock().volumes.push(Arc::downgrade(volume));
        self.wake_by(Instant::now());
    }

    /// Has the thread look at the volumes no later than `at`.
    pub(crate) fn wake_by(&self, at: Instant) {
        let mut state = self.state.lock();
        if state.wake_at.is_none_or(|planned| at < planned) {
            state.wake_at = Some(at);
            self.changed.notify_one();
        }
    }

    /// Never returns.
    pub(crate) fn run(&self) {
        loop {
            let volumes = self.await_deadline();
            if let Some(next) = volumes.iter().filter_map(Volume::tick_if_due).min() {
                self.wake_by(next);
            }
        }
    }

    fn await_deadline(&self) -> Vec<Arc<Volume>> {
        let mut state = self.state.lock();
        loop {
            match state.wake_at {
                Some(at) if at <= Instant::now() => break,
                Some(at) => _ = self.changed.wait_until(&mut state, at),
                None => self.changed.wait(&mut state),
            }
        }
        state.wake_at = None;
        state.volumes.retain(|volume| volume.strong_count() > 0);
        state.volumes.iter().filter_map(Weak::upgrade).collect()
    }
}
