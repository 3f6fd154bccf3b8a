//! `engenho import uninstall-source`: runs another distribution's uninstaller while no volume is in its reach.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use engenho_admin::{Target, is_answered};
use engenho_cli::global::CONFIG_FILE;
use engenho_cli::output::{CommandError, confirm, print};
use engenho_cli::process::wait_for_exit;
use engenho_host::uninstallers::{Uninstaller, mount_points};
use foundation::paths::Paths;

use super::Init;
use super::files::{DATA_DIR, Root};
use super::settings::Configuration;
use crate::data_dir::is_data_dir;

/// Runs the command. A service that it stops is started again, also after a failure. `imported` asks the cluster
/// for the directories that its import needs.
pub async fn uninstall_source(
    yes: bool,
    data_dir: &Path,
    target: &Target,
    imported: impl Future<Output = Result<Vec<PathBuf>, CommandError>>,
) -> Result<(), CommandError> {
    let root = super::as_root(None)?;
    if !is_data_dir(data_dir) {
        return Err(CommandError::usage(
            format!("{} is no member's data directory", data_dir.display()),
            "pass the --data-dir of this machine's member",
        ));
    }
    let uninstallers = Uninstaller::find(Path::new("/"));
    if uninstallers.is_empty() {
        return Err(CommandError::failed(
            "found no uninstaller of k3s, RKE2, MicroK8s, k0s or kubeadm on this machine",
            "stop the member and run `engenho reset` before you run any other",
        ));
    }
    let paths = Paths::new(data_dir);
    let is_running = is_answered(data_dir);
    let mut needed = engenho_pods::volume_inventory(&paths)
        .directories()
        .context("failed to list the volumes")?;
    needed.push(data_dir.to_owned());
    if is_running || matches!(target, Target::Cluster(_)) {
        needed.extend(imported.await?);
    } else {
        print(
            "the member is stopped, so only the volumes that it has recorded are checked, and not the state of the import",
        )?;
    }
    require_out_of_reach(&uninstallers, &needed)?;
    let service = service_of(&root, data_dir)?;
    if is_running && service.is_none() {
        return Err(still_running());
    }
    let titles = Vec::from_iter(uninstallers.iter().map(Uninstaller::title)).join(" and ");
    if yes && uninstallers.len() > 1 {
        return Err(CommandError::usage(
            format!("found several uninstallers: {titles}"),
            "run the command without --yes to confirm all, or stop the member and run `engenho reset` before you run one",
        ));
    }
    if !yes {
        let question = format!(
            "This stops the member and its pods, which lose their emptyDir volumes, and runs {titles}. There is then no \
             way back to the source."
        );
        confirm("uninstalling the source", &question, "type `yes` to uninstall it")?;
    }
    service.map(Init::stop).transpose()?;
    if is_answered(data_dir) || !wait_for_exit(data_dir) {
        return Err(still_running());
    }
    let removed = remove(&uninstallers, data_dir, &paths).await;
    let started = service.map(Init::start).transpose();
    print(&match removed.and(started)? {
        Some(()) => format!("ran {titles}; the member is starting, which `engenho status` shows"),
        None => format!("ran {titles}; start the member again"),
    })
}

fn still_running() -> CommandError {
    CommandError::failed(
        "the member is running, and the engenho service did not start it",
        "stop the member, and repeat the command",
    )
}

/// Returns the init system, if its engenho service has this data directory.
fn service_of(root: &Root, data_dir: &Path) -> anyhow::Result<Option<Init>> {
    let installed = Configuration::new(root.read(CONFIG_FILE)?.as_deref());
    let is_same =
        installed.is_ok_and(|installed| Path::new(installed.text("data-dir").unwrap_or(DATA_DIR)) == data_dir);
    Ok(Init::detect(root).filter(|init| is_same && root.path(init.paths().0).exists()))
}

fn require_out_of_reach(uninstallers: &[Uninstaller], needed: &[PathBuf]) -> Result<(), CommandError> {
    for uninstaller in uninstallers {
        if let Some(path) = needed
            .iter()
            .find(|path| uninstaller.reaches(path) && path.try_exists().unwrap_or(true))
        {
            return Err(CommandError::failed(
                format!("{} would delete the data in {}", uninstaller.title(), path.display()),
                "run `engenho import volumes --move`, or move the directory yourself if it is no imported volume",
            ));
        }
    }
    Ok(())
}

async fn remove(uninstallers: &[Uninstaller], data_dir: &Path, paths: &Paths) -> anyhow::Result<()> {
    // A member that a supervisor starts meanwhile would mount the volumes again.
    let lock = std::fs::File::options()
        .append(true)
        .create(true)
        .open(data_dir.join("lock"));
    let lock = lock.context("failed to open the data directory's lock")?;
    lock.try_lock().context("failed to lock the data directory")?;
    engenho_traffic::stop_helpers(data_dir).context("failed to stop the gateway")?;
    engenho_pods::reset(data_dir, true).await?;
    // An import records volumes also on a member that has run no pod.
    engenho_pods::volume_inventory(paths).save()?;
    let left = mount_points(&paths.kubelet).context("failed to read the mount table")?;
    ensure!(
        left.is_empty(),
        "{} is still mounted: stop the source's pods, unmount it, and repeat the command",
        left[0].display()
    );
    for uninstaller in uninstallers {
        let title = uninstaller.title();
        let status = uninstaller
            .command()
            .status()
            .with_context(|| format!("failed to run {title}"))?;
        ensure!(status.success(), "{title} ended with {status}: see its output above");
    }
    if paths.kubelet.is_symlink() && !paths.kubelet.exists() {
        std::fs::remove_file(&paths.kubelet).context("failed to remove the source's link to its kubelet directory")?;
    }
    Ok(())
}
