//! `/pods` and `/runningpods`: the pods on this node.

use std::sync::Arc;

use engenho_client::typed::Kind;
use engenho_cri::v1::ContainerState;
use http::Response;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::response::{Body, RequestError, encoded_json};
use crate::handle::KubeletHandle;
use crate::pod_view::PodView;

fn list<'p>(pods: impl Iterator<Item = &'p Pod>) -> Result<Response<Body>, RequestError> {
    let items: serde_json::Result<Vec<String>> = pods.map(Pod::to_json).collect();
    let items = items
        .map_err(|error| RequestError::internal(error.to_string()))?
        .join(",");
    let list = format!(r#"{{"kind":"PodList","apiVersion":"v1","metadata":{{}},"items":[{items}]}}"#);
    Ok(encoded_json(list.into_bytes()))
}

/// Lists the pods bound to this node, with their latest statuses.
pub(super) fn all(kubelet: &KubeletHandle) -> Result<Response<Body>, RequestError> {
    let views = kubelet.pods();
    list(views.iter().map(|view| &*view.pod))
}

/// Lists the pods that have a ready sandbox, with only the fields that the runtime has.
pub(super) fn running(kubelet: &KubeletHandle) -> Result<Response<Body>, RequestError> {
    let views = kubelet.pods();
    let running = views.iter().filter(|view| view.sandbox.is_some());
    let pods: Vec<Pod> = running.map(as_runtime_sees).collect();
    list(pods.iter())
}

fn as_runtime_sees(view: &Arc<PodView>) -> Pod {
    let metadata = &view.pod.metadata;
    let runs = view.containers.iter();
    let runs = runs.filter(|run| run.state == ContainerState::ContainerRunning);
    let containers = runs.map(|run| {
        let wanted = crate::pods::container(&view.pod, &run.name);
        Container {
            name: run.name.clone(),
            image: wanted.and_then(|container| container.image.clone()),
            ..Container::default()
        }
    });
    Pod {
        metadata: ObjectMeta {
            name: metadata.name.clone(),
            namespace: metadata.namespace.clone(),
            uid: metadata.uid.clone(),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            containers: containers.collect(),
            ..PodSpec::default()
        }),
        status: None,
    }
}
