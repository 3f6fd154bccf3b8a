//! One member of a development cluster: a child process with its own data directory, ports and log.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use engenho_cli::output::{CommandError, clean};
use engenho_cli::process::REMOVED_EXIT_STATUS;
use engenho_cli::setting::{Setting, SettingClass};
use engenho_host::identity::latest_epoch;
use foundation::failure::FailureKind;
use foundation::file;
use foundation::paths::INSTANCE_FILE;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::access::shell_word;
use super::api_relay::Backend;
use super::cluster_dir::member_name;
use super::discovery::Announcement;
use super::namespaces::MemberNamespaces;
use super::os;
use super::pods::{kubelet_config, write_kubelet_config};
use super::ports::Ports;
use super::settings::Settings;

/// A member's log, in its data directory.
pub(crate) const LOG_FILE: &str = "engenho.log";
/// The file with which a restore asks the member to begin a new epoch.
pub(crate) const RECOVERY_FILE: &str = "recovering.json";
/// Time that a member gets to stop before it is killed.
const STOP_DEADLINE: Duration = Duration::from_secs(10);
/// Exit status of a member that has left or was expelled, which is no failure of the cluster.
const REMOVED: i32 = 78;
/// Number of log lines shown for a member that exited.
const TAIL_LINES: usize = 12;
const TAIL_BYTES: u64 = 16 * 1024;

/// Options that all members are started with.
#[derive(Clone)]
pub(crate) struct SpawnOptions {
    /// Path of this program.
    pub executable: PathBuf,
    arguments: Vec<String>,
    kubelet_config: String,
    inherited: Vec<OsString>,
    /// Ranges for `--lb-pool`, which depend on the bridge.
    pub lb_pool: Vec<String>,
}

impl SpawnOptions {
    /// Builds the options from the cluster's settings.
    pub(super) fn new(settings: &Settings) -> Result<Self, CommandError> {
        Ok(Self {
            arguments: settings.arguments(),
            kubelet_config: kubelet_config(settings.values("kubelet-config").first().map(Path::new))?,
            ..Self::bare()?
        })
    }

    /// Returns options without any setting.
    pub(crate) fn bare() -> Result<Self, CommandError> {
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
        Ok(Self {
            executable,
            arguments: Vec::new(),
            kubelet_config: String::new(),
            inherited: inherited.collect(),
            lb_pool: Vec::new(),
        })
    }

    /// Returns the options for a join at a format level. `engenho config set` may have outdated the cluster's flags.
    pub(super) fn for_join(&self, level: u32) -> Self {
        let is_stored = |argument: &String| {
            let key = argument.trim_start_matches('-').split('=').next();
            revoada_core::format::has_custody(level)
                && key
                    .and_then(Setting::find)
                    .is_some_and(|row| row.class == SettingClass::Cluster)
        };
        let mut options = self.clone();
        options.arguments.retain(|argument| !is_stored(argument));
        options
    }

    pub(crate) fn command(&self, data_dir: &Path) -> Command {
        let mut command = Command::new(&self.executable);
        for name in &self.inherited {
            command.env_remove(name);
        }
        command.env(REMOVED_EXIT_STATUS, REMOVED.to_string());
        os::die_with_parent(&mut command);
        // A separate process group, so that Ctrl-C reaches only this process, which then stops its children.
        command.arg("--data-dir").arg(data_dir).process_group(0);
        command
    }
}

/// A member's child process.
pub(crate) struct ChildMember {
    /// The number in its name and its address.
    pub number: u8,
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
    /// The reason that the process failed, until it is started again.
    pub failure: Option<CommandError>,
}

impl ChildMember {
    /// Creates a member without starting it.
    pub(crate) fn new(cluster_dir: &Path, number: u8, ports: Ports) -> Self {
        let name = member_name(number);
        let dir = cluster_dir.join(&name);
        Self {
            number,
            name,
            // The kubeconfig exists once the member has been in a cluster, but a restore removes it.
            has_state: dir.join("admin.kubeconfig").exists() || latest_epoch(&dir).is_some(),
            kubeconfig: dir.join("admin.kubeconfig"),
            log: dir.join(LOG_FILE),
            dir,
            ports,
            namespaces: None,
            child: None,
            started: None,
            ready: false,
            failure: None,
        }
    }

    /// Returns whether the member was in a cluster in an earlier run.
    pub(crate) fn has_state(&self) -> bool {
        self.has_state
    }

    /// Returns whether the member's next start completes a restore, and its replica's epoch. The greatest value belongs to
    /// the members that the others must follow.
    pub(crate) fn recency(&self) -> (bool, Option<u64>) {
        (self.dir.join(RECOVERY_FILE).exists(), latest_epoch(&self.dir))
    }

    /// Returns whether the member has been started.
    pub(crate) fn is_started(&self) -> bool {
        self.started.is_some()
    }

    /// Returns whether the process is running.
    pub(crate) fn is_alive(&self) -> bool {
        self.child.is_some()
    }

    /// Returns whether the member is running and its API has become ready.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready && self.is_alive()
    }

    /// Returns the path of the log file.
    pub(crate) fn log_path(&self) -> PathBuf {
        self.log.clone()
    }

    /// Returns the last line of the log.
    pub(crate) fn last_line(&self) -> String {
        let tail = tail(&self.log).unwrap_or_default();
        tail.lines().next_back().unwrap_or_default().trim().to_owned()
    }

    /// Returns the member's API for the cluster's relay.
    pub(crate) fn backend(&self) -> Backend {
        Backend {
            address: self.ports.api,
            namespace: self.namespaces.as_ref().map(|namespaces| namespaces.thread.clone()),
        }
    }

    /// Returns the mesh address at which other members reach this one.
    pub(crate) fn mesh(&self) -> SocketAddr {
        let own = self.namespaces.as_ref().map(|namespaces| namespaces.address);
        SocketAddr::new(own.unwrap_or(self.ports.mesh.ip()), self.ports.mesh.port())
    }

    /// Starts the member, which joins with `ticket` if there is one. `all` has the mesh address of every member.
    pub(crate) fn start(
        &mut self,
        spawn: &SpawnOptions,
        all: &[SocketAddr],
        ticket: Option<&str>,
    ) -> Result<(), CommandError> {
        let failed = |error| start_failure(&self.name, &error);
        let mut builder = std::fs::DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&self.dir).map_err(failed)?;
        if !self.dir.join("member.key").exists() {
            let instance = format!("{:016x}", super::random());
            file::replace_volatile(&self.dir.join(INSTANCE_FILE), instance, file::PRIVATE).map_err(failed)?;
        }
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
            Some(_) => command.args([
                "--api",
                &format!("0.0.0.0:{}", self.ports.api.port()),
                "--runtime",
                "embedded",
            ]),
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
            .arg("--kubelet-config")
            .arg(write_kubelet_config(&self.dir, &spawn.kubelet_config).map_err(failed)?)
            .args(["--name", &self.name])
            .args(["--mesh", &self.mesh().to_string()])
            .args(["--metrics", &self.ports.metrics.to_string()])
            .args(spawn.lb_pool.iter().map(|range| format!("--lb-pool={range}")))
            .args(&spawn.arguments);
        self.launch(command)
    }

    /// Starts the process, in the member's namespaces if it has any.
    pub(crate) fn launch(&mut self, mut command: Command) -> Result<(), CommandError> {
        let failed = |error| start_failure(&self.name, &error);
        let log = self.open_log().map_err(failed)?;
        command
            .args(["--no-discovery", "--stop-with-stdin"])
            .stdin(Stdio::piped())
            .stdout(log.try_clone().map_err(failed)?)
            .stderr(log)
            .kill_on_drop(true);
        let child = match &self.namespaces {
            Some(namespaces) => namespaces.start(command),
            None => command.spawn(),
        };
        self.child = Some(child.map_err(failed)?);
        (self.started, self.ready, self.failure) = (Some(Instant::now()), false, None);
        Ok(())
    }

    fn open_log(&self) -> std::io::Result<File> {
        OpenOptions::new().create(true).append(true).mode(0o600).open(&self.log)
    }

    /// Marks the member as ready. Returns the line to print, the first time only.
    pub(crate) fn became_ready(&mut self) -> Option<String> {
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
    pub(crate) fn check_exit(&mut self) -> Option<String> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        let tail = tail(&self.log).unwrap_or_else(|error| format!("  (failed to read the log: {error})"));
        self.has_state |= self.ready;
        self.failure = (status.code() != Some(REMOVED)).then(|| failure(&self.name, status, &tail));
        Some(format!(
            "{} exited ({status}); last lines of {}:\n{tail}",
            self.name,
            self.log.display()
        ))
    }

    /// Sends SIGKILL, after which the member can be started again.
    pub(crate) fn kill(&mut self) {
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
    pub(crate) fn terminate(&self) {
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
    pub(crate) async fn reap(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        if tokio::time::timeout(STOP_DEADLINE, child.wait()).await.is_err() {
            tracing::warn!(member = %self.name, "member did not stop in time; killing it");
            let _ = child.kill().await;
        }
    }
}

fn start_failure(name: &str, error: &std::io::Error) -> CommandError {
    CommandError::failed(
        format!("failed to start member {name}: {error}"),
        "check that --dir is writable and that `ulimit -u` allows more processes",
    )
}

/// Returns the error with which a member ended, from the end of its log.
fn failure(name: &str, status: ExitStatus, tail: &str) -> CommandError {
    let lines = Vec::from_iter(tail.lines().map(str::trim));
    let reported = match lines[..] {
        [.., message, hint] if status.code().is_some() => {
            message.strip_prefix("error: ").zip(hint.strip_prefix("hint: "))
        }
        _ => None,
    };
    match reported {
        Some((message, hint)) => {
            let kind = match status.code() {
                Some(2) => FailureKind::Usage,
                _ => FailureKind::Failed,
            };
            CommandError::new(kind, format!("member {name} exited: {message}"), hint)
        }
        None => CommandError::failed(
            format!("member {name} exited ({status}) after: {}", lines.last().unwrap_or(&"")),
            "",
        ),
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
