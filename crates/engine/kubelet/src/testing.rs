//! Fake device plugin for tests.

#![allow(clippy::disallowed_methods)]

use std::path::Path;
use std::pin::Pin;

use futures_util::{Stream, StreamExt, stream};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status};

use crate::devices::v1beta1::device_plugin_server::{DevicePlugin, DevicePluginServer};
use crate::devices::v1beta1::registration_client::RegistrationClient;
use crate::devices::v1beta1::*;

/// Registers a device plugin with one `example.com/gpu` device in the plugin directory `dir`, and serves it until the
/// result is dropped. The device is `/dev/null` mapped to `/dev/gpu`, plus the CDI device `cdi` if given.
///
/// # Errors
/// The kubelet is unreachable or rejects the registration.
pub async fn offer_device(
    dir: &Path,
    cdi: Option<&str>,
) -> Result<impl Sized + use<>, Box<dyn std::error::Error + Send + Sync>> {
    let listener = UnixListenerStream::new(UnixListener::bind(dir.join("fake.sock"))?);
    let service = DevicePluginServer::new(Fake {
        cdi: cdi.map(str::to_owned),
    });
    let server = Server::builder().add_service(service);
    let serving = AbortOnDropHandle::new(tokio::spawn(server.serve_with_incoming(listener)));
    let socket = format!("unix:{}", dir.join("kubelet.sock").display());
    let request = RegisterRequest {
        version: "v1beta1".to_owned(),
        endpoint: "fake.sock".to_owned(),
        resource_name: "example.com/gpu".to_owned(),
        options: Some(DevicePluginOptions::default()),
    };
    let channel = Endpoint::from_shared(socket)?.connect().await?;
    RegistrationClient::new(channel).register(request).await?;
    Ok(serving)
}

struct Fake {
    cdi: Option<String>,
}

#[tonic::async_trait]
impl DevicePlugin for Fake {
    type ListAndWatchStream = Pin<Box<dyn Stream<Item = Result<ListAndWatchResponse, Status>> + Send>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Result<Response<DevicePluginOptions>, Status> {
        Ok(Response::new(DevicePluginOptions::default()))
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Result<Response<Self::ListAndWatchStream>, Status> {
        let device = Device {
            id: "one".to_owned(),
            health: "Healthy".to_owned(),
            topology: None,
        };
        let message = ListAndWatchResponse { devices: vec![device] };
        Ok(Response::new(
            stream::iter([Ok(message)]).chain(stream::pending()).boxed(),
        ))
    }

    async fn get_preferred_allocation(
        &self,
        _: Request<PreferredAllocationRequest>,
    ) -> Result<Response<PreferredAllocationResponse>, Status> {
        Err(Status::unimplemented("not advertised in DevicePluginOptions"))
    }

    async fn allocate(&self, request: Request<AllocateRequest>) -> Result<Response<AllocateResponse>, Status> {
        assert_eq!(request.into_inner().container_requests[0].device_ids, ["one"]);
        let device = DeviceSpec {
            container_path: "/dev/gpu".to_owned(),
            host_path: "/dev/null".to_owned(),
            permissions: "rw".to_owned(),
        };
        let response = ContainerAllocateResponse {
            envs: [("NVIDIA_VISIBLE_DEVICES".to_owned(), "one".to_owned())].into(),
            devices: vec![device],
            cdi_devices: self.cdi.iter().cloned().map(|name| CdiDevice { name }).collect(),
            ..ContainerAllocateResponse::default()
        };
        Ok(Response::new(AllocateResponse {
            container_responses: vec![response],
        }))
    }

    async fn pre_start_container(
        &self,
        _: Request<PreStartContainerRequest>,
    ) -> Result<Response<PreStartContainerResponse>, Status> {
        Err(Status::unimplemented("not advertised in DevicePluginOptions"))
    }
}
