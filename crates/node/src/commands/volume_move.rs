//! `engenho volume adopt` and `move`.

use std::path::Path;

use clap::Args;
use engenho_admin::Target;
use engenho_volume_backup::ClaimName;
use engenho_volume_backup::restore::{Destination, LocalNode, Rebound};
use foundation::paths::Paths;
use serde_json::json;

use super::volume_backup::{kubeconfig, own_member};
use super::{block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print};

/// Arguments of `volume adopt`.
#[derive(Debug, Args)]
pub struct VolumeAdoptArgs {
    /// Name of the volume, as printed by `engenho volume list`
    pub name: String,
    /// Claim that gets the volume; it is created if it does not exist [default: the volume's last claim]
    #[arg(value_name = "NAMESPACE/CLAIM")]
    pub claim: Option<ClaimName>,
    /// StorageClass of a claim that is created [default: local-path, sized or replicated]
    #[arg(long, alias = "class", value_name = "NAME")]
    pub storage_class: Option<String>,
    /// Set aside the data that the claim has now
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `volume move`.
#[derive(Debug, Args)]
pub struct VolumeMoveArgs {
    /// Claim to move; its data must be on this machine
    #[arg(value_name = "NAMESPACE/CLAIM")]
    pub claim: ClaimName,
    /// StorageClass to move to
    #[arg(long, alias = "class", value_name = "NAME")]
    pub storage_class: Option<String>,
    /// Number of copies [default: that of the StorageClass]
    #[arg(long, alias = "copies", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    pub replicas: Option<u8>,
    /// Size to request in the new StorageClass, such as 20Gi [default: the claim's]
    #[arg(long, value_name = "SIZE")]
    pub size: Option<String>,
    #[command(flatten)]
    pub output: OutputFlag,
}

pub(super) fn adopt(args: &VolumeAdoptArgs, data_dir: &Path, target: &Target) -> Result<(), CommandError> {
    let VolumeAdoptArgs {
        name,
        claim,
        storage_class,
        yes,
        output,
    } = args;
    block_on(Box::pin(async {
        let local = local_node(data_dir, target).await?;
        let done = Box::pin(local.adopt(name, claim.as_ref(), storage_class.as_deref(), *yes)).await?;
        print_rebound(&done, &format!("has the data of {}", clean(name)), output.output)
    }))
}

pub(super) fn move_claim(args: &VolumeMoveArgs, data_dir: &Path, target: &Target) -> Result<(), CommandError> {
    let VolumeMoveArgs {
        claim,
        storage_class,
        replicas,
        size,
        output,
    } = args;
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
