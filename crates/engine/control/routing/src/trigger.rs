//! Triggers of the singleton controllers, and the channels between them.

use engenho_controller_runtime::{Cache, Kind};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Wakes a singleton controller.
#[derive(Clone, Default)]
pub(crate) struct Trigger(pub watch::Sender<u64>);

impl Trigger {
    pub(crate) fn fire(&self) {
        self.0.send_modify(|count| *count += 1);
    }

    /// Fires when an object changes whose old or new state is relevant.
    pub(crate) fn on<T: Kind>(&self, cache: &Cache, is_relevant: impl Fn(&T, &Cache) -> bool + Send + Sync + 'static) {
        let trigger = self.clone();
        cache.subscribe::<T>(move |change, cache| {
            if change.states().any(|object| is_relevant(object, cache)) {
                trigger.fire();
            }
        });
    }

    /// Fires at each change of either channel, until `stop`.
    pub(crate) async fn follow<A, B>(
        self,
        mut one: watch::Receiver<A>,
        mut other: watch::Receiver<B>,
        stop: CancellationToken,
    ) {
        loop {
            tokio::select! {
                Ok(()) = one.changed() => self.fire(),
                Ok(()) = other.changed() => self.fire(),
                () = stop.cancelled() => return,
            }
        }
    }
}

/// Sets the value of a channel, and notifies its receivers only if the value differs.
pub(crate) fn publish<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    channel.send_if_modified(|current| {
        let differs = *current != value;
        *current = value;
        differs
    });
}
