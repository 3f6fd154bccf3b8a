//! The pod resources API (`PodResourcesLister`), which lists each container's devices for exporters and network
//! plugins.

use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::devices::DeviceManager;
use crate::dra::Dra;
use crate::pod_cache::PodCache;
use crate::pod_resources_v1 as v1;
use crate::pod_resources_v1::pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer};

/// The `PodResourcesLister` gRPC service.
#[derive(Clone)]
pub(crate) struct Lister {
    pub pod_cache: Arc<PodCache>,
    pub devices: Arc<DeviceManager>,
    pub dra: Arc<Dra>,
}

impl Lister {
    /// Serves the API on `kubelet.sock` in `dir` until `stop` is cancelled.
    pub(crate) async fn run(self, dir: PathBuf, stop: CancellationToken) {
        let routes = Routes::new(PodResourcesListerServer::new(self));
        crate::grpc::serve(&dir.join("kubelet.sock"), routes, &stop).await;
    }

    /// Returns the pods that have not finished.
    fn pods(&self) -> impl Iterator<Item = v1::PodResources> {
        let is_active = |pod: &Pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            !matches!(phase, Some("Succeeded" | "Failed"))
        };
        let views = self.pod_cache.all().into_iter();
        views
            .filter(move |view| is_active(&view.pod))
            .map(|view| self.pod(&view.pod))
    }

    fn pod(&self, pod: &Pod) -> v1::PodResources {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let containers = pod.spec.iter().flat_map(|spec| {
            let is_sidecar = |container: &&Container| container.restart_policy.as_deref() == Some("Always");
            spec.init_containers
                .iter()
                .flatten()
                .filter(is_sidecar)
                .chain(&spec.containers)
        });
        let resources = |container: &Container| v1::ContainerResources {
            name: container.name.clone(),
            devices: (self.devices.of(uid, &container.name).into_iter())
                .map(|allocation| devices((allocation.resource, allocation.ids.into_iter().collect())))
                .collect(),
            dynamic_resources: self.dra.resources(uid, container),
        };
        v1::PodResources {
            name: pod.metadata.name.clone().unwrap_or_default(),
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            containers: containers.map(resources).collect(),
        }
    }
}

fn devices((resource_name, device_ids): (String, Vec<String>)) -> v1::ContainerDevices {
    v1::ContainerDevices {
        resource_name,
        device_ids,
    }
}

#[tonic::async_trait]
impl PodResourcesLister for Lister {
    async fn list(
        &self,
        _: Request<v1::ListPodResourcesRequest>,
    ) -> Result<Response<v1::ListPodResourcesResponse>, Status> {
        let pod_resources = self.pods().collect();
        Ok(Response::new(v1::ListPodResourcesResponse { pod_resources }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<v1::AllocatableResourcesRequest>,
    ) -> Result<Response<v1::AllocatableResourcesResponse>, Status> {
        let devices = self.devices.healthy().into_iter().map(devices).collect();
        Ok(Response::new(v1::AllocatableResourcesResponse { devices }))
    }

    async fn get(
        &self,
        request: Request<v1::GetPodResourcesRequest>,
    ) -> Result<Response<v1::GetPodResourcesResponse>, Status> {
        let v1::GetPodResourcesRequest {
            pod_name,
            pod_namespace,
        } = request.into_inner();
        match self
            .pods()
            .find(|pod| pod.name == pod_name && pod.namespace == pod_namespace)
        {
            None => Err(Status::not_found(format!(
                "pod {pod_name} in namespace {pod_namespace} not found"
            ))),
            pod_resources => Ok(Response::new(v1::GetPodResourcesResponse { pod_resources })),
        }
    }
}
