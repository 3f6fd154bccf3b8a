//! Client of the admin API.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use engenho_snapshot::Manifest;
use futures_util::future::LocalBoxFuture;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use revoada_core::chain::Bundle;
use revoada_core::formation::Formation;
use revoada_core::join_secret::Registration;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;

use super::access::{AccessLists, AccessReply, AccessRequest, ExpelReply, ExpelRequest};
use super::api::{
    BinaryRow, Failure, FailureKind, FullStatus, ImageEvent, ImagePeers, ImageRequest, ImageRow, ImageUpdate,
    KubeconfigRequest, RecoverReply, RoleRequest, SnapshotRequest, StatusReply, TicketReply, TicketRequest,
    UpgradeRequest,
};
use super::caller;
use super::keys::{KeysRequest, KeysStatus};
use super::kubernetes::{KubernetesRequest, KubernetesUpgrade};
use super::release::ReleaseRequest;
use super::remote::{self, KubeContext};
use super::replicas::{VolumeRequest, VolumeRow};
use super::socket::{SOCKET_NAME, ShortPath};
use super::wire::{self, ExplainBody, KubeconfigBody, LeaveBody, RESPONSE_BYTES_MAX, RecoverBody, RoleBody};

/// Timeout of read-only requests.
const READ_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout of requests that change the cluster. The server's own timeout is shorter.
const CHANGE_DEADLINE: Duration = Duration::from_secs(130);

/// Error of an admin API call.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The data directory does not exist.
    #[error("the data directory {data_dir} does not exist", data_dir = data_dir.display())]
    NoDataDir {
        /// The data directory.
        data_dir: PathBuf,
    },
    /// No member is listening on the socket.
    #[error("no engenho runs with the data directory {data_dir}", data_dir = data_dir.display())]
    NotRunning {
        /// The data directory.
        data_dir: PathBuf,
    },
    /// The caller may not open the socket.
    #[error("permission denied for the data directory {data_dir}", data_dir = data_dir.display())]
    NoPermission {
        /// The data directory.
        data_dir: PathBuf,
    },
    /// The connection failed or timed out, or the response is invalid.
    #[error("request to the member in {data_dir} failed: {reason}", data_dir = data_dir.display())]
    Broken {
        /// The data directory.
        data_dir: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The kubeconfig is unusable, or the request to its server failed.
    #[error("{0}")]
    Remote(String),
    /// The member responded with an error.
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// The receiver of a command.
#[derive(Debug, Clone)]
pub enum Target {
    /// The member that runs with this data directory.
    Member(PathBuf),
    /// Any replica of a cluster.
    Cluster(KubeContext),
}

/// Client of the admin API. It remains usable across restarts of the member.
#[derive(Clone)]
pub struct Client(Transport);

#[derive(Clone)]
enum Transport {
    /// The socket in a data directory. Each request opens a new connection.
    Socket(PathBuf),
    Api(kube::Client, http::Uri),
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.0 {
            Transport::Socket(data_dir) => data_dir.fmt(f),
            Transport::Api(_, server) => server.fmt(f),
        }
    }
}

impl Client {
    /// Returns a client of the local member or of a cluster.
    pub fn open(target: &Target) -> LocalBoxFuture<'_, Result<Self, ClientError>> {
        match target {
            Target::Member(data_dir) => Self::connect(data_dir),
            Target::Cluster(context) => Box::pin(async {
                let connect =
                    |config: kube::Config| Ok(Self(Transport::Api(config.clone().try_into()?, config.cluster_url)));
                context
                    .load()
                    .await
                    .and_then(connect)
                    .map_err(|error| ClientError::Remote(format!("{error:#}")))
            }),
        }
    }

    /// Returns a client after checking that a member accepts connections.
    pub fn connect(data_dir: &Path) -> LocalBoxFuture<'_, Result<Self, ClientError>> {
        Box::pin(async move {
            let client = Self::new(data_dir);
            client.stream().await?;
            Ok(client)
        })
    }

    /// Returns a client without connecting.
    pub fn new(data_dir: &Path) -> Self {
        Self(Transport::Socket(data_dir.to_path_buf()))
    }

    async fn stream(&self) -> Result<UnixStream, ClientError> {
        let Transport::Socket(data_dir) = self.0.clone() else {
            return Err(remote::local_only().into());
        };
        let connected = async { UnixStream::connect(ShortPath::new(&data_dir, SOCKET_NAME)?.path()).await };
        let error = match tokio::time::timeout(READ_DEADLINE, connected).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error,
            Err(_) => return Err(self.broken("timed out connecting to the admin socket".into())),
        };
        Err(match error.kind() {
            io::ErrorKind::NotFound if !data_dir.exists() => ClientError::NoDataDir { data_dir },
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => ClientError::NotRunning { data_dir },
            io::ErrorKind::PermissionDenied => ClientError::NoPermission { data_dir },
            _ => self.broken(error.to_string()),
        })
    }

    fn broken(&self, reason: String) -> ClientError {
        match &self.0 {
            Transport::Socket(data_dir) => ClientError::Broken {
                data_dir: data_dir.clone(),
                reason,
            },
            Transport::Api(_, server) => ClientError::Remote(format!("request to {server} failed: {reason}")),
        }
    }

    async fn exchange(&self, method: Method, path: &str, body: Bytes) -> Result<(StatusCode, Bytes), ClientError> {
        if let Transport::Api(client, _) = &self.0 {
            return remote::exchange(client, method, path, body)
                .await
                .map_err(|error| self.broken(error.root_cause().to_string()));
        }
        let stream = self.stream().await?;
        let exchange = async {
            let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
            let mut request = Request::builder()
                .method(method)
                .uri(path)
                .header(http::header::HOST, "engenho")
                .header(http::header::CONTENT_TYPE, "application/json")
                .body(Full::new(body))?;
            if let Some(user) = caller::sudo_user() {
                request.headers_mut().insert(caller::SUDO_USER_HEADER, user);
            }
            let answer = async {
                let response = sender.send_request(request).await?;
                let status = response.status();
                let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
                Ok::<_, Box<dyn std::error::Error + Send + Sync>>((status, body?.to_bytes()))
            };
            let mut answer = std::pin::pin!(answer);
            tokio::select! {
                biased;
                answer = &mut answer => answer,
                // The connection may close just as the response completes.
                _ = connection => answer.await,
            }
        };
        exchange.await.map_err(|error| self.broken(error.to_string()))
    }

    async fn call(&self, method: Method, path: &str, body: Bytes, deadline: Duration) -> Result<Bytes, ClientError> {
        let answer = tokio::time::timeout(deadline, self.exchange(method, path, body)).await;
        let (status, body) =
            answer.map_err(|_| self.broken(format!("no answer within {} s", deadline.as_secs())))??;
        if status == StatusCode::OK {
            return Ok(body);
        }
        match serde_json::from_slice::<Failure>(&body) {
            Ok(failure) => Err(failure.into()),
            Err(_) => Err(self.broken(format!("unexpected response status {status}"))),
        }
    }

    fn encode<T: Serialize>(&self, value: &T) -> Result<Bytes, ClientError> {
        serde_json::to_vec(value)
            .map(Bytes::from)
            .map_err(|error| self.broken(error.to_string()))
    }

    fn decode<T: DeserializeOwned>(&self, body: &Bytes) -> Result<T, ClientError> {
        let reason = |error| format!("invalid response ({error}); the member may run another version of engenho");
        serde_json::from_slice(body).map_err(|error| self.broken(reason(error)))
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        let body = self.call(Method::GET, path, Bytes::new(), READ_DEADLINE).await?;
        self.decode(&body)
    }

    async fn post<B: Serialize, T: DeserializeOwned>(&self, path: &str, body: &B) -> Result<T, ClientError> {
        let body = self
            .call(Method::POST, path, self.encode(body)?, CHANGE_DEADLINE)
            .await?;
        self.decode(&body)
    }

    /// See [`super::api::AdminApi::status`].
    pub fn status(&self) -> LocalBoxFuture<'_, Result<FullStatus, ClientError>> {
        Box::pin(async move { self.get(wire::STATUS).await })
    }

    /// Like [`Self::status`], with the cluster's Kubernetes version.
    pub fn status_reply(&self) -> LocalBoxFuture<'_, Result<StatusReply, ClientError>> {
        Box::pin(async move { self.get(wire::STATUS).await })
    }

    /// See [`super::api::AdminApi::explain`].
    pub fn explain<'a>(&'a self, pod: &'a str) -> LocalBoxFuture<'a, Result<serde_json::Value, ClientError>> {
        Box::pin(async move {
            let pod = pod.to_owned();
            self.post(wire::EXPLAIN, &ExplainBody { pod }).await
        })
    }

    /// See [`super::api::AdminApi::ticket`].
    pub fn ticket<'a>(&'a self, request: &'a TicketRequest) -> LocalBoxFuture<'a, Result<TicketReply, ClientError>> {
        Box::pin(async move { self.post(wire::TICKETS, request).await })
    }

    /// See [`super::api::AdminApi::invite`].
    pub fn invite(&self, ticket: TicketRequest, address: &str) -> LocalBoxFuture<'_, Result<TicketReply, ClientError>> {
        let address = address.to_owned();
        Box::pin(async move {
            self.post(wire::INVITATIONS, &wire::InvitationBody { ticket, address })
                .await
        })
    }

    /// See [`super::api::AdminApi::add_join_secret`].
    pub fn add_join_secret<'a>(
        &'a self,
        registration: &'a Registration,
    ) -> LocalBoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move { self.post(wire::JOIN_SECRETS, registration).await })
    }

    /// See [`super::api::AdminApi::access`].
    pub fn access(&self) -> LocalBoxFuture<'_, Result<AccessLists, ClientError>> {
        Box::pin(async move { self.get(wire::ACCESS).await })
    }

    /// See [`super::api::AdminApi::keys`].
    pub fn keys(&self) -> LocalBoxFuture<'_, Result<KeysStatus, ClientError>> {
        Box::pin(async move { self.get(wire::KEYS).await })
    }

    /// See [`super::api::AdminApi::change_keys`].
    pub fn change_keys<'a>(&'a self, request: &'a KeysRequest) -> LocalBoxFuture<'a, Result<AccessReply, ClientError>> {
        Box::pin(async move { self.post(wire::KEYS, request).await })
    }

    /// See [`super::api::AdminApi::snapshot_passphrase`].
    pub fn snapshot_passphrase(&self) -> LocalBoxFuture<'_, Result<String, ClientError>> {
        Box::pin(async move { self.get(wire::PASSPHRASE).await })
    }

    /// See [`super::api::AdminApi::snapshot_passphrases`].
    pub fn snapshot_passphrases(&self) -> LocalBoxFuture<'_, Result<Vec<String>, ClientError>> {
        Box::pin(async move { self.get(wire::PASSPHRASES).await })
    }

    /// See [`super::api::AdminApi::change_access`].
    pub fn change_access<'a>(
        &'a self,
        request: &'a AccessRequest,
    ) -> LocalBoxFuture<'a, Result<AccessReply, ClientError>> {
        Box::pin(async move { self.post(wire::ACCESS, request).await })
    }

    /// See [`super::settings::SettingsApi::view`].
    pub async fn settings<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        self.get(super::settings::PATH).await
    }

    /// See [`super::settings::SettingsApi::request`].
    pub async fn request_settings<T: DeserializeOwned>(&self, request: &impl Serialize) -> Result<T, ClientError> {
        self.post(super::settings::PATH, request).await
    }

    /// See [`super::api::AdminApi::formation`].
    pub fn formation(&self) -> LocalBoxFuture<'_, Result<Formation, ClientError>> {
        Box::pin(async move { self.get(wire::FORMATION).await })
    }

    /// See [`super::api::AdminApi::set_formation`].
    pub fn set_formation<'a>(&'a self, formation: &'a Formation) -> LocalBoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let body = self.encode(formation)?;
            let answer = self.call(Method::PUT, wire::FORMATION, body, CHANGE_DEADLINE).await?;
            self.decode(&answer)
        })
    }

    /// See [`super::api::AdminApi::role`].
    pub fn role<'a>(&'a self, member: &'a str, request: RoleRequest) -> LocalBoxFuture<'a, Result<(), ClientError>> {
        self.role_with(member, request, false)
    }

    /// Like [`Self::role`]. `force` skips the check for last copies of volumes.
    pub fn role_with<'a>(
        &'a self,
        member: &'a str,
        request: RoleRequest,
        force: bool,
    ) -> LocalBoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let member = member.to_owned();
            self.post(wire::ROLE, &RoleBody { member, request, force }).await
        })
    }

    /// See [`super::api::AdminApi::images`].
    pub fn images(&self) -> LocalBoxFuture<'_, Result<Vec<ImageRow>, ClientError>> {
        Box::pin(async move { self.get(wire::IMAGES).await })
    }

    /// See [`super::api::AdminApi::diagnostics`].
    pub fn diagnostics(&self) -> LocalBoxFuture<'_, Result<super::api::Diagnostics, ClientError>> {
        Box::pin(async move { self.get(wire::DIAGNOSTICS).await })
    }

    /// See [`super::api::AdminApi::binaries`].
    pub fn binaries(&self) -> LocalBoxFuture<'_, Result<Vec<BinaryRow>, ClientError>> {
        Box::pin(async move { self.get(wire::BINARIES).await })
    }

    /// See [`super::api::AdminApi::image_peers`].
    pub fn image_peers<'a>(&'a self, name: &'a str) -> LocalBoxFuture<'a, Result<ImagePeers, ClientError>> {
        Box::pin(async move { self.post(wire::IMAGE_PEERS, &name).await })
    }

    /// See [`super::api::AdminApi::check_image_removal`].
    pub fn check_image_removal<'a>(&'a self, name: &'a str) -> LocalBoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move { self.post(wire::IMAGE_REMOVAL, &name).await })
    }

    /// See [`super::api::AdminApi::image_work`]. Calls `on_progress` with the total and the transferred bytes, and
    /// returns the affected images.
    pub fn image_work<'a>(
        &'a self,
        request: &'a ImageRequest,
        on_progress: &'a mut dyn FnMut(u64, u64),
    ) -> LocalBoxFuture<'a, Result<Vec<String>, ClientError>> {
        Box::pin(async move {
            self.image_work_with_warnings(request, on_progress, &mut Vec::new())
                .await
        })
    }

    /// Like [`Client::image_work`], and adds the member's warnings to `warnings`.
    pub fn image_work_with_warnings<'a>(
        &'a self,
        request: &'a ImageRequest,
        on_progress: &'a mut dyn FnMut(u64, u64),
        warnings: &'a mut Vec<String>,
    ) -> LocalBoxFuture<'a, Result<Vec<String>, ClientError>> {
        Box::pin(async move {
            let stream = self.stream().await?;
            let broken = |error: &dyn std::fmt::Display| self.broken(error.to_string());
            let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
            let (mut sender, connection) = handshake.map_err(|error| broken(&error))?;
            let talk = async {
                let request = Request::post(wire::IMAGES)
                    .header(http::header::HOST, "engenho")
                    .body(Full::new(self.encode(request)?))
                    .map_err(|error| broken(&error))?;
                let mut body = sender
                    .send_request(request)
                    .await
                    .map_err(|error| broken(&error))?
                    .into_body();
                let mut lines = Vec::new();
                while let Some(frame) = body.frame().await {
                    let frame = frame.map_err(|error| broken(&error))?;
                    lines.extend_from_slice(&frame.into_data().unwrap_or_default());
                    while let Some(end) = lines.iter().position(|byte| *byte == b'\n') {
                        let line: Vec<u8> = lines.drain(..=end).collect();
                        let update: ImageUpdate = self.decode(&line.into())?;
                        if let ImageUpdate::Warning { progress } = &update {
                            warnings.push(progress.warning.clone());
                        }
                        match update.into_event() {
                            ImageEvent::Progress { bytes, bytes_done } => on_progress(bytes, bytes_done),
                            ImageEvent::Done(images) => return Ok(images),
                            ImageEvent::Failed(failure) => return Err(failure.into()),
                        }
                    }
                    if lines.len() > RESPONSE_BYTES_MAX {
                        break;
                    }
                }
                // A body without a newline is an error response.
                match serde_json::from_slice::<Failure>(&lines) {
                    Ok(failure) => Err(failure.into()),
                    Err(_) => {
                        Err(self.broken("the member closed the connection before the operation finished".to_owned()))
                    }
                }
            };
            let mut talk = std::pin::pin!(talk);
            tokio::select! {
                biased;
                done = &mut talk => done,
                // The connection may close just as the response completes.
                _ = connection => talk.await,
            }
        })
    }

    /// See [`super::api::AdminApi::leave`].
    pub fn leave(&self) -> LocalBoxFuture<'_, Result<(), ClientError>> {
        self.leave_with(false)
    }

    /// Like [`Self::leave`]. `force` skips the check for last copies of volumes and images.
    pub fn leave_with(&self, force: bool) -> LocalBoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move { self.post(wire::LEAVE, &LeaveBody { force }).await })
    }

    /// See [`super::api::AdminApi::volumes`].
    pub fn volumes(&self) -> LocalBoxFuture<'_, Result<Vec<VolumeRow>, ClientError>> {
        Box::pin(async move { self.get(wire::VOLUMES).await })
    }

    /// See [`super::api::AdminApi::change_volumes`].
    pub fn change_volumes<'a>(
        &'a self,
        request: &'a VolumeRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<VolumeRow>, ClientError>> {
        Box::pin(async move { self.post(wire::VOLUMES, request).await })
    }

    /// See [`super::api::AdminApi::expel`].
    pub fn expel<'a>(&'a self, request: &'a ExpelRequest) -> LocalBoxFuture<'a, Result<ExpelReply, ClientError>> {
        Box::pin(async move {
            match self.post(wire::EXPEL, request).await {
                Err(error) if error.to_string().contains("unknown field `diskIsSafe`") => {}
                reply => return reply,
            }
            // The member runs an older release, whose upgrade may be waiting for this expulsion.
            if !request.disk_is_safe {
                return Err(ClientError::Failed(Failure {
                    kind: FailureKind::Refused,
                    message: "the member that answers runs an older release, which leaves the credentials of an expelled \
                              member valid: add --disk-is-safe; if the disk is not safe, then run `engenho ticket revoke` \
                              for each ticket, and `engenho rotate all --now`"
                        .to_owned(),
                }));
            }
            let mut body = serde_json::json!({"member": request.member, "reason": request.reason});
            if request.force {
                body["force"] = true.into();
            }
            self.post(wire::EXPEL, &body).await.map(|()| ExpelReply {
                images_unchecked: !request.force,
                ..ExpelReply::default()
            })
        })
    }

    /// See [`super::api::AdminApi::chain`].
    pub fn chain(&self) -> LocalBoxFuture<'_, Result<Bundle, ClientError>> {
        Box::pin(async move {
            let body = self.call(Method::GET, wire::CHAIN, Bytes::new(), READ_DEADLINE).await?;
            Bundle::from_json(&body).map_err(|error| self.broken(format!("failed to decode the chain: {error}")))
        })
    }

    /// See [`super::api::AdminApi::attachments`].
    pub fn attachments(
        &self,
        receipts: Option<String>,
    ) -> LocalBoxFuture<'_, Result<engenho_tameshi::Attachments, ClientError>> {
        Box::pin(async move {
            match receipts {
                Some(wanted) => self.post(wire::RECEIPTS, &wanted).await,
                None => match self.get(wire::ATTACHMENTS).await {
                    // An older member has no such route, and no attachments.
                    Err(ClientError::Failed(failure)) if failure.kind == super::api::FailureKind::Usage => {
                        Ok(Default::default())
                    }
                    answer => answer,
                },
            }
        })
    }

    /// See [`super::api::AdminApi::compliance`].
    pub fn compliance(&self) -> LocalBoxFuture<'_, Result<engenho_kensa::Report, ClientError>> {
        Box::pin(async move {
            self.decode(
                &self
                    .call(Method::GET, wire::COMPLIANCE, Bytes::new(), CHANGE_DEADLINE)
                    .await?,
            )
        })
    }

    /// See [`super::api::AdminApi::kubeconfig`].
    pub fn kubeconfig<'a>(&'a self, request: &'a KubeconfigRequest) -> LocalBoxFuture<'a, Result<String, ClientError>> {
        Box::pin(async move {
            let KubeconfigBody { kubeconfig } = self.post(wire::KUBECONFIG, request).await?;
            Ok(kubeconfig)
        })
    }

    /// See [`super::api::AdminApi::snapshot`].
    pub fn snapshot<'a>(&'a self, request: &'a SnapshotRequest) -> LocalBoxFuture<'a, Result<Manifest, ClientError>> {
        Box::pin(async move {
            let answer = self.call(
                Method::POST,
                wire::SNAPSHOTS,
                self.encode(request)?,
                wire::FILE_DEADLINE,
            );
            self.decode(&answer.await?)
        })
    }

    /// See [`super::api::AdminApi::upgrade`].
    pub fn upgrade<'a>(&'a self, request: &'a UpgradeRequest) -> LocalBoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let answer = self.call(Method::POST, wire::UPGRADE, self.encode(request)?, wire::FILE_DEADLINE);
            self.decode(&answer.await?)
        })
    }

    /// See [`super::api::AdminApi::release`].
    pub fn release<'a>(&'a self, request: &'a ReleaseRequest) -> LocalBoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let answer = self.call(Method::POST, wire::RELEASE, self.encode(request)?, wire::FILE_DEADLINE);
            self.decode(&answer.await?)
        })
    }

    /// See [`super::api::AdminApi::upgrade_kubernetes`].
    pub fn upgrade_kubernetes<'a>(
        &'a self,
        request: &'a KubernetesRequest,
    ) -> LocalBoxFuture<'a, Result<KubernetesUpgrade, ClientError>> {
        Box::pin(async move {
            let body = self.encode(request)?;
            let answer = self.call(Method::POST, wire::UPGRADE_KUBERNETES, body, wire::FILE_DEADLINE);
            self.decode(&answer.await?)
        })
    }

    /// See [`super::api::AdminApi::recovery_plan`].
    pub fn recovery_plan(&self, force: bool) -> LocalBoxFuture<'_, Result<RecoverReply, ClientError>> {
        Box::pin(async move { self.post(wire::RECOVERY_PLAN, &RecoverBody { force }).await })
    }

    /// See [`super::api::AdminApi::recover`].
    pub fn recover(&self, force: bool) -> LocalBoxFuture<'_, Result<RecoverReply, ClientError>> {
        Box::pin(async move { self.post(wire::RECOVERY, &RecoverBody { force }).await })
    }
}
