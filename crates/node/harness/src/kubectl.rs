//! kubectl, as unmodified upstream, against one member.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::process::{CliOutput, run};

/// Deadline of one command.
const DEADLINE: Duration = Duration::from_secs(60);

/// One kubectl binary.
#[derive(Debug, Clone)]
pub struct Kubectl {
    binary: PathBuf,
    cache: PathBuf,
    /// Whether streams are tried as WebSockets before SPDY.
    pub websockets: bool,
}

/// A command that goes on, as `get --watch`. It ends when this is dropped.
pub struct Watching {
    child: Child,
    input: Option<ChildStdin>,
    lines: tokio::io::Lines<BufReader<ChildStdout>>,
}

impl Kubectl {
    /// Those that `ENGENHO_KUBECTL` lists (separated by colons), else the one in PATH. `cache` is where they may keep
    /// what they learn of a server.
    pub fn all(cache: &Path) -> Vec<Self> {
        let listed = std::env::var_os("ENGENHO_KUBECTL");
        let candidates: Vec<PathBuf> = match &listed {
            Some(list) => std::env::split_paths(list).collect(),
            None => {
                let path = std::env::var_os("PATH").unwrap_or_default();
                std::env::split_paths(&path)
                    .map(|dir| dir.join("kubectl"))
                    .find(|file| file.is_file())
                    .into_iter()
                    .collect()
            }
        };
        candidates
            .into_iter()
            .map(|binary| Self {
                binary,
                cache: cache.to_owned(),
                websockets: true,
            })
            .collect()
    }

    /// Where it is.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    fn command(&self, kubeconfig: &Path, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .arg("--kubeconfig")
            .arg(kubeconfig)
            .arg("--cache-dir")
            .arg(&self.cache)
            .args(args)
            .env_remove("KUBECONFIG")
            .env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", self.websockets.to_string())
            .env("KUBECTL_PORT_FORWARD_WEBSOCKETS", self.websockets.to_string())
            .env("KUBE_EDITOR", "sed -i s/before-edit/after-edit/");
        command
    }

    /// Runs a command.
    pub async fn run(&self, kubeconfig: &Path, args: &[&str]) -> anyhow::Result<CliOutput> {
        run(self.command(kubeconfig, args), DEADLINE).await
    }

    /// Runs a command that has to succeed; gives what it printed.
    pub async fn ok(&self, kubeconfig: &Path, args: &[&str]) -> anyhow::Result<String> {
        let output = self.run(kubeconfig, args).await?;
        output.ok().with_context(|| format!("kubectl {}", args.join(" ")))
    }

    /// Runs a command that reads a manifest from its standard input and has to succeed.
    pub async fn with_input(&self, kubeconfig: &Path, args: &[&str], input: &str) -> anyhow::Result<String> {
        let output = feed(self.command(kubeconfig, args), input).await?;
        output.ok().with_context(|| format!("kubectl {}", args.join(" ")))
    }

    /// Runs a command on a terminal of its own on which somebody types. Lines end there as terminals have it.
    pub async fn on_terminal(&self, kubeconfig: &Path, args: &[&str], typed: &str) -> anyhow::Result<CliOutput> {
        let quoted = |word: &OsStr| format!("'{}'", word.to_string_lossy().replace('\'', r"'\''"));
        let command = self.command(kubeconfig, args);
        let words = [command.as_std().get_program()]
            .into_iter()
            .chain(command.as_std().get_args());
        let line: Vec<String> = words.map(quoted).collect();
        let mut terminal = Command::new("script");
        terminal
            .args(["--quiet", "--return", "--command", &line.join(" "), "/dev/null"])
            .env_remove("KUBECONFIG")
            .env("TERM", "xterm");
        feed(terminal, typed).await
    }

    /// Starts a command that goes on printing.
    pub fn watch(&self, kubeconfig: &Path, args: &[&str]) -> anyhow::Result<Watching> {
        Watching::start(self.command(kubeconfig, args), Stdio::null())
    }

    /// Starts a command that goes on until its standard input is [closed](Watching::finish).
    pub fn converse(&self, kubeconfig: &Path, args: &[&str]) -> anyhow::Result<Watching> {
        Watching::start(self.command(kubeconfig, args), Stdio::piped())
    }
}

/// Runs a command with this as its standard input.
async fn feed(mut command: Command, input: &str) -> anyhow::Result<CliOutput> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let mut child = command.spawn()?;
    let mut stdin = child.stdin.take().context("no standard input")?;
    let fed = async {
        // A command that fails early does not read all of it, and says why.
        let _ = stdin.write_all(input.as_bytes()).await;
        drop(stdin);
    };
    let (output, ()) = tokio::time::timeout(DEADLINE, async { tokio::join!(child.wait_with_output(), fed) })
        .await
        .context("the command takes too long")?;
    let output = output?;
    Ok(CliOutput {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

impl Watching {
    fn start(mut command: Command, stdin: Stdio) -> anyhow::Result<Self> {
        command
            .stdin(stdin)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true);
        let mut child = command.spawn()?;
        let stdout = child.stdout.take().context("no standard output")?;
        Ok(Self {
            input: child.stdin.take(),
            child,
            lines: BufReader::new(stdout).lines(),
        })
    }

    /// The next line; `None` when it ended.
    pub async fn next(&mut self, deadline: Duration) -> anyhow::Result<Option<String>> {
        let line = tokio::time::timeout(deadline, self.lines.next_line()).await;
        Ok(line.context("no further line in time")??)
    }

    /// Closes standard input, and reads to the end. The command has to succeed.
    pub async fn finish(mut self, deadline: Duration) -> anyhow::Result<String> {
        drop(self.input.take());
        let ended = async {
            let mut text = String::new();
            while let Some(line) = self.lines.next_line().await? {
                text.push_str(&line);
                text.push('\n');
            }
            let status = self.child.wait().await?;
            anyhow::ensure!(status.success(), "it ended with {status}: {text}");
            Ok(text)
        };
        tokio::time::timeout(deadline, ended).await.context("it does not end")?
    }

    /// Reads on until a line contains the text; gives that line.
    pub async fn until(&mut self, text: &str, deadline: Duration) -> anyhow::Result<String> {
        let seen = async {
            while let Some(line) = self.lines.next_line().await? {
                if line.contains(text) {
                    return Ok(line);
                }
            }
            anyhow::bail!("it ended without {text}")
        };
        tokio::time::timeout(deadline, seen)
            .await
            .with_context(|| format!("no line with {text} in time"))?
    }
}
