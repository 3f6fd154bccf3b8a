//! `engenho backup`: recovery points of the whole cluster, and the kit that opens them.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Subcommand;
use engenho_admin::{Client, ClientError, Target};
use engenho_cli::output::plural;
use engenho_cli::time::Time;
use engenho_points::calls::{
    AdoptDestination, ConfirmKit, Fingerprint, ForgetPoint, GetKit, GetProgress, ListPoints, ReadPoint, RequestPoint,
};
use engenho_points::{Content, Point, Summary};
use foundation::failure::FailureKind;
use foundation::human;
use serde_json::json;

use super::{Invocation, Profile, Run, Scope, block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, note, print, table};

const POLL: Duration = Duration::from_millis(100);
/// Time for which no round may run, or the member may not answer. It covers a failover and a restart.
const STALL: Duration = Duration::from_secs(60);
/// Time after which a step that has not ended is named again.
const REMINDER: Duration = Duration::from_secs(15);
const AGAIN: &str = "remove the cause, and run `engenho backup now` again";

/// Make and list recovery points of the cluster's state, claims and images
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
    engenho config set backup=/mnt/backups\n  \
    engenho backup kit --out cluster.kit\n  \
    engenho backup now")]
pub enum BackupCommand {
    /// Make a recovery point, which stays until it is forgotten; fail if it is incomplete
    #[command(after_help = "Examples:\n  engenho backup now\n  engenho backup now -o json | jq -r .id")]
    Now {
        /// Take the destination from the cluster that this one was restored from, which must be gone
        #[arg(long)]
        take_over: bool,
        /// Replace a lost repository with the one at the destination, or with a new one
        #[arg(long)]
        new_repository: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// List the recovery points, or the parts of one
    #[command(after_help = "Examples:\n  engenho backup list\n  engenho backup list 3f9a1c07")]
    List {
        /// ID of the recovery point to show
        #[arg(value_name = "ID")]
        id: Option<String>,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Save the file that opens the backups after the loss of all machines
    #[command(after_help = "Examples:\n  engenho backup kit --out cluster.kit\n\n\
        The kit has the destination, its credentials and all passphrases. Keep it secret, and off the cluster's machines.")]
    Kit {
        /// File to write; only an earlier kit of the same backups is replaced
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Delete a recovery point
    #[command(after_help = "Examples:\n  engenho backup forget 3f9a1c07")]
    Forget {
        /// ID of the recovery point
        #[arg(value_name = "ID")]
        id: String,
        /// Also delete the last recovery point, or the last complete one
        #[arg(long)]
        allow_last: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
}

impl Run for BackupCommand {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint("see `engenho status` for the state of backups")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(run(self, &cx.target))
    }
}

async fn run(command: BackupCommand, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    match command {
        BackupCommand::Now {
            take_over,
            new_repository,
            output,
        } => {
            if take_over || new_repository {
                let request = AdoptDestination {
                    take_over,
                    new_repository,
                };
                client.call(&request).await?;
            }
            now(&client, output.output).await
        }
        BackupCommand::List { id: Some(id), output } => show(&client.call(&ReadPoint(id)).await?, output.output),
        BackupCommand::List { id: None, output } => list(&client, output.output).await,
        BackupCommand::Kit { out, output } => save_kit(&client, &out, output.output).await,
        BackupCommand::Forget { id, allow_last, output } => {
            let point = client.call(&ForgetPoint { id, allow_last }).await?;
            match output.output {
                Output::Json => print_json(&json!(point)),
                _ => print(&format!(
                    "deleted the recovery point {:.8} of {}",
                    point.id,
                    Time::from_unix_ms(point.time_ms)
                )),
            }
        }
    }
}

async fn now(client: &Client, output: Output) -> Result<(), CommandError> {
    let round = client.call(&RequestPoint {}).await?;
    let id = wait(client, round).await?;
    let point = client.call(&ReadPoint(id)).await?;
    show(&point, output)?;
    let lacks = point.lacks();
    match lacks.first() {
        None => Ok(()),
        Some(first) => Err(CommandError::failed(
            format!("the recovery point lacks {} ({first})", plural(lacks.len(), "part")),
            AGAIN,
        )),
    }
}

/// Shows the progress of a round, and returns the ID of its point.
async fn wait(client: &Client, round: u64) -> Result<String, CommandError> {
    let mut shown = String::new();
    let mut seen_at = Instant::now();
    let mut shown_at = seen_at;
    let mut reminders = 0;
    loop {
        let progress = match client.call(&GetProgress).await {
            Err(ClientError::Failed(failure)) if failure.kind == FailureKind::Refused => return Err(failure.into()),
            Err(error) if seen_at.elapsed() > STALL => return Err(error.into()),
            progress => progress.unwrap_or_default(),
        };
        if let Some((_, result)) = progress.ended.filter(|(number, _)| *number >= round) {
            return result.map_err(|error| CommandError::from(anyhow::anyhow!(error)).or_hint(AGAIN));
        }
        if let Some((number, mut step)) = progress.running {
            seen_at = Instant::now();
            if number < round {
                step.insert_str(0, "an earlier recovery point is ");
            }
            if step != shown {
                note(&clean(&step));
                shown = step;
                shown_at = seen_at;
                reminders = 0;
            } else if shown_at.elapsed() >= REMINDER * (reminders + 1) {
                reminders += 1;
                note(&clean(&format!("after {} s: {step}", shown_at.elapsed().as_secs())));
            }
        } else if seen_at.elapsed() > STALL {
            return Err(CommandError::failed(
                "the leader has not started the recovery point",
                "see `engenho status`: it starts once the leader runs its controllers, and has the setting backup",
            ));
        }
        tokio::time::sleep(POLL).await;
    }
}

fn show(point: &Point, output: Output) -> Result<(), CommandError> {
    let lacks = point.lacks();
    if output == Output::Json {
        let mut value = json!(point);
        value["timeMs"] = json!(point.time_ms());
        value["complete"] = json!(lacks.is_empty());
        value["lacks"] = json!(lacks);
        return print_json(&value);
    }
    let time = |time_ms| Time::from_unix_ms(time_ms).to_string();
    let absent = |name, state| vec![name, "-".to_owned(), "-".to_owned(), state];
    let mut rows = vec![vec![
        "cluster state".to_owned(),
        time(point.time_ms()),
        format!("{} keys", point.state.keys),
        "stored".to_owned(),
    ]];
    rows.extend(point.parts().map(|(name, content)| match content {
        Content::Stored(stored) => {
            let state = stored.shortfall.as_ref().map(|reason| format!("incomplete: {reason}"));
            let state = state.unwrap_or_else(|| "stored".to_owned());
            vec![name, time(stored.time_ms), human::bytes(stored.bytes), state]
        }
        Content::Excluded(reason) => absent(name, format!("left out: {reason}")),
        Content::Missing(reason) => absent(name, format!("missing: {reason}")),
    }));
    let unknown = point.members_without_inventory.iter();
    rows.extend(unknown.map(|name| absent(format!("images of {name}"), "missing: it did not list them".to_owned())));
    print(&format!(
        "{}\n\nrecovery point {:.8} of {} is {}",
        table(&["PART", "TIME", "SIZE", "STATE"], rows).trim_end(),
        point.id,
        time(point.time_ms()),
        completeness(lacks.len() as u64)
    ))
}

fn completeness(lacking: u64) -> String {
    match lacking {
        0 => "complete".to_owned(),
        _ => format!("incomplete ({})", plural(lacking as usize, "part")),
    }
}

async fn list(client: &Client, output: Output) -> Result<(), CommandError> {
    let catalog = client.call(&ListPoints).await?;
    for id in &catalog.unidentified {
        note(&format!(
            "warning: the damaged backup {id:.8} may be a recovery point: run `engenho volume check`"
        ));
    }
    if output == Output::Json {
        return print_json(&json!(catalog));
    }
    if catalog.points.is_empty() {
        return print("there are no recovery points yet: run `engenho backup now`");
    }
    let row = |point: &Summary| {
        vec![
            format!("{:.8}", point.id),
            Time::from_unix_ms(point.time_ms).to_string(),
            (if point.scheduled { "scheduled" } else { "manual" }).to_owned(),
            point.claims.to_string(),
            point.images.to_string(),
            human::bytes(point.bytes),
            match point.is_damaged {
                true => "damaged".to_owned(),
                false => completeness(point.lacking),
            },
        ]
    };
    let header = ["POINT", "TIME", "KIND", "CLAIMS", "IMAGES", "SIZE", "STATE"];
    print(&table(&header, catalog.points.iter().map(row).collect()))
}

async fn save_kit(client: &Client, path: &Path, output: Output) -> Result<(), CommandError> {
    let Some(kit) = client.call(&GetKit {}).await? else {
        let hint = "run `engenho config set backup=DIR`, or use an s3:// URL";
        return Err(CommandError::failed("the cluster has no backup destination", hint));
    };
    kit.write(path)?;
    if let Err(error) = client.call(&ConfirmKit(Fingerprint::of(&kit))).await {
        note(&clean(&format!(
            "warning: the kit is saved, but `engenho status` goes on asking for it: {error}"
        )));
    }
    match output {
        Output::Json => print_json(&json!({
            "path": path.to_string_lossy(),
            "clusterId": kit.cluster_id,
            "destination": kit.destination,
        })),
        _ => print(&clean(&format!(
            "saved the kit for {} to {}; keep it secret, and off the cluster's machines",
            kit.destination,
            path.display()
        ))),
    }
}
