//! The command of `engenho reboot --exec` on one machine.
//!
//! It runs at most once for each operation. A shell records its exit code in a file, because the command may restart
//! the member, as the upgrade of a package does.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use foundation::{file, input};

/// Runs `$1`, and writes its exit code to the file `$2`.
const WRAPPER: &str = r#"/bin/sh -c "$1"; echo $? > "$2.tmp" && mv "$2.tmp" "$2""#;
const PID_FILE: &str = "command.pid";
/// Prefixes of the variables that are meant for the member alone.
const OWN_VARIABLES: [&str; 3] = ["ENGENHO_", "NOTIFY_SOCKET", "WATCHDOG_"];

/// The files of the latest command.
pub(crate) struct Commands {
    dir: PathBuf,
}

/// Returns the PID, start time and boot of a process that has not exited.
fn identity(pid: u32) -> Option<String> {
    /// The index of `starttime` in /proc/PID/stat, counted after the name.
    const START_TIME: usize = 19;
    let stat = input::read_to_string(format!("/proc/{pid}/stat"), input::FILE_BYTES_MAX).ok()?;
    let fields = Vec::from_iter(stat.rsplit_once(')')?.1.split_whitespace());
    let started = fields.get(START_TIME).filter(|_| fields[0] != "Z")?;
    Some(format!(
        "{pid} {started} {}",
        foundation::boot::id().unwrap_or_default()
    ))
}

impl Commands {
    pub(crate) fn new(data_dir: &Path) -> Self {
        let dir = data_dir.join("maintenance");
        Self {
            dir: std::path::absolute(&dir).unwrap_or(dir),
        }
    }

    /// Starts the command of an operation, unless that was done. Returns whether it has succeeded yet.
    pub(crate) fn run(&self, id: u64, command: &str, member: &str, kernel_boot: &str) -> Result<bool> {
        let started = self.dir.join(format!("{id}.started"));
        let status = self.dir.join(format!("{id}.status"));
        let log = self.dir.join("command.log");
        let read = |path: &Path| input::read_to_string(path, input::FILE_BYTES_MAX);
        if let Ok(code) = read(&status) {
            return match code.trim() {
                "0" => Ok(true),
                code => bail!("the command exited with {code:.20}; its output is in {}", log.display()),
            };
        }
        if started.try_exists()? {
            if read(&started)? != kernel_boot {
                bail!("the host rebooted before the command had ended; see {}", log.display());
            }
            // It may have ended just now.
            ensure!(
                self.is_running() || status.exists(),
                "the command was killed; see {}",
                log.display()
            );
            return Ok(false);
        }
        self.require_idle()?;
        if self.dir.try_exists()? {
            std::fs::remove_dir_all(&self.dir)?;
        }
        DirBuilder::new().mode(0o700).create(&self.dir)?;
        let output = File::create(&log)?;
        file::replace(&started, kernel_boot, file::PRIVATE)?;
        let mut shell = tokio::process::Command::new("/bin/sh");
        shell.args(["-c", WRAPPER, "sh", command]).arg(&status);
        for (name, _) in std::env::vars_os() {
            if OWN_VARIABLES.iter().any(|own| name.to_string_lossy().starts_with(own)) {
                shell.env_remove(name);
            }
        }
        shell.env("MEMBER", member).current_dir("/").process_group(0);
        shell.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        tracing::info!(command, log = %log.display(), "running the command of a reboot");
        // Tokio reaps a child that is dropped.
        let child = shell.spawn().context("failed to run /bin/sh")?;
        let shell = child.id().and_then(identity).unwrap_or_default();
        file::replace_volatile(&self.dir.join(PID_FILE), shell, file::PRIVATE)?;
        Ok(false)
    }

    /// Returns whether the shell of the latest command runs. Its start time tells it from a later process with its PID.
    fn is_running(&self) -> bool {
        let recorded = input::read_to_string(self.dir.join(PID_FILE), input::FILE_BYTES_MAX).unwrap_or_default();
        let pid = recorded.split(' ').next().and_then(|pid| pid.parse().ok());
        pid.and_then(identity).is_some_and(|running| running == recorded)
    }

    /// Fails while a command runs that has outlasted its operation.
    pub(crate) fn require_idle(&self) -> Result<()> {
        let log = self.dir.join("command.log");
        let mut files = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let has_ended = files.any(|file| file.path().extension().is_some_and(|it| it == "status"));
        ensure!(
            has_ended || !self.is_running(),
            "an earlier command still runs; see {}",
            log.display()
        );
        Ok(())
    }

    /// Records that a shutdown has interrupted an operation. There may be no quorum to abort it.
    pub(crate) fn note_interrupted(&self, id: u64) -> Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        Ok(file::replace(
            &self.dir.join(format!("{id}.interrupted")),
            "",
            file::PRIVATE,
        )?)
    }

    pub(crate) fn was_interrupted(&self, id: u64) -> bool {
        self.dir.join(format!("{id}.interrupted")).exists()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn result(data_dir: &Path, id: u64, command: &str) -> Result<()> {
        let polling = async {
            // A new value each time, as after a restart of the member.
            while !Commands::new(data_dir).run(id, command, "n1", "boot")? {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            anyhow::Ok(())
        };
        tokio::time::timeout(Duration::from_secs(30), polling).await.unwrap()
    }

    #[tokio::test]
    async fn command_that_outlasts_its_operation_blocks_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let commands = Commands::new(dir.path());
        let slow = format!(
            "until [ -e '{0}/go' ] || [ ! -e '{0}' ]; do sleep 0.02; done",
            dir.path().display()
        );
        assert!(!commands.run(1, &slow, "n1", "boot").unwrap());
        assert!(commands.require_idle().is_err());
        let error = commands.run(2, "true", "n1", "boot").unwrap_err();
        assert!(
            error.to_string().starts_with("an earlier command still runs"),
            "{error}"
        );
        std::fs::write(dir.path().join("go"), "").unwrap();
        result(dir.path(), 1, &slow).await.unwrap();
    }

    #[tokio::test]
    async fn command_runs_once_and_reports_its_exit_code() {
        let dir = tempfile::tempdir().unwrap();
        let runs = dir.path().join("runs");
        let command = format!("echo \"$MEMBER\" >> '{}'", runs.display());
        result(dir.path(), 1, &command).await.unwrap();
        result(dir.path(), 1, &command).await.unwrap();
        assert_eq!(std::fs::read_to_string(runs).unwrap(), "n1\n");

        let error = result(dir.path(), 2, "echo broken >&2; exit 3").await.unwrap_err();
        assert!(error.to_string().starts_with("the command exited with 3"), "{error}");
        let log = std::fs::read_to_string(dir.path().join("maintenance/command.log"));
        assert_eq!(log.unwrap(), "broken\n");

        std::fs::remove_file(dir.path().join("maintenance/2.status")).unwrap();
        let error = Commands::new(dir.path()).run(2, "true", "n1", "later").unwrap_err();
        assert!(error.to_string().starts_with("the host rebooted"), "{error}");
    }
}
