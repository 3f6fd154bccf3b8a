//! Quarantine of the objects and controllers whose reconcile crashes the leader.
//!
//! A process that ends by an abort or an OOM kill leaves a crash report in its data directory (`crash.rs`). When the
//! member starts again, it adds the report to a ConfigMap, where every later leader finds it. `plan.rs` decides from
//! that record which keys are held back. A cluster without crashes has no such ConfigMap.

mod crash;
mod os;
mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_backend::storage::{TxnExtras, WriteFailure, parse_stored};
use engenho_backend::{Backend, Status, object};
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::crash::Tracked;
pub use self::crash::install;
use self::plan::{Record, Verdict};
use crate::error::ControlError;
use crate::kinds::Key;
use crate::manager::ControllerContext;
use crate::reconciler::record_warning;
use crate::{panics, times};

/// Name of the ConfigMap in kube-system.
const NAME: &str = "engenho-quarantine";
const DATA_KEY: &str = "crashes.json";
/// Interval at which a key that is held back is checked again.
pub(crate) const RECHECK: Duration = Duration::from_secs(2);
/// Longest wait of a suspect for the others to finish.
const PROBATION_WAIT_MAX: Duration = Duration::from_secs(10);

/// Returns whether earlier processes have left crash reports that [`publish`] has not stored yet.
pub fn has_unpublished() -> bool {
    !crash::unpublished().is_empty()
}

/// Adds the crash reports of this member's earlier processes to the store. Any member with a replica can do so.
pub async fn publish(api: &dyn Backend) -> Result<(), ControlError> {
    let reports = crash::unpublished();
    update(api, |record| reports.iter().for_each(|report| record.add(report))).await?;
    for report in &reports {
        for suspect in &report.suspects {
            let (controller, key) = (&suspect.controller, &suspect.key);
            tracing::warn!(controller, %key, "an earlier process of this member ended during a reconcile");
        }
    }
    crash::forget_published();
    Ok(())
}

/// Returns the ConfigMap and its record. Data that cannot be read counts as an empty record.
fn load(api: &dyn Backend) -> Result<(Option<Value>, Record), Status> {
    let stored = api.storage().get(storage_key::QUARANTINE)?;
    let stored = stored.map(|stored| parse_stored(&stored.bytes)).transpose()?;
    let text = stored.as_ref().and_then(|map| map["data"][DATA_KEY].as_str());
    let record = text.and_then(|text| serde_json::from_str(text).ok());
    Ok((stored, record.unwrap_or_default()))
}

/// Changes the record. It bypasses admission, because a webhook's pods may depend on the controllers.
async fn update(api: &dyn Backend, change: impl FnOnce(&mut Record)) -> Result<(), ControlError> {
    let (stored, before) = load(api)?;
    let mut record = before.clone();
    change(&mut record);
    if record == before {
        return Ok(());
    }
    let mut map = stored.unwrap_or_else(|| {
        let hex = api.random_key().map(|byte| format!("{byte:02x}")).concat();
        let uid = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..32]].join("-");
        let created = times::text(api.now_unix_ms());
        json!({"metadata": {"name": NAME, "namespace": "kube-system", "uid": uid, "creationTimestamp": created}})
    });
    map["data"] = json!({DATA_KEY: json!(record).to_string()});
    let (catalog, revision) = (api.catalog(), object::resource_version(&map).parse().unwrap_or(0));
    let resource = catalog
        .resource("", "v1", "configmaps")
        .ok_or_else(Status::no_such_resource)?;
    let encoded = object::encode(&map, "ConfigMap", "v1");
    let write = api.storage().write(
        resource,
        storage_key::QUARANTINE,
        &encoded,
        revision,
        TxnExtras::default(),
    );
    match Box::pin(write).await {
        Ok(_) => Ok(()),
        Err(WriteFailure::Status(status)) => Err(status.into()),
        Err(_) => Err(ControlError::Other {
            what: format!("the ConfigMap kube-system/{NAME} changed while it was written; try again"),
        }),
    }
}

/// The quarantine's state in one leader term.
#[derive(Default)]
pub(crate) struct Quarantine {
    /// The record, with the revision of the ConfigMap.
    loaded: Mutex<Option<(Option<u64>, Arc<Record>)>>,
    /// The keys that were held back, with the resourceVersion that their object first had.
    held: Mutex<BTreeMap<(&'static str, Key), Option<String>>>,
    probation: tokio::sync::Mutex<()>,
}

/// Permission to reconcile one key.
pub(crate) struct Admitted<'a> {
    context: &'a ControllerContext,
    controller: &'static str,
    key: &'a Key,
    is_suspect: bool,
}

impl ControllerContext {
    fn crash_record(&self) -> Arc<Record> {
        let revision = self.deps.api.storage().revision_of(storage_key::QUARANTINE);
        let mut loaded = self.quarantine.loaded.lock();
        loaded.take_if(|(at, _)| *at != revision);
        let (_, record) = loaded.get_or_insert_with(|| {
            // In this order, a report that is being published is in at least one of the two.
            let reports = crash::unpublished();
            let mut record = load(&*self.deps.api).map(|(_, record)| record).unwrap_or_default();
            reports.iter().for_each(|report| record.add(report));
            (revision, Arc::new(record))
        });
        Arc::clone(record)
    }

    /// Returns `None` if the key is in quarantine, and reports that once. `subject` looks up the key's object.
    pub(crate) fn admit<'a>(
        &'a self,
        controller: &'static str,
        key: &'a Key,
        subject: impl FnOnce() -> Option<ObjectReference>,
    ) -> Option<Admitted<'a>> {
        let (record, now) = (self.crash_record(), self.now_unix_ms());
        let mut verdict = record.verdict(controller, key, false, now);
        if let Verdict::Held {
            until_unix_ms,
            is_namespace,
        } = verdict
        {
            let object = subject();
            let version = object.as_ref().and_then(|object| object.resource_version.clone());
            let mut held = self.quarantine.held.lock();
            match held.get(&(controller, key.clone())) {
                Some(first) => verdict = record.verdict(controller, key, *first != version, now),
                None => {
                    held.insert((controller, key.clone()), version);
                    self.report_quarantine(controller, key, object, until_unix_ms, is_namespace);
                }
            }
        }
        if matches!(verdict, Verdict::Held { .. }) {
            return None;
        }
        let mut held = self.quarantine.held.lock();
        if !held.is_empty() && held.remove(&(controller, key.clone())).is_some() {
            tracing::info!(controller, %key, "quarantine ended; reconciling again");
            self.health.clear_stuck(controller, key);
        }
        Some(Admitted {
            context: self,
            controller,
            key,
            is_suspect: verdict == Verdict::Probation,
        })
    }

    fn report_quarantine(
        &self,
        controller: &'static str,
        key: &Key,
        object: Option<ObjectReference>,
        until_unix_ms: u64,
        is_namespace: bool,
    ) {
        let until = times::text(until_unix_ms);
        let cause = if is_namespace {
            "several objects of this namespace"
        } else {
            "it"
        };
        let text = format!(
            "quarantined until {until}, because the leader crashed while it reconciled {cause}; correct or delete the \
             cause, and run `kubectl -n kube-system delete configmap {NAME}` to retry at once"
        );
        tracing::error!(controller, %key, until, "reconcile is quarantined because it crashed the leader");
        record_warning(
            self,
            controller,
            object,
            "Quarantined",
            format!("{controller}: {key} is {text}"),
        );
        self.health.quarantined(controller, key, text);
    }

    /// Runs one step of a controller that has its own loop, such as a scheduling cycle, like a reconcile: a crash in it
    /// quarantines the key, and a panic is an error. Returns `None` if the key is in quarantine.
    pub fn unless_quarantined<T>(
        &self,
        controller: &'static str,
        key: &Key,
        subject: impl FnOnce() -> Option<ObjectReference>,
        step: impl FnOnce() -> T,
    ) -> Option<Result<T, ControlError>> {
        self.admit(controller, key, subject)?;
        let step = || std::panic::catch_unwind(std::panic::AssertUnwindSafe(step));
        let result = Tracked::new(controller, key).enter(step);
        Some(result.map_err(|_| ControlError::Panicked))
    }
}

impl Admitted<'_> {
    /// Runs the reconcile, so that a crash report can name it. A panic becomes an error.
    pub(crate) async fn run<T>(
        self,
        reconcile: impl Future<Output = Result<T, ControlError>>,
    ) -> Result<T, ControlError> {
        let (context, controller, key) = (self.context, self.controller, self.key);
        let alone = match self.is_suspect {
            true => tokio::time::timeout(PROBATION_WAIT_MAX, context.quarantine.probation.lock())
                .await
                .ok(),
            false => None,
        };
        let (tracked, mut reconcile) = (
            Tracked::new(controller, key),
            std::pin::pin!(panics::as_error(reconcile)),
        );
        let result = std::future::poll_fn(|cx| tracked.enter(|| reconcile.as_mut().poll(cx))).await;
        drop((tracked, alone));
        if self.is_suspect
            && result.is_ok()
            && let Err(error) = update(&*context.deps.api, |record| record.release(controller, key)).await
        {
            tracing::debug!(controller, %key, %error, "failed to record the end of a quarantine");
        }
        result
    }
}
