//! The embedded runtime's CRI socket, in a member or on its own.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use async_trait::async_trait;
use engenho_cni::Network;
use engenho_content::{Images, ImagesOptions, read_registries};
use engenho_host::runtime::Runtime;
use engenho_runtime::{Embedded, EmbeddedOptions, NetworkError, PodNetwork, SandboxNetwork};
use engenho_streaming::CriServer;
use foundation::input;
use foundation::paths::Paths;
use foundation::task;
use tokio_util::sync::CancellationToken;

use super::external::ExternalComponents;
use super::{network, node_settings, startup};

/// Hidden subcommand that serves the runtime without a kubelet, which would remove the sandboxes of critest.
pub const COMMAND: &str = "cri-server";

/// Serves the socket until `stop`. The kubelet does not use it, so a failure is only logged.
pub(crate) fn serve(paths: &Paths, runtime: &Embedded, stop: &CancellationToken) {
    let (dir, runtime, stop) = (paths.run.clone(), runtime.clone(), stop.clone());
    task::restarting("CRI server", stop.clone(), move || {
        bind_and_serve(dir.clone(), runtime.clone(), stop.clone())
    })
    .spawn();
}

async fn bind_and_serve(dir: PathBuf, runtime: Embedded, stop: CancellationToken) {
    // The socket may already belong to the next server.
    if stop.is_cancelled() {
        return;
    }
    let socket = dir.join(CriServer::SOCKET_NAME);
    match CriServer::bind(&dir) {
        Ok(server) => {
            tracing::info!(socket = %socket.display(), "serving CRI");
            server.serve(Arc::new(runtime), stop).await;
        }
        Err(error) => tracing::warn!(socket = %socket.display(), %error, "failed to bind the CRI socket"),
    }
}

/// Runs [`COMMAND`] with the arguments after it, until the process is killed. The socket is in the data directory.
pub fn standalone_main(arguments: &[OsString]) -> ExitCode {
    let run = || -> Result<()> {
        let [dir, cni, registries] = arguments else {
            bail!("usage: engenho {COMMAND} NEW_DATA_DIR CNI_CONFIG_DIR REGISTRIES_JSON");
        };
        let dir = std::path::absolute(dir)?;
        let serving = Box::pin(standalone(&dir, Path::new(cni), Path::new(registries)));
        tokio::runtime::Runtime::new()?.block_on(serving)
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn standalone(dir: &Path, cni: &Path, registries: &Path) -> Result<()> {
    let paths = Paths::new(dir);
    ensure!(
        !paths.external_components.exists(),
        "{} has already run pods; use a new directory",
        dir.display()
    );
    let _only = node_settings::claim()?;
    let document = input::read(registries, input::FILE_BYTES_MAX)
        .with_context(|| format!("failed to read {}", registries.display()))?;
    let mut store = ImagesOptions::new(&paths.images);
    store.registries = read_registries(serde_json::from_slice(&document)?).map_err(anyhow::Error::msg)?;
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let images = Images::open(store).context("failed to open the image store")?;

    let program = std::env::current_exe().context("failed to find the path of the engenho binary")?;
    let external = ExternalComponents::new(&Runtime::Embedded, Some(cni));
    external.save(&paths)?;
    startup::create_run_dir(&paths)?;
    let plugins = Arc::new(CniPlugins(Network::open(
        external.network_options(COMMAND, &paths, &program),
    )?));
    let mut options = EmbeddedOptions::new(&paths.containers, paths.run.join("pods"), images, plugins, program);
    options.cgroup.clone_from(&paths.runtime_cgroup);
    let runtime = Embedded::start(options).await?;
    let server = CriServer::bind(dir).context("failed to bind the CRI socket")?;
    server.serve(Arc::new(runtime), CancellationToken::new()).await;
    Ok(())
}

/// Sandbox networking through external CNI plugins, without a cluster.
struct CniPlugins(Network);

#[async_trait]
impl PodNetwork for CniPlugins {
    async fn attach(&self, sandbox: &SandboxNetwork) -> Result<Vec<IpAddr>, NetworkError> {
        let attached = self.0.attach(&network::attachment(sandbox)).await;
        Ok(attached.map_err(|error| NetworkError(error.to_string()))?.addresses)
    }

    async fn detach(&self, sandbox: &SandboxNetwork) -> Result<(), NetworkError> {
        let detached = self.0.detach(&sandbox.id, Some(&sandbox.netns)).await;
        detached.map_err(|error| NetworkError(error.to_string()))
    }

    /// There is no pod CIDR to wait for. A missing plugin fails the attach.
    fn ready(&self) -> Result<(), String> {
        Ok(())
    }
}
