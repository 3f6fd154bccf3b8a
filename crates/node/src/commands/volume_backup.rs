//! `engenho volume backup`, `backups`, `restore` and `forget`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use clap::Args;
use engenho_admin::api::{FullStatus, GetStatus};
use engenho_admin::{Client, ClientError, Target};
use engenho_cli::output::note;
use engenho_client::KubeContext;
use engenho_mounts::local_path::Inventory;
use engenho_points::calls::GetKit;
use engenho_settings::flags::RepositoryFlags;
use engenho_volume_api::backups::{BackupVerification, VolumeBackup};
use engenho_volume_backup::catalog::Backup;
use engenho_volume_backup::lineage::Catalog;
use engenho_volume_backup::restore::{Kept, Recovery, is_damage, later_record};
use engenho_volume_backup::transfer::{self, Transfer};
use engenho_volume_backup::{ClaimName, RepositoryConfig, relay, retention, verify};
use foundation::disposal::Consent;
use foundation::failure::FailureKind;
use serde_json::json;

use super::{block_on, confirm, now_ms, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, bytes, clean, duration, plural, print, rfc3339, table};

/// Delay after which a scheduled backup counts as overdue. It covers a retry, and the backups of other claims.
const GRACE_MS_MIN: u64 = 3_600_000;
/// The last backup of a volume without a record. The repository is not read, and may have backups of its claim.
const UNRECORDED: &str = "none recorded";
/// The explanation of [`UNRECORDED`].
pub(super) const UNRECORDED_NOTE: &str = "LAST BACKUP leaves out backups from other nodes and earlier volumes, such as the \
    source of a restore; `engenho volume backups` lists those of a repository";

/// Makes `--repository` optional.
pub(super) fn of_schedule(repository: clap::Arg) -> clap::Arg {
    repository
        .required(false)
        .help("restic repository: a directory, or s3://BUCKET/FOLDER [default: that of this member's backup schedule]")
}

/// Arguments of `volume backup`.
#[derive(Debug, Args)]
#[command(mut_arg("repository", of_schedule), mut_arg("passphrase_file", |arg| arg.required(false)))]
pub struct VolumeBackupArgs {
    /// Claim to back up
    #[arg(value_name = "NAMESPACE/CLAIM", required_unless_present = "all")]
    pub claim: Option<ClaimName>,
    /// Back up every claim on this machine
    #[arg(long, conflicts_with = "claim")]
    pub all: bool,
    /// After a restore or recovery of the cluster, take the repository from the earlier cluster, which can then no longer write to it
    #[arg(long)]
    pub take_over: bool,
    #[command(flatten)]
    pub repository: RepositoryFlags,
    #[command(flatten)]
    pub output: OutputFlag,
    /// Make this the repository that all schedules expect at its location, in place of a lost one
    #[arg(long)]
    pub new_repository: bool,
}

/// Arguments of `volume backups`.
#[derive(Debug, Args)]
#[command(mut_arg("repository", of_schedule), mut_arg("passphrase_file", |arg| arg.required(false)))]
pub struct VolumeBackupsArgs {
    /// Claim whose backups to list [default: all claims]
    #[arg(value_name = "NAMESPACE/CLAIM")]
    pub claim: Option<ClaimName>,
    #[command(flatten)]
    pub repository: RepositoryFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `volume restore`.
#[derive(Debug, Args)]
#[command(mut_arg("repository", of_schedule), mut_arg("passphrase_file", |arg| arg.required(false)))]
pub struct VolumeRestoreArgs {
    /// Claim to restore; it is created if it does not exist
    #[arg(value_name = "NAMESPACE/CLAIM", required_unless_present = "all")]
    pub claim: Option<ClaimName>,
    /// Restore every claim whose data is lost; never replaces data
    #[arg(long, conflicts_with_all = ["claim", "backup", "from"])]
    pub all: bool,
    /// With --all, restore only the claims that were last backed up on this node
    #[arg(long, value_name = "NAME", conflicts_with = "claim")]
    pub from_node: Option<String>,
    /// Backup to restore, as printed by `engenho volume backups`, even if newer data is known [default: the newest]
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Restore a backup of this other claim
    #[arg(long, value_name = "NAMESPACE/CLAIM")]
    pub from: Option<ClaimName>,
    /// Replace the data that the claim has now, which is then kept for a day
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub repository: RepositoryFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `volume forget`.
#[derive(Debug, Args)]
#[command(mut_arg("repository", of_schedule), mut_arg("passphrase_file", |arg| arg.required(false)))]
pub struct VolumeForgetArgs {
    /// Backups to delete, as printed by `engenho volume backups`
    #[arg(value_name = "ID", required = true)]
    pub ids: Vec<String>,
    /// Delete even the last backup of a claim that can be restored
    #[arg(long)]
    pub allow_last: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub repository: RepositoryFlags,
}

pub(super) fn backup(args: &VolumeBackupArgs, data_dir: &Path) -> Result<(), CommandError> {
    let config = source_repository(&args.repository, data_dir)?;
    let claims = transfer::claims(data_dir, args.claim.clone())?;
    if args.take_over {
        transfer::take_over(data_dir, &config)?;
    }
    // A relay opens the repository for each claim.
    let direct = if args.new_repository {
        Some(Transfer::replace_repository(data_dir, &config)?)
    } else if config.is_relayed() {
        None
    } else {
        Some(Transfer::open(data_dir, &config)?)
    };
    if let Some(warning) = direct.as_ref().and_then(Transfer::warning) {
        note(&format!("warning: {}", clean(warning)));
    }
    let (mut saved, mut failures) = (Vec::new(), Vec::new());
    for claim in claims {
        if transfer::must_wait(data_dir, &claim) {
            note(&format!("{claim}: waiting for another backup in its namespace"));
        }
        let result = match &direct {
            Some(transfer) => transfer.back_up(&claim, false),
            None => Transfer::relayed(data_dir, &config, &claim, true).and_then(|it| it.back_up(&claim, false)),
        };
        match result {
            Ok(done) => {
                for warning in done.warnings {
                    note(&format!("warning: {claim}: {}", clean(&warning)));
                }
                saved.push(done.backup);
                failures.extend(
                    done.error
                        .map(|error| (claim, anyhow::anyhow!("{error}; check the pod"))),
                );
            }
            Err(error) => failures.push((claim, error)),
        }
    }
    if !saved.is_empty() || failures.is_empty() {
        print_backups(&saved, args.output.output)?;
    }
    report(failures, args.all)
}

pub(super) fn backups(args: &VolumeBackupsArgs, data_dir: &Path) -> Result<(), CommandError> {
    let catalog = Catalog::read(&source_repository(&args.repository, data_dir)?.open()?)?;
    for id in catalog.damaged() {
        note(&format!(
            "warning: backup {id:.8} is left out, because its snapshot file is damaged or missing"
        ));
    }
    let mut backups = catalog.backups;
    backups
        .retain(|backup| !backup.is_damaged && args.claim.as_ref().is_none_or(|claim| *claim == backup.source.claim));
    print_backups(&backups, args.output.output)
}

pub(super) fn forget(args: &VolumeForgetArgs, data_dir: &Path) -> Result<(), CommandError> {
    let config = source_repository(&args.repository, data_dir)?;
    let repository = config.open()?;
    transfer::require_holder(data_dir, &repository)?;
    let catalog = Catalog::read(&repository)?;
    let ids = Vec::from_iter(catalog.full_ids(&args.ids)?);
    let mut damaged = catalog.damaged();
    damaged.retain(|id| !ids.contains(id));
    verify::report_damage(data_dir, &config, &catalog, damaged);
    let consent = if args.allow_last {
        Consent::Named
    } else {
        Consent::Implied
    };
    retention::check_forget(&repository, &catalog, &ids, consent, "pass --allow-last")?;
    let count = plural(ids.len(), "backup");
    let backups = catalog.backups.iter();
    let mut newest = BTreeMap::from_iter(backups.map(|backup| (backup.source.claim.to_string(), backup)));
    newest.retain(|_, backup| ids.contains(&backup.id));
    for (claim, backup) in &newest {
        note(&clean(&format!(
            "warning: {:.8} is the newest backup of {claim}",
            backup.id
        )));
    }
    if !args.yes {
        confirm(
            "deleting backups",
            &format!("This permanently deletes {count}."),
            "type `yes` to delete them",
        )?;
        // Another command may have deleted backups during the question.
        retention::check_forget(
            &repository,
            &Catalog::read(&repository)?,
            &ids,
            consent,
            "pass --allow-last",
        )?;
    }
    repository.forget(&ids).map_err(anyhow::Error::from)?;
    print(&format!("deleted {count}"))?;
    let informed = transfer::report_forgotten(data_dir, &catalog, &ids);
    newest.retain(|_, backup| informed.as_ref() != Some(&backup.source.node));
    for (claim, backup) in &newest {
        note(&clean(&format!(
            "warning: LAST BACKUP of {claim} may count {:.8} until node {} makes the next backup",
            backup.id, backup.source.node
        )));
    }
    if !transfer::prune(&repository)? {
        note("the repository is in use, so the next prune will free the space");
    } else if repository.keeps_deleted_data() {
        note("the bucket keeps old versions, so the space is freed only when its lifecycle rules remove them");
    }
    Ok(())
}

pub(super) fn restore(
    args: &VolumeRestoreArgs,
    data_dir: &Path,
    target: &Target,
    inventory: Inventory,
) -> Result<(), CommandError> {
    let config = source_repository(&args.repository, data_dir)?;
    // Opened and dropped outside the async runtime, because it blocks.
    let mut relayed = None;
    if config.is_relayed() {
        block_on(Box::pin(async {
            let (_, node) = own_member(data_dir).await?;
            relayed = Some(relay::open_for_restore(&kubeconfig(target)?, &node, data_dir, &config).await?);
            Ok(())
        }))?;
    }
    let repository = Arc::new(relayed.map_or_else(|| config.open(), Ok)?);
    let catalog = Catalog::read(&repository)?;
    verify::report_damage(data_dir, &config, &catalog, catalog.damaged());
    block_on(Box::pin(async {
        let reply = Client::new(data_dir).call(&GetStatus).await?;
        let (cluster, node) = identify(&reply)?;
        let context = kubeconfig(target)?;
        let mut recovery = Recovery::new(&context, &node, data_dir, inventory, Arc::clone(&repository)).await?;
        recovery.set_warn(|warning| note(&format!("warning: {}", clean(warning))));
        recovery.set_backup_chosen(args.backup.is_some());
        // The repository's own order decides among its backups.
        let mut elsewhere = reply.volume_backups;
        for record in &mut elsewhere {
            record
                .last
                .take_if(|last| catalog.backups.iter().any(|backup| backup.id == last.id));
        }
        let (mut restored, mut failures) = (Vec::new(), Vec::new());
        for (claim, backup) in select(args, &recovery, &catalog, &cluster, &mut failures).await? {
            if let Some(cause) = later_record(&elsewhere, &backup).filter(|_| args.backup.is_none()) {
                let hint = format!(
                    "pass its --repository, or restore by name with --backup {:.8}",
                    backup.id
                );
                failures.push((claim, anyhow::anyhow!("{cause}: {hint}")));
                continue;
            }
            match Box::pin(recovery.restore(&claim, &backup, args.yes && args.claim.is_some())).await {
                Ok(done) if args.output.output == Output::Json => {
                    restored.push(
                        json!({"claim": claim, "backup": backup, "volume": done.volume, "replaced": done.replaced}),
                    );
                }
                Ok(done) => {
                    print(&format!(
                        "restored {claim} from backup {:.8} of {} ({})",
                        backup.id,
                        rfc3339(backup.time_ms),
                        bytes(backup.bytes)
                    ))?;
                    done.replaced
                        .iter()
                        .try_for_each(|kept| print(&clean(&way_back(kept))))?;
                }
                Err(error) if is_damage(&error) => {
                    failures.push((claim, verify::damage_of(data_dir, &config, &catalog, &backup, &error)));
                }
                Err(error) => failures.push((claim, error)),
            }
        }
        if args.output.output == Output::Json {
            print_json(&json!({ "restored": restored }))?;
        }
        report(failures, args.all)
    }))
}

/// Returns the line that says how to undo a restore.
fn way_back(Kept { name, expires }: &Kept) -> String {
    match expires {
        Some(time) => format!("its former data is kept until {time}; `engenho volume undelete {name}` brings it back"),
        None => format!("its former data is kept as an orphan; `engenho volume adopt {name}` brings it back"),
    }
}

/// Returns the cluster's backup destination with its stored secrets, if the member may tell them.
fn destination(data_dir: &Path) -> Option<RepositoryConfig> {
    let mut kit = None;
    let asked = block_on(async {
        let client = Client::open(&Target::Member(data_dir.to_owned())).await?;
        kit = client.call(&GetKit {}).await?;
        Ok(())
    });
    asked.ok().and(kit)?.install().ok()
}

/// Returns the repository of the flags, or else that of the member's schedule.
pub(super) fn source_repository(flags: &RepositoryFlags, data_dir: &Path) -> Result<RepositoryConfig, CommandError> {
    let unknown = |error: anyhow::Error| {
        let cause = CommandError::from(error).message;
        CommandError::usage(
            format!("no backup repository is given, and the member did not name that of its schedule: {cause}"),
            "pass --repository and --passphrase-file",
        )
    };
    let of_member = || match destination(data_dir) {
        None => transfer::scheduled_repository(data_dir),
        found => Ok(found),
    };
    if !flags.has_location()
        && let Some(scheduled) = of_member().map_err(unknown)?
    {
        note(&format!(
            "using {}, the repository of this member's backup schedule",
            clean(&scheduled.location)
        ));
        return Ok(flags.apply_to(scheduled));
    }
    flags.config()
}

/// Returns the claims to restore, each with its backup. Lost ones that cannot be restored go to `failures`.
async fn select(
    args: &VolumeRestoreArgs,
    recovery: &Recovery,
    catalog: &Catalog,
    cluster: &str,
    failures: &mut Vec<(ClaimName, anyhow::Error)>,
) -> anyhow::Result<Vec<(ClaimName, Backup)>> {
    if let Some(claim) = &args.claim {
        let source = args.from.as_ref().unwrap_or(claim);
        let backup = Box::pin(recovery.choose(catalog, cluster, source, args.backup.as_deref())).await?;
        return Ok(vec![(claim.clone(), backup)]);
    }
    let lost = Box::pin(recovery.lost_claims(catalog, cluster, args.from_node.as_deref())).await?;
    for (claim, reason) in &lost.skipped {
        note(&format!("skipping {claim}: {}", clean(reason)));
    }
    failures.extend(lost.failed);
    note(&format!("restoring {}", plural(lost.backups.len(), "claim")));
    Ok(lost
        .backups
        .into_iter()
        .map(|backup| (backup.source.claim.clone(), backup))
        .collect())
}

/// Returns the cluster id and the name of the running member.
pub(super) async fn own_member(data_dir: &Path) -> Result<(String, String), CommandError> {
    identify(&Client::new(data_dir).call(&GetStatus).await?)
}

fn identify(status: &FullStatus) -> Result<(String, String), CommandError> {
    let status = &status.cluster;
    let member = status.members.first().context("this member has not joined a cluster")?;
    Ok((status.cluster_id.to_string(), member.name.clone()))
}

/// Returns the credentials of a command that uses the Kubernetes API. It fails as the admin socket would.
pub(super) fn kubeconfig(target: &Target) -> Result<KubeContext, CommandError> {
    let data_dir = match target {
        Target::Cluster(context) => return Ok(context.clone()),
        Target::Member(data_dir) => data_dir.clone(),
    };
    let path = data_dir.join("admin.kubeconfig");
    match File::open(&path).map_err(|error| error.kind()) {
        Err(ErrorKind::PermissionDenied) => Err(ClientError::NoPermission { data_dir }.into()),
        Err(ErrorKind::NotFound) if !data_dir.exists() => Err(ClientError::NoDataDir { data_dir }.into()),
        Err(ErrorKind::NotFound) => Err(CommandError::new(
            FailureKind::Refused,
            format!(
                "this command needs an administrator's credentials, which this member does not have: {} is missing",
                path.display()
            ),
            "pass --kubeconfig with a file from `engenho kubeconfig` on a control member",
        )),
        _ => Ok(KubeContext { path, name: None }),
    }
}

/// Returns the error of a single claim, or prints those of all claims.
fn report(mut failures: Vec<(ClaimName, anyhow::Error)>, is_all: bool) -> Result<(), CommandError> {
    if !is_all || failures.is_empty() {
        return failures.pop().map_or(Ok(()), |(_, error)| Err(error.into()));
    }
    for (claim, error) in &failures {
        note(&clean(&format!("{claim}: {error:#}")));
    }
    Err(CommandError::failed(
        format!("{} failed", plural(failures.len(), "claim")),
        "fix the errors above, and repeat the command",
    ))
}

fn print_backups(backups: &[Backup], output: Output) -> Result<(), CommandError> {
    if output == Output::Json {
        return print_json(&json!({ "backups": backups }));
    }
    let row = |backup: &Backup| {
        vec![
            format!("{:.8}", backup.id),
            backup.source.claim.to_string(),
            rfc3339(backup.time_ms),
            bytes(backup.bytes),
            if backup.scheduled { "scheduled" } else { "manual" }.to_owned(),
            backup.source.node.clone(),
            format!("{:.12}", backup.source.volume),
            format!("{:.8}", backup.source.cluster),
        ]
    };
    print(&table(
        &["BACKUP", "CLAIM", "TIME", "SIZE", "KIND", "NODE", "VOLUME", "CLUSTER"],
        backups.iter().map(row).collect(),
    ))
}

/// Returns the age of the last backup that a node has recorded for a volume.
pub(super) fn age(record: Option<&VolumeBackup>) -> String {
    match record.and_then(|record| record.last.as_ref()) {
        Some(last) => format!("{} ago", duration(now_ms().saturating_sub(last.time_ms))),
        None => UNRECORDED.to_owned(),
    }
}

/// Returns whether a scheduled claim has missed a whole interval without a failure, as on a dead node.
fn is_overdue(record: &VolumeBackup, now_ms: u64) -> bool {
    let interval_ms = record.interval_seconds.saturating_mul(1_000);
    let waited_ms = now_ms.saturating_sub(record.attempt_ms.max(record.since_ms));
    waited_ms > interval_ms.saturating_add(interval_ms.max(GRACE_MS_MIN))
}

/// Returns the section of `engenho status` on volume backups.
pub(super) fn status_table(records: &[VolumeBackup], verifications: &[BackupVerification]) -> String {
    let row = |record: &VolumeBackup| {
        let state = match &record.error {
            Some(error) => format!("failed: {error}"),
            None if record.excluded => "excluded".to_owned(),
            None if record.interval_seconds == 0 => "not scheduled".to_owned(),
            None if is_overdue(record, now_ms()) => format!("overdue: check node {}", record.node),
            None => format!("every {}", duration(record.interval_seconds.saturating_mul(1_000))),
        };
        let verified = match verifications.iter().find(|found| found.claim == record.claim) {
            Some(found) => format!("{} ago", duration(now_ms().saturating_sub(found.time_ms))),
            None => "never".to_owned(),
        };
        let (claim, node) = (record.claim.clone(), record.node.clone());
        vec![claim, node, age(Some(record)), verified, state]
    };
    let text = table(
        &["CLAIM", "NODE", "LAST BACKUP", "VERIFIED", "STATE"],
        records.iter().map(row).collect(),
    );
    if records.iter().all(|record| record.last.is_some()) {
        return text;
    }
    format!("{}\n{UNRECORDED_NOTE}", text.trim_end())
}

#[cfg(test)]
mod tests {
    use engenho_volume_api::backups::LastBackup;

    use super::*;

    #[test]
    fn missing_credentials_are_no_usage_error() {
        let home = tempfile::tempdir().unwrap();
        let kind = |data_dir: &Path| {
            kubeconfig(&Target::Member(data_dir.to_owned()))
                .err()
                .map(|error| error.kind)
        };
        assert_eq!(kind(&home.path().join("missing")), Some(FailureKind::Failed));
        assert_eq!(kind(home.path()), Some(FailureKind::Refused));
        File::create(home.path().join("admin.kubeconfig")).unwrap();
        assert_eq!(kind(home.path()), None);
    }

    #[test]
    fn volume_without_a_record_is_not_shown_as_never_backed_up() {
        assert_eq!(age(None), "none recorded");
        for last in [None, Some(LastBackup::default())] {
            let is_explained = last.is_none();
            let record = VolumeBackup {
                last,
                ..VolumeBackup::default()
            };
            assert_eq!(status_table(&[record], &[]).ends_with(UNRECORDED_NOTE), is_explained);
        }
    }
}
