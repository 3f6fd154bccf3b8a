//! The state of backups for `engenho status` and the metrics, from the local replica.
//!
//! An alarm follows from a stored deadline and this member's clock, so it is also raised if the leader has stopped.

use engenho_admin::volumes::{BackupVerification, VolumeBackup};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_client::Kind;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt;

use super::GROUP;
use super::ledger::{self, Ledger};
use super::objects::{REPOSITORIES, Repository};
use crate::service::duty::Peer;
use crate::{api, notice};

const OVERDUE: &str = "BackupOverdue";
const DAMAGED: &str = "BackupDamaged";
const CHECK_FAILED: &str = "BackupCheckFailed";
/// The kinds of [`Report::alarms`].
pub const ALARM_KINDS: [&str; 3] = [OVERDUE, DAMAGED, CHECK_FAILED];
/// Number of claims that get an alarm of their own, for each kind.
const NAMED_MAX: usize = 20;
const NOT_RESTORABLE: &str = "its last backup is damaged";

/// The cluster's knowledge of its scheduled backups.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Report {
    /// Each scheduled claim, with the name of its PersistentVolume.
    pub claims: Vec<(String, Ledger)>,
    now_ms: u64,
    /// The alarms of repositories.
    repositories: Vec<(&'static str, String)>,
}

/// Returns the objects under a prefix that contain `marker`, and decodes no others.
fn marked<T: Kind>(server: &Loopback, prefix: &str, marker: &str) -> Vec<T> {
    let storage = server.storage();
    let stored = storage.list(prefix).map(|read| read.kvs).unwrap_or_default();
    let opened = stored.iter().filter_map(|kv| storage.open(kv).ok());
    let marked = opened.filter(|stored| str::from_utf8(&stored.bytes).is_ok_and(|text| text.contains(marker)));
    marked.filter_map(|stored| T::from_json(&stored.bytes).ok()).collect()
}

impl Report {
    /// Reads the replica of `server`.
    pub fn read(server: &Loopback) -> Self {
        let volumes = marked::<PersistentVolume>(server, storage_key::PERSISTENT_VOLUMES, ledger::ANNOTATION);
        let nodes = marked::<Node>(server, storage_key::NODES, notice::ANNOTATION);
        let stored = server.list(&storage_key::resource(GROUP, REPOSITORIES));
        let stored = stored.into_iter().flatten().flatten();
        let repositories = Vec::from_iter(stored.filter_map(|it| Repository::parse(REPOSITORIES, it).ok()));
        let peers = Vec::from_iter(nodes.iter().map(Peer::of));
        Self::of(&volumes, &peers, &repositories, server.now_unix_ms())
    }

    pub(super) fn of(volumes: &[PersistentVolume], peers: &[Peer], repositories: &[Repository], now_ms: u64) -> Self {
        let mut report = Self {
            now_ms,
            ..Self::default()
        };
        for volume in volumes {
            let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
            let ledger = Ledger::of(volume).filter(|_| phase != Some("Released"));
            report.claims.extend(ledger.map(|ledger| (volume.name_any(), ledger)));
        }
        report.claims.order_by(|(_, a), (_, b)| a.claim.cmp(&b.claim));
        for peer in peers {
            let (name, notice) = (&peer.name, &peer.notice);
            if let Some(damage) = &notice.damage {
                let message = format!(
                    "volume backups of {name}: {}: run `engenho volume check`",
                    api::shorten(damage)
                );
                report.repositories.push((DAMAGED, message));
            }
            if let Some(error) = notice.check.as_ref().and_then(|check| check.error.as_ref()) {
                let message = format!("{name} failed to check its backup repository: {}", api::shorten(error));
                report.repositories.push((CHECK_FAILED, message));
            }
        }
        for repository in repositories {
            let status = &repository.status.own;
            let damage = status.findings.as_ref().and_then(|findings| findings.damage.as_ref());
            for (kind, text) in [(DAMAGED, damage), (CHECK_FAILED, status.error.as_ref())] {
                let message =
                    text.map(|text| format!("BackupRepository {}: {}", repository.name(), api::shorten(text)));
                report.repositories.extend(message.map(|message| (kind, message)));
            }
        }
        report
    }

    /// Returns whether a claim's backup is overdue.
    pub fn is_overdue(&self, ledger: &Ledger) -> bool {
        self.now_ms > ledger.deadline_ms
    }

    /// Returns the kind and the message of each alarm.
    pub fn alarms(&self) -> Vec<(&'static str, String)> {
        let ledgers = || self.claims.iter().map(|(_, ledger)| ledger);
        let overdue = ledgers().filter(|ledger| self.is_overdue(ledger));
        let overdue = overdue.map(|ledger| format!("{}: {}", ledger.describe_delay(), cause(ledger)));
        let damaged = ledgers().filter(|ledger| ledger.is_damaged);
        let damaged = damaged.map(|ledger| format!("claim {}: {NOT_RESTORABLE}: back it up again", ledger.claim));
        let mut alarms = self.repositories.clone();
        for (kind, messages) in [(OVERDUE, Vec::from_iter(overdue)), (DAMAGED, Vec::from_iter(damaged))] {
            let more = messages.len().saturating_sub(NAMED_MAX);
            alarms.extend(messages.into_iter().take(NAMED_MAX).map(|message| (kind, message)));
            alarms
                .extend((more > 0).then(|| (kind, format!("so it is for {more} more claims in the table of backups"))));
        }
        alarms
    }

    /// Corrects the members' records, of which `records` has one for each claim, and adds the missing ones.
    pub fn amend(&self, records: &mut Vec<VolumeBackup>) {
        self.amend_if(records, |_| true);
    }

    /// Like [`Self::amend`], but only for the claims of BackupSchedules, whose failures no member records.
    pub fn amend_from_objects(&self, records: &mut Vec<VolumeBackup>) {
        self.amend_if(records, |ledger| !ledger.schedule.is_empty());
    }

    fn amend_if(&self, records: &mut Vec<VolumeBackup>, is_wanted: fn(&Ledger) -> bool) {
        let known = records.len();
        for (volume, ledger) in self.claims.iter().filter(|(_, ledger)| is_wanted(ledger)) {
            let found = records[..known].binary_search_by(|record| record.claim.cmp(&ledger.claim));
            let index = found.unwrap_or_else(|_| {
                records.push(VolumeBackup::default());
                records.len() - 1
            });
            let record = &mut records[index];
            if record.volume != *volume {
                *record = VolumeBackup {
                    claim: ledger.claim.clone(),
                    volume: volume.clone(),
                    node: ledger.node.clone(),
                    since_ms: ledger.since_ms,
                    ..VolumeBackup::default()
                };
            }
            if let Some(last) = &ledger.last
                && record.last.as_ref().is_none_or(|own| own.time_ms < last.time_ms)
            {
                record.attempt_ms = record.attempt_ms.max(last.time_ms);
                record.last = Some(last.clone());
            }
            (record.interval_seconds, record.excluded) = (ledger.interval_seconds, false);
            if self.is_overdue(ledger) {
                record
                    .error
                    .get_or_insert_with(|| format!("overdue: {}", cause(ledger)));
            } else if ledger.is_damaged {
                record.error.get_or_insert_with(|| NOT_RESTORABLE.to_owned());
            } else if !ledger.cause.is_empty() {
                record.error.get_or_insert_with(|| ledger.cause.clone());
            }
        }
        records.order_by(|a, b| a.claim.cmp(&b.claim));
    }

    /// Returns the last verification of each scheduled claim.
    pub fn verifications(&self) -> impl Iterator<Item = &BackupVerification> {
        self.claims.iter().filter_map(|(_, ledger)| ledger.verified.as_ref())
    }
}

fn cause(ledger: &Ledger) -> &str {
    match ledger.cause.as_str() {
        "" => "check the leader and the volume's node",
        cause => cause,
    }
}
