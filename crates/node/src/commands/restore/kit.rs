//! `engenho restore --kit`: the whole cluster, into an empty data directory.

use std::path::Path;

use clap::Args;
use engenho_cli::time::Time;
use engenho_member::keys::Protection;
use engenho_points::{Content, Destination, Kit, Point};
use engenho_restore_kit::Plan;
use serde_json::json;

use super::Options;
use crate::cli::{Origin, Output};
use crate::commands::{Invocation, block_on, confirm, print_json, snapshot};
use crate::output::{CommandError, bytes, clean, note, print, table};

const EFFECTS: &str = "\
    All earlier tickets, join secrets and kubeconfigs are revoked, and the keys are rotated.\n\
    CronJobs and unfinished Jobs are suspended until you resume them.\n\
    A claim whose data still exists, such as on a share, keeps that data.\n\
    Backups stay paused while the original cluster may still run.";

const NEXT_STEPS: &str = "\
    Run `engenho up` or `engenho install` here, with the same --data-dir. The member restores the images and claims by \
    itself, and `engenho status` shows its progress.\n\
    Then join other machines with new tickets; they may have their old names. Never start a member of the original again.\n\
    Save a new kit with `engenho backup kit --out FILE`: this one will not open later recovery points.";

/// The flags that only `--kit` has.
#[derive(Debug, Args)]
#[group(id = "kit-flags")]
pub(super) struct Flags {
    /// With --kit, the provider that encrypts the restored keys on this disk, as for `engenho up` [default: `none`]
    #[arg(long, value_name = "PROVIDER")]
    key_provider: Option<Protection>,
}

pub(super) fn run(kit: &Path, flags: &Flags, options: &Options, cx: &Invocation) -> Result<(), CommandError> {
    let data_dir = cx.data_dir();
    let kit = Kit::read(kit)?;
    Plan::check_target(data_dir)?;
    // The original may still run, and the member protects what it reads with a lock of its own.
    let destination = Destination::open_read_only(kit).map_err(Destination::advise_on_kit)?;
    let point = destination.point_at(options.at.as_ref().map(|at| at.unix_ms))?;
    let plan = Plan::new(&destination, point.clone(), data_dir)?;
    let is_json = options.output.output == Output::Json;
    let mut document = json!({"point": point, "lacks": point.lacks(), "dataDir": data_dir, "restored": false});
    let text = describe(
        &point,
        &destination.kit().destination,
        data_dir,
        plan.replaces_attempt(),
    );
    match is_json {
        true if options.dry_run => return print_json(&document),
        true => note(&text),
        false => print(&text)?,
    }
    if options.dry_run {
        return Ok(());
    }
    let mut data_key = None;
    let is_mandatory = cx.flags.origin("key-provider") == Origin::Flag;
    block_on(async {
        data_key = snapshot::data_key(flags.key_provider.clone(), is_mandatory, data_dir).await?;
        Ok(())
    })?;
    if !options.yes {
        confirm("restore", "Restore it?", "type `yes` to restore")?;
    }
    let restored = plan.execute(data_key)?;
    if is_json {
        document["restored"] = json!(true);
        document["lostMembers"] = json!(restored.lost_members);
        note(NEXT_STEPS);
        return print_json(&document);
    }
    let place = clean(&data_dir.display().to_string());
    print(&format!("\nrestored the cluster's state into {place}\n{NEXT_STEPS}"))
}

fn describe(point: &Point, destination: &str, data_dir: &Path, replaces_attempt: bool) -> String {
    let state = &point.state;
    let time = |unix_ms| Time::from_unix_ms(unix_ms).to_string();
    let mut lost = state.members.clone();
    lost.retain(|name| *name != state.member);
    let others = match lost.is_empty() {
        true => String::new(),
        false => format!(", and the cluster forgets {}", lost.join(", ")),
    };
    let replaced = match replaces_attempt {
        true => "an earlier restore, whose member has never started",
        false => "nothing",
    };
    let head = [
        format!(
            "Point     {:.8} of cluster {}, in {destination}",
            point.id,
            state.cluster_id.short()
        ),
        format!("Member    this machine becomes {}{others}", state.member),
        format!("Replaces  {replaced} in {}", data_dir.display()),
    ];
    let objects = vec![
        "cluster state".to_owned(),
        time(point.time_ms()),
        format!("{} keys", state.keys),
    ];
    let (mut rows, mut lacks) = (vec![objects], point.lacks());
    for (name, content) in point.parts() {
        match content {
            Content::Stored(stored) => rows.push(vec![clean(&name), time(stored.time_ms), bytes(stored.bytes)]),
            Content::Excluded(reason) => lacks.push(format!("{name}: {reason}")),
            Content::Missing(_) => {}
        }
    }
    let mut lines = Vec::from_iter(head.iter().map(|line| clean(line)));
    lines.push(format!("\n{}\n", table(&["PART", "TIME", "SIZE"], rows).trim_end()));
    if !lacks.is_empty() {
        lines.push("The point lacks:".to_owned());
        lines.extend(lacks.iter().map(|lack| format!("  {}", clean(lack))));
        lines.push("The pods of a claim without a backup wait until you restore or delete it.\n".to_owned());
    }
    lines.push(EFFECTS.to_owned());
    lines.join("\n")
}
