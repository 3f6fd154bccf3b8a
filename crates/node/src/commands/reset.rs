//! `engenho reset`: removes all pods and their host state from this machine.

use std::path::Path;

use clap::Args;
use engenho_admin::is_answered;
use engenho_cli::process::wait_for_exit;
use engenho_host::identity::{self, Identity};
use engenho_install::data_dir::{archive, describe_kept, is_data_dir, remove};
use engenho_install::{imported_images, volume_images};
use foundation::paths::Paths;
use revoada::member::Departure;

use super::{Invocation, Profile, Run, Scope, block_on, confirm, now_ms};
use crate::output::{CommandError, print};

/// Remove all pods from this host, with their images, mounts, network and nftables rules
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho reset               # the member can be started again afterwards\n  \
    engenho reset --archive     # prepare the machine to join with a new ticket\n  \
    engenho reset --data --yes  # also delete the member's key and Raft log\n\n\
    Stop the member first. Volumes and mounted file systems are kept, and so are the images if one was imported.")]
pub struct ResetArgs {
    /// Also delete the data directory: the member's key, Raft log and store
    #[arg(long)]
    pub data: bool,
    /// Also move the member's key, Raft log and store into a subdirectory, and keep the images, so that the machine can
    /// join again
    #[arg(long, conflicts_with = "data")]
    pub archive: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Wait until standard input closes and the member has stopped, and keep the images; used by `engenho dev` to clean
    /// up
    #[arg(long, hide = true)]
    pub after_stdin: bool,
    /// Remove imported images too; with --data or --archive, continue even if the member has the last good copy of a
    /// volume
    #[arg(long)]
    pub force: bool,
}

impl Run for ResetArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Member).hint("fix the cause and run `engenho reset` again")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        reset(&self, cx.data_dir())
    }
}

/// Removes all pods with their images, mounts and network. With `--data`, also removes the member's state. With
/// `--archive`, moves that state into a subdirectory and keeps the images. Otherwise the images stay
/// if some may exist nowhere else.
pub(crate) fn reset(args: &ResetArgs, data_dir: &Path) -> Result<(), CommandError> {
    if args.after_stdin {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        wait_for_exit(data_dir);
    }
    // A member that is starting or stopping holds the lock, but does not answer.
    if is_answered(data_dir) || (args.data || args.archive) && !wait_for_exit(data_dir) {
        return Err(CommandError::failed(
            format!(
                "a member is still running with the data directory {}",
                data_dir.display()
            ),
            "stop the member first, or run `engenho leave` to also remove it from its cluster",
        ));
    }
    let has_no_pods = matches!(Paths::new(data_dir).external_components.try_exists(), Ok(false));
    let needs_root = !(args.archive && has_no_pods);
    if needs_root && !rustix::process::geteuid().is_root() {
        return Err(CommandError::usage(
            "removing pods requires root",
            "run the command with sudo",
        ));
    }
    if args.data && !args.force {
        volume_images::check_reset(data_dir)?;
    }
    if args.archive
        && !args.force
        && let Err(refusal) = volume_images::check_reset(data_dir)
    {
        block_on(async {
            if is_admitted(data_dir).await {
                Err(refusal)
            } else {
                Ok(())
            }
        })?;
    }
    let imported = match args.archive || args.after_stdin {
        true => None,
        false => imported_images::kept(data_dir, args.force)?,
    };
    if !args.yes {
        let dir = data_dir.display();
        let question = match (args.data, args.archive) {
            (true, _) => format!(
                "This stops all pods of this member and deletes its state in {dir}, with its scheduled snapshots and \
                 add-on files, so this member can never return to its cluster."
            ),
            (_, true) => format!(
                "This stops all pods of this member and moves its state into a subdirectory of {dir}. The machine \
                 then needs a new ticket to join a cluster."
            ),
            _ if imported.is_some() => "This stops all pods of this member.".to_owned(),
            _ => "This stops all pods of this member and removes their images.".to_owned(),
        };
        confirm("reset", &question, "type `yes` to reset")?;
    }
    let failed = |error: anyhow::Error| {
        let hint = "fix the cause and run `engenho reset` again";
        CommandError::failed(format!("failed to complete the reset: {error:#}"), hint)
    };
    engenho_traffic::stop_helpers(data_dir).map_err(|error| failed(error.into()))?;
    let keep_images = args.after_stdin || args.archive || imported.is_some() || !is_data_dir(data_dir);
    block_on(async { engenho_pods::reset(data_dir, keep_images).await.map_err(failed) })?;
    let mut report = format!("removed all pods of the member in {}", data_dir.display());
    if let Some(names) = &imported {
        let way_out = match args.data {
            true => "the next member here uses them, unless you delete their directory",
            false => "`engenho reset --force` removes them",
        };
        report += &format!("\nkept all images, because some came from no registry: {names}; {way_out}");
    }
    if args.data {
        report += &describe_kept(&remove(data_dir, imported.is_some()).map_err(failed)?);
    }
    if args.archive
        && let Some(archived) = archive(data_dir, now_ms()).map_err(failed)?
    {
        report += &format!(
            "\nmoved the member's state to {}; volumes, images and add-on files stay in place",
            archived.display()
        );
    }
    print(&report)
}

/// Returns whether the member could start again in its cluster. Any other must be archived before it can rejoin and
/// serve its volumes.
async fn is_admitted(data_dir: &Path) -> bool {
    let Ok(Some(Identity { key, known, fenced })) = identity::load(data_dir).await else {
        return false;
    };
    let me = key.member_id();
    fenced.is_none()
        && known.chain().member(&me).is_some()
        && Departure::load(&revoada_log::OsDisk, data_dir, me, &known).is_none()
}
