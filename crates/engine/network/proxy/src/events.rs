//! Warning Events about Services and NetworkPolicies that this node does not implement in full.

use std::time::Duration;

use engenho_client::Client;
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use tokio::sync::mpsc::{Receiver, Sender};

use crate::desired::Owner;

/// Number of Events that may wait. Further ones are only logged.
pub(crate) const QUEUE_CAPACITY: usize = 256;
/// Minimum interval between two Events of a node.
const PAUSE: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(10);

/// A problem of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Warning {
    /// The object's `apiVersion` and `kind`.
    pub kind: (&'static str, &'static str),
    /// `namespace/name`
    pub name: Owner,
    pub uid: Option<String>,
    pub reason: &'static str,
    pub message: String,
}

/// Logs warnings, and queues them for [`publish`].
pub(crate) fn report(queue: &Sender<Warning>, warnings: Vec<Warning>) {
    for warning in warnings {
        tracing::warn!(kind = warning.kind.1, name = %warning.name, "{}", warning.message);
        let _ = queue.try_send(warning);
    }
}

/// Writes an Event for each warning, until all senders are dropped.
pub(crate) async fn publish(client: Client, node: String, mut warnings: Receiver<Warning>) {
    while let Some(warning) = warnings.recv().await {
        let (namespace, name) = warning.name.split_once('/').unwrap_or_default();
        let object = ObjectReference {
            api_version: Some(warning.kind.0.to_owned()),
            kind: Some(warning.kind.1.to_owned()),
            namespace: Some(namespace.to_owned()),
            name: Some(name.to_owned()),
            uid: warning.uid,
            ..ObjectReference::default()
        };
        let now = Some(Time(Timestamp::now()));
        let event = Event {
            metadata: ObjectMeta {
                generate_name: Some(format!("{name}-")),
                ..ObjectMeta::default()
            },
            involved_object: object,
            type_: Some("Warning".to_owned()),
            reason: Some(warning.reason.to_owned()),
            message: Some(warning.message),
            source: Some(EventSource {
                component: Some("kube-proxy".to_owned()),
                host: Some(node.clone()),
            }),
            count: Some(1),
            first_timestamp: now.clone(),
            last_timestamp: now,
            ..Event::default()
        };
        let events = client.namespaced::<Event>(namespace);
        let written = tokio::time::timeout(TIMEOUT, events.create(&event)).await;
        if let Ok(Err(error)) = written {
            tracing::debug!(%error, "failed to write an Event");
        }
        tokio::time::sleep(PAUSE).await;
    }
}
