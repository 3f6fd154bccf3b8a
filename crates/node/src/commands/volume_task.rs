//! `engenho volume adopt`, `move`, `check` and `rehearse`.

use std::path::Path;

use engenho_admin::Target;
use engenho_host::paths::Paths;
use engenho_volume_backup::restore::{Destination, LocalNode, Rebound};
use engenho_volume_backup::verify::{self, ReadData};
use serde_json::json;

use super::volume_backup::{kubeconfig, own_member};
use super::{block_on, print_json};
use crate::cli::{Output, VolumeTask};
use crate::output::{CommandError, bytes, clean, duration, print, rfc3339};

const REPOSITORY_HINT: &str = "check --repository and --passphrase-file";

pub(super) fn run(task: &VolumeTask, data_dir: &Path, target: &Target) -> Result<(), CommandError> {
    match task {
        VolumeTask::Adopt {
            name,
            claim,
            storage_class,
            yes,
            output,
        } => block_on(Box::pin(async {
            let local = local_node(data_dir, target).await?;
            let done = Box::pin(local.adopt(name, claim.as_ref(), storage_class.as_deref(), *yes)).await?;
            print_rebound(&done, &format!("has the data of {}", clean(name)), output.output)
        })),
        VolumeTask::Usage { output } => super::volume_usage::run(data_dir, output.output),
        VolumeTask::Move {
            claim,
            storage_class,
            replicas,
            size,
            output,
        } => {
            if storage_class.is_none() && replicas.is_none() {
                return Err(CommandError::usage(
                    "the move has no destination",
                    "pass --storage-class or --replicas",
                ));
            }
            let mut to = Destination::default();
            (to.class, to.replicas, to.size) = (storage_class.clone(), *replicas, size.clone());
            block_on(Box::pin(async {
                let local = local_node(data_dir, target).await?;
                let done = Box::pin(local.move_claim(claim, &to)).await?;
                print_rebound(&done, "has the requested class and replicas", output.output)
            }))
        }
        VolumeTask::Claims(task) => block_on(Box::pin(super::volume_claims::run(task, target))),
        VolumeTask::Check {
            read_data,
            read_data_subset,
            repair,
            repository,
            output,
        } => {
            let read_data = read_data_subset.unwrap_or(if *read_data { ReadData::All } else { ReadData::None });
            let checked = verify::check(data_dir, &repository.config()?, read_data, *repair)
                .map_err(|error| CommandError::from(error).or_hint(REPOSITORY_HINT))?;
            if output.output == Output::Json {
                print_json(&json!(checked))?;
            } else {
                checked.lines().iter().try_for_each(|line| print(&clean(line)))?;
            }
            if checked.intact {
                return Ok(());
            }
            let hint = if *repair {
                "run `engenho volume backup` for the claims, check again, and forget the backups that stay damaged"
            } else {
                "put missing files back if you can, and then repeat the command with --repair"
            };
            Err(CommandError::failed("the backup repository is damaged", hint))
        }
        VolumeTask::Rehearse {
            claim,
            backup,
            repository,
            output,
        } => {
            let (config, mut cluster) = (repository.config()?, String::new());
            // Without a member, the backups of one cluster are still unambiguous.
            let _ = block_on(async {
                cluster = own_member(data_dir).await?.0;
                Ok(())
            });
            let done = verify::rehearse(data_dir, &config, &cluster, claim, backup.as_deref())
                .map_err(|error| CommandError::from(error).or_hint(REPOSITORY_HINT))?;
            if output.output == Output::Json {
                return print_json(&json!(done));
            }
            print(&format!(
                "backup {:.8} of {claim} from {} is intact: read {} in {}; a restore needs {} of disk space",
                done.backup.id,
                rfc3339(done.backup.time_ms),
                bytes(done.bytes),
                duration(done.duration_ms),
                bytes(done.needed_bytes)
            ))
        }
    }
}

async fn local_node(data_dir: &Path, target: &Target) -> Result<LocalNode, CommandError> {
    super::volume::require_root()?;
    let (_, node) = own_member(data_dir).await?;
    let inventory = engenho_pods::volume_inventory(&Paths::new(data_dir));
    let context = kubeconfig(target)?;
    Ok(Box::pin(LocalNode::new(&context, &node, data_dir, inventory)).await?)
}

fn print_rebound(done: &Rebound, state: &str, output: Output) -> Result<(), CommandError> {
    if output == Output::Json {
        return print_json(&json!(done));
    }
    let when = if done.changed { "now" } else { "already" };
    print(&format!("{} {when} {state}", done.claim))?;
    done.notes.iter().try_for_each(|line| print(&clean(line)))
}
