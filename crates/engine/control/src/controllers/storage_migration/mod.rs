//! Storage version migrator: writes each object of a StorageVersionMigration's resource back unchanged, which stores
//! it in the current storage version.
//!
//! A reconcile handles one page of each migration. The position is in memory. A new leader starts at the first key
//! again, and skips the objects that were written after the checkpoint in the migration's status.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apimachinery::json::text;
use engenho_apimachinery::json_cursor::locate;
use engenho_apimachinery::storage_key;
use engenho_catalog::resource::api_version;
use engenho_catalog::{Resource, Verb, gated};
use engenho_controller_runtime::{
    Client, ControlError, ControllerContext, Key, Reconciler, Requeue, Watches, segment, times,
};
use engenho_store::{KeyRange, KeyValue, RangeRequest};
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use serde_json::{Value, json};

const GROUP: &str = "storagemigration.k8s.io";
const PLURAL: &str = "storageversionmigrations";
/// Number of objects between two reports of progress.
const PAGE: usize = 256;
/// Maximum number of concurrent writes.
const WRITES_MAX: usize = 8;
/// Longest pause between two pages. The report of progress usually triggers the next one earlier.
const PAUSE: Duration = Duration::from_millis(100);
/// Time for which a new migration waits for its resource, whose CRD may have been created with it.
const DISCOVERY_WAIT_MS: u64 = 60_000;
const DISCOVERY_RETRY: Duration = Duration::from_secs(1);

/// The position of a running migration.
#[derive(Clone, Default)]
struct Cursor {
    /// The key at which the next page starts, after the first.
    next: Option<Bytes>,
    done: u64,
}

/// Reconciles all StorageVersionMigrations.
pub(super) struct StorageMigrator {
    context: ControllerContext,
    client: Client,
    /// By the migration's UID.
    cursors: Mutex<BTreeMap<String, Cursor>>,
}

impl StorageMigrator {
    pub(super) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            client: context.client(Self::NAME).client().clone(),
            cursors: Mutex::default(),
        }
    }

    fn now(&self) -> String {
        times::text(self.context.now_unix_ms())
    }

    /// Returns the served resource, in its storage version if possible, which saves a conversion that may lose fields.
    fn served(&self, migration: &Value) -> Option<Arc<Resource>> {
        let (group, plural) = plan::resource(migration);
        let catalog = self.client.api().catalog();
        let preferred = catalog.preferred(group, plural)?;
        let (group, version) = preferred.storage_group_version();
        Some(catalog.resource(group, version, plural).unwrap_or(preferred).clone())
    }

    async fn set_status(&self, stored: &Value, mut changed: Value) -> Result<(), ControlError> {
        if changed["status"] == stored["status"] {
            return Ok(());
        }
        let kubernetes = self.client.features().version();
        let version = gated::find(GROUP, PLURAL).map_or(gated::STABLE, |kind| kind.served_version(kubernetes));
        changed["apiVersion"] = api_version(GROUP, version).into();
        let name = segment(text(&stored["metadata"]["name"]));
        let path = format!("/apis/{GROUP}/{version}/{PLURAL}/{name}/status");
        match self.client.replace(&path, &changed).await {
            // The change that came first triggers another reconcile.
            Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error),
            _ => Ok(()),
        }
    }

    /// Patches the status of the resource's CRD, if it has one and `patch` returns something.
    async fn patch_crd(&self, migration: &Value, patch: impl Fn(&Value) -> Option<Value>) -> Result<(), ControlError> {
        let (group, plural) = plan::resource(migration);
        let name = format!("{plural}.{group}");
        let key = storage_key::cluster_scoped(storage_key::CRDS, &name);
        let Some(patch) = self.client.stored_at(key.as_bytes())?.and_then(|(_, crd)| patch(&crd)) else {
            return Ok(());
        };
        let path = format!(
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{}/status",
            segment(&name)
        );
        self.client.merge(&path, &patch).await.map(drop)
    }

    /// Ends a migration. The CRD comes first, so that it is current when a client sees the result.
    async fn end(&self, migration: &Value, failure: Option<&str>) -> Result<Requeue, ControlError> {
        let now = self.now();
        self.patch_crd(migration, |crd| plan::crd_ended(crd, failure.is_none(), &now))
            .await?;
        self.set_status(migration, plan::ended(migration, failure, &now))
            .await?;
        Ok(Requeue::OnChange)
    }

    /// Takes the next step of a migration.
    async fn advance(&self, migration: &Value) -> Result<Requeue, ControlError> {
        if plan::has_result(migration) {
            return self.end(migration, Some("the result was set by someone else")).await;
        }
        let Some(resource) = self.served(migration) else {
            let created = times::parse(text(&migration["metadata"]["creationTimestamp"])).unwrap_or(0);
            if self.context.now_unix_ms() < created.saturating_add(DISCOVERY_WAIT_MS) {
                return Ok(Requeue::After(DISCOVERY_RETRY));
            }
            return self.end(migration, Some("resource does not exist in discovery")).await;
        };
        if !resource.is_stored() || !resource.verbs.contains(Verb::Patch) {
            let message = format!(
                "resource \"{}/{}, Resource={}\" does not support discovery operations: [update patch list]",
                resource.group, resource.version, resource.plural
            );
            return self.end(migration, Some(&message)).await;
        }
        if let Some(checkpoint) = plan::checkpoint(migration) {
            return self.migrate_page(migration, &resource, checkpoint).await;
        }
        let now = self.now();
        self.patch_crd(migration, |crd| Some(plan::crd_started(crd, migration, &now)))
            .await?;
        let revision = self.context.deps.store.store.revision();
        self.set_status(migration, plan::running(migration, revision, "", &now))
            .await?;
        Ok(Requeue::OnChange)
    }

    async fn migrate_page(
        &self,
        migration: &Value,
        resource: &Resource,
        checkpoint: u64,
    ) -> Result<Requeue, ControlError> {
        let uid = text(&migration["metadata"]["uid"]);
        let mut cursor = self.cursors.lock().get(uid).cloned().unwrap_or_default();
        let mut range = KeyRange::prefix(resource.storage_prefix());
        if let Some(next) = cursor.next.take() {
            range.start = next;
        }
        let page = self
            .client
            .api()
            .storage()
            .range(&RangeRequest::new(range).limit(PAGE))?;
        let total = cursor.done + page.count;
        let detail = match (self.rewrite(resource, &page.kvs, checkpoint).await, page.kvs.last()) {
            (Ok(()), Some(last)) if page.more => {
                cursor.next = Some(Bytes::from([&last.key[..], b"\0"].concat()));
                cursor.done += PAGE as u64;
                let detail = format!(", {}/{total} objects not yet migrated", total - cursor.done);
                self.cursors.lock().insert(uid.to_owned(), cursor);
                detail
            }
            (Ok(()), _) => return self.end(migration, None).await,
            (Err(error), _) if is_transient(&error) => {
                let detail = format!(
                    ", {}/{total} objects not yet migrated; transient error: {error}",
                    page.count
                );
                let running = plan::running(migration, checkpoint, &detail, &self.now());
                self.set_status(migration, running).await?;
                return Err(error);
            }
            (Err(error), _) => {
                let left = page.count;
                let message =
                    format!("{left}/{total} not yet migrated. migration encountered unhandled error: {error}");
                return self.end(migration, Some(&message)).await;
            }
        };
        self.set_status(migration, plan::running(migration, checkpoint, &detail, &self.now()))
            .await?;
        Ok(Requeue::After(PAUSE))
    }

    /// Sends an empty patch to each object that may need it. Returns the first error in key order.
    async fn rewrite(&self, resource: &Resource, page: &[KeyValue], checkpoint: u64) -> Result<(), ControlError> {
        let (group, version) = resource.storage_group_version();
        let wanted = format!("\"{}\"", api_version(group, version));
        // A revision after the checkpoint is no proof, because re-encryption keeps an object's version.
        let is_current = |kv: &KeyValue| {
            kv.mod_revision > checkpoint
                && self.client.api().storage().open(kv).is_ok_and(|stored| {
                    locate(&stored.bytes, &["apiVersion"]).is_some_and(|at| stored.bytes[at] == *wanted.as_bytes())
                })
        };
        let keys: Vec<String> = page
            .iter()
            .filter(|kv| !is_current(kv))
            .map(|kv| String::from_utf8_lossy(&kv.key).into_owned())
            .collect();
        let patches = futures_util::stream::iter(keys).map(|key| self.patch(resource, key));
        patches.buffered(WRITES_MAX).try_collect().await
    }

    async fn patch(&self, resource: &Resource, key: String) -> Result<(), ControlError> {
        let Some(path) = path_of(resource, &key) else {
            return Ok(());
        };
        match self.client.merge(&path, &json!({})).await {
            // A 404 can also mean that the version is no longer served.
            Err(error) if error.is_not_found() && self.client.revision_of(&key).is_none() => Ok(()),
            result => result.map(drop),
        }
    }
}

/// Returns the path and query of the patch for the object at a storage key.
fn path_of(resource: &Resource, key: &str) -> Option<String> {
    let key = storage_key::parse(key)?;
    let within = key
        .namespace
        .map(|namespace| format!("/namespaces/{}", segment(namespace)));
    Some(format!(
        "{}{}/{}/{}?fieldManager={}",
        resource.api_path(),
        within.unwrap_or_default(),
        resource.plural,
        segment(key.name),
        StorageMigrator::NAME
    ))
}

/// Returns whether the same write may succeed later, such as one that found a webhook down.
fn is_transient(error: &ControlError) -> bool {
    !matches!(error, ControlError::Api { code: 400..=403 | 405..=407 | 410..=428, .. })
}

impl Reconciler for StorageMigrator {
    const NAME: &'static str = "storage-version-migrator-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(storage_key::resource(GROUP, PLURAL));
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let listing = self.client.listing(&storage_key::resource(GROUP, PLURAL), |_| true)?;
        let mut errors = listing.errors;
        let active = plan::active(&listing.objects);
        let of = active.len() + errors.len();
        self.cursors
            .lock()
            .retain(|uid, _| active.iter().any(|migration| migration["metadata"]["uid"] == *uid));
        let mut waits = Vec::new();
        for migration in active {
            match self.advance(migration).await {
                Ok(Requeue::After(wait)) => waits.push(wait),
                Ok(_) => {}
                Err(error) => errors.push(error),
            }
        }
        let requeue = waits.into_iter().min().map_or(Requeue::OnChange, Requeue::After);
        ControlError::partial("StorageVersionMigrations", of, errors).map_or(Ok(requeue), Err)
    }
}
