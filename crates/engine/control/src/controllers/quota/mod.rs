//! ResourceQuota controller: maintains `status.hard` and `status.used`.
//!
//! Admission increases the usage in the transaction that creates an object. This controller corrects it, mostly
//! downwards: when objects are deleted, Pods terminate, or the quota changes.

mod lookup;
mod plan;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{
    Client, ControlDeps, ControlError, Followed, Key, Reconciler, Requeue, Watches, segment,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_admission::quota::ExtendedResources;
use engenho_store::{KeyRange, RangeRequest};
use revoada_core::env::Clock;
use serde_json::Value;
use tokio::sync::Mutex;

use self::lookup::StoreLookup;
use self::plan::{Amounts, CountedResource};

/// Interval of the periodic recalculation.
const RESYNC: Duration = Duration::from_secs(300);
/// Maximum number of watched key ranges. Beyond that, each resource is watched across all Namespaces.
const RANGES_MAX: usize = 64;

/// Calculates the usage of ResourceQuotas.
pub(crate) struct Quotas {
    client: Client,
    clock: Arc<dyn Clock>,
    tallies: Mutex<BTreeMap<Key, QuotaUsage>>,
    /// Key ranges of the counted objects.
    ranges: Followed,
}

/// Usage of one quota by object, cached so that only changed objects are decoded again.
struct QuotaUsage {
    /// The quota spec for which the usage was calculated.
    spec: Value,
    /// The state of DeviceClasses and Pods with which the ResourceClaims were counted.
    extended: ExtendedResources,
    objects: BTreeMap<Bytes, ObjectUsage>,
}

struct ObjectUsage {
    revision: u64,
    used: Amounts,
    overdue_unix_ms: Option<u64>,
    is_overdue: bool,
}

impl ObjectUsage {
    fn is_current(&self, revision: u64, now_unix_ms: u64) -> bool {
        self.revision == revision && self.is_overdue == is_past(self.overdue_unix_ms, now_unix_ms)
    }
}

impl Quotas {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::service_account(deps.api.clone(), deps.term, Self::NAME),
            clock: deps.clock.clone(),
            tallies: Mutex::default(),
            ranges: Followed::default(),
        }
    }

    /// Reloads `tally.extended`. If it has changed, the ResourceClaims must be counted again.
    fn load_extended(&self, quota: &Value, tally: &mut QuotaUsage) -> Result<(), ControlError> {
        let quotas = std::slice::from_ref(quota);
        let extended = ExtendedResources::load(self.client.features(), quotas, None, &StoreLookup(&self.client))?;
        if extended != tally.extended {
            tally
                .objects
                .retain(|key, _| !key.starts_with(storage_key::RESOURCE_CLAIMS.as_bytes()));
            tally.extended = extended;
        }
        Ok(())
    }

    /// Updates `tally` from the objects in the quota's Namespace and returns the total.
    fn count(
        &self,
        quota: &Value,
        namespace: &str,
        counted: &[&CountedResource],
        now_unix_ms: u64,
        tally: &mut QuotaUsage,
    ) -> Result<Amounts, ControlError> {
        let mut before = std::mem::take(&mut tally.objects);
        if tally.spec != quota["spec"] {
            before.clear();
            tally.spec = quota["spec"].clone();
        }
        let mut total = Amounts::new();
        for of in counted {
            plan::add(&mut total, &plan::zero_usage(quota, of, &tally.extended));
            let mut request = RangeRequest::new(KeyRange::prefix(of.prefix_in(namespace)));
            request.keys_only = true;
            for kv in self.client.api().storage().range(&request)?.kvs {
                let known = before.remove(&kv.key);
                let share = match known.filter(|share| share.is_current(kv.mod_revision, now_unix_ms)) {
                    Some(share) => share,
                    None => match self.client.stored_at(&kv.key)? {
                        Some((revision, object)) => share(quota, of, revision, &object, &tally.extended, now_unix_ms),
                        None => continue,
                    },
                };
                plan::add(&mut total, &share.used);
                tally.objects.insert(kv.key, share);
            }
        }
        Ok(total)
    }

    /// Writes the quota's status, unless it is unchanged or the quota was modified meanwhile.
    async fn update_status(
        &self,
        namespace: &str,
        name: &str,
        quota: &Value,
        used: &Amounts,
    ) -> Result<(), ControlError> {
        let Some(updated) = plan::with_status(quota, used) else {
            return Ok(());
        };
        let (namespace, name) = (segment(namespace), segment(name));
        let path = format!("/api/v1/namespaces/{namespace}/resourcequotas/{name}/status");
        match self.client.replace(&path, &updated).await {
            // The conflicting write triggers another reconcile.
            Err(error) if error.is_conflict() || error.is_not_found() => {
                tracing::debug!(
                    namespace,
                    quota = name,
                    "ResourceQuota changed during recalculation; skipping the status update"
                );
                Ok(())
            }
            Err(error) => Err(error),
            Ok(_) => Ok(()),
        }
    }

    /// Requeues at the next resync, or earlier if a terminating Pod's grace period expires first.
    fn next(tallies: &BTreeMap<Key, QuotaUsage>, now_unix_ms: u64) -> Requeue {
        let shares = tallies.values().flat_map(|tally| tally.objects.values());
        let due = shares
            .filter(|share| !share.is_overdue)
            .filter_map(|share| share.overdue_unix_ms);
        let wait = due
            .min()
            .map(|at| Duration::from_millis(at.saturating_sub(now_unix_ms).saturating_add(1)));
        Requeue::After(wait.map_or(RESYNC, |wait| wait.min(RESYNC)))
    }
}

impl Reconciler for Quotas {
    const NAME: &'static str = "resourcequota-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton()
            .prefix(storage_key::RESOURCE_QUOTAS)
            .follows(&self.ranges);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        // Read quotas before the objects. An object created in between updates its quota, so a status calculated
        // without the object fails with a conflict.
        let listing = self.client.listing(storage_key::RESOURCE_QUOTAS, |_| true)?;
        let mut errors = listing.errors;
        let of = listing.objects.len() + errors.len();
        let tallies = &mut *self.tallies.lock().await;
        let mut before = std::mem::take(tallies);
        if of == 0 {
            self.ranges.set(Vec::new());
            return Ok(Requeue::OnChange);
        }
        let countable = plan::countable(&self.client.api().catalog());
        let now = self.clock.unix_ms();
        let mut homes = Vec::new();
        for quota in &listing.objects {
            let field = |name: &str| quota["metadata"][name].as_str().unwrap_or_default().to_owned();
            let (namespace, name) = (field("namespace"), field("name"));
            let mut tally = before
                .remove(&Key::new(&namespace, &name))
                .unwrap_or_else(|| QuotaUsage {
                    spec: Value::Null,
                    extended: ExtendedResources::new(self.client.features()),
                    objects: BTreeMap::new(),
                });
            if let Err(error) = self.load_extended(quota, &mut tally) {
                errors.push(error);
                continue;
            }
            let counted = plan::counted_by(quota, &countable, &tally.extended);
            homes.extend(counted.iter().map(|of| (*of, namespace.clone())));
            let result = match self.count(quota, &namespace, &counted, now, &mut tally) {
                Ok(used) => self.update_status(&namespace, &name, quota, &used).await,
                Err(error) => Err(error),
            };
            errors.extend(result.err());
            tallies.insert(Key::new(&namespace, &name), tally);
        }
        let mut ranges: Vec<_> = plan::prefixes(&homes, RANGES_MAX)
            .into_iter()
            .map(KeyRange::prefix)
            .collect();
        if tallies.values().any(|tally| tally.extended.depends_on_classes()) {
            ranges.push(KeyRange::prefix(storage_key::DEVICE_CLASSES));
        }
        self.ranges.set(ranges);
        match ControlError::partial("ResourceQuotas", of, errors) {
            Some(error) => Err(error),
            None => Ok(Self::next(tallies, now)),
        }
    }
}

fn is_past(at_unix_ms: Option<u64>, now_unix_ms: u64) -> bool {
    at_unix_ms.is_some_and(|at| now_unix_ms > at)
}

fn share(
    quota: &Value,
    of: &CountedResource,
    revision: u64,
    object: &Value,
    extended: &ExtendedResources,
    now_unix_ms: u64,
) -> ObjectUsage {
    let overdue_unix_ms = plan::overdue_unix_ms(of, object);
    let is_overdue = is_past(overdue_unix_ms, now_unix_ms);
    ObjectUsage {
        revision,
        used: plan::usage(quota, of, object, is_overdue, extended),
        overdue_unix_ms,
        is_overdue,
    }
}
