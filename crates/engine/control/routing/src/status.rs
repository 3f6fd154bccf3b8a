//! The controller that writes statuses. It has its own queue, so that thousands of writes do not delay the configuration.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, EventKind, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches,
    WorkQueue, segment, times,
};
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::api::Id;
use crate::names::EVENT_USER;
use crate::translate::report::{Report, Status};

/// Warnings for one namespace in each period. All controllers share one queue of Events, which drops what does not fit.
const EVENTS_MAX: u32 = 50;
pub(crate) const EVENT_PERIOD: Duration = Duration::from_secs(10);

/// The warnings of each namespace in the current period.
#[derive(Default)]
pub(crate) struct EventQuota {
    ends: Option<Instant>,
    counts: BTreeMap<Arc<str>, u32>,
}

impl EventQuota {
    /// Counts an Event, and returns false if it must wait for the next period.
    pub(crate) fn take(&mut self, namespace: &Arc<str>) -> bool {
        if self.ends.is_none_or(|ends| ends <= Instant::now()) {
            (self.ends, self.counts) = (Some(Instant::now() + EVENT_PERIOD), BTreeMap::new());
        }
        let count = self.counts.entry(Arc::clone(namespace)).or_default();
        *count = count.saturating_add(1);
        *count <= EVENTS_MAX
    }
}

/// The latest reports.
#[derive(Default)]
pub(crate) struct Wanted {
    reports: Mutex<BTreeMap<Id, Arc<Report>>>,
    queue: OnceLock<Arc<WorkQueue>>,
}

impl Wanted {
    /// Replaces all reports, and queues the objects whose report changed.
    pub(crate) fn set(&self, reports: BTreeMap<Id, Arc<Report>>) {
        let mut known = self.reports.lock();
        let changed = reports
            .iter()
            .filter(|(id, report)| known.get(id) != Some(report))
            .map(|(id, _)| id);
        let released = known.keys().filter(|id| !reports.contains_key(id));
        for id in changed.chain(released) {
            self.enqueue(id);
        }
        *known = reports;
    }

    fn enqueue(&self, id: &Id) {
        if let Some(queue) = self.queue.get() {
            queue.add(Key::new("", &id.storage_key()));
        }
    }
}

pub(crate) struct Writer {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    wanted: Arc<Wanted>,
    /// The last report of each object that was acted on.
    reported: Mutex<BTreeMap<Id, Arc<Report>>>,
    quota: Mutex<EventQuota>,
}

/// Returns the reference for an Event about an object.
pub(crate) fn reference(id: &Id, uid: &str) -> ObjectReference {
    ObjectReference {
        api_version: Some(format!("{}/v1", id.kind.group())),
        kind: Some(id.kind.name().to_owned()),
        namespace: Some(id.key.namespace.to_string()),
        name: Some(id.key.name.to_string()),
        uid: Some(uid.to_owned()),
        ..ObjectReference::default()
    }
}

fn has_addresses(report: &Report) -> bool {
    matches!(report.status, Status::Ingress { .. })
}

impl Writer {
    pub(crate) fn new(context: &ControllerContext, wanted: Arc<Wanted>) -> Self {
        Self {
            context: context.clone(),
            objects: context.privileged_client(Self::NAME),
            recorder: context.recorder_as("engenho-gateway", EVENT_USER),
            wanted,
            reported: Mutex::default(),
            quota: Mutex::default(),
        }
    }

    fn read(&self, key: &str) -> Result<Option<Value>, ControlError> {
        let stored = self.context.deps.api.storage().get(key);
        let stored = stored.map_err(|source| ControlError::Storage {
            what: "read an object",
            source,
        })?;
        let parsed = stored.map(|stored| serde_json::from_slice(&stored.bytes)).transpose();
        parsed.map_err(|source| ControlError::Unreadable {
            key: key.to_owned(),
            source,
        })
    }

    /// Sets the fields of `status`, unless the object has changed since it was read.
    async fn write(&self, id: &Id, object: &Value, mut status: Value) -> Result<(), ControlError> {
        if status["loadBalancer"] == json!({}) {
            status["loadBalancer"]["ingress"] = Value::Null;
        }
        let patch = json!({"metadata": {"resourceVersion": object["metadata"]["resourceVersion"]}, "status": status});
        let scope = match &*id.key.namespace {
            "" => String::new(),
            namespace => format!("/namespaces/{}", segment(namespace)),
        };
        // CRDs that the user installed may serve only an older version, or no longer the stored one.
        for version in [
            &format!("{}/v1", id.kind.group()),
            object["apiVersion"].as_str().unwrap_or_default(),
        ] {
            let path = format!(
                "/apis/{version}{scope}/{}/{}/status",
                id.kind.plural(),
                segment(&id.key.name)
            );
            match self.objects.client().merge(&path, &patch).await {
                Err(error) if error.is_not_found() => {}
                // The change that caused the conflict queues the object again.
                Err(error) if !error.is_conflict() => return Err(error),
                _ => break,
            }
        }
        Ok(())
    }

    /// Records the warnings of an object that are new. Returns false if some must wait.
    fn warn(&self, id: &Id, report: &Arc<Report>) -> bool {
        let before = self.reported.lock().get(id).cloned();
        let before = before.filter(|before| (&before.uid, before.generation) == (&report.uid, report.generation));
        let mut recorded = Arc::clone(report);
        for warning in report.warnings() {
            if before
                .as_ref()
                .is_some_and(|before| before.warnings().contains(warning))
            {
                continue;
            }
            if self.quota.lock().take(&id.key.namespace) {
                self.recorder.record(
                    reference(id, &report.uid),
                    EventKind::Warning,
                    warning.reason,
                    &warning.message,
                );
            } else {
                Arc::make_mut(&mut recorded)
                    .warnings_mut()
                    .retain(|other| other != warning);
            }
        }
        let is_complete = Arc::ptr_eq(&recorded, report);
        self.reported.lock().insert(id.clone(), recorded);
        is_complete
    }

    /// Removes our addresses from an Ingress that now has another class.
    async fn release(&self, id: &Id, object: Option<&Value>) -> Result<(), ControlError> {
        let last = self.reported.lock().get(id).cloned();
        if let (Some(last), Some(object)) = (last, object)
            && has_addresses(&last)
            && last.merge(&object["status"], "") == object["status"]
        {
            self.write(id, object, json!({"loadBalancer": {}})).await?;
        }
        self.reported.lock().remove(id);
        Ok(())
    }
}

impl Reconciler for Writer {
    const NAME: &'static str = "gateway-status";

    fn watch(self: Arc<Self>, on: &Watches) {
        let wanted = Arc::clone(&self.wanted);
        wanted.queue.get_or_init(|| Arc::clone(on.queue()));
        on.cache().subscribe_raw(move |change, _| {
            if let Some(id) = Id::of_storage_key(change.key).filter(|id| wanted.reports.lock().contains_key(id)) {
                wanted.enqueue(&id);
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(id) = Id::of_storage_key(&key.name) else {
            return Ok(Requeue::OnChange);
        };
        let (report, object) = (self.wanted.reports.lock().get(&id).cloned(), self.read(&key.name)?);
        let (Some(report), Some(object)) = (report, &object) else {
            return self.release(&id, object.as_ref()).await.map(|()| Requeue::OnChange);
        };
        let metadata = &object["metadata"];
        if metadata["uid"] != *report.uid || metadata["generation"].as_i64().unwrap_or(0) != report.generation {
            return Ok(Requeue::OnChange);
        }
        let was_served = self.reported.lock().get(&id).is_some_and(|last| has_addresses(last));
        if was_served && !has_addresses(&report) {
            self.release(&id, Some(object)).await?;
        }
        let is_done = self.warn(&id, &report);
        let status = report.merge(&object["status"], &times::text(self.context.now_unix_ms()));
        if status != object["status"] {
            self.write(&id, object, status).await?;
        }
        Ok(if is_done {
            Requeue::OnChange
        } else {
            Requeue::After(EVENT_PERIOD)
        })
    }
}
