//! Programs and shell scripts, on this machine or in the source, with bounds on their output and silence.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::io::AsyncReadExt;
use tokio::process::Command;

/// Longest time without output, which must allow for the checksums of a large volume. ssh and kubectl notice a lost
/// connection much sooner.
const SILENCE_MAX: Duration = Duration::from_secs(12 * 3600);
/// Time that a program gets to end its own children.
const STOP_GRACE: Duration = Duration::from_secs(10);
const OUTPUT_BYTES_MAX: usize = 256 << 20;
const ERROR_BYTES_MAX: usize = 600;
/// Expands to `sudo -n` for any user but root.
const AS_ROOT: &str = r#"$([ "$(id -u)" = 0 ] || echo sudo -n)"#;

/// A directory, and the way to run scripts in it.
pub(crate) struct Shell {
    pub(super) access: Access,
    pub(super) directory: PathBuf,
}

pub(super) enum Access {
    Local,
    Ssh {
        command: String,
        login: String,
    },
    /// The arguments of `kubectl exec`.
    Pod(Vec<OsString>),
}

fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

impl Shell {
    pub(crate) fn local(directory: &Path) -> Self {
        Self {
            access: Access::Local,
            directory: directory.to_owned(),
        }
    }

    fn in_directory(&self, script: &str) -> String {
        format!(
            "export LC_ALL=C TZ=UTC; cd {} || exit 2; {script}",
            quote(&self.directory.to_string_lossy())
        )
    }

    /// Returns a line for a login shell that runs a script as root. Further words become the script's arguments.
    pub(super) fn remote_line(&self, script: &str) -> String {
        let elevate = quote(&format!("exec {AS_ROOT} \"$@\""));
        format!("sh -c {elevate} sh sh -c {} sh", quote(&self.in_directory(script)))
    }

    pub(super) fn command(&self, script: &str) -> Command {
        let mut child = program(if matches!(self.access, Access::Pod(_)) {
            "kubectl"
        } else {
            "sh"
        });
        match &self.access {
            Access::Local => child.args(["-c", &self.in_directory(script)]),
            Access::Ssh { command, login } => child.args([
                "-c",
                &format!("exec {command} \"$@\""),
                "ssh",
                login,
                &self.remote_line(script),
            ]),
            Access::Pod(arguments) => child
                .args(arguments)
                .args(["--", "sh", "-c", &self.in_directory(script)]),
        };
        child
    }

    /// Returns the output of a script that must succeed.
    pub(crate) async fn text(&self, script: &str) -> Result<String> {
        let (bytes, exit) = output(self.command(script)).await?;
        exit.require(&[0])?;
        Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
    }
}

pub(super) fn program(name: &str) -> Command {
    let mut command = Command::new(name);
    command.env("LC_ALL", "C").env_remove("TAR_OPTIONS").kill_on_drop(true);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

pub(super) struct Exit {
    pub code: Option<i32>,
    /// The start of the standard error.
    pub errors: String,
}

impl Exit {
    pub(crate) fn require(&self, codes: &[i32]) -> Result<()> {
        let code = self.code.context("the program was killed")?;
        ensure!(codes.contains(&code), "{} (exit code {code})", self.errors);
        Ok(())
    }
}

pub(super) async fn output(command: Command) -> Result<(Vec<u8>, Exit)> {
    let mut bytes = Vec::new();
    let exit = stream(command, &mut |chunk| {
        ensure!(
            bytes.len() < OUTPUT_BYTES_MAX,
            "there are too many files to list: use ssh or a directory in --volumes-from"
        );
        bytes.extend_from_slice(chunk);
        Ok(())
    })
    .await?;
    Ok((bytes, exit))
}

/// Runs a program, and passes each line of its output to `receive`. A carriage return also ends a line.
pub(super) async fn lines(command: Command, receive: &mut (dyn FnMut(&str) -> Result<()> + Send)) -> Result<Exit> {
    const LINE_BYTES_MAX: usize = 64 << 10;
    let mut line = Vec::new();
    stream(command, &mut |chunk| {
        for byte in chunk {
            match byte {
                b'\n' | b'\r' => receive(&String::from_utf8_lossy(&std::mem::take(&mut line)))?,
                _ if line.len() < LINE_BYTES_MAX => line.push(*byte),
                _ => {}
            }
        }
        Ok(())
    })
    .await
}

/// Runs a program, and passes its output to `receive`, whose error stops it.
pub(super) async fn stream(
    mut command: Command,
    receive: &mut (dyn FnMut(&[u8]) -> Result<()> + Send),
) -> Result<Exit> {
    let name = command.as_std().get_program().to_string_lossy().into_owned();
    let mut child = command
        .spawn()
        .with_context(|| format!("failed to run {name}, which this machine needs"))?;
    let (mut stdout, mut stderr) = child
        .stdout
        .take()
        .zip(child.stderr.take())
        .context("a pipe is missing")?;
    let mut errors = Vec::new();
    let reading = async {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let read = tokio::time::timeout(SILENCE_MAX, stdout.read(&mut buffer)).await;
            match read.with_context(|| format!("{name} does not respond"))?? {
                0 => return anyhow::Ok(()),
                length => receive(&buffer[..length])?,
            }
        }
    };
    let draining = async {
        (&mut stderr)
            .take(ERROR_BYTES_MAX as u64)
            .read_to_end(&mut errors)
            .await?;
        anyhow::Ok(tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await?)
    };
    if let Err(error) = tokio::try_join!(reading, draining) {
        if let Some(pid) = child
            .id()
            .and_then(|pid| rustix::process::Pid::from_raw(pid.cast_signed()))
        {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
            let _ = tokio::time::timeout(STOP_GRACE, child.wait()).await;
        }
        return Err(error);
    }
    Ok(Exit {
        code: child.wait().await?.code(),
        errors: String::from_utf8_lossy(&errors).trim().to_owned(),
    })
}
