//! The CSI node service, and its registration with the kubelet.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_mounts::csi::registration::registration_server::{Registration, RegistrationServer};
use engenho_mounts::csi::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use engenho_mounts::csi::v1::node_server::{Node, NodeServer};
use engenho_mounts::csi::v1::node_service_capability::{self as capability, rpc};
use engenho_mounts::csi::v1::volume_capability::AccessType;
use engenho_mounts::csi::v1::volume_usage::Unit;
use engenho_mounts::csi::v1::*;
use engenho_volume_api::{DRIVER, SnapshotHandle};
use foundation::finding::Finding;
use foundation::helper::ControlSocket;
use foundation::sync::KeyedMutex;
use foundation::task;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

use crate::staging::{self, Access};
use crate::superblock::Kind;
use crate::{Agent, AgentSetup, mount};

const PLUGINS: &str = "plugins_registry";
const SOCKET: &str = "volume.engenho.io.sock";
/// Source of the findings.
const SOURCE: &str = "volume driver";
const RETRY: Duration = Duration::from_secs(10);

type Answer<T> = Result<Response<T>, Status>;

struct Service {
    agent: Arc<Agent>,
    /// Limits each volume to one thread in `statvfs`.
    measuring: KeyedMutex<String>,
}

/// Serves the kubelet. Never returns.
pub(crate) async fn serve(agent: &Arc<Agent>) {
    loop {
        if let Err(error) = listen(agent).await {
            let message = format!("failed to serve the CSI driver {DRIVER}: {error:#}");
            let finding = Finding::warning("VolumeDriverFailed", message, "run `engenho doctor`");
            agent.options.findings.set(SOURCE, [finding]);
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Removes the socket that a killed member left, which the kubelet would keep trying to register.
pub(crate) fn remove_stale_socket(options: &AgentSetup) {
    let socket = ControlSocket::new(&options.kubelet_dir.join(PLUGINS), SOCKET);
    // With --standard-paths, it can belong to another member on this host.
    if socket
        .connect(RETRY)
        .is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    {
        let _ = socket.remove();
    }
}

/// Removes the socket when dropped, so that the next kubelet does not try to register it.
struct Bound(ControlSocket);

impl Drop for Bound {
    fn drop(&mut self) {
        let _ = self.0.remove();
    }
}

async fn listen(agent: &Arc<Agent>) -> Result<()> {
    let dir = agent.options.kubelet_dir.join(PLUGINS);
    std::fs::DirBuilder::new().recursive(true).mode(0o750).create(&dir)?;
    let socket = Bound(ControlSocket::new(&dir, SOCKET));
    let listener = socket.0.bind()?;
    listener.set_nonblocking(true)?;
    agent.options.findings.clear(SOURCE);
    let service = Arc::new(Service {
        agent: agent.clone(),
        measuring: KeyedMutex::default(),
    });
    let server = tonic::transport::Server::builder()
        .add_service(NodeServer::from_arc(service.clone()))
        .add_service(RegistrationServer::from_arc(service));
    Ok(server
        .serve_with_incoming(UnixListenerStream::new(listener.try_into()?))
        .await?)
}

impl Service {
    /// Runs `work` under the volume's lock. Once begun, it finishes even if the kubelet gives up.
    async fn exclusively<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        name: String,
        work: impl FnOnce(Arc<Agent>, String) -> F,
    ) -> Result<T, Status> {
        let lock = self.agent.locks.lock(name.clone()).await;
        let work = Box::pin(work(self.agent.clone(), name));
        let locked = async move {
            let _lock = lock;
            work.await
        };
        let done = task::isolated("volume operation", locked).spawn().await;
        done.unwrap_or_else(|error| Err(error.into())).map_err(failed)
    }

    async fn usage(&self, name: String, path: PathBuf) -> Result<Vec<VolumeUsage>> {
        let amount = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let usage = move |unit: Unit, [total, available, used]: [u64; 3]| VolumeUsage {
            total: amount(total),
            available: amount(available),
            used: amount(used),
            unit: unit.into(),
        };
        let device = self.agent.device(&name).await?.context("the volume is not staged")?;
        let lock = self.measuring.lock(name).await;
        let measure = move || {
            let _lock = lock;
            ensure!(mount::is_mounted(&path)?, "the volume is not published");
            if !path.is_dir() {
                return Ok(vec![usage(Unit::Bytes, [device.size_bytes, 0, 0])]);
            }
            let found = rustix::fs::statvfs(&path)?;
            let blocks = [
                found.f_blocks,
                found.f_bavail,
                found.f_blocks.saturating_sub(found.f_bfree),
            ];
            Ok(vec![
                usage(Unit::Bytes, blocks.map(|blocks| blocks.saturating_mul(found.f_frsize))),
                usage(
                    Unit::Inodes,
                    [
                        found.f_files,
                        found.f_ffree,
                        found.f_files.saturating_sub(found.f_ffree),
                    ],
                ),
            ])
        };
        foundation::sync::try_blocking(measure, Into::into).await
    }
}

fn failed(error: anyhow::Error) -> Status {
    Status::unavailable(format!("{error:#}"))
}

/// Checks the name of a Volume. The handle of an inline volume is too long to be one.
fn name(handle: String) -> Result<String, Status> {
    match SnapshotHandle::is_name(&handle) {
        true => Ok(handle),
        false => Err(Status::invalid_argument(format!(
            "{handle:?} is not the name of a Volume; use a PersistentVolumeClaim"
        ))),
    }
}

fn path(text: String) -> Result<PathBuf, Status> {
    match Path::new(&text).is_absolute() {
        true => Ok(text.into()),
        false => Err(Status::invalid_argument(format!("{text:?} is not an absolute path"))),
    }
}

fn access(capability: Option<VolumeCapability>) -> Result<Access, Status> {
    match capability.and_then(|capability| capability.access_type) {
        Some(AccessType::Block(_)) => Ok(Access::Block),
        Some(AccessType::Mount(mount)) => Ok(Access::Mount {
            kind: Kind::parse(&mount.fs_type).map_err(|error| Status::invalid_argument(error.to_string()))?,
            options: mount.mount_flags,
        }),
        None => Err(Status::invalid_argument("the volume capability is missing")),
    }
}

#[tonic::async_trait]
impl Registration for Service {
    async fn get_info(&self, _: Request<InfoRequest>) -> Answer<PluginInfo> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".into(),
            name: DRIVER.into(),
            endpoint: String::new(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(&self, _: Request<RegistrationStatus>) -> Answer<RegistrationStatusResponse> {
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl Node for Service {
    async fn node_stage_volume(&self, request: Request<NodeStageVolumeRequest>) -> Answer<NodeStageVolumeResponse> {
        let request = request.into_inner();
        let (staged, access) = (path(request.staging_target_path)?, access(request.volume_capability)?);
        self.exclusively(name(request.volume_id)?, |agent, name| async move {
            staging::stage(&agent, &name, &staged, &access).await
        })
        .await?;
        Ok(Response::new(NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Answer<NodeUnstageVolumeResponse> {
        let request = request.into_inner();
        let staged = path(request.staging_target_path)?;
        self.exclusively(request.volume_id, |agent, name| async move {
            staging::unstage(&agent, &name, &staged).await
        })
        .await?;
        Ok(Response::new(NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> Answer<NodePublishVolumeResponse> {
        let request = request.into_inner();
        let (name, access) = (name(request.volume_id)?, access(request.volume_capability)?);
        let (staged, target) = (path(request.staging_target_path)?, path(request.target_path)?);
        self.exclusively(name, |agent, name| async move {
            staging::publish(&agent, &name, &staged, &target, &access, request.readonly).await
        })
        .await?;
        Ok(Response::new(NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Answer<NodeUnpublishVolumeResponse> {
        let request = request.into_inner();
        let target = path(request.target_path)?;
        self.exclusively(request.volume_id, |_, _| async move { mount::remove(&target).await })
            .await?;
        Ok(Response::new(NodeUnpublishVolumeResponse {}))
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<NodeGetVolumeStatsRequest>,
    ) -> Answer<NodeGetVolumeStatsResponse> {
        let request = request.into_inner();
        let usage = self
            .usage(request.volume_id, path(request.volume_path)?)
            .await
            .map_err(failed)?;
        Ok(Response::new(NodeGetVolumeStatsResponse { usage }))
    }

    async fn node_expand_volume(&self, request: Request<NodeExpandVolumeRequest>) -> Answer<NodeExpandVolumeResponse> {
        let request = request.into_inner();
        let (staged, access) = (path(request.staging_target_path)?, access(request.volume_capability)?);
        let bytes = u64::try_from(request.capacity_range.unwrap_or_default().required_bytes).unwrap_or_default();
        let grown = self.exclusively(name(request.volume_id)?, |agent, name| async move {
            staging::expand(&agent, &name, &staged, &access, bytes).await
        });
        let capacity_bytes = i64::try_from(grown.await?).unwrap_or(i64::MAX);
        Ok(Response::new(NodeExpandVolumeResponse { capacity_bytes }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Answer<NodeGetCapabilitiesResponse> {
        let all = [
            rpc::Type::StageUnstageVolume,
            rpc::Type::GetVolumeStats,
            rpc::Type::ExpandVolume,
            rpc::Type::SingleNodeMultiWriter,
        ];
        let all = all.map(|one| NodeServiceCapability {
            r#type: Some(capability::Type::Rpc(capability::Rpc { r#type: one.into() })),
        });
        Ok(Response::new(NodeGetCapabilitiesResponse {
            capabilities: all.into(),
        }))
    }

    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> Answer<NodeGetInfoResponse> {
        Ok(Response::new(NodeGetInfoResponse {
            node_id: self.agent.options.node.clone(),
            ..NodeGetInfoResponse::default()
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_volumes_and_paths_are_not_volume_names() {
        assert!(name("pvc-1".into()).is_ok());
        for handle in [format!("csi-{}", "a".repeat(64)), "../pvc-1".into(), String::new()] {
            assert_eq!(name(handle).unwrap_err().code(), tonic::Code::InvalidArgument);
        }
    }
}
