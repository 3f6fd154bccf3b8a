//! The command of `engenho reboot --exec` on one machine.
//!
//! It runs at most once for each operation. A shell records its exit code in a file, because the command may restart
//! the member, as the upgrade of a package does.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail};
use foundation::{file, input};

/// Runs `$1`, and writes its exit code to the file `$2`.
const WRAPPER: &str = r#"/bin/sh -c "$1"; echo $? > "$2.tmp" && mv "$2.tmp" "$2""#;
/// Prefixes of the variables that are meant for the member alone.
const OWN_VARIABLES: [&str; 3] = ["ENGENHO_", "NOTIFY_SOCKET", "WATCHDOG_"];

/// The files of the latest command.
pub(crate) struct Commands {
    dir: PathBuf,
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
            return Ok(false);
        }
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
        shell.spawn().context("failed to run /bin/sh")?;
        Ok(false)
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
