//! `reset`: takes what pods left off this machine.

use std::path::Path;

use engenho_admin::is_answered;

use super::{confirm, wait_for};
use crate::cli::ResetArgs;
use crate::output::{CommandError, print};

/// Directories as volumes, which hold what users have stored.
const VOLUMES: &str = "volumes";

/// Ends all pods and removes what was made for them; with `--data` also the member.
pub fn reset(args: &ResetArgs, data_dir: &Path) -> Result<(), CommandError> {
    if args.after_stdin {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        wait_for_exit(data_dir);
    }
    if is_answered(data_dir) {
        return Err(CommandError::failed(
            format!("engenho runs with the data directory {}", data_dir.display()),
            "stop it first; `engenho leave` also takes it out of its cluster",
        ));
    }
    if !rustix::process::geteuid().is_root() {
        return Err(CommandError::usage(
            "pods belong to root",
            "run this as root, or remove the data directory if the member ran without pods",
        ));
    }
    if !args.yes {
        let data = match args.data {
            true => format!(
                " The member itself, {}, goes too: it can never return to its cluster.",
                data_dir.display()
            ),
            false => String::new(),
        };
        let question = format!("All pods of this member end, and their images are removed.{data}");
        confirm("a reset", &question, "type `yes` to reset")?;
    }
    let failed = |error: anyhow::Error| {
        let hint = "run it again once that is mended";
        CommandError::failed(format!("not everything could be removed: {error:#}"), hint)
    };
    wait_for(async { engenho_pods::reset(data_dir, args.after_stdin).await.map_err(failed) })?;
    if args.data {
        remove_data(data_dir).map_err(|error| {
            let message = format!("{} cannot be removed: {error}", data_dir.display());
            CommandError::failed(message, "remove it by hand")
        })?;
    }
    print(&format!("nothing is left of the pods of {}", data_dir.display()))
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

/// Removes all but what users have stored.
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
    fn what_users_have_stored_stays() {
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
