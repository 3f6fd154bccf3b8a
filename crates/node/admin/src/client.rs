//! Client of the admin API.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use engenho_client::KubeContext;
use foundation::unix_socket::ShortPath;
use futures_util::future::LocalBoxFuture;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;

use crate::api::{Failure, FailureKind, GetStatus, ImageEvent, ImageRequest, ImageUpdate};
use crate::call::RESPONSE_BYTES_MAX;
use crate::remote;
use crate::socket::SOCKET_NAME;
use crate::{Call, Route, caller, images, router};

/// Timeout for connecting to the socket.
const CONNECT_DEADLINE: Duration = Duration::from_secs(10);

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

impl ClientError {
    /// Returns true if the member rejected the request as invalid, as it does with one that it does not know.
    pub fn is_usage(&self) -> bool {
        matches!(self, Self::Failed(failure) if failure.kind == FailureKind::Usage)
    }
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
            return Err(router::local_only().into());
        };
        let connected = async { UnixStream::connect(ShortPath::new(&data_dir, SOCKET_NAME)?.path()).await };
        let error = match tokio::time::timeout(CONNECT_DEADLINE, connected).await {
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

    /// Sends a request and returns its reply.
    pub async fn call<C: Call>(&self, request: &C) -> Result<C::Reply, ClientError> {
        let body = self.send(C::ROUTE, request.encode()).await?;
        C::decode_reply(&body).map_err(|error| self.undecodable(&error))
    }

    fn send(&self, route: Route, body: serde_json::Result<Vec<u8>>) -> LocalBoxFuture<'_, Result<Bytes, ClientError>> {
        Box::pin(async move {
            let body = match route.method == Method::GET {
                true => Bytes::new(),
                false => body.map_err(|error| self.broken(error.to_string()))?.into(),
            };
            let deadline = route.timeout.client();
            let answer = tokio::time::timeout(deadline, self.exchange(route.method.clone(), route.path, body)).await;
            let (status, body) =
                answer.map_err(|_| self.broken(format!("no answer within {} s", deadline.as_secs())))??;
            if status == StatusCode::OK {
                return Ok(body);
            }
            match serde_json::from_slice::<Failure>(&body) {
                Ok(failure) => Err(failure.into()),
                Err(_) => Err(self.broken(format!("unexpected response status {status}"))),
            }
        })
    }

    fn undecodable(&self, error: &serde_json::Error) -> ClientError {
        self.broken(format!(
            "invalid response ({error}); the member may run another version of engenho"
        ))
    }

    /// Returns true if the member that answers runs 0.4.0.
    pub async fn is_previous_release(&self) -> bool {
        self.call(&GetStatus).await.is_ok_and(|status| {
            let mut members = status.cluster.members.iter();
            members.any(|member| member.is_self && !revoada_core::format::has_custody(member.format_levels.max))
        })
    }

    /// Runs an image operation, and returns the affected images. Calls `on_progress` with the total and the transferred
    /// bytes, and adds the member's warnings to `warnings`. Dropping the future cancels the operation.
    pub fn image_work<'a>(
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
                let json = serde_json::to_vec(request).map_err(|error| broken(&error))?;
                let request = Request::post(images::WORK.path)
                    .header(http::header::HOST, "engenho")
                    .body(Full::new(Bytes::from(json)))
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
                        let update: ImageUpdate =
                            serde_json::from_slice(&line).map_err(|error| self.undecodable(&error))?;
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
}
