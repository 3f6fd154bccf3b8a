//! Informers of the proxy: watch API objects and forward a compact form of each.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::pin::pin;

use foundation::task::{self, Task};
use futures_util::StreamExt;
use kube::runtime::watcher::{Config, Event};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::Sender;
use tokio_util::sync::CancellationToken;

use crate::desired::Owner;

/// The compact form of an API object, with only the fields that the proxy uses.
pub trait CompactObject: Sized + PartialEq {
    type Object;
    /// State shared between conversions, such as interners.
    type Shared: Default + Send;

    /// Converts an object for the node named `node`. Returns `None` if the object is irrelevant.
    fn new(object: Self::Object, node: &str, shared: &mut Self::Shared) -> Option<Self>;

    /// Returns `namespace/name`, or the name of a cluster-scoped object.
    fn name(&self) -> &Owner;
}

/// A change to the cached objects of one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update<T> {
    /// A complete list, which replaces the cache.
    All(Vec<T>),
    One(T),
    Gone(Owner),
}

impl<T: CompactObject> Update<T> {
    /// Applies the update to `known`. Calls `changed` with the old and new value of each object that differs.
    pub fn apply(self, known: &mut BTreeMap<Owner, T>, mut changed: impl FnMut(&Owner, Option<&T>, Option<&T>)) {
        let mut put = |known: &mut BTreeMap<Owner, T>, before: Option<T>, compact: T| {
            let name = compact.name().clone();
            if before.as_ref() != Some(&compact) {
                changed(&name, before.as_ref(), Some(&compact));
            }
            known.insert(name, compact);
        };
        match self {
            Self::All(objects) => {
                let mut before = std::mem::take(known);
                for compact in objects {
                    let before = before.remove(compact.name());
                    put(known, before, compact);
                }
                for (name, compact) in before {
                    changed(&name, Some(&compact), None);
                }
            }
            Self::One(compact) => {
                let before = known.remove(compact.name());
                put(known, before, compact);
            }
            Self::Gone(name) => {
                if let Some(compact) = known.remove(&name) {
                    changed(&name, Some(&compact), None);
                }
            }
        }
    }
}

/// Returns a task that sends updates until `stop`. After a panic it starts again with a relist.
pub fn informer<T, M>(
    name: &'static str,
    client: Client,
    config: Config,
    node: String,
    wrap: impl Fn(Update<T>) -> M + Clone + Send + Sync + 'static,
    updates: Sender<M>,
    stop: CancellationToken,
) -> Task<()>
where
    T: CompactObject + Send + Sync + 'static,
    T::Object: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
    M: Send + 'static,
{
    task::restarting_until(name, stop, move || {
        follow(
            client.clone(),
            config.clone(),
            node.clone(),
            wrap.clone(),
            updates.clone(),
        )
    })
}

/// Sends updates until the receiver or the future is dropped. While the API server is unavailable nothing is sent, so
/// caches keep their content. A relist arrives as one update.
async fn follow<T, M>(client: Client, config: Config, node: String, wrap: impl Fn(Update<T>) -> M, updates: Sender<M>)
where
    T: CompactObject,
    T::Object: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
    <T::Object as Resource>::DynamicType: Default,
{
    let api = Api::<T::Object>::all(client);
    let mut events = pin!(watcher(api, config.streaming_lists()).default_backoff());
    let mut shared = T::Shared::default();
    let mut all = BTreeMap::new();
    let mut failing = false;
    while let Some(event) = events.next().await {
        let update = match event {
            Ok(Event::Init) => {
                all.clear();
                continue;
            }
            Ok(Event::InitApply(object)) => {
                let name = name_of(&object);
                match T::new(object, &node, &mut shared) {
                    Some(compact) => all.insert(name, compact),
                    None => all.remove(&name),
                };
                continue;
            }
            Ok(Event::InitDone) => {
                failing = false;
                Update::All(std::mem::take(&mut all).into_values().collect())
            }
            Ok(Event::Apply(object)) => {
                let name = name_of(&object);
                T::new(object, &node, &mut shared).map_or(Update::Gone(name), Update::One)
            }
            Ok(Event::Delete(object)) => Update::Gone(name_of(&object)),
            Err(error) => {
                let kind = T::Object::kind(&Default::default()).into_owned();
                if failing {
                    tracing::debug!(kind, %error, "failed to watch resource again; retrying");
                } else {
                    tracing::warn!(kind, %error, "failed to watch resource; keeping the current nftables rules");
                }
                failing = true;
                continue;
            }
        };
        if updates.send(wrap(update)).await.is_err() {
            return;
        }
    }
}

fn name_of(object: &impl ResourceExt) -> Owner {
    match object.namespace() {
        Some(namespace) => format!("{namespace}/{}", object.name_any()).into(),
        None => object.name_any().into(),
    }
}
