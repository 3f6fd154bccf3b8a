//! `engenho volume status`, `scrub`, `evacuate` and `recover`.

use clap::Subcommand;
use engenho_admin::api::GetStatus;
use engenho_admin::replicas::{CopyRow, ListVolumes, VolumeRequest, VolumeRow};
use engenho_admin::{Client, Target};
use serde_json::json;

use super::confirm;
use super::role::print_result;
use crate::cli::OutputFlag;
use crate::output::{CommandError, bytes, clean, escape_line, plural, rfc3339, table};

/// The state of a volume that only a deleted claim keeps.
const KEPT: &str = "Kept";

/// Subcommands of `volume` for the replicas of sized and replicated volumes.
#[derive(Debug, Subcommand)]
pub enum ReplicaCommand {
    /// Show the cluster's sized and replicated volumes, or the copies of one
    #[command(after_help = "Examples:\n  engenho volume status\n  engenho volume status shop/data")]
    Status {
        /// Claim as NAMESPACE/NAME, or name of the volume
        volume: Option<String>,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Verify all copies of a volume and its snapshots, and repair damage from a good copy
    #[command(after_help = "Examples:\n  engenho volume scrub shop/data")]
    Scrub {
        /// Claim as NAMESPACE/NAME, or name of the volume
        volume: String,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Move the replicas of replicated volumes away from a member
    #[command(after_help = "Examples:\n  engenho volume evacuate n2")]
    Evacuate {
        /// Member name, ID or ID prefix
        member: String,
        /// Keep the replicas that have not moved yet
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Continue an unavailable or diverged volume from one copy, and overwrite the others
    #[command(after_help = "Examples:\n  engenho volume recover shop/data --from n2")]
    Recover {
        /// Claim as NAMESPACE/NAME, or name of the volume
        volume: String,
        /// Node whose copy is kept
        #[arg(long, value_name = "NODE")]
        from: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
}

/// Runs the command.
pub(crate) async fn run(command: ReplicaCommand, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let rows = client.call(&ListVolumes).await?;
    let (output, words, rows) = match command {
        ReplicaCommand::Status { volume: None, output } => (output, overview(&rows), rows),
        ReplicaCommand::Status {
            volume: Some(name),
            output,
        } => {
            let row = find(&rows, &name)?;
            (output, details(row, &rows), vec![row.clone()])
        }
        ReplicaCommand::Scrub { volume, output } => {
            let row = find(&rows, &volume)?;
            let volume = row.name.clone();
            let words = format!(
                "requested a scrub; `engenho volume status {}` shows its result",
                clean(&volume)
            );
            (output, words, client.call(&VolumeRequest::Scrub { volume }).await?)
        }
        ReplicaCommand::Evacuate { member, cancel, output } => {
            let node = member_name(&client, &member).await;
            let changed = client.call(&VolumeRequest::Evacuate { member, cancel }).await?;
            let count = plural(changed.len(), "replica");
            if !cancel {
                let staying = staying(&rows, &node);
                let mut words = format!("moving {count}, as `engenho volume status` shows");
                for what in &staying {
                    words += &format!("\nwarning: not moving {}", escape_line(what));
                }
                words += "\nlocal-path volumes do not move; `engenho leave` and `engenho expel` name them and refuse";
                return print_result(
                    output.output,
                    &json!({ "volumes": changed, "staying": staying }),
                    &words,
                );
            }
            (output, format!("cancelled the move of {count}"), changed)
        }
        ReplicaCommand::Recover {
            volume,
            from,
            yes,
            output,
        } => {
            let row = find(&rows, &volume)?;
            if !yes {
                confirm(
                    "recovering a volume",
                    &recovery_question(row, &from),
                    "type `yes` to recover it",
                )?;
            }
            let words = format!(
                "chose the copy on {}; `engenho volume status` shows when the volume is available",
                clean(&from)
            );
            let request = VolumeRequest::Recover {
                volume: row.name.clone(),
                node: from,
                epoch: row.epoch,
            };
            (output, words, client.call(&request).await?)
        }
    };
    print_result(output.output, &json!({ "volumes": rows }), &words)
}

/// Resolves a member's ID or ID prefix to its name. The member itself reports one that is unknown or ambiguous.
async fn member_name(client: &Client, wanted: &str) -> String {
    // A remote user may have the right to evacuate, and not to read the status.
    let Ok(status) = client.call(&GetStatus).await else {
        return wanted.to_owned();
    };
    let members = status.cluster.members;
    let named = members.iter().find(|member| member.name == wanted);
    let prefix = wanted.to_lowercase();
    let found = named.or_else(|| members.iter().find(|member| member.id.to_string().starts_with(&prefix)));
    found.map_or_else(|| wanted.to_owned(), |member| member.name.clone())
}

/// Returns the data that an evacuation leaves on a node, each with the way to save it.
fn staying(rows: &[VolumeRow], node: &str) -> Vec<String> {
    let mut found = Vec::new();
    for row in rows
        .iter()
        .filter(|row| row.state != KEPT && row.nodes.iter().any(|name| name == node))
    {
        let title = row.title();
        let copy = row.copies.iter().find(|copy| copy.node == node && !row.is_deleted());
        match copy {
            Some(copy) if copy.state == "Diverged" => {
                found.push(format!(
                    "the diverged copy of {title}: choose a copy with `engenho volume recover`"
                ));
            }
            Some(_) if row.replicas == 1 => {
                found.push(format!(
                    "the only copy of {title}: run `engenho volume move` to replicate it, or back it up"
                ));
            }
            _ => {}
        }
        // The replica that replaces this one fetches them.
        if row.snapshots > 0 && (row.is_deleted() || row.replicas == 1) {
            found.push(format!(
                "copies of snapshots of {title}: restore those that you need into new claims"
            ));
        }
    }
    found
}

/// Finds a volume by its name or its claim. Retained volumes can share a claim's name with the current one.
fn find<'a>(rows: &'a [VolumeRow], wanted: &str) -> Result<&'a VolumeRow, CommandError> {
    let matching = rows
        .iter()
        .filter(|row| row.name == wanted || (row.title() == wanted && !row.is_deleted() && row.state != KEPT));
    match Vec::from_iter(matching)[..] {
        [row] => Ok(row),
        [] => Err(CommandError::usage(
            format!("there is no sized or replicated volume {wanted}"),
            "pass a claim as NAMESPACE/NAME, or a name from `engenho volume status`",
        )),
        _ => Err(CommandError::usage(
            format!("several volumes have had the claim {wanted}"),
            "pass a name from `engenho volume status`",
        )),
    }
}

fn recovery_question(row: &VolumeRow, node: &str) -> String {
    let mut question = format!(
        "{} continues from the copy on {node}. Writes that only other copies have are lost for good.",
        row.title()
    );
    let chosen = row
        .copies
        .iter()
        .find(|copy| copy.node == node)
        .map_or(0, |copy| copy.data_epoch);
    for copy in row.copies.iter().filter(|copy| copy.data_epoch > chosen) {
        question += &format!(" The copy on {} is newer.", copy.node);
    }
    for copy in row
        .copies
        .iter()
        .filter(|copy| !copy.reporting && copy.data_epoch <= chosen)
    {
        question += &format!(" The copy on {} does not report, and may be newer.", copy.node);
    }
    question
}

fn overview(rows: &[VolumeRow]) -> String {
    let cells = |row: &VolumeRow| {
        let copies = Vec::from_iter(
            row.copies
                .iter()
                .map(|copy| format!("{}:{}", clean(&copy.node), clean(&copy.state))),
        );
        vec![
            clean(&row.name),
            clean(row.claim.as_deref().unwrap_or("-")),
            bytes(row.size_bytes),
            clean(&row.state),
            clean(row.attached_node.as_deref().unwrap_or("-")),
            row.snapshots.to_string(),
            copies.join(","),
        ]
    };
    table(
        &["VOLUME", "CLAIM", "SIZE", "STATE", "ATTACHED", "SNAPSHOTS", "COPIES"],
        rows.iter().map(cells).collect(),
    )
}

/// During a resync, only the content from before it can be whole.
fn completeness(copy: &CopyRow) -> &'static str {
    if !copy.complete {
        "no"
    } else if copy.state == "Syncing" {
        "before resync"
    } else {
        "yes"
    }
}

/// Returns the result of the last scrub. After a revert, the claim's snapshots belong to its former volumes.
fn scrub_result(row: &VolumeRow, rows: &[VolumeRow]) -> String {
    let has_its_snapshots = |other: &&VolumeRow| {
        !row.is_former() && row.claim.is_some() && other.claim == row.claim && other.is_former() && other.snapshots > 0
    };
    let all = Vec::from_iter(rows.iter().filter(has_its_snapshots).chain([row]));
    if all.iter().any(|one| one.scrubbing) {
        return "in progress".to_owned();
    }
    let Some(at) = row.scrub_ms else {
        return "never".to_owned();
    };
    let regions = plural(row.unrepaired_regions as usize, "region");
    let mut result = format!("{}, {regions} left damaged", rfc3339(at));
    let repaired: u64 = all.iter().flat_map(|one| one.repaired_snapshot_regions.values()).sum();
    if repaired > 0 {
        result += &format!("; {} of snapshots repaired", plural(repaired as usize, "region"));
    }
    let damaged: usize = all.iter().map(|one| one.damaged_snapshots.len()).sum();
    if damaged > 0 {
        result += &format!("; {} left damaged", plural(damaged, "snapshot"));
    }
    result
}

fn details(row: &VolumeRow, rows: &[VolumeRow]) -> String {
    let word = |holds| if holds { "yes" } else { "no" }.to_owned();
    let cells = |copy: &CopyRow| {
        vec![
            clean(&copy.node),
            clean(&copy.state),
            word(copy.reporting),
            completeness(copy).to_owned(),
            format!("{}{}", copy.data_epoch, if copy.reporting { "" } else { " or more" }),
            copy.repaired_regions.to_string(),
        ]
    };
    let scrub = scrub_result(row, rows);
    let state = format!("{}: {}", row.state, row.message);
    format!(
        "Volume  {}\nClaim   {}\nState   {}\nScrub   {scrub}\n\n{}",
        clean(&row.name),
        clean(row.claim.as_deref().unwrap_or("-")),
        escape_line(state.trim_end_matches(": ")),
        table(
            &["NODE", "STATE", "REPORTING", "COMPLETE", "DATA EPOCH", "REPAIRED"],
            row.copies.iter().map(cells).collect()
        )
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evacuation_names_single_copies_and_snapshots_on_the_node() {
        let row = |name: &str, node: &str, replicas, snapshots| VolumeRow {
            name: name.into(),
            replicas,
            snapshots,
            nodes: vec![node.into()],
            copies: vec![CopyRow {
                node: node.into(),
                ..CopyRow::default()
            }],
            ..VolumeRow::default()
        };
        let rows = [
            row("a", "n1", 1, 0),
            row("b", "n1", 2, 0),
            row("c", "n1", 2, 1),
            row("d", "n2", 1, 1),
            row("e", "n1", 1, 1),
        ];
        let found = staying(&rows, "n1");
        let subjects = Vec::from_iter(found.iter().filter_map(|text| text.split(':').next()));
        assert_eq!(
            subjects,
            ["the only copy of a", "the only copy of e", "copies of snapshots of e"]
        );
    }

    #[test]
    fn silent_copy_may_be_newer_than_its_last_report() {
        let copies = [("a", true), ("b", false)].map(|(node, reporting)| CopyRow {
            node: node.into(),
            reporting,
            data_epoch: 7,
            ..CopyRow::default()
        });
        let row = VolumeRow {
            copies: copies.into(),
            ..VolumeRow::default()
        };
        assert!(recovery_question(&row, "a").ends_with("good. The copy on b does not report, and may be newer."));
        assert_eq!(details(&row, &[]).matches("7 or more").count(), 1);
    }

    #[test]
    fn scrub_result_includes_the_snapshots_from_before_a_revert() {
        let row = |state: &str| VolumeRow {
            state: state.into(),
            claim: Some("shop/db".into()),
            snapshots: 1,
            scrub_ms: Some(1),
            ..VolumeRow::default()
        };
        let mut rows = [row("Healthy"), row("Kept")];
        assert!(scrub_result(&rows[0], &rows).ends_with(", 0 regions left damaged"));
        rows[1].damaged_snapshots.insert("s".into());
        assert!(scrub_result(&rows[0], &rows).ends_with("; 1 snapshot left damaged"));
        rows[1].scrubbing = true;
        assert_eq!(scrub_result(&rows[0], &rows), "in progress");
    }

    #[test]
    fn syncing_copy_is_never_shown_as_complete() {
        let shown = [("InSync", true), ("Syncing", true), ("Syncing", false)].map(|(state, complete)| {
            completeness(&CopyRow {
                state: state.into(),
                complete,
                ..CopyRow::default()
            })
        });
        assert_eq!(shown, ["yes", "before resync", "no"]);
    }

    #[test]
    fn claim_must_name_exactly_one_volume_with_replicas() {
        let rows = [("a", "SnapshotsOnly"), ("b", "Healthy"), ("c", "Unavailable")].map(|(name, state)| VolumeRow {
            name: name.into(),
            state: state.into(),
            claim: Some("shop/db".into()),
            ..VolumeRow::default()
        });
        assert_eq!(find(&rows[..2], "shop/db").unwrap().name, "b");
        assert_eq!(find(&rows, "a").unwrap().name, "a");
        assert!(find(&rows, "shop/db").unwrap_err().message.starts_with("several"));
        assert_eq!(find(&rows, "db").unwrap_err().exit_code(), 2);
    }
}
