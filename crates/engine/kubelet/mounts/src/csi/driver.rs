//! gRPC client of a CSI driver's Node service.

use std::collections::BTreeSet;
use std::future::Future;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustix::fs::{Mode, OFlags};
use tokio::net::UnixStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Response, Status};

use super::v1::node_client::NodeClient;
use super::v1::node_service_capability::{Type, rpc};
use super::v1::{
    NodeExpandVolumeRequest, NodeGetCapabilitiesRequest, NodeGetInfoRequest, NodeGetInfoResponse,
    NodeGetVolumeStatsRequest, NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest,
    NodeUnstageVolumeRequest, VolumeUsage,
};
use crate::VolumeError;

pub(super) use rpc::Type as NodeCapability;

/// Timeout of CSI calls, as upstream.
const CALL_MAX: Duration = Duration::from_secs(120);
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// The size of `sun_path`, without the terminator.
const SOCKET_PATH_BYTES_MAX: usize = 107;
const QUICK_CALL_MAX: Duration = Duration::from_secs(15);

/// Client of a registered CSI driver.
#[derive(Debug, Clone)]
pub(crate) struct Driver {
    client: NodeClient<Channel>,
    abilities: BTreeSet<i32>,
}

/// Returns a gRPC channel to a Unix socket. It connects lazily and reconnects after a failure.
pub(super) fn connect(socket: PathBuf) -> Channel {
    let connector = tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move { dial(&socket).await.map(TokioIo::new) }
    });
    // gRPC requires a URI, but the host name is never resolved.
    let endpoint = Endpoint::from_static("http://localhost").connect_timeout(CONNECT_MAX);
    endpoint.connect_with_connector_lazy(connector)
}

/// Connects through a file descriptor if the path does not fit a socket address. A plugin binds its socket under a short
/// path in its container, which can be longer on the host.
async fn dial(socket: &Path) -> std::io::Result<UnixStream> {
    if socket.as_os_str().len() <= SOCKET_PATH_BYTES_MAX {
        return UnixStream::connect(socket).await;
    }
    let file = rustix::fs::open(socket, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    UnixStream::connect(format!("/proc/self/fd/{}", file.as_raw_fd())).await
}

/// Awaits a gRPC call with a timeout, and formats errors as Go's gRPC client does.
pub(super) async fn call_with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, VolumeError> {
    let status = match timeout(limit, call).await {
        Ok(Ok(response)) => return Ok(response.into_inner()),
        Ok(Err(status)) => status,
        Err(_) => Status::new(Code::DeadlineExceeded, "context deadline exceeded"),
    };
    let (code, message) = (status.code(), status.message());
    Err(VolumeError::Driver(format!(
        "rpc error: code = {code:?} desc = {message}"
    )))
}

impl Driver {
    /// Connects to a driver and calls NodeGetCapabilities.
    pub(crate) async fn new(socket: PathBuf) -> Result<Self, VolumeError> {
        let mut client = NodeClient::new(connect(socket));
        let asked = client.node_get_capabilities(NodeGetCapabilitiesRequest {});
        let abilities = call_with_timeout(QUICK_CALL_MAX, asked).await?.capabilities;
        let abilities = abilities
            .into_iter()
            .filter_map(|ability| ability.r#type.map(|Type::Rpc(rpc)| rpc.r#type));
        Ok(Self {
            client,
            abilities: abilities.collect(),
        })
    }

    /// Returns whether the driver has a node capability.
    pub(crate) fn can(&self, ability: NodeCapability) -> bool {
        self.abilities.contains(&(ability as i32))
    }

    pub(crate) async fn info(&self) -> Result<NodeGetInfoResponse, VolumeError> {
        call_with_timeout(QUICK_CALL_MAX, self.client.clone().node_get_info(NodeGetInfoRequest {})).await
    }

    pub(crate) async fn stage(&self, request: NodeStageVolumeRequest) -> Result<(), VolumeError> {
        call_with_timeout(CALL_MAX, self.client.clone().node_stage_volume(request))
            .await
            .map(drop)
    }

    pub(crate) async fn unstage(&self, request: NodeUnstageVolumeRequest) -> Result<(), VolumeError> {
        call_with_timeout(CALL_MAX, self.client.clone().node_unstage_volume(request))
            .await
            .map(drop)
    }

    pub(crate) async fn publish(&self, request: NodePublishVolumeRequest) -> Result<(), VolumeError> {
        call_with_timeout(CALL_MAX, self.client.clone().node_publish_volume(request))
            .await
            .map(drop)
    }

    pub(crate) async fn unpublish(&self, request: NodeUnpublishVolumeRequest) -> Result<(), VolumeError> {
        call_with_timeout(CALL_MAX, self.client.clone().node_unpublish_volume(request))
            .await
            .map(drop)
    }

    pub(crate) async fn expand(&self, request: NodeExpandVolumeRequest) -> Result<(), VolumeError> {
        call_with_timeout(CALL_MAX, self.client.clone().node_expand_volume(request))
            .await
            .map(drop)
    }

    pub(crate) async fn stats(&self, request: NodeGetVolumeStatsRequest) -> Result<Vec<VolumeUsage>, VolumeError> {
        let answered = call_with_timeout(QUICK_CALL_MAX, self.client.clone().node_get_volume_stats(request)).await?;
        Ok(answered.usage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_with_a_long_path_is_reached() {
        let dir = tempfile::tempdir().unwrap();
        let (short, long) = (dir.path().join("s"), dir.path().join("s".repeat(200)));
        let _listener = tokio::net::UnixListener::bind(&short).unwrap();
        std::fs::rename(short, &long).unwrap();
        dial(&long).await.unwrap();
    }
}
