//! One driver of this machine, over its socket.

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

pub(super) use rpc::Type as Ability;

/// The longest that a driver may take, as upstream has it.
const CALL_MAX: Duration = Duration::from_secs(120);
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// The size of `sun_path`, without the terminator.
const SOCKET_PATH_BYTES_MAX: usize = 107;
const QUICK_CALL_MAX: Duration = Duration::from_secs(15);

/// A driver that made itself known.
#[derive(Debug, Clone)]
pub(crate) struct Driver {
    client: NodeClient<Channel>,
    abilities: BTreeSet<i32>,
}

/// A connection to a service at a socket. It is made when it is needed, and again when it broke.
pub(super) fn connect(socket: PathBuf) -> Channel {
    let connector = tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move { dial(&socket).await.map(TokioIo::new) }
    });
    // The name is asked for by the protocol; nobody looks it up.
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

/// The answer of a call, in time.
pub(super) async fn answer<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, VolumeError> {
    let status = match timeout(limit, call).await {
        Ok(Ok(answer)) => return Ok(answer.into_inner()),
        Ok(Err(status)) => status,
        Err(_) => Status::new(Code::DeadlineExceeded, "context deadline exceeded"),
    };
    let (code, message) = (status.code(), status.message());
    Err(VolumeError::Driver(format!(
        "rpc error: code = {code:?} desc = {message}"
    )))
}

impl Driver {
    /// Asks the service at a socket what it can do.
    pub async fn new(socket: PathBuf) -> Result<Self, VolumeError> {
        let mut client = NodeClient::new(connect(socket));
        let asked = client.node_get_capabilities(NodeGetCapabilitiesRequest {});
        let abilities = answer(QUICK_CALL_MAX, asked).await?.capabilities;
        let abilities = abilities
            .into_iter()
            .filter_map(|ability| ability.r#type.map(|Type::Rpc(rpc)| rpc.r#type));
        Ok(Self {
            client,
            abilities: abilities.collect(),
        })
    }

    /// Whether the driver has an optional ability.
    pub fn can(&self, ability: Ability) -> bool {
        self.abilities.contains(&(ability as i32))
    }

    pub async fn info(&self) -> Result<NodeGetInfoResponse, VolumeError> {
        answer(QUICK_CALL_MAX, self.client.clone().node_get_info(NodeGetInfoRequest {})).await
    }

    pub async fn stage(&self, request: NodeStageVolumeRequest) -> Result<(), VolumeError> {
        answer(CALL_MAX, self.client.clone().node_stage_volume(request))
            .await
            .map(drop)
    }

    pub async fn unstage(&self, request: NodeUnstageVolumeRequest) -> Result<(), VolumeError> {
        answer(CALL_MAX, self.client.clone().node_unstage_volume(request))
            .await
            .map(drop)
    }

    pub async fn publish(&self, request: NodePublishVolumeRequest) -> Result<(), VolumeError> {
        answer(CALL_MAX, self.client.clone().node_publish_volume(request))
            .await
            .map(drop)
    }

    pub async fn unpublish(&self, request: NodeUnpublishVolumeRequest) -> Result<(), VolumeError> {
        answer(CALL_MAX, self.client.clone().node_unpublish_volume(request))
            .await
            .map(drop)
    }

    pub async fn expand(&self, request: NodeExpandVolumeRequest) -> Result<(), VolumeError> {
        answer(CALL_MAX, self.client.clone().node_expand_volume(request))
            .await
            .map(drop)
    }

    pub async fn stats(&self, request: NodeGetVolumeStatsRequest) -> Result<Vec<VolumeUsage>, VolumeError> {
        let answered = answer(QUICK_CALL_MAX, self.client.clone().node_get_volume_stats(request)).await?;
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
