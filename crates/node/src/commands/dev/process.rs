//! One member of a development cluster: a child process with its own data directory, ports and log.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::access::shell_word;
use super::cluster_dir::{ClusterDir, Ports};
use super::discovery::Announcement;
use super::namespaces::MemberNamespaces;
use super::pods::write_kubelet_config;
use crate::cli::component_flags::{HELM, helm_options};
use crate::cli::{DevArgs, EffectiveConfig, FakeFlags, LogFormat};
use crate::output::{CommandError, clean};

/// Time that a member gets to stop before it is killed.
const STOP_DEADLINE: Duration = Duration::from_secs(10);
/// Number of log lines shown for a member that exited.
const TAIL_LINES: usize = 12;
const TAIL_BYTES: u64 = 16 * 1024;

/// Options that all members are started with.
pub struct SpawnOptions {
    /// Path of this program.
    pub executable: PathBuf,
    log: &'static str,
    log_level: String,
    fake: FakeFlags,
    disable: Vec<String>,
    inherited: Vec<OsString>,
    kubernetes_version: Option<String>,
    /// Ranges for `--lb-pool`, which depend on the bridge.
    pub lb_pool: Vec<String>,
}

impl SpawnOptions {
    /// Builds the options from the flags of `dev`.
    pub fn new(args: &DevArgs, flags: &EffectiveConfig) -> Result<Self, CommandError> {
        let executable = std::env::current_exe().map_err(|error| {
            CommandError::failed(
                format!("failed to locate the engenho executable: {error}"),
                "run engenho by its absolute path",
            )
        })?;
        // Members must not inherit this process's settings, or all of them would get the same name or port.
        let inherited = std::env::vars_os()
            .map(|(name, _)| name)
            .filter(|name| name.to_string_lossy().starts_with("ENGENHO_") || name == "NOTIFY_SOCKET");
        let helm = helm_options(flags).is_disabled.then(|| HELM.to_owned());
        Ok(Self {
            executable,
            log: match args.log.log {
                LogFormat::Json => "json",
                LogFormat::Text => "text",
            },
            log_level: args.log.log_level.clone(),
            fake: args.fake,
            disable: args.disable.iter().map(ToString::to_string).chain(helm).collect(),
            inherited: inherited.collect(),
            kubernetes_version: args.kubernetes_version.map(|version| version.to_string()),
            lb_pool: Vec::new(),
        })
    }

    fn command(&self, data_dir: &Path) -> Command {
        let mut command = Command::new(&self.executable);
        for name in &self.inherited {
            command.env_remove(name);
        }
        // A separate process group, so that Ctrl-C reaches only this process, which then stops its children.
        command.arg("--data-dir").arg(data_dir).process_group(0);
        command
    }
}

/// A member's child process.
pub struct ChildMember {
    /// Member name.
    pub name: String,
    /// Data directory.
    pub dir: PathBuf,
    /// The kubeconfig to show to the user.
    pub kubeconfig: PathBuf,
    /// Listen addresses.
    pub ports: Ports,
    /// The member's namespaces, if it runs pods.
    pub namespaces: Option<MemberNamespaces>,
    log: PathBuf,
    has_state: bool,
    child: Option<Child>,
    started: Option<Instant>,
    ready: bool,
}

impl ChildMember {
    /// Creates a member without starting it.
    pub fn new(cluster_dir: &ClusterDir, name: &str, ports: Ports) -> Self {
        let dir = cluster_dir.path().join(name);
        Self {
            name: name.to_owned(),
            // This file exists once the member has been in a cluster.
            has_state: dir.join("admin.kubeconfig").exists(),
            kubeconfig: dir.join("admin.kubeconfig"),
            log: dir.join("engenho.log"),
            dir,
            ports,
            namespaces: None,
            child: None,
            started: None,
            ready: false,
        }
    }

    /// Returns whether the member was in a cluster in an earlier run.
    pub fn has_state(&self) -> bool {
        self.has_state
    }

    /// Returns whether the member has been started.
    pub fn is_started(&self) -> bool {
        self.started.is_some()
    }

    /// Returns whether the process is running.
    pub fn is_alive(&self) -> bool {
        self.child.is_some()
    }

    /// Returns whether the member is running and its API has become ready.
    pub fn is_ready(&self) -> bool {
        self.ready && self.is_alive()
    }

    /// Returns the path of the log file.
    pub fn log_path(&self) -> PathBuf {
        self.log.clone()
    }

    /// Returns the mesh address at which other members reach this one.
    pub fn mesh(&self) -> SocketAddr {
        let own = self.namespaces.as_ref().map(|namespaces| namespaces.address);
        SocketAddr::new(own.unwrap_or(self.ports.mesh.ip()), self.ports.mesh.port())
    }

    /// Starts the member, which joins with `ticket` if there is one. `all` has the mesh address of every member.
    pub fn start(
        &mut self,
        spawn: &SpawnOptions,
        all: &[SocketAddr],
        ticket: Option<&str>,
    ) -> Result<(), CommandError> {
        let failed = |error: std::io::Error| {
            CommandError::failed(
                format!("failed to start member {}: {error}", self.name),
                "check that --dir is writable and that `ulimit -u` allows more processes",
            )
        };
        let log = self.open_log().map_err(failed)?;
        let mut command = spawn.command(&self.dir);
        match ticket {
            None => command.arg("up"),
            Some(_) => command.arg("join"),
        };
        if self.has_state {
            // The other members may have different ports than in the previous run.
            for peer in all.iter().filter(|peer| **peer != self.mesh()) {
                command.arg("--peer").arg(peer.to_string());
            }
        }
        match &self.namespaces {
            Some(_) => command
                .args([
                    "--api",
                    &format!("0.0.0.0:{}", self.ports.api.port()),
                    "--runtime",
                    "embedded",
                ])
                .arg("--kubelet-config")
                .arg(write_kubelet_config(&self.dir).map_err(failed)?),
            None => command.args([
                "--api",
                &self.ports.api.to_string(),
                "--runtime",
                "none",
                "--advertise",
                "127.0.0.1",
            ]),
        };
        if let Some(ticket) = ticket {
            // Not passed as an argument, because every local user can read arguments.
            command.env("ENGENHO_TICKET", ticket);
        }
        command
            .args(["--name", &self.name])
            .args(["--mesh", &self.mesh().to_string()])
            .args(["--metrics", &self.ports.metrics.to_string()])
            .args(["--no-discovery", "--stop-with-stdin"])
            .args(spawn.disable.iter().map(|component| format!("--disable={component}")))
            .args(spawn.lb_pool.iter().map(|range| format!("--lb-pool={range}")))
            .args(
                spawn
                    .kubernetes_version
                    .iter()
                    .map(|version| format!("--kubernetes-version={version}")),
            )
            .args(["--fake-nodes", &spawn.fake.fake_nodes.to_string()])
            .args(
                (spawn.fake.fake_nodes > 0)
                    .then(|| format!("--fake-ready-after-ms={}", spawn.fake.fake_ready_after_ms)),
            )
            .args(["--log", spawn.log, "--log-level", &spawn.log_level])
            .stdin(Stdio::piped())
            .stdout(log.try_clone().map_err(failed)?)
            .stderr(log)
            .kill_on_drop(true);
        let child = match &mut self.namespaces {
            Some(namespaces) => namespaces.start(command, spawn.command(&self.dir)),
            None => command.spawn(),
        };
        self.child = Some(child.map_err(failed)?);
        self.started = Some(Instant::now());
        Ok(())
    }

    fn open_log(&self) -> std::io::Result<File> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)?;
        OpenOptions::new().create(true).append(true).mode(0o600).open(&self.log)
    }

    /// Marks the member as ready. Returns the line to print, the first time only.
    pub fn became_ready(&mut self) -> Option<String> {
        if self.ready || !self.kubeconfig.exists() {
            return None;
        }
        self.ready = true;
        let elapsed = self.started.map_or(0.0, |started| started.elapsed().as_secs_f64());
        Some(format!(
            "{:<4} https://{}  ready in {elapsed:.1} s  export KUBECONFIG={}",
            self.name,
            self.ports.api,
            shell_word(&self.kubeconfig)
        ))
    }

    /// Checks whether the process has exited. Returns the message to print, the first time only.
    pub fn check_exit(&mut self) -> Option<String> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        let tail = tail(&self.log).unwrap_or_else(|error| format!("  (failed to read the log: {error})"));
        Some(format!(
            "{} exited ({status}); last lines of {}:\n{tail}",
            self.name,
            self.log.display()
        ))
    }

    /// Sends SIGKILL, after which the member can be started again.
    pub fn kill(&mut self) {
        // Dropping the child kills it, and Tokio reaps it.
        (self.child, self.started, self.ready, self.has_state) = (None, None, false, true);
    }

    /// Returns the paths with which other commands reach this member.
    pub(super) fn announcement(&self) -> Announcement {
        Announcement {
            data_dir: self.dir.clone(),
            kubeconfig: self.kubeconfig.clone(),
        }
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        let id = self
            .child
            .as_ref()
            .and_then(Child::id)
            .and_then(|id| i32::try_from(id).ok());
        if let Some(pid) = id.and_then(Pid::from_raw) {
            // The process may have just exited.
            let _ = kill_process(pid, Signal::TERM);
        }
    }

    /// Waits for the process to exit, and kills it after the deadline.
    pub async fn reap(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        if tokio::time::timeout(STOP_DEADLINE, child.wait()).await.is_err() {
            tracing::warn!(member = %self.name, "member did not stop in time; killing it");
            let _ = child.kill().await;
        }
    }
}

/// Returns the last lines of a file, indented.
fn tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut raw = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut raw)?;
    let text = String::from_utf8_lossy(&raw);
    let lines: Vec<_> = text.lines().collect();
    let last = &lines[lines.len().saturating_sub(TAIL_LINES)..];
    Ok(last
        .iter()
        .map(|line| format!("  {}", clean(line)))
        .collect::<Vec<_>>()
        .join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_returns_the_last_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let text: String = (0..10_000).map(|n| format!("line {n}\n")).collect();
        std::fs::write(&path, text).unwrap();
        let tail = tail(&path).unwrap();
        assert_eq!(tail.lines().count(), TAIL_LINES);
        assert!(tail.ends_with("  line 9999"));
        std::fs::write(&path, "").unwrap();
        assert_eq!(super::tail(&path).unwrap(), "");
    }
}
