//! CRD controllers: naming, establishing, and the finalizer that deletes a CRD's custom resources.
//!
//! [`engenho_crd::conditions`] computes the status.

use engenho_apimachinery::storage_key;
use engenho_apiserver::ApiServer;
use engenho_controller_runtime::{
    Client, ControlDeps, ControlError, Followed, Key, Reconciler, Requeue, Watches, segment, times,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_crd::conditions::{self, Deletion, UsedNames};
use engenho_crd::{CLEANUP_FINALIZER, Definition};
use engenho_store::KeyRange;
use parking_lot::Mutex;
use revoada_core::env::Clock;
use serde_json::{Value, json};

const PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// Resync interval while custom resources of a terminating CRD remain. They are also watched.
const REMAINING: Duration = Duration::from_secs(5);

/// Updates the status of CustomResourceDefinitions and finalizes terminating ones.
pub(crate) struct Crds {
    client: Client,
    clock: Arc<dyn Clock>,
    /// Key ranges in which custom resources remained after the last reconcile.
    remaining: Followed,
    /// The revisions of each API group's CRDs at the last reconcile that left nothing to do.
    settled: Mutex<BTreeMap<Vec<u8>, Vec<u64>>>,
}

impl Crds {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::control(deps.api.clone(), deps.term, Self::NAME),
            clock: deps.clock.clone(),
            remaining: Followed::default(),
            settled: Mutex::default(),
        }
    }

    async fn put_status(&self, crd: &Value) -> Result<Option<Value>, ControlError> {
        let path = format!("{PATH}/{}/status", segment(name(crd)));
        match self.client.replace(&path, crd).await {
            Ok(stored) => Ok(Some(stored)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns whether a CRD is named after a built-in resource, whose objects have the same storage keys.
    fn is_reserved(&self, crd: &Value) -> bool {
        let group = crd["spec"]["group"].as_str().unwrap_or_default();
        [&crd["spec"]["names"], &crd["status"]["acceptedNames"]]
            .into_iter()
            .filter_map(|names| names["plural"].as_str())
            .any(|plural| ApiServer::of(self.client.api()).is_reserved(group, plural))
    }

    /// Returns the names that `crd` cannot claim. A reserved name keeps it from being established.
    fn used_names(&self, crd: &Value, all: &[Value]) -> UsedNames {
        let group = crd["spec"]["group"].as_str().unwrap_or_default();
        if !self.is_reserved(crd) {
            return UsedNames::of(group, all);
        }
        let names = json!({"plural": crd["spec"]["names"]["plural"]});
        UsedNames::of(
            group,
            &[json!({"spec": {"group": group}, "status": {"acceptedNames": names}})],
        )
    }

    /// Deletes a CRD's custom resources and removes its finalizer once none are left. Adds the range of any that remain.
    async fn finish(&self, crd: &Value, remaining: &mut Vec<KeyRange>) -> Result<(), ControlError> {
        let now = times::text(self.clock.unix_ms());
        let mut deletion = Deletion::NeverEstablished;
        if self.is_reserved(crd) {
            deletion = Deletion::Overlapping;
        } else if conditions::is_true(crd, "Established")
            && let Ok(definition) = Definition::compile(crd, self.client.features().version())
        {
            let prefix = storage_key::resource(&definition.group, &definition.accepted.plural);
            let instances = self.client.stored(&prefix)?;
            for instance in &instances {
                self.client
                    .delete(&path_of(&definition, instance), text(instance, "uid"))
                    .await?;
            }
            deletion = Deletion::Completed;
            if !instances.is_empty() && !self.client.stored(&prefix)?.is_empty() {
                remaining.push(KeyRange::prefix(prefix));
                deletion = Deletion::InProgress;
            }
        }
        let updated = conditions::finalize(crd, &deletion, &now);
        let mut current = Some(crd.clone());
        if updated["status"] != crd["status"] {
            current = self.put_status(&updated).await?;
        }
        if !deletion.is_over() {
            return Ok(());
        }
        if let Some(mut current) = current {
            if let Some(list) = current["metadata"]["finalizers"].as_array_mut() {
                list.retain(|finalizer| finalizer != CLEANUP_FINALIZER);
            }
            let path = format!("{PATH}/{}", segment(name(crd)));
            match self.client.replace(&path, &current).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => tracing::debug!(
                    definition = name(crd),
                    "deleted all custom resources and removed the CRD finalizer"
                ),
            }
        }
        Ok(())
    }
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

fn name(object: &Value) -> &str {
    text(object, "name")
}

/// Returns the API group in a CRD's storage key, which ends with `PLURAL.GROUP`.
fn group_of(key: &[u8]) -> &[u8] {
    let name = key.get(storage_key::CRDS.len()..).unwrap_or_default();
    name.splitn(2, |byte| *byte == b'.').nth(1).unwrap_or_default()
}

/// Returns the API path of a custom resource, in a version through which it can be deleted.
fn path_of(definition: &Definition, instance: &Value) -> String {
    let version = definition.deleted_in().map_or("", |version| version.name.as_str());
    let (group, plural) = (&definition.group, &definition.accepted.plural);
    let within = match definition.namespaced {
        true => format!("namespaces/{}/", segment(text(instance, "namespace"))),
        false => String::new(),
    };
    format!("/apis/{group}/{version}/{within}{plural}/{}", segment(name(instance)))
}

impl Reconciler for Crds {
    const NAME: &'static str = "customresourcedefinition-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(storage_key::CRDS).follows(&self.remaining);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let mut revisions: BTreeMap<Vec<u8>, Vec<u64>> = BTreeMap::new();
        self.client.stored_where(storage_key::CRDS, |kv| {
            revisions
                .entry(group_of(&kv.key).to_vec())
                .or_default()
                .push(kv.mod_revision);
            false
        })?;
        // CRDs are large, and their names conflict only within a group, so only changed groups are decoded.
        let is_changed = |group: &[u8]| revisions.get(group) != self.settled.lock().get(group);
        let listing = self
            .client
            .listing(storage_key::CRDS, |kv| is_changed(group_of(&kv.key)))?;
        let mut crds = listing.objects;
        let mut errors = listing.errors;
        let of = crds.len() + errors.len();
        // An unreadable CRD may hold any name of its group.
        for unreadable in &listing.unreadable {
            let group = unreadable.name.split_once('.').map(|(_, group)| group);
            crds.retain(|crd| crd["spec"]["group"].as_str() != group);
        }
        let mut remaining = Vec::new();
        for at in 0..crds.len() {
            let crd = crds[at].clone();
            let claimed = self.used_names(&crd, &crds);
            let now = times::text(self.clock.unix_ms());
            let settled = conditions::settle(&crd, &claimed, &now);
            let current = match settled {
                None => Ok(Some(crd)),
                Some(settled) => self.put_status(&settled).await,
            };
            match current {
                Ok(Some(current)) => {
                    if conditions::wants_cleanup(&current) {
                        errors.extend(self.finish(&current, &mut remaining).await.err());
                    }
                    crds[at] = current;
                }
                Ok(None) => {}
                Err(error) => errors.push(error),
            }
        }
        let remain = !remaining.is_empty();
        self.remaining.set(remaining);
        match ControlError::partial("CustomResourceDefinitions", of, errors) {
            Some(error) => Err(error),
            None if remain => Ok(Requeue::After(REMAINING)),
            None => {
                *self.settled.lock() = revisions;
                Ok(Requeue::OnChange)
            }
        }
    }
}
