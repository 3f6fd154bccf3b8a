//! One member process, and CLI commands run against it.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use crate::api::{Access, ApiClient};
use crate::status::StatusReport;
use crate::testbed::NetNamespace;
use crate::wait::eventually;

/// Timeout of a CLI command.
const CLI: Duration = Duration::from_secs(30);

/// Ports for members, below the kernel's ephemeral port range.
const PORTS: std::ops::Range<u16> = 20_000..32_000;

static NEXT_PORT: AtomicU16 = AtomicU16::new(0);

/// Returns a port that is free for TCP and UDP, and that this process has not returned before.
pub fn free_port(ip: IpAddr) -> u16 {
    let span = PORTS.end - PORTS.start;
    let first = (std::process::id() % u32::from(span)) as u16;
    loop {
        let port = PORTS.start + (first + NEXT_PORT.fetch_add(1, Ordering::Relaxed) % span) % span;
        if TcpListener::bind((ip, port)).is_ok() && UdpSocket::bind((ip, port)).is_ok() {
            return port;
        }
    }
}

/// The listen addresses of a member.
#[derive(Debug, Clone, Copy)]
pub struct Addresses {
    /// TCP address of the API.
    pub api: SocketAddr,
    /// UDP address of the mesh.
    pub mesh: SocketAddr,
}

impl Addresses {
    /// Returns free ports on 127.0.0.1.
    pub fn free() -> Self {
        Self::free_on(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }

    /// Returns free ports on another loopback address.
    pub fn free_on(ip: IpAddr) -> Self {
        Self {
            api: SocketAddr::new(ip, free_port(ip)),
            mesh: SocketAddr::new(ip, free_port(ip)),
        }
    }
}

/// The exit code and output of a command.
#[derive(Debug, Clone)]
pub struct CliOutput {
    /// Exit code; `None` if a signal killed the command.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl CliOutput {
    /// Returns standard output, or fails unless the command succeeded.
    pub fn ok(self) -> anyhow::Result<String> {
        ensure!(
            self.code == Some(0),
            "exit code {:?}: {}{}",
            self.code,
            self.stderr,
            self.stdout
        );
        Ok(self.stdout)
    }

    /// Returns standard error, or fails unless the command exited with `code`.
    pub fn refused(self, code: i32) -> anyhow::Result<String> {
        ensure!(
            self.code == Some(code),
            "exit code {:?}, want {code}: {}{}",
            self.code,
            self.stderr,
            self.stdout
        );
        Ok(self.stderr)
    }
}

/// A member that can be started repeatedly. Its data directory outlives its process.
pub struct MemberProcess {
    /// Name in the cluster.
    pub name: String,
    /// Current or most recent listen addresses.
    pub addresses: Addresses,
    /// Additional flags for each start.
    pub flags: Vec<String>,
    /// Additional environment variables for each start.
    pub environment: Vec<(String, String)>,
    /// The value of `--runtime`.
    pub runtime: String,
    /// The member's network namespace; `None` for that of this process.
    pub netns: Option<NetNamespace>,
    /// A command prefix, such as `unshare`, that starts the member.
    pub wrapper: Vec<OsString>,
    /// True if the member keeps running after this process exits.
    pub outlives: bool,
    /// The executable of the next start.
    pub binary: PathBuf,
    dir: PathBuf,
    child: Option<Running>,
    has_started: bool,
}

struct Running {
    child: Child,
    started: Instant,
    ready: watch::Receiver<Option<Instant>>,
}

impl MemberProcess {
    /// Creates an unstarted member whose files will be in `root`.
    pub fn new(binary: &Path, root: &Path, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            addresses: Addresses::free(),
            flags: Vec::new(),
            environment: Vec::new(),
            runtime: "none".to_owned(),
            netns: None,
            wrapper: Vec::new(),
            outlives: false,
            binary: binary.to_owned(),
            dir: root.join(name),
            child: None,
            has_started: false,
        }
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the admin kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("admin.kubeconfig")
    }

    /// Returns the path of the log, which has the output of all starts.
    pub fn log(&self) -> PathBuf {
        self.dir.with_extension("log")
    }

    /// Makes the log a link to a new file in `folder`, which outlasts the member's own files.
    pub fn keep_log_in(&self, folder: &Path) -> std::io::Result<()> {
        let log = folder.join(&self.name).with_extension("log");
        File::create(&log)?;
        std::os::unix::fs::symlink(log, self.log())
    }

    /// Returns the last lines of the log, preceded by the first panic if that is earlier.
    pub fn log_tail(&self, lines: usize) -> String {
        let text = std::fs::read(self.log())
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .unwrap_or_default();
        let all: Vec<_> = text.lines().collect();
        let (before, last) = all.split_at(all.len().saturating_sub(lines));
        let panic = before.iter().skip_while(|line| !line.contains("panicked at"));
        panic
            .take(2 * lines)
            .chain(last)
            .copied()
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Returns an API client with the administrator's certificate.
    pub fn api(&self) -> anyhow::Result<ApiClient> {
        ApiClient::from_kubeconfig(&self.kubeconfig())
    }

    /// Returns an API client with other credentials.
    pub fn api_as(&self, access: Access) -> anyhow::Result<ApiClient> {
        ApiClient::with_access(&self.kubeconfig(), access)
    }

    /// Returns the PID while the member is running.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref()?.child.id()
    }

    /// Returns true from the first start on.
    pub(crate) fn has_started(&self) -> bool {
        self.has_started
    }

    /// Returns true if the process was started and has not exited.
    pub fn is_running(&self) -> bool {
        let Some(pid) = self.pid() else { return false };
        // An exited process is a zombie until it is reaped. Its state follows the command name, which is in
        // parentheses. That is the main thread's state: the others hold the ports until the last one has exited.
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let has_other_threads = || std::fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|all| all.count() > 1);
        stat.rsplit_once(") ")
            .is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']) || has_other_threads())
    }

    /// Starts `engenho up`.
    pub fn up(&mut self) -> anyhow::Result<()> {
        self.start(&["up"])
    }

    /// Starts `engenho join TICKET`.
    pub fn join(&mut self, ticket: &str, witness: bool) -> anyhow::Result<()> {
        match witness {
            true => self.start(&["join", ticket, "--witness"]),
            false => self.start(&["join", ticket]),
        }
    }

    fn start(&mut self, command: &[&str]) -> anyhow::Result<()> {
        ensure!(!self.is_running(), "{} is already running", self.name);
        let log = OpenOptions::new().create(true).append(true).open(self.log())?;
        let (mut child, mut api) = (self.launch(command), self.addresses.api);
        // A virtual IP needs a listener on all addresses.
        if self.flags.iter().any(|flag| flag.starts_with("--api-vip")) {
            api.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        for (name, default) in [("--metrics", "off".to_owned()), ("--api", api.to_string())] {
            if !self.flags.iter().any(|flag| flag.split('=').next() == Some(name)) {
                child.args([name, &default]);
            }
        }
        child
            .args(["--name", &self.name, "--runtime", &self.runtime])
            .args(["--log", "text"])
            .args(["--mesh", &self.addresses.mesh.to_string()])
            .args(&self.flags)
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stderr(log.try_clone()?);
        match self.outlives {
            // Use a separate process group, so that signals from the terminal do not reach the member.
            true => child.stdout(log.try_clone()?).process_group(0),
            false => child.stdout(Stdio::piped()).kill_on_drop(true),
        };
        let written = log.metadata()?.len();
        let started = Instant::now();
        let mut child = child
            .spawn()
            .with_context(|| format!("failed to start {}", self.binary.display()))?;
        let (ready_tx, ready) = watch::channel(None);
        match child.stdout.take() {
            Some(stdout) => tokio::spawn(follow(stdout, log, ready_tx)),
            None => tokio::spawn(poll_log(self.log(), written, ready_tx)),
        };
        self.child = Some(Running { child, started, ready });
        self.has_started = true;
        Ok(())
    }

    /// Builds a CLI command for this member's data directory, for commands that exceed the timeout of
    /// [`cli`](Self::cli).
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = clean_command(&self.binary);
        command.args(args).arg("--data-dir").arg(&self.dir);
        command
    }

    /// Like [`Self::command`], with the wrapper and in the member's network namespace.
    fn launch(&self, args: &[&str]) -> Command {
        let mut words = self
            .wrapper
            .iter()
            .map(OsString::as_os_str)
            .chain([self.binary.as_os_str()]);
        let program = words.next().unwrap_or_default();
        let mut command = clean(match &self.netns {
            Some(netns) => netns.command(program).into(),
            None => Command::new(program),
        });
        command.args(words);
        command.args(args).arg("--data-dir").arg(&self.dir);
        command
    }

    /// Waits for the `ready:` line, and returns the time since the start.
    pub async fn ready(&mut self, deadline: Duration) -> anyhow::Result<Duration> {
        let deadline = crate::scaled(deadline);
        let running = self.child.as_mut().context("the member is not running")?;
        let started = running.started;
        let waited = tokio::time::timeout(deadline, running.ready.wait_for(Option::is_some)).await;
        match waited.map(|said| said.map(|at| *at)) {
            Ok(Ok(at)) => return Ok(at.map_or(deadline, |at| at.duration_since(started))),
            Ok(Err(_)) => {}
            Err(_) => bail!(
                "{} is not ready within {} s:\n{}",
                self.name,
                deadline.as_secs(),
                self.log_tail(20)
            ),
        }
        let status = self.exit(Duration::from_secs(5)).await?;
        bail!(
            "{} exited with {status} before it was ready:\n{}",
            self.name,
            self.log_tail(20)
        )
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub async fn kill(&mut self) -> anyhow::Result<()> {
        let mut running = self.child.take().context("the member is not running")?;
        running.child.start_kill()?;
        running.child.wait().await?;
        Ok(())
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self
            .pid()
            .and_then(|pid| i32::try_from(pid).ok())
            .and_then(Pid::from_raw)
            .context("the member is not running")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Sends SIGTERM and returns the time until the process exits. Fails unless it exits successfully.
    pub async fn stop(&mut self, deadline: Duration) -> anyhow::Result<Duration> {
        let started = Instant::now();
        self.signal(Signal::TERM)?;
        let status = self.exit(deadline).await?;
        ensure!(
            status.success(),
            "{} exited with {status} after SIGTERM:\n{}",
            self.name,
            self.log_tail(20)
        );
        Ok(started.elapsed())
    }

    /// Waits for the process to exit.
    pub async fn exit(&mut self, deadline: Duration) -> anyhow::Result<ExitStatus> {
        let deadline = crate::scaled(deadline);
        let running = self.child.as_mut().context("the member is not running")?;
        match tokio::time::timeout(deadline, running.child.wait()).await {
            Ok(status) => {
                self.child = None;
                Ok(status?)
            }
            Err(_) => bail!(
                "{} is still running after {} s:\n{}",
                self.name,
                deadline.as_secs(),
                self.log_tail(20)
            ),
        }
    }

    /// Runs a CLI command against this member.
    pub async fn cli(&self, args: &[&str]) -> anyhow::Result<CliOutput> {
        run(self.command(args), CLI).await
    }

    /// Runs `engenho status -o json`.
    pub async fn status(&self) -> anyhow::Result<StatusReport> {
        let text = self.cli(&["status", "-o", "json"]).await?.ok()?;
        serde_json::from_str(&text).with_context(|| format!("failed to parse the status: {text}"))
    }

    /// Runs `engenho ticket` and returns only the ticket.
    pub async fn ticket(&self, uses: u32) -> anyhow::Result<String> {
        self.ticket_with(&["--uses", &uses.to_string()]).await
    }

    /// Like [`Self::ticket`], with arbitrary flags.
    pub async fn ticket_with(&self, flags: &[&str]) -> anyhow::Result<String> {
        let mut args = vec!["ticket"];
        args.extend(flags);
        let text = self.cli(&args).await?.ok()?;
        text.split_whitespace()
            .find(|word| word.starts_with("engenho1"))
            .map(str::to_owned)
            .with_context(|| format!("no ticket in {text}"))
    }

    /// Polls the status until `check` accepts it.
    pub async fn until(
        &self,
        what: &str,
        deadline: Duration,
        check: impl Fn(&StatusReport) -> Result<(), String>,
    ) -> anyhow::Result<StatusReport> {
        eventually(what, deadline, async || {
            let status = self.status().await?;
            check(&status).map_err(anyhow::Error::msg)?;
            Ok(status)
        })
        .await
    }

    /// Returns the user and system CPU time of the process, at a resolution of 10 ms.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        let pid = self.pid().context("the member is not running")?;
        cpu_time(pid)
    }

    /// Returns the resident set size (RSS) of the process, in bytes.
    pub fn rss_bytes(&self) -> anyhow::Result<u64> {
        rss_bytes(self.pid().context("the member is not running")?)
    }
}

/// Returns the user and system CPU time of any process.
pub fn cpu_time(pid: u32) -> anyhow::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // utime and stime are fields 14 and 15. Count from the state (field 3), because the command name may contain
    // spaces.
    let (_, rest) = stat.rsplit_once(") ").context("/proc/PID/stat has no command name")?;
    let ticks: u64 = rest
        .split(' ')
        .skip(11)
        .take(2)
        .map(|field| field.parse::<u64>().context("/proc/PID/stat has no CPU times"))
        .sum::<anyhow::Result<u64>>()?;
    let hz = rustix::param::clock_ticks_per_second().max(1);
    Ok(Duration::from_millis(ticks * 1000 / hz))
}

/// Returns the resident set size (RSS) of any process, in bytes.
pub fn rss_bytes(pid: u32) -> anyhow::Result<u64> {
    status_bytes(pid, "status", "VmRSS:")
}

/// Returns the proportional set size (PSS) of any process, in bytes. Unlike RSS, it can be summed over processes.
pub fn pss_bytes(pid: u32) -> anyhow::Result<u64> {
    status_bytes(pid, "smaps_rollup", "Pss:")
}

/// Returns a size from a file of `/proc/PID`, such as `VmHWM:` from `status`, in bytes.
pub fn status_bytes(pid: u32, file: &str, field: &str) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .with_context(|| format!("no {field}"))?;
    let kib: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
    Ok(kib * 1024)
}

/// Runs the binary with exactly these arguments.
pub async fn run_cli(binary: &Path, args: &[&str]) -> anyhow::Result<CliOutput> {
    let mut command = clean_command(binary);
    command.args(args);
    run(command, CLI).await
}

/// Runs any command to completion, without input.
pub async fn run(mut command: Command, deadline: Duration) -> anyhow::Result<CliOutput> {
    let deadline = crate::scaled(deadline);
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(deadline, command.output())
        .await
        .with_context(|| format!("{:?} timed out after {} s", command.as_std(), deadline.as_secs()))??;
    Ok(CliOutput {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// Builds a command that does not inherit `ENGENHO_*` settings from the environment.
fn clean_command(binary: &Path) -> Command {
    clean(Command::new(binary))
}

fn clean(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ENGENHO_") {
            command.env_remove(name);
        }
    }
    command.env("NO_COLOR", "1").env_remove("NOTIFY_SOCKET");
    command
}

/// Copies a member's standard output to its log, and signals its `ready:` line.
async fn follow(stdout: impl AsyncRead + Unpin, mut log: File, ready: watch::Sender<Option<Instant>>) {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        if line.starts_with("ready:") {
            ready.send_replace(Some(Instant::now()));
        }
        // Other errors will reveal a full disk.
        let _ = writeln!(log, "{line}");
    }
}

/// Polls for the `ready:` line in the log of a member that writes to the log directly.
async fn poll_log(log: PathBuf, written: u64, ready: watch::Sender<Option<Instant>>) {
    while !ready.is_closed() {
        let text = tokio::fs::read(&log).await.unwrap_or_default();
        let new = text
            .get(usize::try_from(written).unwrap_or(usize::MAX)..)
            .unwrap_or_default();
        if new.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"ready:")) {
            ready.send_replace(Some(Instant::now()));
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
