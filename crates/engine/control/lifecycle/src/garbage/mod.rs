//! The garbage collector: what has lost all its owners goes, what is deleted waits for its dependents or lets them go.
//!
//! Every stored object passes by once, of whatever kind; only metadata are read, and only what has owners is kept, in the
//! [`Graph`]. A pass looks at one object and at its owners as they are stored, and its writes are refused if the object
//! has changed since: an object whose owner lives is never deleted, however late a message is.

mod graph;
mod kinds;
mod meta;
mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{
    Client, ControlError, Delete, EventKind, Frame, Key, Next, Propagation, Reconciler, Recorder, Watching,
};
use engenho_store::{KeyRange, RangeRequest};
use futures_util::StreamExt;
use futures_util::stream::iter;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use parking_lot::{Mutex, RwLock};
use serde_json::json;

use self::graph::{Graph, Id, Place, Places};
use self::kinds::{Kinds, REGISTRY};
use self::meta::Meta;
use self::plan::Step;

/// Dependents that lose their owner at once.
const CONCURRENCY: usize = 16;
/// Objects that are read at once when an owner is searched.
const PAGE: usize = 500;
/// Where nothing has owners that matter: events end by their age.
const IGNORED: &str = "core/events/";
/// Other kinds are served when one of these changes.
const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions/";

/// Deletes what is no longer owned.
pub(crate) struct GarbageCollector {
    client: Client,
    recorder: Recorder,
    shared: Arc<Shared>,
}

/// What passes share with the task that follows the store.
struct Shared {
    client: Client,
    graph: Mutex<Graph>,
    kinds: RwLock<Arc<Kinds>>,
}

impl Shared {
    /// The kinds that are served now.
    fn kinds(&self) -> Arc<Kinds> {
        let catalog = self.client.api().catalog();
        let known = self.kinds.read().clone();
        if known.is_of(&catalog) {
            return known;
        }
        let fresh = Arc::new(Kinds::new(catalog));
        *self.kinds.write() = fresh.clone();
        fresh
    }

    /// Takes in a change, and says what is worth a look.
    fn change(&self, id: &Id, value: Option<&[u8]>) -> Vec<Id> {
        let mut look = match value.map(Meta::read) {
            None => self.graph.lock().remove(id),
            Some(Ok(meta)) => self.graph.lock().put(id, &meta, self),
            Some(Err(error)) => {
                tracing::warn!(%id, %error, "the metadata of a stored object are unreadable; it is no garbage");
                return Vec::new();
            }
        };
        if id.starts_with(DEFINITIONS) {
            look.extend(self.graph.lock().unserved());
        }
        look
    }
}

/// Most objects have no owner: the kinds are only looked up for those that have one.
impl Places for Shared {
    fn place(&self, namespace: &str, owner: &OwnerReference) -> Place {
        self.kinds().place(namespace, owner)
    }
}

impl GarbageCollector {
    pub fn new(frame: &Frame) -> Self {
        let client = frame.objects(Self::NAME).client().clone();
        let kinds = Arc::new(Kinds::new(client.api().catalog()));
        Self {
            recorder: frame.recorder(Self::NAME),
            shared: Arc::new(Shared {
                client: client.clone(),
                graph: Mutex::default(),
                kinds: RwLock::new(kinds),
            }),
            client,
        }
    }

    /// The metadata of what is stored at a place.
    fn read(&self, id: &Id) -> Result<Option<Meta>, ControlError> {
        let stored = self.client.api().storage().get(&format!("{REGISTRY}{id}"));
        let stored = stored.map_err(|source| ControlError::Storage {
            what: "reading an object that may be garbage",
            source,
        })?;
        let meta = stored.map(|stored| Meta::read(&stored.bytes)).transpose();
        meta.map_err(|source| ControlError::Unreadable {
            key: id.to_string(),
            source,
        })
    }

    /// Takes the reference to an owner away from a dependent.
    async fn orphan(&self, kinds: &Kinds, id: &Id, owner: &str) -> Result<(), ControlError> {
        let (Some(resource), Some(meta)) = (kinds.resource(id), self.read(id)?) else {
            return Ok(());
        };
        let Some(left) = plan::without(&meta.owner_references, owner) else {
            return Ok(());
        };
        let path = Kinds::path(resource, &meta.namespace, &meta.name);
        match self.own(&path, &meta, &left).await {
            Err(error) if error.is_not_found() => Ok(()),
            other => other,
        }
    }

    /// Replaces the owners of an object that is still as it was read.
    async fn own(&self, path: &str, meta: &Meta, owners: &[OwnerReference]) -> Result<(), ControlError> {
        let changes = json!({"uid": meta.uid, "resourceVersion": meta.resource_version, "ownerReferences": owners});
        self.client.merge(path, &json!({"metadata": changes})).await.map(drop)
    }

    async fn apply(&self, kinds: &Kinds, id: &Id, meta: &Meta, step: Step) -> Result<Next, ControlError> {
        let Some(resource) = kinds.resource(id) else {
            return Ok(Next::OnChange);
        };
        let path = Kinds::path(resource, &meta.namespace, &meta.name);
        match step {
            Step::Nothing => {}
            Step::Orphan(dependents) => {
                let of = dependents.len();
                let all = iter(dependents).map(|id| async move { self.orphan(kinds, &id, &meta.uid).await });
                let results: Vec<_> = all.buffer_unordered(CONCURRENCY).collect().await;
                let errors = results.into_iter().filter_map(Result::err).collect();
                if let Some(error) = ControlError::of_several("dependents to be orphaned", of, errors) {
                    return Err(error);
                }
                // Once more: whoever has come meanwhile is to be orphaned too.
                return Ok(Next::After(std::time::Duration::ZERO));
            }
            Step::Finish(finalizer) => {
                let left: Vec<&String> = meta.finalizers.iter().filter(|have| *have != finalizer).collect();
                let changes = json!({"uid": meta.uid, "resourceVersion": meta.resource_version, "finalizers": left});
                match self.client.merge(&path, &json!({"metadata": changes})).await {
                    Err(error) if !error.is_not_found() => return Err(error),
                    _ => {}
                }
            }
            Step::Keep(owners) => self.own(&path, meta, &owners).await?,
            Step::Delete {
                propagation,
                unblocked,
                strange,
            } => {
                for reference in &strange {
                    self.tell_if_elsewhere(kinds, id, meta, reference)?;
                }
                if let Some(owners) = unblocked {
                    self.own(&path, meta, &owners).await?;
                    // Its own change leads to another look, which deletes it.
                    return Ok(Next::After(std::time::Duration::ZERO));
                }
                self.delete(&path, meta, propagation).await?;
            }
        }
        Ok(Next::OnChange)
    }

    async fn delete(&self, path: &str, meta: &Meta, propagation: Propagation) -> Result<(), ControlError> {
        tracing::debug!(path, ?propagation, "an object has lost its owners");
        let how = Delete {
            uid: Some(&meta.uid),
            resource_version: Some(&meta.resource_version),
            propagation: Some(propagation),
            ..Delete::default()
        };
        self.client.delete_how(path, &how).await
    }

    /// Tells the users of an object whose owner is in another namespace: such references count for nothing.
    fn tell_if_elsewhere(
        &self,
        kinds: &Kinds,
        id: &Id,
        meta: &Meta,
        reference: &OwnerReference,
    ) -> Result<(), ControlError> {
        let (Some(resource), Some(owner)) = (kinds.resource(id), kinds.owner(reference)) else {
            return Ok(());
        };
        if !owner.namespaced || !self.is_anywhere(&owner.storage_prefix(), &reference.uid)? {
            return Ok(());
        }
        let object = ObjectReference {
            api_version: Some(resource.api_version()),
            kind: Some(resource.kind.to_string()),
            namespace: Some(meta.namespace.clone()),
            name: Some(meta.name.clone()),
            uid: Some(meta.uid.clone()),
            ..ObjectReference::default()
        };
        let OwnerReference {
            api_version,
            kind,
            name,
            uid,
            ..
        } = reference;
        let namespace = &meta.namespace;
        let text = format!(
            "ownerRef [{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}] does not exist in namespace {namespace:?}"
        );
        self.recorder
            .about(object, EventKind::Warning, "OwnerRefInvalidNamespace", text);
        Ok(())
    }

    /// Whether an object with this uid is stored under a prefix. Only asked for owners that never were where they
    /// should be.
    fn is_anywhere(&self, prefix: &str, uid: &str) -> Result<bool, ControlError> {
        let storage = self.client.api().storage();
        let mut range = KeyRange::prefix(prefix.to_owned());
        loop {
            let read = storage
                .client()
                .store
                .range_page(&RangeRequest::new(range.clone()).limit(PAGE))?;
            for kv in &read.kvs {
                let opened = storage.open(kv).ok();
                if opened
                    .and_then(|stored| Meta::read(&stored.bytes).ok())
                    .is_some_and(|meta| meta.uid == uid)
                {
                    return Ok(true);
                }
            }
            let Some(last) = read.kvs.last() else { return Ok(false) };
            range.start = [&last.key[..], b"\0"].concat().into();
        }
    }
}

impl Reconciler for GarbageCollector {
    const NAME: &'static str = "generic-garbage-collector";
    const WORKERS: usize = 20;

    fn watch(self: Arc<Self>, on: &Watching) {
        let (shared, queue) = (self.shared.clone(), on.queue().clone());
        on.cache().subscribe_raw(move |change, _| {
            let Some(id) = change.key.strip_prefix(REGISTRY).filter(|id| !id.starts_with(IGNORED)) else {
                return;
            };
            for id in shared.change(&id.into(), change.value.map(|value| &value[..])) {
                queue.add(Key::new("", &id));
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let id = &key.name;
        let Some(meta) = self.read(id)? else {
            return Ok(Next::OnChange);
        };
        let kinds = self.shared.kinds();
        let step = {
            let mut graph = self.shared.graph.lock();
            graph.place_again(id, &meta, &*kinds);
            let step = plan::decide(id, &meta, &graph, &*kinds, |owner| self.read(owner))?;
            if step == Step::Nothing && !meta.is_terminating() {
                graph.found_owners(id);
            }
            step
        };
        self.apply(&kinds, id, &meta, step).await
    }
}
