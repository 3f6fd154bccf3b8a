//! `engenho keys` and `engenho rotate`: status and rotation of the cluster's keys.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand, ValueEnum};
use engenho_admin::keys::{GetKeys, GetPassphrase, KeysRequest, KeysStatus, ListPassphrases};
use engenho_admin::{Client, Target, is_answered};
use engenho_backup::offline;
use engenho_cli::output::note;
use engenho_member::keys::{KeyStore, WRAPPED_PASSPHRASES_FILE};
use revoada_core::rotation::{KeyKinds, Phase};
use serde_json::json;

use super::{Invocation, Profile, Run, Scope, block_on, confirm, print_json};
use crate::cli::values::Seconds;
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print, rfc3339};

/// Default grace period. Kubernetes clients read their token file again every minute.
const GRACE_S: u32 = 600;
/// Maximum wait for a rotation without a grace period to complete.
const END_DEADLINE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(250);

const PASSPHRASE_ADVICE: &str = "The generated passphrase of automatic snapshots changes, and each replica with a schedule \
    saves a new snapshot. Older snapshots keep their passphrases. Copy all of them off the cluster: \
    `engenho keys passphrase --all`. With the setting backup, also save a new kit: `engenho backup kit --out FILE`.";

const KEYS_HINT: &str = "see `engenho keys status` and the leader's log";

/// Show or finish a key rotation, or print the snapshot passphrase
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  engenho keys status\n  engenho keys finish")]
pub enum KeysCommand {
    /// Show the CA's expiry and the state of the latest rotation
    #[command(after_help = "Examples:\n  engenho keys status\n  engenho keys status -o json")]
    Status(OutputFlag),
    /// Skip the remaining grace periods of a rotation, and wait for it to complete
    #[command(after_help = "Examples:\n  engenho keys finish")]
    Finish(OutputFlag),
    /// Print the passphrase of automatic snapshots, which is derived from the encryption key
    #[command(after_help = "Examples:\n  engenho keys passphrase > cluster.passphrase\n  \
        engenho keys passphrase --all > cluster.passphrases")]
    Passphrase {
        /// Also print the passphrases from before each rotation, one on each line; --passphrase-file accepts this list
        #[arg(long)]
        all: bool,
    },
}

impl Run for KeysCommand {
    fn profile(&self) -> Profile {
        let profile = match self {
            Self::Status(_) | Self::Finish(_) => Profile::new(Scope::Cluster),
            Self::Passphrase { .. } => Profile::new(Scope::Member).reaches_dev(),
        };
        profile.hint(KEYS_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(keys(self, &cx.target))
    }
}

/// Rotate the CA, the service account key or the encryption key without downtime
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho rotate all            # rotate all three keys\n  \
    engenho rotate ca --grace 2d  # give clients more time\n  \
    engenho rotate all --now      # respond to stolen keys\n\n\
    `engenho keys status` shows the progress.")]
pub struct RotateArgs {
    /// Keys to rotate
    #[arg(value_name = "KEY", value_enum, required = true)]
    pub keys: Vec<KeyKind>,
    /// Grace period before the new keys are used, and again before the old keys are rejected [default: 10m, or none if
    /// only encryption-key is rotated]
    #[arg(long, value_name = "DURATION")]
    pub grace: Option<Seconds>,
    /// Retire the old keys immediately, such as after a theft; clients fail until they have new credentials
    #[arg(long, conflicts_with = "grace")]
    pub now: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

impl Run for RotateArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(KEYS_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(rotate(self, &cx.target))
    }
}

/// A key that can be rotated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum KeyKind {
    /// The cluster's CA and the front proxy CA
    Ca,
    /// The key that signs service account tokens
    ServiceAccountKey,
    /// The key that encrypts Secrets at rest
    EncryptionKey,
    /// All of the above
    All,
}

/// Runs a subcommand of `keys`.
async fn keys(command: KeysCommand, target: &Target) -> Result<(), CommandError> {
    // With a key provider no file has the passphrase, and a restore needs it when the member cannot start.
    if let (KeysCommand::Passphrase { all }, Target::Member(data_dir)) = (&command, target)
        && !is_answered(data_dir)
        && (KeyStore::stored_protection(data_dir).is_some() || data_dir.join(WRAPPED_PASSPHRASES_FILE).exists())
    {
        let mut passphrases = offline::passphrases(data_dir).await?;
        if !all {
            passphrases.truncate(1);
        }
        note("the member is not running; if it has a --snapshot-passphrase-file, its snapshots use that file instead");
        return print(&passphrases.join("\n"));
    }
    let client = Client::open(target).await?;
    match command {
        KeysCommand::Status(output) => show(&client.call(&GetKeys).await?, output.output, &[]),
        KeysCommand::Finish(output) => show(&finish(&client).await?, output.output, &[]),
        KeysCommand::Passphrase { all: false } => print(&client.call(&GetPassphrase).await?),
        KeysCommand::Passphrase { all: true } => print(&client.call(&ListPassphrases).await?.join("\n")),
    }
}

/// Starts a rotation. Without a grace period, also waits for it to complete.
async fn rotate(args: RotateArgs, target: &Target) -> Result<(), CommandError> {
    let client = &Client::open(target).await?;
    let has = |kind| args.keys.contains(&KeyKind::All) || args.keys.contains(&kind);
    let keys = KeyKinds {
        ca: has(KeyKind::Ca),
        service_account: has(KeyKind::ServiceAccountKey),
        encryption: has(KeyKind::EncryptionKey),
    };
    let default_s = if args.now || !(keys.ca || keys.service_account) {
        0
    } else {
        GRACE_S
    };
    let grace_s = args
        .grace
        .map_or(default_s, |grace| u32::try_from(grace.0).unwrap_or(u32::MAX));
    if !args.yes {
        let when = match grace_s {
            0 => "immediately".to_owned(),
            seconds => format!("in {} s", 2 * u64::from(seconds)),
        };
        let question = format!("This rotates {}. The old keys are retired {when}.", key_names(keys));
        confirm("key rotation", &question, "type `yes` to rotate")?;
    }
    let before = client.call(&GetKeys).await?;
    // The new keys of a rotation in progress may have been stolen too.
    if args.now && before.is_rotating() {
        finish(client).await?;
    }
    client.call(&KeysRequest::Rotate { keys, grace_s }).await?;
    let status = if grace_s == 0 {
        until_ended(client).await?
    } else {
        client.call(&GetKeys).await?
    };
    let advice = [
        (
            keys.ca,
            "Reissue kubeconfigs once the new keys are in use: the old ones stop working with the old CA. Each member renews its own admin.kubeconfig.",
        ),
        (
            keys.ca && !before.ca_can_cross_sign,
            "The old CA cannot cross-sign the new one, so restart any pods that read ca.crt only at startup.",
        ),
        (
            keys.service_account,
            "Pods get new tokens automatically. Replace tokens that were copied from a Secret or created by `kubectl create token`.",
        ),
        (keys.encryption, PASSPHRASE_ADVICE),
    ];
    let advice: Vec<&str> = advice
        .into_iter()
        .filter_map(|(applies, text)| applies.then_some(text))
        .collect();
    show(&status, args.output.output, &advice)
}

async fn finish(client: &Client) -> Result<KeysStatus, CommandError> {
    client.call(&KeysRequest::Finish).await?;
    until_ended(client).await
}

/// Waits until the rotation has completed and the replicas have applied it.
pub(super) async fn until_ended(client: &Client) -> Result<KeysStatus, CommandError> {
    let started = Instant::now();
    loop {
        let status = client.call(&GetKeys).await?;
        if !status.is_rotating() && !status.exposed && status.waiting_for.is_empty() {
            return Ok(status);
        }
        if started.elapsed() > END_DEADLINE {
            let message = match status.waiting_for.is_empty() {
                true => "timed out waiting for the key rotation to complete".to_owned(),
                false => format!(
                    "the key rotation is still waiting for {}",
                    clean(&status.waiting_for.join(", "))
                ),
            };
            let hint = "the rotation continues in the background; see `engenho keys status` and the leader's log, and start or expel any member that blocks it";
            return Err(CommandError::failed(message, hint));
        }
        tokio::time::sleep(POLL).await;
    }
}

fn show(status: &KeysStatus, output: Output, advice: &[&str]) -> Result<(), CommandError> {
    if matches!(output, Output::Json) {
        advice.iter().for_each(|line| note(line));
        return print_json(&json!(status));
    }
    let time = |unix_ms: u64| rfc3339(unix_ms / 1000 * 1000);
    let stored = match (&status.provider, status.has_keys) {
        (_, false) => "none".to_owned(),
        (Some(provider), true) => format!("wrapped by {}", clean(provider)),
        (None, true) => "unencrypted".to_owned(),
    };
    let mut lines = vec![
        format!("CA expires    {}", time(status.ca_expires_ms)),
        format!("Keys here     {stored}"),
    ];
    lines.push(match &status.rotation {
        None => "Rotation      never".to_owned(),
        Some(rotation) => {
            let grace_ms = u64::from(rotation.grace_seconds) * 1000;
            let after = |periods: u64| time(rotation.since_ms + periods * grace_ms);
            let state = match rotation.phase {
                Phase::Requested | Phase::Added => format!(
                    "new keys are used from {}, old keys are rejected from {}",
                    after(1),
                    after(2)
                ),
                Phase::Switched => format!("new keys are in use, old keys are rejected from {}", after(1)),
                Phase::Dropped => format!("completed {}", after(0)),
            };
            format!("Rotation      {}: {state}", key_names(rotation.keys))
        }
    });
    for (label, names) in [("Waiting for", &status.waiting_for), ("Behind", &status.behind)] {
        lines.extend((!names.is_empty()).then(|| format!("{label:<14}{}", clean(&names.join(", ")))));
    }
    lines.extend((!advice.is_empty()).then(|| format!("\n{}", advice.join("\n"))));
    print(&lines.join("\n"))
}

/// Formats key kinds with the names that `engenho rotate` accepts.
pub(super) fn key_names(keys: KeyKinds) -> String {
    let kinds = [
        keys.ca.then_some(KeyKind::Ca),
        keys.service_account.then_some(KeyKind::ServiceAccountKey),
        keys.encryption.then_some(KeyKind::EncryptionKey),
    ];
    let values = kinds.into_iter().flatten().filter_map(|kind| kind.to_possible_value());
    let names: Vec<String> = values.map(|value| value.get_name().to_owned()).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names_are_the_arguments_of_rotate() {
        let all = KeyKinds {
            ca: true,
            service_account: true,
            encryption: true,
        };
        assert_eq!(key_names(all), "ca, service-account-key, encryption-key");
        assert_eq!(
            key_names(KeyKinds { ca: false, ..all }),
            "service-account-key, encryption-key"
        );
    }
}
