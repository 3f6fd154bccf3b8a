//! `engenho snapshot`: saving, listing, inspection and restore of backups.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use engenho_admin::api::SnapshotRequest;
use engenho_admin::{Client, is_answered};
use engenho_backup::offline::{self, Restore, Restored};
use engenho_backup::s3::{self, S3};
use engenho_backup::{Manifest, Passphrases, SnapshotFile};
use engenho_member::keys::{DataKey, KeyStore, Protection};
use engenho_settings::flags::{S3FolderFlags, S3ServerFlags, SnapshotDirFlag};
use serde_json::json;

use super::{Invocation, Profile, Run, Scope, block_on, confirm, print_json};
use crate::cli::{EffectiveConfig, Origin, Output, OutputFlag};
use crate::output::{CommandError, bytes, clean, note, print, rfc3339, table};

/// Maximum number of lost keys in the text output. The JSON output has more.
const LOST_KEYS_SHOWN: usize = 20;

const ENDS_CREDENTIALS_QUESTION: &str = "Unless this data directory has the cluster's later history, all tickets, join \
    secrets and kubeconfigs are revoked, and the keys are rotated; --keep-credentials keeps them. The other members are \
    then fenced too, except those in --keep-members.\n";

const REISSUE: &str = "This machine cannot tell what was revoked after the snapshot, so no earlier credential stays valid. \
    Reissue tickets, join secrets, kubeconfigs and copied service account tokens, and save the output of `engenho keys \
    passphrase --all` again.";

/// Back up and restore the cluster
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
    engenho snapshot save cluster.snapshot --passphrase-file /root/passphrase\n  \
    engenho snapshot list\n  \
    engenho snapshot restore cluster.snapshot --passphrase-file /root/passphrase")]
pub enum SnapshotCommand {
    /// Save the store, the chain and the cluster's keys to an encrypted file
    #[command(
        after_help = "Examples:\n  engenho snapshot save cluster.snapshot --passphrase-file /root/passphrase\n\n\
        Run it on a voter or standby. The member may be running, stopped, or excluded by `engenho recover`."
    )]
    Save {
        #[command(flatten)]
        file: SnapshotFileArgs,
        /// Save the readable part of a stopped member's damaged replica, and report the lost data
        #[arg(long)]
        salvage: bool,
    },
    /// List the automatic snapshots on this machine or in S3
    #[command(
        alias = "ls",
        after_help = "Examples:\n  engenho snapshot list\n  engenho snapshot list --snapshot-s3 s3://backups/cluster"
    )]
    List {
        #[command(flatten)]
        dir: SnapshotDirFlag,
        #[command(flatten)]
        s3: S3FolderFlags,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Verify a snapshot and show its metadata
    #[command(after_help = "Examples:\n  engenho snapshot inspect cluster.snapshot --passphrase-file /root/passphrase")]
    Inspect(SnapshotFileArgs),
    /// Restore a snapshot into a new data directory, or replace the state of a stopped member
    #[command(after_help = "Examples:\n  \
        engenho snapshot restore cluster.snapshot --passphrase-file /root/passphrase --yes && engenho up\n  \
        engenho snapshot restore cluster.snapshot --passphrase-file /root/passphrase --replace\n\n\
        Stop all members first. This machine takes over the identity of the member that saved the snapshot.\n\
        On a new machine, this revokes all tickets, join secrets and kubeconfigs, and rotates the keys.\n\
        Only the members in --keep-members can then return.")]
    Restore {
        #[command(flatten)]
        file: SnapshotFileArgs,
        /// Move the stopped member's state to DATA_DIR/replaced-TIME; volumes, images, snapshots and their passphrase
        /// stay in place
        #[arg(long)]
        replace: bool,
        /// State that nothing was revoked or rotated after the snapshot, so that its tickets, join secrets, kubeconfigs
        /// and keys stay valid on a new machine
        #[arg(long)]
        keep_credentials: bool,
        /// Members that may return after a restore on a new machine, separated by commas; the others are fenced, because
        /// they may have been expelled after the snapshot
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        keep_members: Vec<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Provider that encrypts the restored keys on this disk, as for `engenho up` [default: that of the replaced
        /// member, or `none`]
        #[arg(long, value_name = "PROVIDER")]
        key_provider: Option<Protection>,
    },
}

impl Run for SnapshotCommand {
    fn profile(&self) -> Profile {
        let member = Profile::new(Scope::Member);
        match self {
            Self::Save { .. } => member
                .hint("check that the destination is writable, and see the member's log")
                .reaches_dev(),
            Self::List { .. } => member
                .hint("check --snapshot-dir, or --snapshot-s3 and the AWS_* variables")
                .reaches_dev(),
            Self::Inspect(_) | Self::Restore { .. } => {
                member.hint("check that the snapshot is complete and that --passphrase-file has its passphrase")
            }
        }
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(snapshot(self, &cx.flags, cx.data_dir()))
    }
}

/// A snapshot file and its passphrase.
#[derive(Debug, Args)]
pub struct SnapshotFileArgs {
    /// Snapshot path, or s3://BUCKET/KEY
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// File that contains the snapshot's encryption passphrase, or the output of `engenho keys passphrase --all`
    #[arg(long, value_name = "FILE", required = true)]
    pub passphrase_file: PathBuf,
    #[command(flatten)]
    pub s3: S3ServerFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Runs the subcommand.
async fn snapshot(command: SnapshotCommand, effective: &EffectiveConfig, data_dir: &Path) -> Result<(), CommandError> {
    match command {
        SnapshotCommand::Save { file, salvage } => save(&file, salvage, data_dir).await,
        SnapshotCommand::List { dir, s3, output } => list(&dir.resolve(data_dir), s3.open()?, output.output).await,
        SnapshotCommand::Inspect(args) => inspect(&args, data_dir).await,
        SnapshotCommand::Restore {
            file,
            replace,
            keep_credentials,
            keep_members,
            yes,
            key_provider,
        } => {
            let is_mandatory = effective.origin("key-provider") == Origin::Flag;
            restore(
                &file,
                replace,
                keep_credentials,
                keep_members,
                yes,
                key_provider,
                is_mandatory,
                data_dir,
            )
            .await
        }
    }
}

async fn inspect(args: &SnapshotFileArgs, data_dir: &Path) -> Result<(), CommandError> {
    let passphrases = Passphrases::read(&args.passphrase_file, data_dir)?;
    let remote = S3Object::fetch(args).await?;
    let path = remote.as_ref().map_or(&args.file, |remote| &remote.path);
    let (manifest, is_earlier, view) = engenho_backup::inspect(path, &passphrases)?;
    if is_earlier {
        note("this snapshot needs an earlier passphrase: keep the output of `engenho keys passphrase --all` with it");
    }
    let kubernetes = format!("1.{}", engenho_member::settings::minor_version(&view));
    if args.output.output == Output::Json {
        let mut value = json!(manifest);
        value["kubernetesVersion"] = json!(kubernetes);
        return print_json(&value);
    }
    report(args, &manifest, "verified")?;
    print(&format!("API       Kubernetes {kubernetes}"))
}

/// An S3 object, and the temporary file through which it is transferred.
struct S3Object {
    s3: S3,
    name: String,
    path: PathBuf,
    _dir: tempfile::TempDir,
}

impl S3Object {
    /// Returns `None` for a local file.
    fn of(args: &SnapshotFileArgs, temp_dir: &Path) -> Result<Option<Self>, CommandError> {
        let Some((folder, name)) = s3::split_url(&args.file) else {
            return Ok(None);
        };
        if matches!(name, "" | "." | "..") {
            let message = format!("S3 URL {} has no object name", args.file.display());
            return Err(CommandError::usage(message, "use the form s3://BUCKET/NAME.snapshot"));
        }
        let s3 = args.s3.open(folder)?;
        let dir = tempfile::Builder::new().prefix(".s3-").tempdir_in(temp_dir);
        let dir = dir.with_context(|| format!("failed to create a temporary file in {}", temp_dir.display()))?;
        Ok(Some(Self {
            s3,
            name: name.to_owned(),
            path: dir.path().join(name),
            _dir: dir,
        }))
    }

    async fn fetch(args: &SnapshotFileArgs) -> Result<Option<Self>, CommandError> {
        let remote = Self::of(args, &std::env::temp_dir())?;
        if let Some(remote) = &remote {
            remote.s3.download(&remote.name, &remote.path).await?;
        }
        Ok(remote)
    }
}

async fn save(args: &SnapshotFileArgs, salvage: bool, data_dir: &Path) -> Result<(), CommandError> {
    if args.file == Path::new("-") {
        let message = "a snapshot cannot be written to standard output".to_owned();
        return Err(CommandError::usage(message, "give a file name or an s3:// URL"));
    }
    engenho_cli::stream::require_file(&args.file)?;
    // The member writes the file and may have a private /tmp, so the temporary file goes in the data directory.
    let passphrases = Passphrases::read(&args.passphrase_file, data_dir)?;
    let (passphrase, remote) = (passphrases.first().clone(), S3Object::of(args, data_dir)?);
    let path = std::path::absolute(remote.as_ref().map_or(&args.file, |remote| &remote.path));
    let path = path.context("failed to resolve the snapshot path: pass a file name")?;
    let kept = engenho_backup::kept_path(&path);
    let manifest = match is_answered(data_dir) && !salvage {
        true => {
            Client::new(data_dir)
                .call(&SnapshotRequest { path, passphrase })
                .await?
        }
        false => offline::save(data_dir, &path, &passphrase, salvage).await?,
    };
    if let Some(remote) = &remote {
        remote
            .s3
            .save(&remote.name, &remote.path, manifest.cluster_id, &passphrases)
            .await?;
    }
    if let Some(kept) = kept.filter(|kept| kept.exists()) {
        note(&format!(
            "the existing file is not a snapshot of this cluster with this passphrase, and was kept as {}",
            kept.display()
        ));
    }
    report(args, &manifest, "saved")
}

async fn restore(
    args: &SnapshotFileArgs,
    replace: bool,
    keep_credentials: bool,
    keep_members: Vec<String>,
    yes: bool,
    provider: Option<Protection>,
    is_provider_mandatory: bool,
    data_dir: &Path,
) -> Result<(), CommandError> {
    let passphrases = Passphrases::read(&args.passphrase_file, data_dir)?;
    let remote = S3Object::fetch(args).await?;
    let path = remote.as_ref().map_or(&args.file, |remote| &remote.path);
    let mut restore = Restore::prepare(path, &passphrases, data_dir, replace)?;
    restore.keep_members(keep_members);
    if keep_credentials {
        restore.keep_credentials();
    }
    let keys = match data_key(provider, is_provider_mandatory, data_dir).await? {
        Some(data_key) => {
            let keys = format!("wrapped by {}", clean(&data_key.provider().to_string()));
            restore.wrap_keys(data_key);
            keys
        }
        None => "unencrypted; --key-provider wraps them".to_owned(),
    };
    let keys = format!("Keys      {keys}");
    let manifest = restore.manifest().clone();
    if !yes {
        let credentials = match keep_credentials {
            true => "",
            false => ENDS_CREDENTIALS_QUESTION,
        };
        let question = format!(
            "{}\n{keys}\nThis machine becomes {}, the only voter of a new epoch. Writes made after the snapshot are lost.\n{credentials}{}",
            describe(&manifest),
            clean(&manifest.member),
            may_be_valid(&manifest, true)
        );
        confirm("restore", &question, "type `yes` to restore")?;
    }
    let restored = restore.execute().await?;
    let voters = offline::recorded_voters(data_dir).unwrap_or_default();
    let outcome = format!(
        "{}{}\n\n{}",
        may_be_valid(&manifest, restored.ends_credentials),
        describe_restored(&restored),
        next_steps(&manifest.member, &voters)
    );
    if args.output.output == Output::Json {
        let mut value = json!(manifest);
        value["credentialsRevoked"] = json!(restored.ends_credentials);
        value["fencedMembers"] = json!(restored.fenced);
        note(&keys);
        note(&outcome);
        return print_json(&value);
    }
    report(args, &manifest, "restored")?;
    note(&keys);
    print(&format!("\n{outcome}"))
}

/// Returns how to start the cluster without splitting it. `voters` are those of the snapshot that `member` saved.
fn next_steps(member: &str, voters: &[String]) -> String {
    let mut lines = vec![
        "Run `engenho up` here, or start the service. Then start the other members one at a time, each when the \
         previous one shows the new epoch in `engenho status`: voters that form their old quorum become a second cluster. \
         Across NAT, begin with the member whose port is open."
            .to_owned(),
        format!("If {member} had another data directory, never start that one again."),
        "Members that joined after the snapshot need `engenho reset --archive` and a new ticket.".to_owned(),
        "A snapshot has no volumes. Restore those of lost machines with `engenho volume restore --all`.".to_owned(),
    ];
    if let [voter] = voters
        && voter != member
    {
        lines.push(format!(
            "warning: {voter} was the only voter, so it would continue as a second cluster; do not start it: run \
             `engenho reset --archive` there and, unless it is fenced, `engenho expel {voter} --disk-is-safe` here, and join \
             it with a new ticket"
        ));
    }
    Vec::from_iter(lines.iter().map(|line| clean(line))).join("\n")
}

/// Returns the key that wraps the restored keys, from the given provider or else from the replaced member's. Only the
/// flag makes a provider mandatory: its key may be lost with the old machine, or available only to the service.
pub(super) async fn data_key(
    given: Option<Protection>,
    is_mandatory: bool,
    data_dir: &Path,
) -> Result<Option<DataKey>, CommandError> {
    let Some(Protection::Wrapped(provider)) = given.or_else(|| KeyStore::stored_protection(data_dir)) else {
        return Ok(None);
    };
    match DataKey::generate(&provider).await {
        Ok(data_key) => Ok(Some(data_key)),
        Err(error) if is_mandatory => Err(CommandError::failed(
            format!("failed to use the key provider {provider}, so nothing was restored: {error:#}"),
            "make its key available, or pass another --key-provider",
        )),
        Err(error) => {
            note(&clean(&format!(
                "warning: the restored keys stay unencrypted until the member starts with --key-provider, because \
                 {provider} is unavailable: {error:#}"
            )));
            Ok(None)
        }
    }
}

/// Describes what a restore undoes. That excludes revocations if `ends_credentials`.
fn may_be_valid(manifest: &Manifest, ends_credentials: bool) -> String {
    let credentials = match ends_credentials {
        true => "",
        false => {
            " Kubeconfigs, tickets, join secrets and keys that were revoked since then are valid again, unless a \
             surviving data directory records that. Kubeconfigs that were issued later still work, but `engenho \
             kubeconfig list` lacks them: revoke them by serial number."
        }
    };
    let members = if ends_credentials { "Kept members" } else { "Members" };
    format!(
        "{members} that were expelled or made nodes after {} are valid again, as are deleted Secrets, ServiceAccounts and \
         role bindings. Values that a SecretSource has generated or rotated since then are lost, although volumes keep \
         their data. Members that still have their data directory apply the revocations, expulsions and rotations again \
         when they start. Check `engenho chain log` afterwards, and repeat any that is missing. Stored settings return \
         too, such as static tokens and backup locations: see `engenho config get`, and `engenho upgrade keys list` for \
         release keys.{credentials}",
        rfc3339(manifest.created_ms / 1000 * 1000)
    )
}

fn describe_restored(restored: &Restored) -> String {
    let mut lines = Vec::new();
    if let Some(dir) = &restored.replaced {
        lines.push(format!(
            "The old state is in {}. It includes the cluster's keys, so delete it when you no longer need it.",
            dir.display()
        ));
    }
    lines.extend(restored.ends_credentials.then(|| REISSUE.to_owned()));
    if !restored.fenced.is_empty() {
        lines.push(clean(&format!(
            "These members may have been expelled after the snapshot, so they are fenced when this one starts: {}. To let \
             those that you still trust return, first repeat this command with --replace --keep-members NAMES. Later, \
             each needs `engenho reset --archive` and a new ticket.",
            restored.fenced.join(", ")
        )));
    }
    for (heading, actions) in [
        ("When it starts, this member will:", &restored.revocations),
        (
            "This member cannot apply these to itself; add another control member, and there:",
            &restored.manual,
        ),
    ] {
        lines.extend((!actions.is_empty()).then(|| heading.to_owned()));
        lines.extend(actions.iter().map(|action| format!("  {action}")));
    }
    lines.iter().flat_map(|line| ["\n".to_owned(), clean(line)]).collect()
}

async fn list(dir: &Path, s3: Option<S3>, output: Output) -> Result<(), CommandError> {
    let location = s3.as_ref().map_or_else(|| dir.display().to_string(), |s3| s3.url(""));
    let all = match s3 {
        Some(s3) => s3.list("").await?,
        None => {
            engenho_backup::list(dir).with_context(|| format!("failed to read {location}: check --snapshot-dir"))?
        }
    };
    let row = |saved: &SnapshotFile| {
        vec![
            clean(&saved.path.to_string_lossy()),
            rfc3339(saved.created_ms),
            bytes(saved.bytes),
        ]
    };
    match output {
        Output::Json => print_json(&json!({ "snapshots": all })),
        _ if all.is_empty() => print(&format!("no snapshots in {location}")),
        _ => print(&table(&["FILE", "SAVED", "SIZE"], all.iter().map(row).collect())),
    }
}

fn report(args: &SnapshotFileArgs, manifest: &Manifest, verb: &str) -> Result<(), CommandError> {
    match args.output.output {
        Output::Json => print_json(&json!(manifest)),
        _ => print(&format!("{verb} {}\n{}", args.file.display(), describe(manifest))),
    }
}

fn describe(manifest: &Manifest) -> String {
    let Manifest {
        epoch,
        format_level,
        revision,
        keys,
        ..
    } = manifest;
    let mut lines = vec![
        format!(
            "Cluster   {}, epoch {epoch}, format level {format_level}",
            manifest.cluster_id.short()
        ),
        format!(
            "Saved     {} on {}, engenho {}",
            rfc3339(manifest.created_ms),
            manifest.member,
            manifest.version
        ),
        format!("Store     revision {revision}, {keys} keys"),
        format!("Members   {}", manifest.members.join(", ")),
    ];
    if let Some(lost) = &manifest.lost {
        lines.push(match lost.entries {
            0 => "Lost      no log entries, although damage at the very end of the log is undetectable".to_owned(),
            entries => format!(
                "Lost      {entries} log entries after entry {}; the readable ones among them write {} keys",
                manifest.log_index, lost.key_count
            ),
        });
        lines.extend(
            lost.keys
                .iter()
                .take(LOST_KEYS_SHOWN)
                .map(|key| format!("          {key}")),
        );
        if lost.key_count > LOST_KEYS_SHOWN {
            lines.push("          and more; see -o json".to_owned());
        }
    } else if !manifest.confirmed {
        lines.push("Warning   saved without a quorum, so it may lack the latest writes".to_owned());
    }
    lines.iter().map(|line| clean(line)).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_warns_of_another_member_that_was_the_only_voter() {
        let voters = ["n1", "n2", "n3"].map(String::from);
        assert!(next_steps("n2", &voters[..1]).contains("warning: n1 was the only voter"));
        for steps in [next_steps("n1", &voters[..1]), next_steps("n4", &voters)] {
            assert!(steps.contains("one at a time") && !steps.contains("warning"), "{steps}");
        }
    }
}
