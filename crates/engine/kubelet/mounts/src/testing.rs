//! Fake CSI driver for tests, backed by directories and loop devices.

#![allow(clippy::disallowed_methods)]
#![allow(clippy::unwrap_used, clippy::missing_panics_doc)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::csi::registration::registration_server::{Registration, RegistrationServer};
use crate::csi::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use crate::csi::v1::node_server::{Node, NodeServer};
use crate::csi::v1::volume_capability::AccessType;
use crate::csi::v1::*;

/// Driver name.
pub const NAME: &str = "dirs.example.com";

/// A running driver. Dropping it stops the server and removes its sockets.
pub struct Driver {
    /// Calls received so far.
    pub calls: Calls,
    sockets: [PathBuf; 2],
    _stop: DropGuard,
}

/// Log of the calls that a driver received, in order.
pub type Calls = Arc<Mutex<Vec<String>>>;

#[derive(Clone)]
struct Service {
    data: PathBuf,
    endpoint: PathBuf,
    calls: Calls,
}

impl Driver {
    /// Starts the driver with its volumes in `data`, and its registration socket in `registry`.
    pub fn start(data: &Path, registry: &Path) -> Self {
        Self::announcing(data, registry, &data.join("csi.sock"))
    }

    /// Like [`Self::start`], with another path for its socket in the registration.
    pub fn announcing(data: &Path, registry: &Path, announced: &Path) -> Self {
        let endpoint = data.join("csi.sock");
        let registration = registry.join(format!("{NAME}-reg.sock"));
        let service = Service {
            data: data.to_owned(),
            endpoint: announced.to_owned(),
            calls: Calls::default(),
        };
        let stop = CancellationToken::new();
        let serve = |socket: &Path| {
            let listener = UnixListenerStream::new(UnixListener::bind(socket).unwrap());
            let server = Server::builder()
                .add_service(NodeServer::new(service.clone()))
                .add_service(RegistrationServer::new(service.clone()));
            tokio::spawn(server.serve_with_incoming_shutdown(listener, stop.clone().cancelled_owned()));
        };
        serve(&endpoint);
        serve(&registration);
        Self {
            calls: service.calls,
            sockets: [endpoint, registration],
            _stop: stop.drop_guard(),
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        for socket in &self.sockets {
            // The directory may already be gone.
            let _ = fs::remove_file(socket);
        }
    }
}

fn run(command: &str, arguments: &[&str]) -> Result<(), Status> {
    let output = Command::new(command).args(arguments).output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(Status::internal(String::from_utf8_lossy(&output.stderr).into_owned())),
    }
}

fn is_mounted(path: &str) -> bool {
    run("mountpoint", &["-q", path]).is_ok()
}

fn unmount(path: &str) -> Result<(), Status> {
    if is_mounted(path) {
        run("umount", &[path])
    } else {
        Ok(())
    }
}

impl Service {
    fn note(&self, call: &str, volume: &str) {
        self.calls.lock().push(format!("{call} {volume}"));
    }
}

#[tonic::async_trait]
impl Registration for Service {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".into(),
            name: NAME.into(),
            endpoint: self.endpoint.to_str().unwrap().into(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let status = request.into_inner();
        self.note("registered", &format!("{} {}", status.plugin_registered, status.error));
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl Node for Service {
    async fn node_stage_volume(
        &self,
        request: Request<NodeStageVolumeRequest>,
    ) -> Result<Response<NodeStageVolumeResponse>, Status> {
        let request = request.into_inner();
        self.note("stage", &request.volume_id);
        let data = self.data.join(&request.volume_id);
        fs::create_dir_all(&data)?;
        assert_eq!(request.publish_context["device"], "sdx");
        if !is_mounted(&request.staging_target_path) {
            run(
                "mount",
                &["--bind", data.to_str().unwrap(), &request.staging_target_path],
            )?;
        }
        Ok(Response::new(NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Result<Response<NodeUnstageVolumeResponse>, Status> {
        let request = request.into_inner();
        self.note("unstage", &request.volume_id);
        unmount(&request.staging_target_path)?;
        Ok(Response::new(NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> Result<Response<NodePublishVolumeResponse>, Status> {
        let request = request.into_inner();
        self.note("publish", &request.volume_id);
        let target = Path::new(&request.target_path);
        let source = match request.volume_capability.unwrap().access_type.unwrap() {
            AccessType::Block(_) => {
                fs::write(target, "")?;
                "/dev/loop0".to_owned()
            }
            AccessType::Mount(_) => {
                fs::create_dir_all(target)?;
                let own = self.data.join(&request.volume_id);
                fs::create_dir_all(&own)?;
                fs::write(own.join("pod"), &request.volume_context["csi.storage.k8s.io/pod.name"])?;
                match request.staging_target_path.as_str() {
                    "" => own.to_str().unwrap().to_owned(),
                    staged => staged.to_owned(),
                }
            }
        };
        if !is_mounted(&request.target_path) {
            run("mount", &["--bind", &source, &request.target_path])?;
        }
        Ok(Response::new(NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Result<Response<NodeUnpublishVolumeResponse>, Status> {
        let request = request.into_inner();
        self.note("unpublish", &request.volume_id);
        unmount(&request.target_path)?;
        Ok(Response::new(NodeUnpublishVolumeResponse {}))
    }

    async fn node_get_volume_stats(
        &self,
        _: Request<NodeGetVolumeStatsRequest>,
    ) -> Result<Response<NodeGetVolumeStatsResponse>, Status> {
        let usage = vec![VolumeUsage {
            available: 6,
            total: 10,
            used: 4,
            unit: volume_usage::Unit::Bytes.into(),
        }];
        Ok(Response::new(NodeGetVolumeStatsResponse { usage }))
    }

    async fn node_expand_volume(
        &self,
        request: Request<NodeExpandVolumeRequest>,
    ) -> Result<Response<NodeExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        let bytes = request.capacity_range.unwrap().required_bytes;
        self.note("expand", &format!("{} to {bytes}", request.volume_id));
        Ok(Response::new(NodeExpandVolumeResponse { capacity_bytes: bytes }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Result<Response<NodeGetCapabilitiesResponse>, Status> {
        use node_service_capability::rpc::Type as NodeCapability;
        let all = [
            NodeCapability::StageUnstageVolume,
            NodeCapability::GetVolumeStats,
            NodeCapability::ExpandVolume,
        ];
        let capabilities = all.map(|ability| NodeServiceCapability {
            r#type: Some(node_service_capability::Type::Rpc(node_service_capability::Rpc {
                r#type: ability.into(),
            })),
        });
        Ok(Response::new(NodeGetCapabilitiesResponse {
            capabilities: capabilities.into(),
        }))
    }

    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> Result<Response<NodeGetInfoResponse>, Status> {
        Ok(Response::new(NodeGetInfoResponse {
            node_id: "node-of-driver".into(),
            max_volumes_per_node: 7,
            accessible_topology: Some(Topology {
                segments: [(format!("{NAME}/zone"), "a".to_owned())].into(),
            }),
        }))
    }
}
