//! `engenho reset`: removes all pods and their host state from this machine.

use std::path::Path;

use engenho_admin::is_answered;

use super::{block_on, confirm};
use crate::cli::ResetArgs;
use crate::output::{CommandError, print};

/// Directory of local-path volumes, which holds user data.
const VOLUMES: &str = "volumes";

/// Removes all pods with their images, mounts and network. With `--data`, also removes the data directory.
pub fn reset(args: &ResetArgs, data_dir: &Path) -> Result<(), CommandError> {
    if args.after_stdin {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        wait_for_exit(data_dir);
    }
    if is_answered(data_dir) {
        return Err(CommandError::failed(
            format!(
                "a member is still running with the data directory {}",
                data_dir.display()
            ),
            "stop the member first, or run `engenho leave` to also remove it from its cluster",
        ));
    }
    if !rustix::process::geteuid().is_root() {
        return Err(CommandError::usage(
            "removing pods requires root",
            "run the command with sudo, or just delete the data directory if the member ran without pods",
        ));
    }
    if !args.yes {
        let data = match args.data {
            true => format!(
                " The data directory {} is deleted too, so this member can never return to its cluster.",
                data_dir.display()
            ),
            false => String::new(),
        };
        let question = format!("This stops all pods of this member and removes their images.{data}");
        confirm("reset", &question, "type `yes` to reset")?;
    }
    let failed = |error: anyhow::Error| {
        let hint = "fix the cause and run `engenho reset` again";
        CommandError::failed(format!("failed to complete the reset: {error:#}"), hint)
    };
    engenho_traffic::stop_helpers(data_dir).map_err(|error| failed(error.into()))?;
    block_on(async { engenho_pods::reset(data_dir, args.after_stdin).await.map_err(failed) })?;
    if args.data {
        remove_data(data_dir).map_err(|error| {
            let message = format!("failed to remove {}: {error}", data_dir.display());
            CommandError::failed(message, "delete the directory manually")
        })?;
    }
    print(&format!("removed all pods of the member in {}", data_dir.display()))
}

/// Waits up to a minute until no member holds the data directory.
pub(super) fn wait_for_exit(data_dir: &Path) {
    let Ok(lock) = std::fs::File::open(data_dir.join("lock")) else {
        return;
    };
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while lock.try_lock().is_err() && std::time::Instant::now() < deadline {
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
}

/// Removes the data directory, except for local-path volumes.
pub(super) fn remove_data(data_dir: &Path) -> std::io::Result<()> {
    let entries = match std::fs::read_dir(data_dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    let mut is_empty = true;
    for entry in entries {
        let entry = entry?;
        if entry.file_name() == VOLUMES {
            is_empty = false;
        } else if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else {
            std::fs::remove_file(entry.path())?;
        }
    }
    match is_empty {
        true => std::fs::remove_dir(data_dir),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remove_data_keeps_local_path_volumes() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        std::fs::create_dir_all(data.join("volumes/a")).unwrap();
        std::fs::create_dir_all(data.join("log")).unwrap();
        std::fs::write(data.join("key"), "x").unwrap();
        remove_data(&data).unwrap();
        assert_eq!(std::fs::read_dir(&data).unwrap().count(), 1);
        std::fs::remove_dir_all(data.join("volumes")).unwrap();
        remove_data(&data).unwrap();
        assert!(!data.exists());
        remove_data(&data).unwrap();
    }
}
