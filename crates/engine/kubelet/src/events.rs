//! Event recorder for pod and Node Events. Reasons and messages follow upstream's kubelet.
//!
//! Recording never blocks: Events that do not fit in the queue are dropped and counted. While the API server is
//! unavailable, Events stay queued until they are too old to be useful.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) use engenho_apimachinery::events::EventKind as Kind;
use engenho_apimachinery::events::{Action, Correlator, Occurrence};
use engenho_client::{Client, Error, Patch};
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::clock;

/// Capacity of the Event queue.
const QUEUE_CAPACITY: usize = 1024;
/// Maximum length of a message. Messages quote the pod's spec, and the queue holds many.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// Timeout of one API request. The request is then retried.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between retries.
const RETRY: Duration = Duration::from_secs(2);
/// Age after which an Event is no longer retried, in milliseconds.
const AGE_MS_MAX: u64 = 300_000;
/// `source.component` of the Events. Tools filter on upstream's value.
const COMPONENT: &str = "kubelet";

/// An Event that has not been written yet.
#[derive(Debug, Clone, PartialEq)]
struct QueuedEvent {
    object: ObjectReference,
    kind: Kind,
    reason: Cow<'static, str>,
    message: String,
    /// Milliseconds since the Unix epoch.
    at_ms: u64,
}

impl QueuedEvent {
    fn occurrence(&self) -> Occurrence<'_> {
        Occurrence {
            component: COMPONENT,
            object_kind: self.object.kind.as_deref(),
            namespace: self.object.namespace.as_deref(),
            name: self.object.name.as_deref(),
            uid: self.object.uid.as_deref(),
            field_path: self.object.field_path.as_deref(),
            kind: self.kind,
            reason: &self.reason,
            message: &self.message,
        }
    }
}

/// Records Events. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Recorder {
    sender: mpsc::Sender<QueuedEvent>,
    dropped: Arc<AtomicU64>,
}

impl Recorder {
    /// Returns a recorder, and the future that writes its Events until `stop` is cancelled.
    pub(crate) fn new(
        client: Client,
        node: String,
        stop: CancellationToken,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let dropped = Arc::new(AtomicU64::new(0));
        let recorder = Self {
            sender,
            dropped: dropped.clone(),
        };
        let writing = async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = write_all(client, node, receiver, dropped) => {}
            }
        };
        (recorder, writing)
    }

    /// Records a Normal Event for a pod. Reasons are CamelCase.
    pub(crate) fn normal(&self, pod: &Pod, reason: impl Into<Cow<'static, str>>, message: impl Into<String>) {
        self.record(reference(pod, None), Kind::Normal, reason, message);
    }

    /// Records a Warning Event for a pod.
    pub(crate) fn warning(&self, pod: &Pod, reason: impl Into<Cow<'static, str>>, message: impl Into<String>) {
        self.record(reference(pod, None), Kind::Warning, reason, message);
    }

    /// Records an Event for a container. `path` is the field path, such as `spec.containers{web}`.
    pub(crate) fn container(
        &self,
        pod: &Pod,
        path: &str,
        kind: Kind,
        reason: impl Into<Cow<'static, str>>,
        message: impl Into<String>,
    ) {
        self.record(reference(pod, Some(path.to_owned())), kind, reason, message);
    }

    /// Records an Event for the Node.
    pub(crate) fn node(
        &self,
        node: &str,
        kind: Kind,
        reason: impl Into<Cow<'static, str>>,
        message: impl Into<String>,
    ) {
        let object = ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(node.to_owned()),
            // As upstream: `kubectl describe node` selects Events whose UID is the node name.
            uid: Some(node.to_owned()),
            ..ObjectReference::default()
        };
        self.record(object, kind, reason, message);
    }

    fn record(
        &self,
        object: ObjectReference,
        kind: Kind,
        reason: impl Into<Cow<'static, str>>,
        message: impl Into<String>,
    ) {
        let mut message: String = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        message.shrink_to_fit();
        let queued = QueuedEvent {
            object,
            kind,
            reason: reason.into(),
            message,
            at_ms: clock::now_ms(),
        };
        if self.sender.try_send(queued).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn reference(pod: &Pod, field_path: Option<String>) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        name: pod.metadata.name.clone(),
        namespace: pod.metadata.namespace.clone(),
        resource_version: pod.metadata.resource_version.clone(),
        uid: pod.metadata.uid.clone(),
        field_path,
    }
}

async fn write_all(client: Client, node: String, mut receiver: mpsc::Receiver<QueuedEvent>, dropped: Arc<AtomicU64>) {
    let mut correlator = Correlator::default();
    while let Some(queued) = receiver.recv().await {
        let action = correlator.correlate(&queued.occurrence(), queued.at_ms);
        if let Err(problem) = write_with_retries(&client, &node, &queued, &action).await {
            tracing::debug!(problem, reason = %queued.reason, "failed to write Event");
        }
        let dropped = dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::debug!(dropped, "Event queue is full; dropped Events");
        }
    }
}

/// Writes an Event, retrying until it is too old or the API server rejects it.
async fn write_with_retries(client: &Client, node: &str, queued: &QueuedEvent, action: &Action) -> Result<(), String> {
    loop {
        let problem = match tokio::time::timeout(WRITE_TIMEOUT, write(client, node, queued, action)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(Error::Api(status))) if status.code < 500 && status.code != 429 => {
                return Err(status.message.clone());
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "request timed out".to_owned(),
        };
        if clock::now_ms().saturating_sub(queued.at_ms) > AGE_MS_MAX {
            return Err(problem);
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn write(client: &Client, node: &str, queued: &QueuedEvent, action: &Action) -> Result<(), Error> {
    let namespace = queued.object.namespace.as_deref().unwrap_or("default");
    let events = client.namespaced::<Event>(namespace);
    let at = clock::time(queued.at_ms / 1000 * 1000);
    let (name, message, count) = match action {
        Action::Drop => return Ok(()),
        Action::Create { name, message } => (name, message, 1),
        Action::Update { name, message, count } => {
            let patch = json!({"count": count, "lastTimestamp": at, "message": message});
            match events.patch(name, Patch::Merge(&patch)).await {
                // The Event expired after its one-hour TTL, or was deleted.
                Err(error) if error.is_not_found() => (name, message, *count),
                other => return other.map(drop),
            }
        }
    };
    let event = Event {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            namespace: Some(namespace.to_owned()),
            ..ObjectMeta::default()
        },
        involved_object: queued.object.clone(),
        reason: Some(queued.reason.clone().into_owned()),
        message: Some(message.clone()),
        source: Some(EventSource {
            component: Some(COMPONENT.to_owned()),
            host: Some(node.to_owned()),
        }),
        reporting_component: Some(COMPONENT.to_owned()),
        reporting_instance: Some(node.to_owned()),
        first_timestamp: Some(at.clone()),
        last_timestamp: Some(at),
        count: Some(count),
        type_: Some(format!("{:?}", queued.kind)),
        ..Event::default()
    };
    match events.create(&event).await {
        // An earlier attempt succeeded, but its response was lost.
        Err(error) if error.is_conflict() => Ok(()),
        other => other.map(drop),
    }
}
