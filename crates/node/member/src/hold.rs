//! The hold that an import puts on the leader's controllers.

use std::time::Duration;

use engenho_apiserver::ApiServer;
use engenho_apiserver::import::HOLD_KEY;
use engenho_store::KeyRange;

/// Delay before a failed watch starts again.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns whether the local replica has the hold.
pub(crate) fn is_held(api: &ApiServer) -> bool {
    api.storage().revision_of(HOLD_KEY).is_some()
}

/// Completes once [`is_held`] differs from `was_held`.
pub(crate) async fn changed_from(api: &ApiServer, was_held: bool) {
    let store = &api.storage().client().store;
    loop {
        let watch = store.watch(KeyRange::key(HOLD_KEY), store.revision());
        if is_held(api) != was_held {
            return;
        }
        if async { watch?.next().await }.await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    }
}
