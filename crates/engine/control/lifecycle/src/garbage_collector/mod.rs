//! Garbage collector: deletes objects whose owners are all gone, and implements foreground and orphan deletion.
//!
//! The collector watches stored objects of every kind but decodes only their metadata. The [`Graph`] holds only objects
//! with owner references, and their owners. A reconcile reads one object and its owners from the store, and its writes
//! have a resourceVersion precondition. An object with a live owner is therefore never deleted, however late a watch
//! event arrives.

mod graph;
mod kinds;
mod meta;
mod plan;

use std::sync::Arc;

use engenho_catalog::Resource;
use engenho_controller_runtime::{
    Client, ControlError, ControllerContext, Delete, EventKind, EventRecorder, Key, Propagation, Reconciler, Requeue,
    Watches,
};
use engenho_store::{KeyRange, RangeRequest};
use futures_util::StreamExt;
use futures_util::stream::iter;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use parking_lot::{Mutex, RwLock};
use serde_json::json;

use self::graph::{Graph, Id, OwnerLocation, OwnerResolver};
use self::kinds::{Kinds, REGISTRY};
use self::meta::Meta;
use self::plan::Step;

/// Maximum number of dependents orphaned concurrently.
const CONCURRENCY: usize = 16;
/// Page size when searching for an owner in other namespaces.
const PAGE: usize = 500;
/// Events are ignored, because they expire by TTL.
const IGNORED: &str = "core/events/";
/// A change to a CRD may change the set of served kinds.
const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions/";

/// The garbage collector.
pub(crate) struct GarbageCollector {
    client: Client,
    recorder: EventRecorder,
    shared: Arc<Shared>,
}

/// State shared between the workers and the event handler.
struct Shared {
    client: Client,
    graph: Mutex<Graph>,
    kinds: RwLock<Arc<Kinds>>,
}

impl Shared {
    /// Returns the currently served kinds.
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

    /// Applies a watch event to the graph, and returns the objects to requeue.
    fn change(&self, id: &Id, value: Option<&[u8]>) -> Vec<Id> {
        let mut requeue = match value.map(Meta::read) {
            None => self.graph.lock().remove(id),
            Some(Ok(meta)) => self.graph.lock().put(id, &meta, self),
            Some(Err(error)) => {
                tracing::warn!(%id, %error, "failed to decode the metadata of a stored object; skipping garbage collection");
                return Vec::new();
            }
        };
        if id.starts_with(DEFINITIONS) {
            requeue.extend(self.graph.lock().unserved());
        }
        requeue
    }
}

/// Looks up the served kinds lazily, because most objects have no owner.
impl OwnerResolver for Shared {
    fn place(&self, namespace: &str, owner: &OwnerReference) -> OwnerLocation {
        self.kinds().place(namespace, owner)
    }
}

impl GarbageCollector {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        let client = context.client(Self::NAME).client().clone();
        let kinds = Arc::new(Kinds::new(client.api().catalog()));
        Self {
            recorder: context.recorder(Self::NAME),
            shared: Arc::new(Shared {
                client: client.clone(),
                graph: Mutex::default(),
                kinds: RwLock::new(kinds),
            }),
            client,
        }
    }

    /// Reads an object's metadata from the store.
    fn read(&self, id: &Id) -> Result<Option<Meta>, ControlError> {
        let stored = self.client.api().storage().get(&format!("{REGISTRY}{id}"));
        let stored = stored.map_err(|source| ControlError::Storage {
            what: "read an object for garbage collection",
            source,
        })?;
        let meta = stored.map(|stored| Meta::read(&stored.bytes)).transpose();
        meta.map_err(|source| ControlError::Unreadable {
            key: id.to_string(),
            source,
        })
    }

    /// Removes an owner reference from a dependent.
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

    /// Replaces an object's owner references, with UID and resourceVersion preconditions.
    async fn own(&self, path: &str, meta: &Meta, owners: &[OwnerReference]) -> Result<(), ControlError> {
        let changes = json!({"uid": meta.uid, "resourceVersion": meta.resource_version, "ownerReferences": owners});
        self.client.merge(path, &json!({"metadata": changes})).await.map(drop)
    }

    async fn apply(&self, kinds: &Kinds, id: &Id, meta: &Meta, step: Step) -> Result<Requeue, ControlError> {
        let Some(resource) = kinds.resource(id) else {
            return Ok(Requeue::OnChange);
        };
        let path = Kinds::path(resource, &meta.namespace, &meta.name);
        match step {
            Step::Nothing => self.warn_of_unserved_owner(kinds, resource, meta),
            Step::Orphan(dependents) => {
                let of = dependents.len();
                let all = iter(dependents).map(|id| async move { self.orphan(kinds, &id, &meta.uid).await });
                let results: Vec<_> = all.buffer_unordered(CONCURRENCY).collect().await;
                let errors = results.into_iter().filter_map(Result::err).collect();
                if let Some(error) = ControlError::partial("dependents to be orphaned", of, errors) {
                    return Err(error);
                }
                // Requeue, to orphan any dependents that were created meanwhile.
                return Ok(Requeue::After(std::time::Duration::ZERO));
            }
            Step::RemoveFinalizer(finalizer) => {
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
                never_seen,
            } => {
                for reference in &never_seen {
                    self.warn_if_in_other_namespace(kinds, id, meta, reference)?;
                }
                if let Some(owners) = unblocked {
                    self.own(&path, meta, &owners).await?;
                    // The next reconcile sees the updated object and deletes it.
                    return Ok(Requeue::After(std::time::Duration::ZERO));
                }
                self.delete(&path, meta, propagation).await?;
            }
        }
        Ok(Requeue::OnChange)
    }

    async fn delete(&self, path: &str, meta: &Meta, propagation: Propagation) -> Result<(), ControlError> {
        tracing::debug!(path, ?propagation, "deleting object whose owners are gone");
        let how = Delete {
            uid: Some(&meta.uid),
            resource_version: Some(&meta.resource_version),
            propagation: Some(propagation),
            ..Delete::default()
        };
        self.client.delete_how(path, &how).await
    }

    /// Records a warning Event if an owner's kind is not in the store, because the object then outlives its owners.
    fn warn_of_unserved_owner(&self, kinds: &Kinds, resource: &Resource, meta: &Meta) {
        let unserved = meta.owner_references.iter().find(|owner| kinds.owner(owner).is_none());
        if let Some(OwnerReference { api_version, kind, .. }) = unserved.filter(|_| !meta.is_terminating()) {
            let text = format!(
                "This object is not garbage collected: its owner's kind {api_version}/{kind} is unknown or belongs to an \
                 aggregated API"
            );
            self.recorder.record(
                object_reference(resource, meta),
                EventKind::Warning,
                "OwnerNotTracked",
                text,
            );
        }
    }

    /// Records a warning Event if the owner exists in another namespace. Such a reference counts as absent.
    fn warn_if_in_other_namespace(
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
        let object = object_reference(resource, meta);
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
            .record(object, EventKind::Warning, "OwnerRefInvalidNamespace", text);
        Ok(())
    }

    /// Searches a storage prefix for an object with this UID. Used only for owners that were never seen at their
    /// expected key.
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

fn object_reference(resource: &Resource, meta: &Meta) -> ObjectReference {
    ObjectReference {
        api_version: Some(resource.api_version()),
        kind: Some(resource.kind.to_string()),
        namespace: Some(meta.namespace.clone()),
        name: Some(meta.name.clone()),
        uid: Some(meta.uid.clone()),
        ..ObjectReference::default()
    }
}

impl Reconciler for GarbageCollector {
    const NAME: &'static str = "generic-garbage-collector";
    const WORKERS: usize = 20;

    fn watch(self: Arc<Self>, on: &Watches) {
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

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let id = &key.name;
        let Some(meta) = self.read(id)? else {
            return Ok(Requeue::OnChange);
        };
        let kinds = self.shared.kinds();
        let step = {
            let mut graph = self.shared.graph.lock();
            graph.resolve_again(id, &meta, &*kinds);
            let step = plan::decide(id, &meta, &graph, &*kinds, |owner| self.read(owner))?;
            if step == Step::Nothing && !meta.is_terminating() {
                graph.found_owners(id);
            }
            step
        };
        self.apply(&kinds, id, &meta, step).await
    }
}
