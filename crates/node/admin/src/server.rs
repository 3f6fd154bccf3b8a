//! Server of the admin API, on a Unix socket.

use std::convert::Infallible;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foundation::task;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::api::{AdminApi, Failure, FailureKind, ImageRequest, RoleRequest, StatusReply};
use super::caller;
use super::replicas::Removal;
use super::settings::{self, SettingsApi};
use super::socket::{SOCKET_NAME, ShortPath};
use super::wire::{self, ExplainBody, KubeconfigBody, LeaveBody, REQUEST_BYTES_MAX, RecoverBody, RoleBody};

/// Maximum number of concurrent connections. Further ones wait in the backlog.
const CONNECTIONS_MAX: usize = 64;
/// Timeout for a client to send its request.
const READ_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout for handling a request. A recovery waits up to 30 s for an election, and as long again for its block.
const REQUEST_DEADLINE: Duration = Duration::from_secs(120);
/// Time that in-flight requests get to finish after the member stops. The response to `leave` is sent in this time.
const DRAIN_DEADLINE: Duration = Duration::from_secs(2);

/// Error when opening the admin socket.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// Another process is listening on the socket.
    #[error("another engenho answers on {path}: stop it, or choose another data directory with --data-dir", path = path.display())]
    InUse {
        /// Path of the socket.
        path: PathBuf,
    },
    /// The socket could not be created.
    #[error("failed to create the admin socket {path}: check that the data directory is writable", path = path.display())]
    Io {
        /// Path of the socket.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// The services behind the admin socket.
#[derive(Clone)]
pub struct Services {
    api: Arc<dyn AdminApi>,
    settings: Option<Arc<dyn SettingsApi>>,
}

impl Services {
    /// Combines the admin API with the service of the cluster's settings.
    pub fn new(api: Arc<dyn AdminApi>, settings: Arc<dyn SettingsApi>) -> Self {
        let settings = Some(settings);
        Self { api, settings }
    }

    /// Like [`serve`], for all services.
    pub fn serve(
        self,
        data_dir: &Path,
        stop: CancellationToken,
    ) -> BoxFuture<'_, Result<BoxFuture<'static, ()>, ServeError>> {
        listen(data_dir, Backend::Member(self), stop)
    }
}

/// Opens the admin socket in `data_dir`, replacing a stale one. The returned future serves requests until `stop`,
/// drains in-flight ones, and removes the socket.
pub fn serve(
    data_dir: &Path,
    api: Arc<dyn AdminApi>,
    stop: CancellationToken,
) -> BoxFuture<'_, Result<BoxFuture<'static, ()>, ServeError>> {
    listen(data_dir, Backend::Member(Services { api, settings: None }), stop)
}

/// Like [`serve`], for a machine that is not a member yet. Every request fails with the current `reason`.
pub fn serve_waiting(
    data_dir: &Path,
    reason: watch::Receiver<String>,
    stop: CancellationToken,
) -> BoxFuture<'_, Result<BoxFuture<'static, ()>, ServeError>> {
    listen(data_dir, Backend::Waiting(reason), stop)
}

#[derive(Clone)]
enum Backend {
    Member(Services),
    Waiting(watch::Receiver<String>),
}

fn listen(
    data_dir: &Path,
    api: Backend,
    stop: CancellationToken,
) -> BoxFuture<'_, Result<BoxFuture<'static, ()>, ServeError>> {
    Box::pin(async move {
        let path = data_dir.join(SOCKET_NAME);
        let (listener, inode) = open(data_dir, SOCKET_NAME)
            .await
            .map_err(|source| match source.kind() {
                io::ErrorKind::AddrInUse => ServeError::InUse { path: path.clone() },
                _ => ServeError::Io {
                    path: path.clone(),
                    source,
                },
            })?;
        let serving: BoxFuture<'static, ()> = Box::pin(async move {
            accept(listener, api, stop).await;
            // Keep the socket if a newer process has already replaced it.
            if std::fs::symlink_metadata(&path).is_ok_and(|found| found.ino() == inode) {
                let _ = std::fs::remove_file(&path);
            }
        });
        Ok(serving)
    })
}

/// Binds the Unix socket `name` and returns it with its inode. It is bound under a temporary name and renamed, so that
/// it appears with its final mode and atomically replaces a stale socket.
pub async fn open(data_dir: &Path, name: &str) -> io::Result<(UnixListener, u64)> {
    let place = ShortPath::new(data_dir, name)?;
    if UnixStream::connect(place.path()).await.is_ok() {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    let name = format!(".{name}.{}", std::process::id());
    let temporary = ShortPath::new(data_dir, &name)?;
    match std::fs::remove_file(temporary.path()) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(temporary.path())?;
    let placed = std::fs::set_permissions(temporary.path(), std::fs::Permissions::from_mode(0o600))
        .and_then(|()| std::fs::symlink_metadata(temporary.path()))
        .and_then(|metadata| std::fs::rename(temporary.path(), place.path()).map(|()| metadata.ino()));
    match placed {
        Ok(inode) => Ok((listener, inode)),
        Err(error) => {
            let _ = std::fs::remove_file(temporary.path());
            Err(error)
        }
    }
}

async fn accept(listener: UnixListener, api: Backend, stop: CancellationToken) {
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let connections = TaskTracker::new();
    loop {
        let next = async {
            let permit = Arc::clone(&free).acquire_owned().await;
            (permit, listener.accept().await)
        };
        let (permit, accepted) = tokio::select! {
            next = next => next,
            () = stop.cancelled() => break,
        };
        match accepted {
            Ok((stream, _)) if is_trusted(&stream) => {
                let (api, stop) = (api.clone(), stop.clone());
                task::isolated("admin API connection", async move {
                    let _permit = permit;
                    serve_connection(stream, api, stop).await;
                })
                .spawn_tracked(&connections);
            }
            Ok(_) => tracing::warn!("rejected a connection to the admin socket from another user"),
            Err(error) => {
                // Most likely out of file descriptors. An immediate retry would spin.
                tracing::warn!(%error, "failed to accept a connection to the admin socket");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
    }
    drop(listener);
    connections.close();
    let _ = tokio::time::timeout(DRAIN_DEADLINE, connections.wait()).await;
}

/// Returns true if the peer is root or this process's user. The socket's mode enforces the same, except on file systems
/// without permissions.
fn is_trusted(stream: &UnixStream) -> bool {
    let own = rustix::process::geteuid().as_raw();
    stream
        .peer_cred()
        .is_ok_and(|peer| peer.uid() == 0 || peer.uid() == own)
}

async fn serve_connection(stream: UnixStream, api: Backend, stop: CancellationToken) {
    let Ok(uid) = stream.peer_cred().map(|peer| peer.uid()) else {
        return;
    };
    let service = hyper::service::service_fn(move |request| {
        let api = api.clone();
        async move { Ok::<_, Infallible>(respond(request, uid, api).await) }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(READ_DEADLINE)
        .max_buf_size(32 * 1024)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection to the admin socket failed");
    }
}

/// The body of a response.
type ResponseBody = UnsyncBoxBody<Bytes, Infallible>;

async fn respond(request: Request<Incoming>, uid: u32, backend: Backend) -> Response<ResponseBody> {
    let services = match backend {
        Backend::Member(services) => services,
        Backend::Waiting(reason) => {
            let (kind, message) = (FailureKind::Failed, reason.borrow().clone());
            let (status, body) = encode_failure(&Failure { kind, message });
            return reply(status, full_body(body));
        }
    };
    let (head, body) = request.into_parts();
    let api = services.api;
    let settings = services.settings.filter(|_| head.uri.path() == settings::PATH);
    let bytes_max = settings
        .as_ref()
        .map_or(REQUEST_BYTES_MAX, |_| settings::REQUEST_BYTES_MAX);
    let answer = async {
        let body = Limited::new(body, bytes_max);
        let body = match tokio::time::timeout(READ_DEADLINE, body.collect()).await {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(_)) => {
                return Err(usage(format!(
                    "the request body is incomplete or larger than {bytes_max} bytes"
                )));
            }
            Err(_) => return Err(usage("timed out reading the request".into())),
        };
        let path = head.uri.path();
        if head.method == Method::POST && path == wire::IMAGES {
            return read(&body).map(|request| stream_events(api.as_ref(), request));
        }
        let deadline = match path {
            wire::SNAPSHOTS | wire::UPGRADE | wire::UPGRADE_KUBERNETES | wire::RELEASE => wire::FILE_DEADLINE,
            _ => REQUEST_DEADLINE,
        };
        let routed = async {
            match &settings {
                Some(service) => settings::route(service.as_ref(), &head.method, &body, true).await,
                None => route(&head.method, path, &body, api.as_ref()).await,
            }
        };
        tokio::time::timeout(deadline, caller::scope(uid, &head.headers, routed))
            .await
            .unwrap_or_else(|_| {
                Err(Failure {
                    kind: FailureKind::Failed,
                    message: "the request timed out and may still have taken effect: check `engenho status`".into(),
                })
            })
            .map(full_body)
    };
    match answer.await {
        Ok(body) => reply(StatusCode::OK, body),
        Err(failure) => {
            let (status, body) = encode_failure(&failure);
            reply(status, full_body(body))
        }
    }
}

pub(crate) fn encode_failure(failure: &Failure) -> (StatusCode, Bytes) {
    let status = match failure.kind {
        FailureKind::Failed => StatusCode::INTERNAL_SERVER_ERROR,
        FailureKind::Usage => StatusCode::BAD_REQUEST,
        FailureKind::NoQuorum => StatusCode::SERVICE_UNAVAILABLE,
        FailureKind::Refused => StatusCode::FORBIDDEN,
    };
    (status, serde_json::to_vec(failure).unwrap_or_default().into())
}

fn full_body(body: Bytes) -> ResponseBody {
    Full::new(body).boxed_unsync()
}

/// Streams an image operation's events as one JSON line each. The operation is cancelled when the client disconnects.
fn stream_events(api: &dyn AdminApi, request: ImageRequest) -> ResponseBody {
    let lines = api.image_work_with_warnings(request).map(|event| {
        let mut line = serde_json::to_vec(&event).unwrap_or_default();
        line.push(b'\n');
        Ok(Frame::data(Bytes::from(line)))
    });
    StreamBody::new(lines).boxed_unsync()
}

fn reply(status: StatusCode, body: ResponseBody) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let json = http::HeaderValue::from_static("application/json");
    response.headers_mut().insert(http::header::CONTENT_TYPE, json);
    response
}

fn usage(message: String) -> Failure {
    Failure {
        kind: FailureKind::Usage,
        message,
    }
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body).map_err(|error| {
        usage(format!(
            "failed to decode the request ({error}): use the same version of engenho as the member"
        ))
    })
}

fn write<T: Serialize>(value: &T) -> Result<Bytes, Failure> {
    serde_json::to_vec(value).map(Bytes::from).map_err(|error| Failure {
        kind: FailureKind::Failed,
        message: format!("failed to encode the response: {error}"),
    })
}

pub(crate) async fn route(method: &Method, path: &str, body: &[u8], api: &dyn AdminApi) -> Result<Bytes, Failure> {
    match (method.as_str(), path) {
        ("GET", wire::STATUS) => write(&StatusReply {
            status: api.status().await,
            kubernetes: api.kubernetes(),
            volume_backups: api.volume_backups(),
            backup_verifications: api.backup_verifications(),
            volumes: api.stored_volumes(),
            links: api.links(),
            unhealthy: api.unhealthy(),
            release: api.release_status(),
        }),
        ("GET", wire::VOLUMES) => write(&api.volumes().await?),
        ("POST", wire::VOLUMES) => write(&api.change_volumes(read(body)?).await?),
        ("POST", wire::EXPLAIN) => {
            let ExplainBody { pod } = read(body)?;
            write(&api.explain(&pod).await?)
        }
        ("POST", wire::TICKETS) => write(&api.ticket(read(body)?).await?),
        ("POST", wire::INVITATIONS) => {
            let wire::InvitationBody { ticket, address } = read(body)?;
            write(&api.invite(ticket, &address).await?)
        }
        ("POST", wire::JOIN_SECRETS) => write(&api.add_join_secret(read(body)?).await?),
        ("GET", wire::KEYS) => write(&api.keys().await?),
        ("POST", wire::KEYS) => write(&api.change_keys(read(body)?).await?),
        ("GET", wire::PASSPHRASE) => write(&api.snapshot_passphrase()?),
        ("GET", wire::PASSPHRASES) => write(&api.snapshot_passphrases()?),
        ("GET", wire::ACCESS) => write(&api.access()),
        ("POST", wire::ACCESS) => write(&api.change_access(read(body)?).await?),
        ("GET", wire::FORMATION) => write(&api.formation()),
        ("PUT", wire::FORMATION) => write(&api.set_formation(read(body)?).await?),
        ("POST", wire::ROLE) => {
            let RoleBody { member, request, force } = read(body)?;
            if request == RoleRequest::Drain && !force {
                api.check_removal(Removal::Drain(&member)).await?;
            }
            write(&api.role(&member, request).await?)
        }
        ("GET", wire::IMAGES) => write(&api.images().await?),
        ("GET", wire::DIAGNOSTICS) => write(&api.diagnostics()),
        ("GET", wire::BINARIES) => write(&api.binaries().await?),
        ("POST", wire::IMAGE_PEERS) => write(&api.image_peers(&read::<String>(body)?).await?),
        ("POST", wire::IMAGE_REMOVAL) => write(&api.check_image_removal(&read::<String>(body)?).await?),
        ("POST", wire::LEAVE) => {
            if !matches!(read(body), Ok(LeaveBody { force: true })) {
                api.check_removal(Removal::Leave).await?;
            }
            write(&api.leave().await?)
        }
        ("POST", wire::EXPEL) => write(&api.expel(read(body)?).await?),
        ("GET", wire::CHAIN) => api.chain()?.to_json().map(Bytes::from).map_err(|error| Failure {
            kind: FailureKind::Failed,
            message: error.to_string(),
        }),
        ("GET", wire::ATTACHMENTS) => write(&api.attachments(None).await?),
        ("POST", wire::RECEIPTS) => write(&api.attachments(Some(read(body)?)).await?),
        ("GET", wire::COMPLIANCE) => write(&api.compliance().await?),
        ("POST", wire::KUBECONFIG) => {
            let kubeconfig = api.kubeconfig(read(body)?).await?;
            write(&KubeconfigBody { kubeconfig })
        }
        ("POST", wire::RECOVERY_PLAN) => {
            let RecoverBody { force } = read(body)?;
            api.wait_for_failure_detector().await;
            write(&api.recovery_plan(force)?)
        }
        ("POST", wire::RECOVERY) => {
            let RecoverBody { force } = read(body)?;
            api.wait_for_failure_detector().await;
            write(&api.recover(force).await?)
        }
        ("POST", wire::SNAPSHOTS) => write(&api.snapshot(read(body)?).await?),
        ("POST", wire::UPGRADE) => write(&api.upgrade(read(body)?).await?),
        ("POST", wire::RELEASE) => write(&api.release(read(body)?).await?),
        ("POST", wire::UPGRADE_KUBERNETES) => write(&api.upgrade_kubernetes(read(body)?).await?),
        _ => Err(usage(format!(
            "this member does not support {method} {path}: use engenho {}, the version that the member runs",
            env!("CARGO_PKG_VERSION")
        ))),
    }
}
