//! The replicated record of the destination, the last point and the saved kit, and the findings that follow from it.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use engenho_apimachinery::storage_key;
use engenho_store::{Compare, Op, Store, StoreClient, Txn};
use engenho_volume_backup::cluster::rounds::Running;
use foundation::finding::Finding;
use foundation::human;
use foundation::versioned::Format;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Kit, Point, Summary};

const FORMAT: Format = Format { version: 1 };
/// The key below the store's root. It has no further slash, so that no CRD can make it an object of the API.
const KEY: &str = "config.engenho.io/points";
const WRITE_DEADLINE: Duration = Duration::from_secs(10);
const ATTEMPTS_MAX: usize = 5;
/// Limits of the texts in the record.
const TEXTS_MAX: usize = 3;
const TEXT_CHARS_MAX: usize = 400;
/// Least time by which a point may be late.
const GRACE_MS_MIN: u64 = 5 * 60_000;
/// A larger CA bundle is that of a host, which differs between members and with each update.
const OWN_CA_BYTES_MAX: usize = 32 << 10;
/// Time after which the findings mention an unfinished round.
const SLOW_MS: u64 = 15_000;
const SAVE_KIT: &str = "run `engenho backup kit --out FILE`, and keep that file off the cluster's machines";

/// Short hashes of the parts of a kit. They are too short to confirm a guessed secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Fingerprint {
    destination: u32,
    repository: u32,
    credentials: u32,
    passphrase: u32,
    pub(crate) snapshot_passphrase: u32,
}

fn short_hash(value: &Value) -> u32 {
    let [a, b, c, ..] = *blake3::hash(value.to_string().as_bytes()).as_bytes();
    u32::from_le_bytes([a, b, c, 0])
}

impl Fingerprint {
    /// Returns the fingerprint of a kit.
    pub fn of(kit: &Kit) -> Self {
        let credentials = kit.s3.as_ref().map(|s3| {
            let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| s3.variables.get(name));
            (
                keys,
                &s3.region,
                s3.ca_bundle.as_ref().filter(|pem| pem.len() <= OWN_CA_BYTES_MAX),
            )
        });
        Self {
            destination: short_hash(&json!(kit.address())),
            repository: short_hash(&json!(kit.repository_id)),
            credentials: short_hash(&json!(credentials)),
            passphrase: short_hash(&json!(kit.passphrase)),
            snapshot_passphrase: short_hash(&json!(kit.snapshot_passphrases.first())),
        }
    }

    /// Names the first part in which `kit` differs. Its repository ID is empty if that is not known.
    fn change(&self, kit: &Kit) -> Option<&'static str> {
        let now = Self::of(kit);
        let is_replaced = !kit.repository_id.is_empty() && now.repository != self.repository;
        let parts = [
            (now.destination != self.destination, "the destination has changed"),
            (is_replaced, "the repository was replaced"),
            (now.credentials != self.credentials, "the S3 credentials have changed"),
            (now.passphrase != self.passphrase, "the passphrase has changed"),
            (
                now.snapshot_passphrase != self.snapshot_passphrase,
                "new recovery points have another snapshot passphrase, as after a key rotation",
            ),
        ];
        parts.into_iter().find_map(|(differs, text)| differs.then_some(text))
    }
}

/// The record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct State {
    /// The address of the destination to which all but `kit` belongs.
    pub address: String,
    pub repository_id: String,
    /// Time of the repository's first use.
    pub since_ms: u64,
    pub last: Option<Summary>,
    /// The first parts that `last` lacks.
    pub lacks: Vec<String>,
    /// The first images that only `last` has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost_images: Vec<String>,
    /// The first failures of the last retention.
    pub warnings: Vec<String>,
    /// The kit that was saved last.
    pub kit: Option<Fingerprint>,
}

/// The inputs of the findings besides the record.
pub(crate) struct Situation<'a> {
    /// The current kit.
    pub kit: &'a Kit,
    pub interval: Option<Duration>,
    /// The error of the last round.
    pub error: Option<&'a str>,
    /// The unfinished round.
    pub running: Option<&'a Running>,
    /// Stands for `since_ms` until a repository is used.
    pub started_ms: u64,
    pub now_ms: u64,
}

fn key() -> String {
    storage_key::cluster_scoped(storage_key::ROOT, KEY)
}

/// Returns as much of `texts` as the record keeps.
pub(crate) fn abridged(texts: &[String]) -> Vec<String> {
    let first = texts.iter().take(TEXTS_MAX);
    first.map(|text| text.chars().take(TEXT_CHARS_MAX).collect()).collect()
}

/// Returns the step for which a round waits, as a participle clause.
pub(crate) fn step(running: &Running, destination: &str) -> String {
    match running {
        Running { is_open: false, .. } => {
            format!("waiting for {destination} to answer, for up to 2 minutes, and then saving the cluster's state")
        }
        Running { done, total, .. } if done < total => {
            format!("backing up claims to {destination}, {done} of {total} done")
        }
        _ => format!("writing the images and the point to {destination}"),
    }
}

impl State {
    /// Reads the local replica, and also returns the revision of the key.
    pub(crate) fn load(store: &Store) -> Result<(Self, u64)> {
        match store.get(key().as_bytes()) {
            Some(stored) => Ok((FORMAT.decode(KEY.as_ref(), &stored.value)?, stored.mod_revision)),
            None => Ok((Self::default(), 0)),
        }
    }

    /// Stores the result of `change`, unless it is none.
    pub(crate) async fn update(client: &StoreClient, change: impl Fn(&mut Self)) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let (before, revision) = Self::load(&client.store)?;
            let mut after = before.clone();
            change(&mut after);
            if after == before {
                return Ok(());
            }
            let txn = Txn {
                compares: vec![Compare::mod_revision(key(), revision)],
                success: vec![Op::put(key(), FORMAT.encode(&after)?)],
                ..Txn::default()
            };
            let response = client.txn(txn, None, WRITE_DEADLINE).await;
            if response.context("failed to record the state of backups")?.succeeded {
                return Ok(());
            }
        }
        bail!("other writes keep changing the state of backups: try again")
    }

    /// Returns the part that holds for the destination at `address`.
    pub(crate) fn at(self, address: &str) -> Self {
        match self.address == address {
            true => self,
            false => Self {
                kit: self.kit,
                ..Self::default()
            },
        }
    }

    /// Records the use of a repository. The points of an earlier one no longer count.
    pub(crate) fn enter(&mut self, address: &str, repository_id: &str, now_ms: u64) {
        if self.repository_id != repository_id {
            *self = Self {
                repository_id: repository_id.to_owned(),
                since_ms: now_ms,
                kit: self.kit.take(),
                ..Self::default()
            };
        }
        address.clone_into(&mut self.address);
    }

    pub(crate) fn set_last(&mut self, summary: &Summary, point: &Point) {
        self.last = Some(summary.clone());
        self.lacks = abridged(&point.lacks());
    }

    pub(crate) fn findings(&self, now: &Situation<'_>) -> Vec<Finding> {
        let mut findings = Vec::new();
        let again = "remove the cause, and run `engenho backup now`";
        match self.kit.as_ref().map(|saved| saved.change(now.kit)) {
            None => {
                let message =
                    "the backup kit was never saved, and no backup can be read without it if all machines are lost";
                findings.push(Finding::warning("KitNotSaved", message, SAVE_KIT));
            }
            Some(Some(change)) => {
                let message = format!("the saved backup kit is out of date, because {change}");
                findings.push(Finding::warning("KitOutdated", message, SAVE_KIT));
            }
            Some(None) => {}
        }
        if let Some(error) = now.error {
            let message = format!("failed to make a recovery point ({error})");
            findings.push(Finding::warning("RecoveryPointFailed", message, again));
        }
        let is_slow = |running: &&Running| now.now_ms.saturating_sub(running.round.started_ms) >= SLOW_MS;
        if let Some(running) = now.running.filter(is_slow) {
            let message = format!(
                "a recovery point has been in progress since {}, and is {}",
                human::rfc3339(running.round.started_ms),
                step(running, &now.kit.destination)
            );
            // Only the transfer of data may take long.
            findings.push(match running.is_open {
                true => Finding::notice("RecoveryPointRunning", message, ""),
                false => Finding::warning(
                    "RecoveryPointStalled",
                    message,
                    "check the destination's disk or server",
                ),
            });
        }
        if !self.lost_images.is_empty() {
            let message = format!(
                "no member has some imported images any more, and the recovery points keep them ({})",
                self.lost_images.join("; ")
            );
            let remedy = "import each again, if need be from the folder that `restic restore` makes of its snapshot";
            findings.push(Finding::notice("ImageOnlyInBackup", message, remedy));
        }
        if let Some(last) = self.last.as_ref().filter(|last| last.lacking > 0) {
            let mut parts = self.lacks.clone();
            let others = last.lacking.saturating_sub(parts.len() as u64);
            parts.extend((others > 0).then(|| format!("{others} more")));
            let message = format!("the recovery point {:.8} is incomplete ({})", last.id, parts.join("; "));
            findings.push(Finding::warning("RecoveryPointIncomplete", message, again));
        }
        if let Some(warning) = self.warnings.first() {
            let message = format!("failed to delete expired backups ({warning})");
            findings.push(Finding::warning("RecoveryPointRetentionFailed", message, again));
        }
        let since_ms = Some(self.since_ms).filter(|ms| *ms > 0).unwrap_or(now.started_ms);
        let since_ms = self.last.as_ref().map_or(since_ms, |last| last.time_ms);
        let interval_ms = now.interval.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX));
        let age_ms = now.now_ms.saturating_sub(since_ms);
        if interval_ms.is_some_and(|ms| age_ms > ms.saturating_add(GRACE_MS_MIN.max(ms / 4))) {
            let message = format!("no recovery point was made since {}", human::rfc3339(since_ms));
            let remedy = "run `engenho backup now` to see the cause";
            findings.push(Finding::alarm("RecoveryPointOverdue", message, remedy));
        }
        findings.into_iter().map(Finding::about_cluster).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kit::tests::kit;

    const HOUR_MS: u64 = 3_600_000;

    fn messages(state: &State, kit: &Kit, now_ms: u64) -> Vec<String> {
        messages_during(None, state, kit, now_ms)
    }

    fn messages_during(running: Option<&Running>, state: &State, kit: &Kit, now_ms: u64) -> Vec<String> {
        let situation = Situation {
            kit,
            interval: Some(Duration::from_millis(24 * HOUR_MS)),
            error: None,
            running,
            started_ms: 0,
            now_ms,
        };
        let findings = state.findings(&situation).into_iter();
        findings.map(|it| format!("{} {}", it.code, it.message)).collect()
    }

    fn saved() -> State {
        State {
            kit: Some(Fingerprint::of(&kit())),
            ..State::default()
        }
    }

    #[test]
    fn stored_record_is_read_in_full_and_its_fingerprint_still_matches() {
        let fixture = include_str!("../fixtures/state-1.json");
        FORMAT.assert_fixture::<State>(fixture);
        let state: State = FORMAT.decode(KEY.as_ref(), fixture.as_bytes()).unwrap();
        assert_eq!(state.kit, saved().kit);
    }

    #[test]
    fn kit_is_asked_for_until_saved_and_after_each_change() {
        assert!(messages(&State::default(), &kit(), 0)[0].starts_with("KitNotSaved"));
        let after = |change: fn(&mut Kit)| {
            let mut kit = kit();
            change(&mut kit);
            messages(&saved(), &kit, 0).concat()
        };
        assert_eq!(after(|kit| kit.snapshot_passphrases.truncate(1)), "");
        assert!(after(|kit| kit.destination.push('2')).contains("destination"));
        assert!(after(|kit| kit.repository_id.push('2')).contains("replaced"));
        assert!(after(|kit| kit.s3.as_mut().unwrap().variables.clear()).contains("credentials"));
        assert!(after(|kit| kit.passphrase.push('2')).contains("the passphrase"));
        assert!(after(|kit| kit.snapshot_passphrases.insert(0, "new".into())).contains("rotation"));
    }

    #[test]
    fn slow_round_is_reported_with_its_step() {
        let found = |is_open, done, now_ms| {
            let running = Running {
                is_open,
                done,
                total: 2,
                ..Running::default()
            };
            messages_during(Some(&running), &saved(), &kit(), now_ms).concat()
        };
        assert_eq!(found(false, 0, SLOW_MS - 1), "");
        for (is_open, done, code, words) in [
            (false, 0, "RecoveryPointStalled", "to answer"),
            (true, 1, "RecoveryPointRunning", "1 of 2"),
            (true, 2, "RecoveryPointRunning", "the images"),
        ] {
            let message = found(is_open, done, SLOW_MS);
            assert!(message.starts_with(code) && message.contains(words), "{message}");
            assert!(message.contains(&kit().destination), "{message}");
        }
    }

    #[test]
    fn image_that_only_the_point_has_is_named() {
        let mut point = crate::point::tests::point();
        assert_eq!(point.lost_images(), [""; 0]);
        point.images[0].is_lost = true;
        let state = State {
            lost_images: point.lost_images(),
            ..saved()
        };
        let message = messages(&state, &kit(), 0).concat();
        assert!(
            message.starts_with("ImageOnlyInBackup") && message.contains("shop:1 in"),
            "{message}"
        );
    }

    #[test]
    fn point_is_overdue_after_a_quarter_more_and_does_not_count_for_another_repository() {
        let mut state = saved();
        state.enter("/a", "first", 1);
        state.last = Some(Summary {
            time_ms: 10 * HOUR_MS,
            ..Summary::default()
        });
        assert!(messages(&state, &kit(), 40 * HOUR_MS).is_empty());
        assert!(messages(&state, &kit(), 41 * HOUR_MS)[0].starts_with("RecoveryPointOverdue"));
        state.enter("/moved", "first", 2);
        assert!(state.last.is_some() && state.clone().at("/b").last.is_none());
        state.enter("/moved", "second", 3);
        assert!(state.last.is_none() && state.kit.is_some());
    }
}
