//! `engenho uninstall`: removes the service, its pods and the installed files.

use std::path::PathBuf;

use anyhow::Context;
use engenho_admin::is_answered;
use engenho_cli::effective::{EffectiveConfig, Origin};
use engenho_cli::global::CONFIG_FILE;
use engenho_cli::output::{CommandError, confirm, print};
use engenho_cli::process::{block_on, wait_for_exit};

use super::files::{BINARY, DATA_DIR, ENVIRONMENT, JOIN_SECRET, MANIFEST, PENDING_RESTART, Root, SIGNATURE, TICKET};
use super::service::OPENRC_LOG;
use super::settings::Configuration;
use super::{Init, UninstallArgs};
use crate::data_dir::{describe_kept, is_data_dir, remove};
use crate::install_guard::SavedFile;
use crate::{imported_images, volume_images};

/// Runs the command. It can be retried after a failure, because the configuration and the binary are removed last.
pub fn uninstall(args: &UninstallArgs, given: &EffectiveConfig) -> Result<(), CommandError> {
    let root = super::as_root(args.root.clone())?;
    let installed = root.read(CONFIG_FILE)?;
    let data_dir = data_dir(installed.as_deref(), given)?;
    let stored = root.path(&data_dir);
    if args.data && !args.force {
        volume_images::check_reset(&stored)?;
    }
    // Imported images may exist nowhere else.
    let keep_images = !args.data || !is_data_dir(&stored) || imported_images::kept(&stored, args.force)?.is_some();
    if args.data && !args.yes {
        let question = format!(
            "This deletes the member's data in {}. If it is the last member, the cluster is lost.",
            stored.display()
        );
        confirm("removing the data", &question, "type `yes` to remove it")?;
    }
    let services = [Init::Systemd, Init::Openrc]
        .into_iter()
        .filter(|init| root.path(init.paths().0).exists());
    let services: Vec<Init> = services.collect();
    if services.is_empty() && installed.is_none() && !(args.data && stored.exists()) {
        return print("engenho is not installed");
    }
    if root.is_live() {
        for init in services.iter().filter(|init| Init::detect(&root) == Some(**init)) {
            init.stop()?;
        }
        if is_answered(&data_dir) || !wait_for_exit(&data_dir) {
            let message = format!(
                "a member that was not started by the service is using {}",
                data_dir.display()
            );
            return Err(CommandError::failed(message, "stop that member first"));
        }
        engenho_traffic::stop_helpers(&data_dir).context("failed to stop the gateway")?;
        block_on(async { Ok(engenho_pods::reset(&data_dir, keep_images).await?) })?;
    }
    services.iter().try_for_each(|init| init.remove(&root))?;
    let mut kept = Vec::new();
    if args.data {
        kept = remove(&stored, keep_images)?;
    } else if let Some(text) = installed.filter(|_| stored.exists()) {
        let is_guard = SavedFile::read(&stored).is_ok_and(|saved| saved.is_guard);
        let configuration = Some(text);
        SavedFile {
            is_guard,
            configuration,
        }
        .write(&stored)?;
    }
    remove_files(&root)?;
    print(&match (stored.exists(), args.data) {
        (false, _) => "uninstalled".to_owned(),
        (true, true) => format!("uninstalled{}", describe_kept(&kept)),
        (true, false) => format!(
            "uninstalled; the data stays in {}, and `engenho install` uses it again",
            stored.display()
        ),
    })
}

pub(super) fn data_dir(installed: Option<&str>, given: &EffectiveConfig) -> Result<PathBuf, CommandError> {
    if let (Origin::Flag | Origin::Environment | Origin::File, [dir]) =
        (given.origin("data-dir"), given.values("data-dir"))
    {
        return Ok(std::path::absolute(dir).context("failed to resolve --data-dir")?);
    }
    let configuration = Configuration::new(installed).map_err(|error| {
        CommandError::usage(
            format!("{CONFIG_FILE} is not valid TOML: {error}"),
            "fix the file, or pass --data-dir",
        )
    })?;
    Ok(configuration.text("data-dir").unwrap_or(DATA_DIR).into())
}

fn remove_files(root: &Root) -> anyhow::Result<()> {
    for path in [
        TICKET,
        JOIN_SECRET,
        ENVIRONMENT,
        OPENRC_LOG,
        PENDING_RESTART,
        MANIFEST,
        SIGNATURE,
        CONFIG_FILE,
        &format!("{BINARY}.previous"),
        BINARY,
    ] {
        root.remove(path)?;
    }
    for file in [CONFIG_FILE, MANIFEST] {
        // The directory is kept if the user has other files in it.
        let _ = std::fs::remove_dir(root.path(file).with_file_name(""));
    }
    Ok(())
}
