//! Server of the admin API, on a Unix socket.

use std::convert::Infallible;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foundation::failure::{Failure, FailureKind};
use foundation::{task, unix_socket};
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::router::{Origin, ResponseBody, full_body, usage};
use crate::socket::SOCKET_NAME;
use crate::{REQUEST_BYTES_MAX, Router, caller};

/// Maximum number of concurrent connections. Further ones wait in the backlog.
const CONNECTIONS_MAX: usize = 64;
/// Timeout for a client to send its request.
const READ_DEADLINE: Duration = Duration::from_secs(10);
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

/// Opens the admin socket in `data_dir`, replacing a stale one. The returned future serves requests until `stop`,
/// drains in-flight ones, and removes the socket.
pub fn serve(
    data_dir: &Path,
    router: Arc<Router>,
    stop: CancellationToken,
) -> BoxFuture<'_, Result<BoxFuture<'static, ()>, ServeError>> {
    listen(data_dir, Backend::Member(router), stop)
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
    Member(Arc<Router>),
    Waiting(watch::Receiver<String>),
}

fn listen(
    data_dir: &Path,
    api: Backend,
    stop: CancellationToken,
) -> BoxFuture<'_, Result<BoxFuture<'static, ()>, ServeError>> {
    Box::pin(async move {
        let path = data_dir.join(SOCKET_NAME);
        let (listener, inode) =
            unix_socket::bind(data_dir, SOCKET_NAME)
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
        async move { Ok::<_, Infallible>(response(respond(request, uid, api).await)) }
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

async fn respond(request: Request<Incoming>, uid: u32, backend: Backend) -> Result<ResponseBody, Failure> {
    let router = match backend {
        Backend::Member(router) => router,
        Backend::Waiting(reason) => return Err(failed(reason.borrow().clone())),
    };
    let (head, body) = request.into_parts();
    let endpoint = router.find(&head.method, head.uri.path());
    // The body of an unknown request is read too, so that its client can finish sending and read the error.
    let bytes_max = endpoint
        .as_ref()
        .map_or(REQUEST_BYTES_MAX, |it| it.route.request_bytes_max);
    let body = read_body(body, bytes_max).await?;
    let endpoint = endpoint?;
    let responding = caller::scope(uid, &head.headers, endpoint.respond(body, Origin::Socket));
    tokio::time::timeout(endpoint.route.timeout.server(), responding)
        .await
        .map_err(|_| failed("the request timed out and may still have taken effect: check `engenho status`".into()))?
}

async fn read_body(body: Incoming, bytes_max: usize) -> Result<Bytes, Failure> {
    match tokio::time::timeout(READ_DEADLINE, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(_)) => Err(usage(format!(
            "the request body is incomplete or larger than {bytes_max} bytes"
        ))),
        Err(_) => Err(usage("timed out reading the request".into())),
    }
}

fn failed(message: String) -> Failure {
    Failure {
        kind: FailureKind::Failed,
        message,
    }
}

/// Returns the HTTP response with a handler's result.
pub(crate) fn response(result: Result<ResponseBody, Failure>) -> Response<ResponseBody> {
    let (status, body) = match result {
        Ok(body) => (StatusCode::OK, body),
        Err(failure) => {
            let status = match failure.kind {
                FailureKind::Failed => StatusCode::INTERNAL_SERVER_ERROR,
                FailureKind::Usage => StatusCode::BAD_REQUEST,
                FailureKind::NoQuorum => StatusCode::SERVICE_UNAVAILABLE,
                FailureKind::Refused => StatusCode::FORBIDDEN,
            };
            (status, full_body(serde_json::to_vec(&failure).unwrap_or_default()))
        }
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let json = http::HeaderValue::from_static("application/json");
    response.headers_mut().insert(http::header::CONTENT_TYPE, json);
    response
}
