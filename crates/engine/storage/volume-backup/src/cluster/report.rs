//! The state of backups for `engenho status` and the metrics, from the local replica.
//!
//! An alarm follows from a stored deadline and this member's clock, so it is also raised if the leader has stopped.

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_client::Kind;
use engenho_volume_api::backups::{BackupVerification, VolumeBackup};
use foundation::finding::Finding;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume};
use kube::ResourceExt;

use super::GROUP;
use super::ledger::{self, Ledger};
use super::objects::{REPOSITORIES, RESTORES, Repository, Restore};
use super::summary::{self, Failure, Summary};
use crate::service::duty::Peer;
use crate::{api, notice};

/// Number of claims that get an alarm of their own, for each kind.
const NAMED_MAX: usize = 20;
const CHECK: &str = "run `engenho volume check`";
const NOT_RESTORABLE: &str = "its last backup is damaged";

/// The cluster's knowledge of its scheduled backups.
#[derive(Debug, Default)]
pub struct Report {
    /// Each scheduled claim, with the name of its PersistentVolume.
    pub claims: Vec<(String, Ledger)>,
    now_ms: u64,
    /// The alarms that are not those of one claim.
    general: Vec<Finding>,
    failed: Vec<Failure>,
}

/// A reader of the local replica, which counts what it cannot read.
struct Reader<'a> {
    server: &'a Loopback,
    failures: usize,
}

impl Reader<'_> {
    /// Returns the objects under a prefix that contain `marker`, and decodes no others.
    fn marked<T>(&mut self, prefix: &str, marker: &str, decode: impl Fn(&[u8]) -> Option<T>) -> Vec<T> {
        let storage = self.server.storage();
        let listed = storage.list(prefix);
        self.failures += usize::from(listed.is_err());
        let mut found = Vec::new();
        for kv in listed.map(|read| read.kvs).unwrap_or_default() {
            let object = match storage.open(&kv) {
                Ok(stored) if !contains(&stored.bytes, marker) => continue,
                Ok(stored) => decode(&stored.bytes),
                Err(_) => None,
            };
            self.failures += usize::from(object.is_none());
            found.extend(object);
        }
        found
    }
}

fn contains(object: &[u8], marker: &str) -> bool {
    str::from_utf8(object).is_ok_and(|text| text.contains(marker))
}

fn decode<T: Kind>(object: &[u8]) -> Option<T> {
    T::from_json(object).ok()
}

fn read_summary(server: &Loopback) -> Option<Summary> {
    let stored = server.storage().get(storage_key::KUBE_SYSTEM).ok()??;
    if !contains(&stored.bytes, summary::ANNOTATION) {
        return None;
    }
    Summary::of(&decode::<Namespace>(&stored.bytes)?)
}

impl Report {
    /// Returns whether the leader has found any schedule or object of volume backups. It reads one object.
    pub fn is_in_use(server: &Loopback) -> bool {
        read_summary(server).is_some()
    }

    /// Reads the replica of `server`.
    pub fn read(server: &Loopback) -> Self {
        let mut reader = Reader { server, failures: 0 };
        let volumes = reader.marked(
            storage_key::PERSISTENT_VOLUMES,
            ledger::ANNOTATION,
            decode::<PersistentVolume>,
        );
        let nodes = reader.marked(storage_key::NODES, notice::ANNOTATION, decode::<Node>);
        let repositories = reader.marked(&storage_key::resource(GROUP, REPOSITORIES), "", |object| {
            Repository::parse(REPOSITORIES, serde_json::from_slice(object).ok()?).ok()
        });
        let peers = Vec::from_iter(nodes.iter().map(Peer::of));
        let summary = read_summary(server);
        let is_blind = summary.is_some() && reader.failures > 0;
        let summary = summary.unwrap_or_default();
        let mut report = Self::of(&volumes, &peers, &repositories, summary, server.now_unix_ms());
        let restores = reader.marked(&storage_key::resource(GROUP, RESTORES), "", |object| {
            Restore::parse(RESTORES, serde_json::from_slice(object).ok()?).ok()
        });
        report
            .general
            .extend(restores.iter().filter_map(super::restoring::finding).take(NAMED_MAX));
        if is_blind {
            let message = "this member cannot read all records of volume backups, so it may miss overdue ones";
            report
                .general
                .push(overdue(message, "check `kubectl get pv,nodes,backuprepositories`"));
        }
        report
    }

    pub(super) fn of(
        volumes: &[PersistentVolume],
        peers: &[Peer],
        repositories: &[Repository],
        summary: Summary,
        now_ms: u64,
    ) -> Self {
        let mut report = Self {
            now_ms,
            failed: summary.failed,
            ..Self::default()
        };
        for volume in volumes {
            report
                .claims
                .extend(Ledger::current(volume).map(|ledger| (volume.name_any(), ledger)));
        }
        for lost in summary.lost {
            // The claim may have got a volume since the leader looked.
            if report.claims.iter().all(|(_, known)| known.claim != lost.ledger.claim) {
                report.claims.push((lost.volume, lost.ledger));
            }
        }
        if summary.more_lost > 0 {
            let count = summary.more_lost;
            let message = format!("{count} more scheduled claims have lost their volumes");
            report
                .general
                .push(overdue(message, "see `kubectl get pvc -A`").about_cluster());
        }
        report.claims.order_by(|(_, a), (_, b)| a.claim.cmp(&b.claim));
        for peer in peers {
            let name = &peer.name;
            let notice = &peer.notice;
            if let Some(damage) = &notice.damage {
                let message = format!("volume backups of {name}: {}", api::shorten(damage));
                report.general.push(damaged(message, CHECK).about_member(name));
            }
            if let Some(error) = notice.check.as_ref().and_then(|check| check.error.as_ref()) {
                let message = format!("{name} failed to check its backup repository: {}", api::shorten(error));
                report.general.push(check_failed(message, CHECK).about_member(name));
            }
        }
        for repository in repositories {
            let status = &repository.status.own;
            let damage = status.findings.as_ref().and_then(|findings| findings.damage.as_ref());
            // A bucket that forbids deletions is not tried again early, and may be meant to.
            let unpruned = status.describe_prune_error().filter(|_| status.prune_at.is_some());
            let failure = status
                .error
                .clone()
                .or_else(|| status.describe_unavailability())
                .or(unpruned);
            let name = repository.name();
            let message = |text: &String| format!("BackupRepository {name}: {}", api::shorten(text));
            let remedy = format!("see `kubectl describe backuprepository {name}`");
            let found = [
                damage.map(|text| damaged(message(text), &remedy)),
                failure.map(|text| check_failed(message(&text), &remedy)),
            ];
            let found = found.into_iter().flatten();
            report
                .general
                .extend(found.map(|finding| finding.about("backuprepository", name)));
        }
        report
    }

    /// Returns whether a claim's backup is overdue.
    pub fn is_overdue(&self, ledger: &Ledger) -> bool {
        self.now_ms > ledger.deadline_ms
    }

    /// Returns the alarms about backups.
    pub fn findings(&self) -> Vec<Finding> {
        let ledgers = || self.claims.iter().map(|(_, ledger)| ledger);
        let late = ledgers().filter(|ledger| self.is_overdue(ledger));
        let late = late.map(|ledger| overdue(ledger.describe_delay(), cause(ledger)).about("claim", &ledger.claim));
        let lost = ledgers().filter(|ledger| ledger.is_damaged).map(|ledger| {
            let message = format!("claim {}: {NOT_RESTORABLE}", ledger.claim);
            damaged(message, "back it up again").about("claim", &ledger.claim)
        });
        let mut findings = self.general.clone();
        for mut named in [Vec::from_iter(late), Vec::from_iter(lost)] {
            let more = named.len().saturating_sub(NAMED_MAX);
            named.truncate(NAMED_MAX + 1);
            if let Some(rest) = named.get_mut(NAMED_MAX) {
                rest.message = format!("so it is for {more} more claims");
                rest.remedy = "see the table of backups".to_owned();
                *rest = rest.clone().about_cluster();
            }
            findings.append(&mut named);
        }
        findings
    }

    /// Corrects the members' records, of which `records` has one for each claim, and adds the missing ones.
    pub fn amend(&self, records: &mut Vec<VolumeBackup>) {
        self.amend_if(records, |_| true);
    }

    /// Like [`Self::amend`], but only with what the API objects add, whose failures no member records.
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
        for failure in &self.failed {
            Self::add_failure(records, failure);
        }
        records.order_by(|a, b| a.claim.cmp(&b.claim));
    }

    /// Marks a claim as failed, unless its record has a later backup.
    fn add_failure(records: &mut Vec<VolumeBackup>, failure: &Failure) {
        records.retain(|record| record.claim != failure.claim || record.volume == failure.volume);
        let found = records.iter().position(|record| record.claim == failure.claim);
        let index = found.unwrap_or_else(|| {
            records.push(VolumeBackup {
                claim: failure.claim.clone(),
                volume: failure.volume.clone(),
                node: failure.node.clone(),
                since_ms: failure.time_ms,
                ..VolumeBackup::default()
            });
            records.len() - 1
        });
        let record = &mut records[index];
        if record.last.as_ref().is_none_or(|last| last.time_ms <= failure.time_ms) {
            record.attempt_ms = record.attempt_ms.max(failure.time_ms);
            record.error.get_or_insert_with(|| failure.error.clone());
        }
    }

    /// Returns the last verification of each scheduled claim.
    pub fn verifications(&self) -> impl Iterator<Item = &BackupVerification> {
        self.claims.iter().filter_map(|(_, ledger)| ledger.verified.as_ref())
    }
}

fn overdue(message: impl Into<String>, remedy: &str) -> Finding {
    Finding::alarm("BackupOverdue", message, remedy)
}

fn damaged(message: String, remedy: &str) -> Finding {
    Finding::alarm("BackupDamaged", message, remedy)
}

fn check_failed(message: String, remedy: &str) -> Finding {
    Finding::alarm("BackupCheckFailed", message, remedy)
}

fn cause(ledger: &Ledger) -> &str {
    match ledger.cause.as_str() {
        "" => "check the leader and the volume's node",
        cause => cause,
    }
}
