//! What runs pods, as the node agent sees it.
//!
//! The methods are those of the RuntimeService and ImageService of the Container Runtime Interface v1, in its messages.
//! Where the interface answers with the address of a streaming server, a [`Session`] or a [`Duplex`] comes instead, so
//! that the agent need not know how a runtime streams.

use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::Stream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};

use crate::v1;

/// A runtime of pods. All methods may be called again after a failure: what is done already is no error.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// Name and version of the runtime.
    async fn version(&self) -> Result<v1::VersionResponse, RuntimeError>;
    /// Whether the runtime and its network are ready.
    async fn status(&self) -> Result<v1::StatusResponse, RuntimeError>;

    /// Makes and starts the sandbox of a pod, `handler` being that of its RuntimeClass or "", and gives its id.
    async fn run_pod_sandbox(&self, config: v1::PodSandboxConfig, handler: &str) -> Result<String, RuntimeError>;
    /// Ends all that runs in a sandbox and gives back its network.
    async fn stop_pod_sandbox(&self, sandbox: &str) -> Result<(), RuntimeError>;
    /// Removes a sandbox and its containers.
    async fn remove_pod_sandbox(&self, sandbox: &str) -> Result<(), RuntimeError>;
    /// State and addresses of a sandbox.
    async fn pod_sandbox_status(&self, sandbox: &str) -> Result<v1::PodSandboxStatus, RuntimeError>;
    /// All sandboxes that the filter lets through.
    async fn list_pod_sandboxes(
        &self,
        filter: Option<v1::PodSandboxFilter>,
    ) -> Result<Vec<v1::PodSandbox>, RuntimeError>;

    /// Makes a container in a sandbox, and gives its id.
    async fn create_container(
        &self,
        sandbox: &str,
        config: v1::ContainerConfig,
        sandbox_config: v1::PodSandboxConfig,
    ) -> Result<String, RuntimeError>;
    /// Starts a container that was made.
    async fn start_container(&self, container: &str) -> Result<(), RuntimeError>;
    /// Asks a container to end, and kills it after `grace`; returns when it has ended.
    async fn stop_container(&self, container: &str, grace: Duration) -> Result<(), RuntimeError>;
    /// Removes a container, by force if it runs.
    async fn remove_container(&self, container: &str) -> Result<(), RuntimeError>;
    /// All containers that the filter lets through.
    async fn list_containers(&self, filter: Option<v1::ContainerFilter>) -> Result<Vec<v1::Container>, RuntimeError>;
    /// State of a container: when it began and ended, how, and why.
    async fn container_status(&self, container: &str) -> Result<v1::ContainerStatus, RuntimeError>;
    /// Changes the limits of a container in place.
    async fn update_container_resources(
        &self,
        container: &str,
        resources: v1::LinuxContainerResources,
    ) -> Result<(), RuntimeError>;
    /// Goes on with a new log file, after the old one was moved away.
    async fn reopen_container_log(&self, container: &str) -> Result<(), RuntimeError>;

    /// Runs a command in a container to its end. A `timeout` of zero is none.
    async fn exec_sync(
        &self,
        container: &str,
        command: Vec<String>,
        timeout: Duration,
    ) -> Result<v1::ExecSyncResponse, RuntimeError>;
    /// Runs a command in a container with its streams open.
    async fn exec(&self, request: v1::ExecRequest) -> Result<Session, RuntimeError>;
    /// Opens the streams of a container's own process.
    async fn attach(&self, request: v1::AttachRequest) -> Result<Session, RuntimeError>;
    /// Connects to a port on the loopback interface of a sandbox.
    async fn port_forward(&self, sandbox: &str, port: u16) -> Result<Pin<Box<dyn Duplex>>, RuntimeError>;

    /// What containers use.
    async fn container_stats(
        &self,
        filter: Option<v1::ContainerStatsFilter>,
    ) -> Result<Vec<v1::ContainerStats>, RuntimeError>;
    /// What sandboxes use, network included. A runtime that cannot tell answers with [`RuntimeError::Unimplemented`].
    async fn pod_sandbox_stats(
        &self,
        filter: Option<v1::PodSandboxStatsFilter>,
    ) -> Result<Vec<v1::PodSandboxStats>, RuntimeError>;
    /// Changes of containers as they happen; `None` if the runtime tells none and has to be asked again and again.
    async fn events(&self) -> Result<Option<Events>, RuntimeError>;

    /// Images on this machine.
    async fn list_images(&self) -> Result<Vec<v1::Image>, RuntimeError>;
    /// One image, by reference or id; `None` if it isn't here.
    async fn image_status(&self, image: &v1::ImageSpec) -> Result<Option<v1::Image>, RuntimeError>;
    /// Gets an image, and gives the reference by which containers name it.
    async fn pull_image(
        &self,
        image: v1::ImageSpec,
        auth: Option<v1::AuthConfig>,
        sandbox_config: Option<v1::PodSandboxConfig>,
    ) -> Result<String, RuntimeError>;
    /// Removes an image. One that isn't here is no error.
    async fn remove_image(&self, image: &v1::ImageSpec) -> Result<(), RuntimeError>;
    /// Space that images and containers take.
    async fn image_fs_info(&self) -> Result<v1::ImageFsInfoResponse, RuntimeError>;
}

/// Changes of containers.
pub type Events = Pin<Box<dyn Stream<Item = Result<v1::ContainerEventResponse, RuntimeError>> + Send>>;

/// Both directions of a connection.
pub trait Duplex: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Duplex for T {}

/// The open streams of a process. Those that were not asked for are `None`; a terminal has no `stderr`.
pub struct Session {
    /// Closing it closes the standard input of the process.
    pub stdin: Option<Pin<Box<dyn AsyncWrite + Send>>>,
    /// What the process writes, to its end.
    pub stdout: Option<Pin<Box<dyn AsyncRead + Send>>>,
    /// What the process writes to its standard error.
    pub stderr: Option<Pin<Box<dyn AsyncRead + Send>>>,
    /// Sizes of the terminal, if there is one.
    pub resize: Option<mpsc::Sender<TerminalSize>>,
    /// The exit code, once the process has ended; for `attach`, 0 when the streams end.
    pub exit: oneshot::Receiver<Result<i32, RuntimeError>>,
}

/// Size of a terminal in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TerminalSize {
    /// Columns.
    pub width: u16,
    /// Rows.
    pub height: u16,
}

/// Why a runtime did not do what it was asked for. The messages reach users in events and statuses of pods.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuntimeError {
    /// There is no such sandbox, container or image.
    #[error("{0}")]
    NotFound(String),
    /// The request cannot be carried out as it is.
    #[error("{0}")]
    Invalid(String),
    /// Nobody answers, or not yet.
    #[error("{0}")]
    Unavailable(String),
    /// It took too long.
    #[error("{0}")]
    Timeout(String),
    /// The runtime does not know this method.
    #[error("{0}")]
    Unimplemented(String),
    /// A registry refuses: the credentials are wrong, missing, or do not suffice.
    #[error("{0}")]
    Unauthorized(String),
    /// All else.
    #[error("{0}")]
    Failed(String),
}
