//! `/pods` and `/runningpods`: the pods on this node.

use std::sync::Arc;

use engenho_cri::v1::ContainerState;
use http::Response;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;

use super::response::{Body, RequestError, json};
use crate::handle::KubeletHandle;
use crate::pod_view::PodView;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PodList<'p> {
    kind: &'static str,
    api_version: &'static str,
    metadata: ObjectMeta,
    items: Vec<&'p Pod>,
}

fn list<'p>(pods: impl Iterator<Item = &'p Pod>) -> Result<Response<Body>, RequestError> {
    json(&PodList {
        kind: "PodList",
        api_version: "v1",
        metadata: ObjectMeta::default(),
        items: pods.collect(),
    })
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
