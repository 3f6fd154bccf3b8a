//! Events for users: what controllers did, and why they could not.
//!
//! Recording never waits: what doesn't fit the queue is dropped and counted. The same event again raises the count of
//! the first one, as in client-go; see [`Correlator`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use engenho_apimachinery::events::EventKind;
use engenho_apimachinery::events::{Action, Correlator, Occurrence};
use k8s_openapi::api::core::v1::ObjectReference;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::client::{Client, MERGE_PATCH, segment};
use crate::error::ControlError;
use crate::frame::ControlDeps;
use crate::kinds::Kind;
use crate::times;

/// Most events that wait to be written.
const WAITING_MAX: usize = 1024;

/// A recorded event that waits to be written.
#[derive(Debug)]
struct Seen {
    component: &'static str,
    /// The ServiceAccount that writes the Event.
    account: &'static str,
    object: ObjectReference,
    kind: EventKind,
    reason: &'static str,
    message: String,
}

impl Seen {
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
pub struct Recorder {
    component: &'static str,
    /// The controller whose rights are used.
    account: &'static str,
    sink: Arc<Sink>,
}

impl Recorder {
    pub(crate) fn new(component: &'static str, account: &'static str, sink: Arc<Sink>) -> Self {
        Self {
            component,
            account,
            sink,
        }
    }

    /// Something went as it should with `object`. Reasons are CamelCase, messages for people.
    pub fn normal<T: Kind>(&self, object: &T, reason: &'static str, message: impl Into<String>) {
        self.about(reference(object), EventKind::Normal, reason, message);
    }

    /// Something went wrong with `object`.
    pub fn warning<T: Kind>(&self, object: &T, reason: &'static str, message: impl Into<String>) {
        self.about(reference(object), EventKind::Warning, reason, message);
    }

    /// An event about an object, or a part of one, of any kind.
    pub fn about(&self, object: ObjectReference, kind: EventKind, reason: &'static str, message: impl Into<String>) {
        let seen = Seen {
            component: self.component,
            account: self.account,
            object,
            kind,
            reason,
            message: message.into(),
        };
        if self.sink.sender.try_send(seen).is_err() {
            self.sink.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A reference to an object, as events carry it.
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

/// Where events are written.
pub(crate) struct Sink {
    deps: ControlDeps,
    sender: mpsc::Sender<Seen>,
    receiver: parking_lot::Mutex<Option<mpsc::Receiver<Seen>>>,
    dropped: AtomicU64,
}

impl Sink {
    pub fn new(deps: &ControlDeps) -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        Self {
            deps: deps.clone(),
            sender,
            receiver: parking_lot::Mutex::new(Some(receiver)),
            dropped: AtomicU64::new(0),
        }
    }

    /// Writes what is recorded, one after the other. Returns at once when it was called before.
    pub async fn run(self: Arc<Self>) {
        let Some(mut receiver) = self.receiver.lock().take() else {
            return;
        };
        let mut correlator = Correlator::default();
        let mut clients: BTreeMap<&'static str, Client> = BTreeMap::new();
        while let Some(seen) = receiver.recv().await {
            let client = clients
                .entry(seen.component)
                .or_insert_with(|| Client::service_account(self.deps.api.clone(), self.deps.term, seen.account));
            let now = self.deps.clock.unix_ms();
            if let Err(error) = write(client, &mut correlator, &seen, now).await {
                tracing::debug!(%error, reason = seen.reason, "an event was not written");
            }
            let dropped = self.dropped.swap(0, Ordering::Relaxed);
            if dropped > 0 {
                tracing::debug!(dropped, "events came faster than they could be written");
            }
        }
    }
}

async fn write(client: &Client, correlator: &mut Correlator, seen: &Seen, now: u64) -> Result<(), ControlError> {
    let namespace = seen
        .object
        .namespace
        .as_deref()
        .filter(|n| !n.is_empty())
        .unwrap_or("default");
    let collection = format!("/api/v1/namespaces/{}/events", segment(namespace));
    let action = correlator.correlate(&seen.occurrence(), now);
    match action {
        Action::Drop => Ok(()),
        Action::Update { name, count, message } => {
            let patch = json!({"count": count, "lastTimestamp": times::text(now), "message": message});
            let path = format!("{collection}/{}", segment(&name));
            let sent = client.exchange(http::Method::PATCH, &path, MERGE_PATCH, Some(patch.to_string()));
            match sent.await {
                // Its hour is over, or somebody deleted it.
                Err(error) if error.is_not_found() => {
                    let event = event(seen, namespace, &name, &message, count, now);
                    client.create(&collection, &event).await.map(drop)
                }
                other => other.map(drop),
            }
        }
        Action::Create { name, message } => {
            let event = event(seen, namespace, &name, &message, 1, now);
            client.create(&collection, &event).await.map(drop)
        }
    }
}

fn event(seen: &Seen, namespace: &str, name: &str, message: &str, count: i32, now_unix_ms: u64) -> Value {
    let now = times::text(now_unix_ms);
    json!({
        "kind": "Event",
        "apiVersion": "v1",
        "metadata": {"name": name, "namespace": namespace},
        "involvedObject": seen.object,
        "reason": seen.reason,
        "message": message,
        "source": {"component": seen.component},
        "reportingComponent": seen.component,
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": count,
        "type": format!("{:?}", seen.kind),
    })
}
