//! Reference-counted single-object watches of ConfigMaps, Secrets, CSIDrivers and PersistentVolumes, like upstream's
//! watch-based manager.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engenho_client::{Api, Client, Selector, Watch, WatchEvent};
use foundation::task;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, Secret};
use k8s_openapi::api::storage::v1::CSIDriver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::VolumeError;

/// Time to wait for an object's initial sync before failing with a retryable error.
pub(crate) const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// A resource type that can be watched.
pub(crate) trait Kind: engenho_client::Kind {
    /// Resource name for error messages.
    const NAME: &'static str;

    /// Returns whether the object is immutable, so that its watch can stop.
    fn is_immutable(&self) -> bool {
        false
    }
}

impl Kind for ConfigMap {
    const NAME: &'static str = "configmap";

    fn is_immutable(&self) -> bool {
        self.immutable == Some(true)
    }
}

impl Kind for Secret {
    const NAME: &'static str = "secret";

    fn is_immutable(&self) -> bool {
        self.immutable == Some(true)
    }
}

impl Kind for CSIDriver {
    const NAME: &'static str = "csidriver";
}

impl Kind for PersistentVolume {
    const NAME: &'static str = "persistentvolume";
}

/// Cached state of an object.
#[derive(Debug, Clone)]
pub(crate) enum State<K> {
    /// Not synced yet, with the last watch error, if any.
    Unknown(Option<String>),
    /// The object does not exist. Holds its last version if the deletion was observed.
    Missing(Option<Arc<K>>),
    Present(Arc<K>),
}

/// The active watches of one resource type, shared by all users of an object.
pub(crate) struct WatchManager<K: Kind> {
    client: Client,
    stop: CancellationToken,
    tasks: TaskTracker,
    held: Mutex<HashMap<(String, String), Weak<ObjectWatch<K>>>>,
}

/// Handle of an object's watch, which stops when the last reference is dropped.
pub(crate) struct ObjectWatch<K> {
    name: String,
    state: watch::Receiver<State<K>>,
    _stop: DropGuard,
}

impl<K: Kind> WatchManager<K> {
    pub(crate) fn new(client: Client, stop: CancellationToken, tasks: TaskTracker) -> Self {
        Self {
            client,
            stop,
            tasks,
            held: Mutex::default(),
        }
    }

    /// Returns the watch of an object, starting it if necessary. `namespace` is empty for a cluster-scoped kind.
    pub(crate) fn hold(&self, namespace: &str, name: &str) -> Arc<ObjectWatch<K>> {
        let mut held = self.held.lock();
        let key = (namespace.to_owned(), name.to_owned());
        if let Some(found) = held.get(&key).and_then(Weak::upgrade) {
            return found;
        }
        held.retain(|_, entry| entry.strong_count() > 0);
        let (send, state) = watch::channel(State::Unknown(None));
        let stop = self.stop.child_token();
        let api = self.client.namespaced(namespace);
        let (object, ended) = (name.to_owned(), stop.clone());
        task::isolated("volume source watch", async move {
            tokio::select! {
                () = ended.cancelled() => {}
                () = follow(api, &object, &send) => {}
            }
        })
        .spawn_tracked(&self.tasks);
        let entry = Arc::new(ObjectWatch {
            name: name.to_owned(),
            state,
            _stop: stop.drop_guard(),
        });
        held.insert(key, Arc::downgrade(&entry));
        entry
    }
}

impl<K: Kind> ObjectWatch<K> {
    /// Returns the cached object, or `None` if it does not exist. Waits for the initial sync.
    ///
    /// # Errors
    /// The initial sync timed out.
    pub(crate) async fn get(&self) -> Result<Option<Arc<K>>, VolumeError> {
        match self.state().await? {
            State::Present(object) => Ok(Some(object)),
            _ => Ok(None),
        }
    }

    /// Returns the cached state after the initial sync.
    ///
    /// # Errors
    /// As [`ObjectWatch::get`].
    pub(crate) async fn state(&self) -> Result<State<K>, VolumeError> {
        let mut state = self.state.clone();
        let known = timeout(
            SYNC_TIMEOUT,
            state.wait_for(|state| !matches!(state, State::Unknown(_))),
        )
        .await;
        match known {
            Ok(Ok(state)) => Ok(state.clone()),
            Ok(Err(_)) => Err(VolumeError::Stopped),
            Err(_) => {
                let why = match &*self.state.borrow() {
                    State::Unknown(Some(error)) => error.clone(),
                    _ => "timed out waiting for the condition".to_owned(),
                };
                Err(VolumeError::Timeout(format!(
                    "failed to sync {} {:?}: {why}",
                    K::NAME,
                    self.name
                )))
            }
        }
    }

    /// Waits until the object exists or is no longer watched.
    pub(crate) async fn exists(&self) {
        let mut state = self.state.clone();
        let _ = state.wait_for(|state| matches!(state, State::Present(_))).await;
    }

    /// Subscribes to changes. The channel closes once the object is immutable.
    pub(crate) fn changes(&self) -> watch::Receiver<State<K>> {
        self.state.clone()
    }
}

/// Keeps `state` up to date until the object becomes immutable.
async fn follow<K: Kind>(api: Api<K>, name: &str, state: &watch::Sender<State<K>>) {
    let mut events = api.watch(Watch::new(Selector::name(name)).uncached());
    loop {
        let new = match events.next().await {
            // The object exists, but cannot be decoded. It keeps its earlier state, unless it was recreated.
            WatchEvent::Listed(list) if !list.skipped().is_empty() => match &*state.borrow() {
                State::Present(known) if known.metadata().uid != list.skipped()[0].uid => State::Missing(None),
                _ => continue,
            },
            WatchEvent::Listed(list) => list
                .objects()
                .next()
                .map_or(State::Missing(None), |object| State::Present(Arc::new(object))),
            WatchEvent::Applied(object) => State::Present(object),
            WatchEvent::Deleted(object) => State::Missing(Some(object)),
            WatchEvent::Failed(error) => {
                tracing::debug!(kind = K::NAME, name, %error, "watch failed; retrying");
                state.send_if_modified(|state| {
                    let is_unknown = matches!(state, State::Unknown(_));
                    if is_unknown {
                        *state = State::Unknown(Some(error.to_string()));
                    }
                    is_unknown
                });
                continue;
            }
        };
        let is_last = matches!(&new, State::Present(object) if object.is_immutable());
        state.send_if_modified(|old| {
            let is_new = !is_same(old, &new);
            if is_new {
                *old = new;
            }
            is_new
        });
        if is_last {
            return;
        }
    }
}

/// Returns whether the object is unchanged, as after a relist.
fn is_same<K: Kind>(old: &State<K>, new: &State<K>) -> bool {
    match (old, new) {
        (State::Present(old), State::Present(new)) => {
            let [old, new] = [old.metadata(), new.metadata()];
            old.resource_version.is_some() && (&old.uid, &old.resource_version) == (&new.uid, &new.resource_version)
        }
        (State::Missing(_), State::Missing(None)) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::{StreamExt, stream};
    use http_body_util::StreamBody;
    use serde_json::{Value, json};

    use super::*;

    /// Returns a client whose watches send these events, the end of the list, and then `changes`.
    fn serving(listed: &[Value], changes: &[Value]) -> Client {
        let end = json!({"resourceVersion": "1", "annotations": {"k8s.io/initial-events-end": "true"}});
        let end = json!({"type": "BOOKMARK", "object": {"metadata": end}});
        let lines: String = listed
            .iter()
            .chain([&end])
            .chain(changes)
            .map(|event| format!("{event}\n"))
            .collect();
        Client::new(move |_| {
            let frame = Ok::<_, Infallible>(http_body::Frame::data(bytes::Bytes::from(lines.clone())));
            let body = StreamBody::new(stream::iter([frame]).chain(stream::pending()));
            std::future::ready(Ok::<_, Infallible>(http::Response::new(body)))
        })
    }

    /// Returns the state of a PV after the events of [`serving`].
    async fn state_after(listed: &[Value], changes: &[Value]) -> State<PersistentVolume> {
        let client = serving(listed, changes);
        let watch = WatchManager::new(client, CancellationToken::new(), TaskTracker::new()).hold("", "v");
        // Paused time advances only when all tasks are idle.
        tokio::time::sleep(Duration::from_secs(1)).await;
        watch.changes().borrow().clone()
    }

    fn event(change: &str, kind: &str) -> Value {
        json!({"type": change, "object": {"kind": kind, "metadata": {"name": "v", "resourceVersion": "2"}}})
    }

    #[tokio::test(start_paused = true)]
    async fn undecodable_object_is_not_missing() {
        let state = state_after(&[event("ADDED", "Other")], &[]).await;
        assert!(matches!(state, State::Unknown(Some(_))), "{state:?}");
        assert!(matches!(state_after(&[], &[]).await, State::Missing(None)));
    }

    #[tokio::test(start_paused = true)]
    async fn undecodable_object_keeps_its_state_only_with_the_same_uid() {
        for (uid, is_kept) in [(None, true), (Some("earlier".to_owned()), false)] {
            let mut known = PersistentVolume::default();
            known.metadata.uid = uid;
            let state = watch::Sender::new(State::Present(Arc::new(known)));
            let api = serving(&[event("ADDED", "Other")], &[]).all();
            timeout(Duration::from_secs(1), follow(api, "v", &state))
                .await
                .unwrap_err();
            assert_eq!(matches!(*state.borrow(), State::Present(_)), is_kept);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn deletion_right_after_the_list_has_the_last_version() {
        let kind = "PersistentVolume";
        let state = state_after(&[event("ADDED", kind)], &[event("DELETED", kind)]).await;
        assert!(matches!(state, State::Missing(Some(_))), "{state:?}");
    }
}
