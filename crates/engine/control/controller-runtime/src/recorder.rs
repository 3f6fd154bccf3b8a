//! Event recorder and the sink that writes Events to the API.
//!
//! Recording never blocks: events that overflow the queue are dropped and counted. A repeated event increments the
//! count of the existing Event, as in client-go; see [`Correlator`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use engenho_apimachinery::events::EventKind;
use engenho_apimachinery::events::{Action, Correlator, Occurrence};
use engenho_client::Payload;
use k8s_openapi::api::core::v1::ObjectReference;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::client::{Client, segment};
use crate::error::ControlError;
use crate::kinds::Kind;
use crate::manager::ControlDeps;
use crate::times;

/// Capacity of the queue of unwritten events.
const QUEUE_CAPACITY: usize = 1024;

/// A recorded event that waits to be written.
#[derive(Debug)]
struct PendingEvent {
    component: &'static str,
    /// The ServiceAccount that writes the Event.
    account: &'static str,
    object: ObjectReference,
    kind: EventKind,
    reason: &'static str,
    message: String,
}

impl PendingEvent {
    fn occurrence(&self) -> Occurrence<'_> {
        Occurrence {
            component: self.component,
            object_kind: self.object.kind.as_deref(),
            namespace: self.object.namespace.as_deref(),
            name: self.object.name.as_deref(),
            uid: self.object.uid.as_deref(),
            field_path: self.object.field_path.as_deref(),
            kind: self.kind,
            reason: self.reason,
            message: &self.message,
        }
    }
}

/// Records events of one component. Cheap to clone.
#[derive(Clone)]
pub struct EventRecorder {
    component: &'static str,
    /// The ServiceAccount that writes the Events.
    account: &'static str,
    sink: Arc<Sink>,
}

impl EventRecorder {
    pub(crate) fn new(component: &'static str, account: &'static str, sink: Arc<Sink>) -> Self {
        Self {
            component,
            account,
            sink,
        }
    }

    /// Records a Normal event on `object`. The reason is CamelCase and the message is human-readable.
    pub fn normal<T: Kind>(&self, object: &T, reason: &'static str, message: impl Into<String>) {
        self.record(reference(object), EventKind::Normal, reason, message);
    }

    /// Records a Warning event on `object`.
    pub fn warning<T: Kind>(&self, object: &T, reason: &'static str, message: impl Into<String>) {
        self.record(reference(object), EventKind::Warning, reason, message);
    }

    /// Records an event on an object of any kind, or on a field of one.
    pub fn record(&self, object: ObjectReference, kind: EventKind, reason: &'static str, message: impl Into<String>) {
        let pending = PendingEvent {
            component: self.component,
            account: self.account,
            object,
            kind,
            reason,
            message: message.into(),
        };
        if self.sink.sender.try_send(pending).is_err() {
            self.sink.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Returns a reference to an object, for an Event's `involvedObject`.
pub fn reference<T: Kind>(object: &T) -> ObjectReference {
    let metadata = object.metadata();
    ObjectReference {
        api_version: Some(T::API_VERSION.to_owned()),
        kind: Some(T::KIND.to_owned()),
        name: metadata.name.clone(),
        namespace: metadata.namespace.clone(),
        resource_version: metadata.resource_version.clone(),
        uid: metadata.uid.clone(),
        field_path: None,
    }
}

/// Event sink: the queue between the recorders and the API server.
pub(crate) struct Sink {
    deps: ControlDeps,
    sender: mpsc::Sender<PendingEvent>,
    receiver: parking_lot::Mutex<Option<mpsc::Receiver<PendingEvent>>>,
    dropped: AtomicU64,
}

impl Sink {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        Self {
            deps: deps.clone(),
            sender,
            receiver: parking_lot::Mutex::new(Some(receiver)),
            dropped: AtomicU64::new(0),
        }
    }

    /// Writes recorded events one at a time. A second call returns immediately.
    pub(crate) async fn run(self: Arc<Self>) {
        let Some(mut receiver) = self.receiver.lock().take() else {
            return;
        };
        let mut correlator = Correlator::default();
        let mut clients: BTreeMap<&'static str, Client> = BTreeMap::new();
        while let Some(pending) = receiver.recv().await {
            let client = clients
                .entry(pending.component)
                .or_insert_with(|| Client::service_account(self.deps.api.clone(), self.deps.term, pending.account));
            let now = self.deps.clock.unix_ms();
            if let Err(error) = write(client, &mut correlator, &pending, now).await {
                tracing::debug!(%error, reason = pending.reason, "failed to write Event");
            }
            let dropped = self.dropped.swap(0, Ordering::Relaxed);
            if dropped > 0 {
                tracing::debug!(dropped, "event queue is full; dropped events");
            }
        }
    }
}

async fn write(
    client: &Client,
    correlator: &mut Correlator,
    pending: &PendingEvent,
    now: u64,
) -> Result<(), ControlError> {
    let namespace = pending
        .object
        .namespace
        .as_deref()
        .filter(|n| !n.is_empty())
        .unwrap_or("default");
    let collection = format!("/api/v1/namespaces/{}/events", segment(namespace));
    let action = correlator.correlate(&pending.occurrence(), now);
    match action {
        Action::Drop => Ok(()),
        Action::Update { name, count, message } => {
            let patch = json!({"count": count, "lastTimestamp": times::text(now), "message": message});
            let path = format!("{collection}/{}", segment(&name));
            let sent = client.exchange(http::Method::PATCH, &path, Some(Payload::Merge(patch.to_string())));
            match sent.await {
                // The Event expired or was deleted.
                Err(error) if error.is_not_found() => {
                    let event = event(pending, namespace, &name, &message, count, now);
                    create(client, &collection, &event).await
                }
                other => other.map(drop),
            }
        }
        Action::Create { name, message } => {
            let event = event(pending, namespace, &name, &message, 1, now);
            create(client, &collection, &event).await
        }
    }
}

async fn create(client: &Client, collection: &str, event: &Value) -> Result<(), ControlError> {
    let sent = client.exchange(http::Method::POST, collection, Some(Payload::Json(event.to_string())));
    sent.await.map(drop)
}

fn event(pending: &PendingEvent, namespace: &str, name: &str, message: &str, count: i32, now_unix_ms: u64) -> Value {
    let now = times::text(now_unix_ms);
    json!({
        "kind": "Event",
        "apiVersion": "v1",
        "metadata": {"name": name, "namespace": namespace},
        "involvedObject": pending.object,
        "reason": pending.reason,
        "message": message,
        "source": {"component": pending.component},
        "reportingComponent": pending.component,
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": count,
        "type": format!("{:?}", pending.kind),
    })
}
