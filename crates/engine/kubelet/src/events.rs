//! Events for users: what happens to their pods, in the words of upstream's kubelet.
//!
//! Recording never waits: what doesn't fit the queue is dropped and counted. While the API is away events wait in the
//! queue, until they are too old to be of use.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use engenho_apimachinery::events::EventKind as Kind;
use engenho_apimachinery::events::{Action, Correlator, Occurrence};
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::clock;

/// Most events that wait to be written.
const WAITING_MAX: usize = 1024;
/// A request that takes longer is tried again.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between tries.
const RETRY: Duration = Duration::from_secs(2);
/// An event that is older is given up, milliseconds.
const AGE_MS_MAX: u64 = 300_000;
/// What events are said to come from, as upstream's: tools look for it.
const COMPONENT: &str = "kubelet";

/// Something that was recorded.
#[derive(Debug, Clone, PartialEq)]
struct Seen {
    object: ObjectReference,
    kind: Kind,
    reason: Cow<'static, str>,
    message: String,
    /// Milliseconds since the Unix epoch.
    at_ms: u64,
}

impl Seen {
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

/// Records events. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Recorder {
    sender: mpsc::Sender<Seen>,
    dropped: Arc<AtomicU64>,
}

impl Recorder {
    /// A recorder, and the task that writes what it records until `stop`.
    pub fn new(
        client: kube::Client,
        node: String,
        stop: CancellationToken,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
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

    /// Something went as it should with a pod. Reasons are CamelCase.
    pub fn normal(&self, pod: &Pod, reason: impl Into<Cow<'static, str>>, message: impl Into<String>) {
        self.about(reference(pod, None), Kind::Normal, reason, message);
    }

    /// Something went wrong with a pod.
    pub fn warning(&self, pod: &Pod, reason: impl Into<Cow<'static, str>>, message: impl Into<String>) {
        self.about(reference(pod, None), Kind::Warning, reason, message);
    }

    /// Something about a container; `path` is its place in the pod, such as `spec.containers{web}`.
    pub fn container(
        &self,
        pod: &Pod,
        path: &str,
        kind: Kind,
        reason: impl Into<Cow<'static, str>>,
        message: impl Into<String>,
    ) {
        self.about(reference(pod, Some(path.to_owned())), kind, reason, message);
    }

    /// Something about the Node.
    pub fn node(&self, node: &str, kind: Kind, reason: impl Into<Cow<'static, str>>, message: impl Into<String>) {
        let object = ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(node.to_owned()),
            // As upstream's kubelet has it: `kubectl describe node` looks for events with the name as uid.
            uid: Some(node.to_owned()),
            ..ObjectReference::default()
        };
        self.about(object, kind, reason, message);
    }

    fn about(
        &self,
        object: ObjectReference,
        kind: Kind,
        reason: impl Into<Cow<'static, str>>,
        message: impl Into<String>,
    ) {
        let seen = Seen {
            object,
            kind,
            reason: reason.into(),
            message: message.into(),
            at_ms: clock::now_ms(),
        };
        if self.sender.try_send(seen).is_err() {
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

async fn write_all(client: kube::Client, node: String, mut receiver: mpsc::Receiver<Seen>, dropped: Arc<AtomicU64>) {
    let mut correlator = Correlator::default();
    while let Some(seen) = receiver.recv().await {
        let action = correlator.correlate(&seen.occurrence(), seen.at_ms);
        if let Err(problem) = patiently(&client, &node, &seen, &action).await {
            tracing::debug!(problem, reason = %seen.reason, "an event was not written");
        }
        let dropped = dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::debug!(dropped, "events came faster than they could be written");
        }
    }
}

/// Tries to write an event until it is too old, or the API refuses it.
async fn patiently(client: &kube::Client, node: &str, seen: &Seen, action: &Action) -> Result<(), String> {
    loop {
        let problem = match tokio::time::timeout(WRITE_TIMEOUT, write(client, node, seen, action)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(kube::Error::Api(status))) if status.code < 500 && status.code != 429 => {
                return Err(status.message.clone());
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer in time".to_owned(),
        };
        if clock::now_ms().saturating_sub(seen.at_ms) > AGE_MS_MAX {
            return Err(problem);
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn write(client: &kube::Client, node: &str, seen: &Seen, action: &Action) -> Result<(), kube::Error> {
    let namespace = seen.object.namespace.as_deref().unwrap_or("default");
    let events: Api<Event> = Api::namespaced(client.clone(), namespace);
    let at = clock::time(seen.at_ms / 1000 * 1000);
    let (name, message, count) = match action {
        Action::Drop => return Ok(()),
        Action::Create { name, message } => (name, message, 1),
        Action::Update { name, message, count } => {
            let patch = json!({"count": count, "lastTimestamp": at, "message": message});
            match events.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
                // Its hour is over, or somebody deleted it.
                Err(kube::Error::Api(status)) if status.code == 404 => (name, message, *count),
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
        involved_object: seen.object.clone(),
        reason: Some(seen.reason.clone().into_owned()),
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
        type_: Some(format!("{:?}", seen.kind)),
        ..Event::default()
    };
    match events.create(&PostParams::default(), &event).await {
        // An earlier try went well, though its answer was lost.
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        other => other.map(drop),
    }
}
