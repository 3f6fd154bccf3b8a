//! Single objects of the API that volumes are made of: each is watched while somebody holds it, once for all.

use std::collections::HashMap;
use std::fmt::Debug;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, Secret};
use k8s_openapi::api::storage::v1::CSIDriver;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, Resource};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::VolumeError;

/// The first answer about an object comes within this time, or whoever waits is told to try again.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(10);

/// A kind that is watched.
pub(crate) trait Kind:
    Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static
{
    /// For errors.
    const NAME: &'static str;

    /// The API of the objects.
    fn api(client: Client, namespace: &str) -> Api<Self>;

    /// Whether the object can only be deleted, so that nobody has to watch it.
    fn is_immutable(&self) -> bool {
        false
    }
}

impl Kind for ConfigMap {
    const NAME: &'static str = "configmap";

    fn api(client: Client, namespace: &str) -> Api<Self> {
        Api::namespaced(client, namespace)
    }

    fn is_immutable(&self) -> bool {
        self.immutable == Some(true)
    }
}

impl Kind for Secret {
    const NAME: &'static str = "secret";

    fn api(client: Client, namespace: &str) -> Api<Self> {
        Api::namespaced(client, namespace)
    }

    fn is_immutable(&self) -> bool {
        self.immutable == Some(true)
    }
}

impl Kind for CSIDriver {
    const NAME: &'static str = "csidriver";

    fn api(client: Client, _: &str) -> Api<Self> {
        Api::all(client)
    }
}

impl Kind for PersistentVolume {
    const NAME: &'static str = "persistentvolume";

    fn api(client: Client, _: &str) -> Api<Self> {
        Api::all(client)
    }
}

/// What is known of an object.
#[derive(Debug, Clone)]
pub(crate) enum State<K> {
    /// Nothing yet, and why.
    Unknown(Option<String>),
    /// There is none. If it was seen to be deleted, it's there as it was last.
    Missing(Option<Arc<K>>),
    Here(Arc<K>),
}

/// The objects of a kind that somebody holds.
pub(crate) struct Watched<K: Kind> {
    client: Client,
    stop: CancellationToken,
    tasks: TaskTracker,
    held: Mutex<HashMap<(String, String), Weak<Held<K>>>>,
}

/// An object that is watched until the last of these is dropped.
pub(crate) struct Held<K> {
    name: String,
    state: watch::Receiver<State<K>>,
    _stop: DropGuard,
}

impl<K: Kind> Watched<K> {
    pub fn new(client: Client, stop: CancellationToken, tasks: TaskTracker) -> Self {
        Self {
            client,
            stop,
            tasks,
            held: Mutex::default(),
        }
    }

    /// Begins to watch an object, unless that is done already.
    pub fn hold(&self, namespace: &str, name: &str) -> Arc<Held<K>> {
        let mut held = self.held.lock();
        let key = (namespace.to_owned(), name.to_owned());
        if let Some(found) = held.get(&key).and_then(Weak::upgrade) {
            return found;
        }
        held.retain(|_, entry| entry.strong_count() > 0);
        let (send, state) = watch::channel(State::Unknown(None));
        let stop = self.stop.child_token();
        let api = K::api(self.client.clone(), namespace);
        let (object, ended) = (name.to_owned(), stop.clone());
        self.tasks.spawn(async move {
            tokio::select! {
                () = ended.cancelled() => {}
                () = follow(api, &object, &send) => {}
            }
        });
        let entry = Arc::new(Held {
            name: name.to_owned(),
            state,
            _stop: stop.drop_guard(),
        });
        held.insert(key, Arc::downgrade(&entry));
        entry
    }
}

impl<K: Kind> Held<K> {
    /// The object as it is known now, `None` if there is none. Waits for the first answer.
    ///
    /// # Errors
    /// There was none in time.
    pub async fn get(&self) -> Result<Option<Arc<K>>, VolumeError> {
        match self.state().await? {
            State::Here(object) => Ok(Some(object)),
            _ => Ok(None),
        }
    }

    /// What is known once anything is.
    ///
    /// # Errors
    /// As [`Held::get`].
    pub async fn state(&self) -> Result<State<K>, VolumeError> {
        let mut state = self.state.clone();
        let known = timeout(
            FIRST_ANSWER_MAX,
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
    pub async fn exists(&self) {
        let mut state = self.state.clone();
        let _ = state.wait_for(|state| matches!(state, State::Here(_))).await;
    }

    /// Tells of changes. It ends when the object can't change any more.
    pub fn changes(&self) -> watch::Receiver<State<K>> {
        self.state.clone()
    }
}

/// Keeps the state up to date, until the object can't change any more.
async fn follow<K: Kind>(api: Api<K>, name: &str, state: &watch::Sender<State<K>>) {
    let config = watcher::Config::default()
        .fields(&format!("metadata.name={name}"))
        .streaming_lists();
    let mut events = pin!(watcher(api, config).default_backoff());
    let mut listed = None;
    while let Some(event) = events.next().await {
        let new = match event {
            Ok(watcher::Event::Init) => {
                listed = None;
                continue;
            }
            Ok(watcher::Event::InitApply(object)) => {
                listed = Some(light(object));
                continue;
            }
            Ok(watcher::Event::InitDone) => listed.take().map_or(State::Missing(None), State::Here),
            Ok(watcher::Event::Apply(object)) => State::Here(light(object)),
            Ok(watcher::Event::Delete(object)) => State::Missing(Some(light(object))),
            Err(error) => {
                tracing::debug!(kind = K::NAME, name, %error, "watching goes on after an error");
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
        let is_last = matches!(&new, State::Here(object) if object.is_immutable());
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

/// What nobody reads needs no memory.
fn light<K: Kind>(mut object: K) -> Arc<K> {
    object.meta_mut().managed_fields = None;
    Arc::new(object)
}

/// Whether nothing changed, as after a watch that began anew.
fn is_same<K: Kind>(old: &State<K>, new: &State<K>) -> bool {
    match (old, new) {
        (State::Here(old), State::Here(new)) => {
            let version = |object: &K| (object.meta().uid.clone(), object.meta().resource_version.clone());
            old.meta().resource_version.is_some() && version(old) == version(new)
        }
        (State::Missing(_), State::Missing(None)) => true,
        _ => false,
    }
}
