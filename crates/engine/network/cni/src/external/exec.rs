//! Execution of one CNI plugin: environment variables and the configuration on stdin, the result on stdout.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use crate::error::Error;

/// Timeout of one plugin invocation.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum size of a plugin's stdout, in bytes.
const STDOUT_BYTES_MAX: u64 = 4 << 20;
/// Maximum amount of a plugin's stderr that is kept, in bytes.
const STDERR_BYTES_MAX: u64 = 4 << 10;
/// Attempts and delay for `ETXTBSY`: a plugin binary cannot be executed while it is being replaced.
const BUSY_TRIES: u32 = 5;
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// The environment shared by all plugins of one CNI operation.
#[derive(Debug, Clone)]
pub(super) struct Invocation<'a> {
    /// `CNI_COMMAND`: `ADD`, `DEL` and so on.
    pub command: &'a str,
    /// `CNI_CONTAINERID`: the sandbox ID.
    pub id: &'a str,
    /// `CNI_NETNS`: path of the network namespace. Empty if it no longer exists.
    pub netns: &'a str,
    /// `CNI_IFNAME`: name of the interface in the pod.
    pub interface: &'a str,
    /// `CNI_ARGS`, as `A=1;B=2`.
    pub arguments: &'a str,
    /// `CNI_PATH`: the plugin binary directories.
    pub bin_dirs: &'a [PathBuf],
}

/// Finds a plugin's executable.
pub(super) fn find(kind: &str, bin_dirs: &[PathBuf]) -> Result<PathBuf, Error> {
    let found = bin_dirs.iter().map(|dir| dir.join(kind)).find(|path| path.is_file());
    found.ok_or_else(|| {
        let dirs: Vec<_> = bin_dirs.iter().map(|dir| dir.display().to_string()).collect();
        Error::Plugin {
            plugin: kind.to_owned(),
            code: 0,
            message: format!("executable not found in {}", dirs.join(", ")),
        }
    })
}

impl Invocation<'_> {
    /// Runs the plugin `kind`. Returns `None` if it succeeds without a result.
    pub(crate) async fn run(&self, kind: &str, request: &Value) -> Result<Option<Value>, Error> {
        let failed = |code: u32, message: String| Error::Plugin {
            plugin: kind.to_owned(),
            code,
            message,
        };
        let program = find(kind, self.bin_dirs)?;
        let input = request.to_string();
        let output = match tokio::time::timeout(TIMEOUT, self.output(&program, input.as_bytes())).await {
            Ok(output) => output.map_err(Error::file(&program))?,
            Err(_) => return Err(failed(0, format!("timed out after {} s", TIMEOUT.as_secs()))),
        };
        let answer = serde_json::from_slice::<Value>(&output.stdout).ok();
        if output.status.success() {
            return Ok(answer.filter(|answer| !answer.is_null()));
        }
        let answer = answer.unwrap_or_default();
        let text = |key: &str| answer[key].as_str().unwrap_or_default();
        let code = answer["code"]
            .as_u64()
            .and_then(|code| u32::try_from(code).ok())
            .unwrap_or_default();
        let message = match (text("msg"), text("details")) {
            ("", "") => format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()),
            (message, "") => message.to_owned(),
            (message, details) => format!("{message}: {details}"),
        };
        Err(failed(code, message))
    }

    async fn output(&self, program: &Path, input: &[u8]) -> io::Result<Output> {
        let mut child = self.spawn(program).await?;
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let give = async {
            if let Some(mut stdin) = stdin {
                // A plugin that does not read stdin reports its own error.
                let _ = stdin.write_all(input).await;
            }
        };
        let (mut answer, mut complaint) = (Vec::new(), Vec::new());
        let hear = async {
            if let Some(stdout) = stdout {
                stdout.take(STDOUT_BYTES_MAX).read_to_end(&mut answer).await?;
            }
            io::Result::Ok(())
        };
        let complain = async {
            if let Some(mut stderr) = stderr {
                (&mut stderr).take(STDERR_BYTES_MAX).read_to_end(&mut complaint).await?;
                // Drain the rest, so that the plugin does not block on a full pipe.
                tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await?;
            }
            io::Result::Ok(())
        };
        let ((), heard, complained) = tokio::join!(give, hear, complain);
        heard.and(complained)?;
        Ok(Output {
            status: child.wait().await?,
            stdout: answer,
            stderr: complaint,
        })
    }

    async fn spawn(&self, program: &Path) -> io::Result<tokio::process::Child> {
        let path = std::env::join_paths(self.bin_dirs).map_err(io::Error::other)?;
        let mut command = Command::new(program);
        // The member's own variables can hold a ticket or the join secret.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ENGENHO_")) {
            command.env_remove(name);
        }
        command
            .env("CNI_COMMAND", self.command)
            .env("CNI_CONTAINERID", self.id)
            .env("CNI_NETNS", self.netns)
            .env("CNI_IFNAME", self.interface)
            .env("CNI_ARGS", self.arguments)
            .env("CNI_PATH", path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        for _ in 1..BUSY_TRIES {
            match command.spawn() {
                Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => tokio::time::sleep(BUSY_PAUSE).await,
                spawned => return spawned,
            }
        }
        command.spawn()
    }
}
