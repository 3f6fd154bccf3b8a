//! Named network namespaces (`ip netns`).

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Directory of named network namespaces.
const FOLDER: &str = "/run/netns";

/// A named network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetNamespace {
    name: String,
}

impl NetNamespace {
    pub(super) fn named(name: String) -> Self {
        Self { name }
    }

    pub(super) fn make(&self) -> anyhow::Result<()> {
        ip(&["netns", "add", &self.name], "")?;
        self.ip("link set lo up")
    }

    /// Deletes the namespace, if it exists.
    pub(super) fn remove(&self) -> anyhow::Result<()> {
        match self.path().exists() {
            true => ip(&["netns", "del", &self.name], ""),
            false => Ok(()),
        }
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the path of the namespace file.
    pub fn path(&self) -> PathBuf {
        PathBuf::from(FOLDER).join(&self.name)
    }

    /// Builds a command that runs in the namespace. It uses `nsenter`, because `ip netns exec` would hide the cgroup
    /// mounts.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.path().display())).arg(program);
        command
    }

    /// Moves this thread into the namespace. Threads and processes that it starts later inherit the namespace.
    pub fn enter(&self) -> anyhow::Result<()> {
        let path = self.path();
        let file = File::open(&path).with_context(|| format!("failed to open {}", path.display()))?;
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
            .with_context(|| format!("failed to enter the network namespace {}", self.name))
    }

    /// Runs `job` on a new thread in the namespace.
    pub fn run<T: Send>(&self, job: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        let job = || {
            self.enter()?;
            job()
        };
        std::thread::scope(|scope| scope.spawn(job).join())
            .map_err(|_| anyhow!("a job in the network namespace {} panicked", self.name))?
    }

    /// Runs `job` on a new runtime in the namespace. Its tasks and their child processes are in the namespace too.
    pub fn block_on<T: Send>(&self, job: impl AsyncFnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        self.run(|| tokio::runtime::Runtime::new()?.block_on(Box::pin(job())))
    }

    /// Runs `ip` commands in the namespace, one per line.
    pub(super) fn ip(&self, lines: &str) -> anyhow::Result<()> {
        ip(&["-n", &self.name, "-batch", "-"], lines)
    }

    /// Runs a `tc` command in the namespace.
    pub(super) fn tc(&self, arguments: &str) -> anyhow::Result<()> {
        let mut words = vec!["-n", &self.name];
        words.extend(arguments.split_whitespace());
        run("tc", &words, "")
    }

    /// Runs an `nft` script in the namespace.
    pub(super) fn nft(&self, script: &str) -> anyhow::Result<()> {
        self.run(|| run("nft", &[script], ""))
    }

    /// Returns true if the process is in the namespace.
    pub(super) fn has(&self, pid: u32) -> bool {
        let of = |path: PathBuf| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        let own = of(self.path());
        own.is_some() && own == of(format!("/proc/{pid}/ns/net").into())
    }
}

fn ip(arguments: &[&str], input: &str) -> anyhow::Result<()> {
    run("ip", arguments, input)
}

fn run(program: &str, arguments: &[&str], input: &str) -> anyhow::Result<()> {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let what = || {
        format!(
            "{program} {}: {}",
            arguments.join(" "),
            input.trim().replace('\n', "; ")
        )
    };
    let mut child = command.spawn().with_context(what)?;
    if let Some(mut stdin) = child.stdin.take() {
        // A command that fails early does not read all input, and reports its own error.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().with_context(what)?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}", what(), stderr.trim());
    Ok(())
}
