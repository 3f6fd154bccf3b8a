//! A temporary cluster of one member that has no route out and a root file system of its own, for restore drills. It is
//! removed as any temporary development cluster is.

pub(crate) mod root;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use engenho_cli::output::CommandError;
use engenho_client::KubeContext;
use foundation::file;
use foundation::paths::{INSTANCE_FILE, Paths};

use crate::api_relay::ApiRelay;
use crate::cleanup::{self, Watcher};
use crate::cluster_dir::{self, ClusterDir, Phase};
use crate::namespaces::MemberNamespaces;
use crate::pods::write_kubelet_config;
use crate::ports::Ports;
use crate::process::{ChildMember, SpawnOptions};
use crate::run::Signals;

/// The default port of the API, which the member keeps in its own network namespace.
const API_PORT: u16 = 6443;

/// The files of cgroup v2 and v1 that give the sandbox a tenth of the default CPU weight.
const CPU_WEIGHTS: [(&str, &str, &str); 2] = [
    ("/sys/fs/cgroup", "cpu.weight", "10"),
    ("/sys/fs/cgroup/cpu", "cpu.shares", "102"),
];

/// Returns the directory in which a sandbox is created, after the removal of those whose processes were all killed.
pub async fn base_dir() -> Result<PathBuf, CommandError> {
    cluster_dir::swept_base(true).await
}

pub struct Sandbox {
    member: ChildMember,
    relay: ApiRelay,
}

/// Creates a sandbox, runs `drive` until it returns or a signal arrives, and removes everything. The member will see the
/// host's directories `read_only`, whose paths have no symbolic links.
pub async fn run<T>(
    name: &str,
    read_only: Vec<PathBuf>,
    drive: impl AsyncFnOnce(&mut Sandbox) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let mut signals = Signals::listen()?;
    let dir = ClusterDir::open(None, false, true).await?;
    let watcher = Watcher::start(&dir, None).context("failed to start the cleanup process")?;
    let mut sandbox = None;
    let work = async {
        let sandbox = sandbox.insert(Sandbox::new(dir.path(), name)?);
        let member = &mut sandbox.member;
        let sealed = MemberNamespaces::sealed(name, &member.dir, read_only).await;
        let sealed = sealed
            .map_err(|error| CommandError::failed(format!("{error:#}"), "run `engenho doctor` to check this host"))?;
        let guarded = member.namespaces.insert(sealed).guard(&member.dir, &watcher.alive);
        guarded.context("failed to start the cleanup process")?;
        sandbox.relay.set_backends(vec![member.backend()]);
        drive(sandbox).await
    };
    let result = tokio::select! {
        result = Box::pin(work) => result,
        () = signals.recv() => Err(CommandError::failed("interrupted", "run the command again")),
    };
    if let Some(Sandbox { mut member, .. }) = sandbox {
        member.terminate();
        member.reap().await;
        if let Some(namespaces) = &mut member.namespaces {
            namespaces.clean().await;
        }
    }
    let swept = cleanup::sweep(dir.path()).await;
    watcher.dismiss().await;
    swept.map_err(|error| {
        CommandError::failed(
            format!("failed to clean up, so {} was kept: {error:#}", dir.path().display()),
            "run the command again to retry the cleanup",
        )
    })?;
    result
}

impl Sandbox {
    fn new(dir: &Path, name: &str) -> anyhow::Result<Self> {
        let api = SocketAddr::from((Ipv4Addr::LOCALHOST, API_PORT));
        let (mesh, metrics) = (api, api);
        let mut member = ChildMember::new(dir, 1, Ports { api, mesh, metrics });
        name.clone_into(&mut member.name);
        cluster_dir::set_run(dir, true, Phase::Running)?;
        std::fs::DirBuilder::new().mode(0o700).create(&member.dir)?;
        let relay = ApiRelay::start(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, dir, None)?;
        Ok(Self { member, relay })
    }

    /// Returns the member's data directory, which is empty at first.
    pub fn data_dir(&self) -> &Path {
        &self.member.dir
    }

    /// Listens on the member's loopback interface.
    pub fn listen(&self) -> anyhow::Result<TcpListener> {
        let namespaces = self
            .member
            .namespaces
            .as_ref()
            .context("the sandbox has no namespaces")?;
        let bound = namespaces.thread.run(|| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        bound.context("failed to listen in the sandbox")
    }

    /// Starts the member, with this KubeletConfiguration.
    pub fn start(&mut self, kubelet_config: &str) -> Result<(), CommandError> {
        let dir = &self.member.dir;
        let instance = format!("{:016x}", crate::random());
        let written = file::replace(&dir.join(INSTANCE_FILE), instance, file::PRIVATE);
        let written = written.and_then(|()| write_kubelet_config(dir, kubelet_config));
        let config = written.with_context(|| format!("failed to write into {}", dir.display()))?;
        let mut command = SpawnOptions::bare()?.command(dir);
        // The caller's proxies and credentials are not for the sandbox.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name != "PATH") {
            command.env_remove(name);
        }
        command
            .args(["up", "--runtime=embedded", "--no-self-upgrade"])
            .args(["--name", &self.member.name])
            .arg("--kubelet-config")
            .arg(config);
        self.member.launch(command)
    }

    /// Fails if the member has exited.
    pub fn check(&mut self) -> Result<(), CommandError> {
        match self.member.check_exit() {
            Some(message) => Err(self.member.failure.take().unwrap_or(CommandError::failed(message, ""))),
            None => Ok(()),
        }
    }

    /// Returns the last line of the member's log.
    pub fn last_line(&self) -> String {
        self.member.last_line()
    }

    /// Makes the member's pods yield the CPU to the host's. Returns false until the kubelet has created their cgroup.
    pub fn lower_priority(&self) -> bool {
        let group = Paths::new(&self.member.dir).cgroup;
        let mut weights = CPU_WEIGHTS.iter();
        weights.any(|(tree, name, weight)| std::fs::write(format!("{tree}{group}/{name}"), weight).is_ok())
    }

    /// Returns the administrator's access to the member's API. Fails until the member has written its kubeconfig.
    pub async fn kube_context(&self) -> anyhow::Result<KubeContext> {
        self.relay.refresh_kubeconfig(&self.member.dir).await?;
        Ok(KubeContext {
            path: self.relay.kubeconfig.clone(),
            name: None,
        })
    }
}
