//! `engenho volume deleted`, `undelete`, `erase` and `revert`.

use clap::Subcommand;
use engenho_admin::Target;
use engenho_cli::output::note;
use engenho_volume_backup::ClaimName;
use engenho_volume_backup::lifecycle::{Claims, DeletedClaim, Occupant, find};
use foundation::failure::FailureKind;
use serde_json::{Value, json};

use super::confirm;
use super::role::print_result;
use super::volume_backup::kubeconfig;
use crate::cli::OutputFlag;
use crate::output::{CommandError, bytes, clean, escape_line, print, rfc3339, table};

/// Subcommands of `volume` for deleted claims and snapshots.
#[derive(Debug, Clone, Subcommand)]
pub enum ClaimCommand {
    /// List the deleted claims whose data is still kept
    #[command(after_help = "Examples:\n  engenho volume deleted\n  engenho volume deleted -o json")]
    Deleted(OutputFlag),
    /// Bring a deleted claim back, with its data and snapshots
    #[command(after_help = "Examples:\n  \
        engenho volume undelete shop/data\n  \
        engenho volume undelete shop/data --yes --delete-pods\n  \
        engenho volume undelete shop/data --to rescue/data")]
    Undelete {
        /// Deleted claim as NAMESPACE/NAME, or name of the volume as printed by `engenho volume deleted`
        volume: String,
        /// Claim that gets the data; it and its namespace are created if they do not exist [default: the deleted one]
        #[arg(long, value_name = "NAMESPACE/CLAIM")]
        to: Option<ClaimName>,
        /// Delete the pods of a claim that is replaced
        #[arg(long)]
        delete_pods: bool,
        /// Replace a claim of that name without confirmation; its data is kept in turn
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Erase the kept data of a deleted claim now
    #[command(after_help = "Examples:\n  engenho volume erase shop/data")]
    Erase {
        /// Deleted claim as NAMESPACE/NAME, or name of the volume as printed by `engenho volume deleted`
        volume: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Revert a claim to one of its snapshots
    #[command(after_help = "Examples:\n  engenho volume revert shop/data monday")]
    Revert {
        /// Claim to revert; no pod may use it
        #[arg(value_name = "NAMESPACE/CLAIM")]
        claim: ClaimName,
        /// Name of a VolumeSnapshot of the claim
        snapshot: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
}

fn progress(message: &str) {
    note(&escape_line(message));
}

pub(super) async fn run(command: &ClaimCommand, target: &Target) -> Result<(), CommandError> {
    let claims = Box::pin(Claims::new(&kubeconfig(target)?)).await?;
    match command {
        ClaimCommand::Deleted(output) => {
            let all = claims.deleted().await?;
            let values = Vec::from_iter(all.iter().map(value));
            print_result(output.output, &json!({ "deletedClaims": values }), &overview(&all))
        }
        ClaimCommand::Undelete {
            volume,
            to,
            delete_pods,
            yes,
            output,
        } => {
            let all = claims.deleted().await?;
            let deleted = find(&all, volume)?;
            let claim = match to {
                Some(claim) => claim.clone(),
                None => deleted
                    .title()
                    .parse()
                    .map_err(|why: String| CommandError::usage(why, "pass --to"))?,
            };
            let occupant = Box::pin(claims.occupant(deleted, &claim)).await?;
            if let Some(occupant) = &occupant {
                confirm_replacement(&claim, occupant, *delete_pods, *yes)?;
            }
            let volume = Box::pin(claims.undelete(deleted, &claim, occupant.as_ref(), &progress)).await?;
            let mut words = format!(
                "{claim} now has the data that was deleted at {}",
                rfc3339(deleted.spec.deleted_ms)
            );
            if occupant.is_some() {
                words += "\nthe claim that it replaced is deleted; `engenho volume deleted` shows its kept data, which \
                          takes space until it expires or you erase it";
            }
            print_result(output.output, &json!({"claim": claim, "volume": volume}), &words)
        }
        ClaimCommand::Erase { volume, yes } => {
            let all = claims.deleted().await?;
            let deleted = find(&all, volume)?;
            let title = clean(&deleted.title());
            if !yes {
                let question = format!("This permanently erases the data of the deleted claim {title}.");
                confirm("erasing a volume", &question, "type `yes` to erase it")?;
            }
            match Box::pin(claims.erase(deleted, &progress)).await? {
                0 => print(&format!("erased the data of the deleted claim {title}")),
                count => print(&format!(
                    "erased the volume of the deleted claim {title}, but its snapshots ({count}) still have data\n\
                     to erase that too, delete them; see `kubectl get volumesnapshotcontents`"
                )),
            }
        }
        ClaimCommand::Revert {
            claim,
            snapshot,
            yes,
            output,
        } => {
            if !yes {
                let question = format!(
                    "{claim} loses all writes since the snapshot {snapshot}. Its present data is kept like that of a \
                     deleted claim, for up to a day even if the disk fills. All its snapshots stay."
                );
                confirm("reverting a claim", &question, "type `yes` to revert it")?;
            }
            let former = Box::pin(claims.volume_name(claim)).await;
            Box::pin(claims.revert(claim, snapshot, &progress)).await?;
            let mut words = format!(
                "{claim} now has the data of the snapshot {}; its other snapshots stay, also the newer ones",
                clean(snapshot)
            );
            // Only an administrator can see the kept data.
            let found = match &former {
                Some(former) => Box::pin(claims.kept(former)).await.ok(),
                None => None,
            };
            let kept = found.as_ref().and_then(Option::as_ref);
            if let Some(kept) = kept {
                words += &format!(
                    "\nuntil {}, `engenho volume undelete {}` undoes this; after a day, only while there is room",
                    clean(&kept.spec.expires),
                    clean(kept.name())
                );
                if kept.status.nodes.values().any(|copy| copy.must_yield) {
                    words += &format!(
                        "\nlittle of the disk is free; `engenho volume erase {}` frees the former data's space",
                        clean(kept.name())
                    );
                }
            } else if let Some(former) = &former
                && claims.is_retained(former).await
            {
                words += &format!(
                    "\nthe Volume {0} keeps the former data until you delete it; `engenho volume adopt {0}` undoes this",
                    clean(former)
                );
            } else if found.is_some() {
                words += "\nthe former data is not kept, so this cannot be undone; see `kubectl get events \
                          --field-selector reason=VolumeErased`";
            }
            let value = json!({"claim": claim, "snapshot": snapshot, "kept": kept.map(value)});
            print_result(output.output, &value, &words)
        }
    }
}

fn confirm_replacement(
    claim: &ClaimName,
    occupant: &Occupant,
    delete_pods: bool,
    yes: bool,
) -> Result<(), CommandError> {
    let pods = escape_line(&occupant.pods.join(", "));
    if !pods.is_empty() && !delete_pods {
        return Err(CommandError::new(
            FailureKind::Refused,
            format!("refusing to replace the present claim {claim}: pods use it ({pods})"),
            "stop and delete them, pass --delete-pods, or pass another claim with --to",
        ));
    }
    if yes {
        return Ok(());
    }
    let mut question = format!(
        "{claim} exists again. It is deleted, and its data is kept in turn, for up to a day even if the disk fills."
    );
    if !pods.is_empty() {
        question += &format!(" These pods are deleted: {pods}.");
    }
    confirm("replacing a claim", &question, "type `yes` to replace it, or pass --to")
}

fn used_bytes(deleted: &DeletedClaim) -> Option<u64> {
    let copies = deleted.status.nodes.values().filter(|copy| copy.is_present);
    copies.map(|copy| copy.used_bytes).max()
}

fn class(deleted: &DeletedClaim) -> &str {
    let class = deleted.spec.persistent_volume["spec"]["storageClassName"].as_str();
    class.unwrap_or_default()
}

fn value(deleted: &DeletedClaim) -> Value {
    json!({
        "name": deleted.name(),
        "claim": deleted.title(),
        "storageClass": class(deleted),
        "state": deleted.status.state,
        "message": deleted.status.message,
        "nodes": deleted.spec.nodes,
        "usedBytes": used_bytes(deleted),
        "deleted": rfc3339(deleted.spec.deleted_ms),
        "expires": deleted.spec.expires,
        "protected": deleted.spec.protected,
    })
}

fn overview(all: &[DeletedClaim]) -> String {
    if all.is_empty() {
        return "no data of deleted claims is kept".to_owned();
    }
    let cells = |deleted: &DeletedClaim| {
        let state = format!("{}: {}", deleted.status.state, deleted.status.message);
        vec![
            clean(deleted.name()),
            clean(&deleted.title()),
            clean(class(deleted)),
            used_bytes(deleted).map_or_else(|| "unconfirmed".to_owned(), bytes),
            clean(&Vec::from_iter(deleted.spec.nodes.iter().map(String::as_str)).join(",")),
            rfc3339(deleted.spec.deleted_ms),
            clean(&deleted.spec.expires),
            escape_line(state.trim_end_matches(": ")),
        ]
    };
    let header = [
        "VOLUME",
        "CLAIM",
        "CLASS",
        "USED",
        "NODES",
        "DELETED",
        "KEPT UNTIL",
        "STATE",
    ];
    table(&header, all.iter().map(cells).collect())
}
