//! One measurement of a disk: charges its space to claims, pods and namespaces, and decides who may write.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use engenho_mounts::local_path::ClaimDirectory;
use engenho_podspec::is_critical;

use super::ledger::{Directory, Ledger};
use super::plan::{Account, Division, Kind};
use super::survey::{PodWriter, Survey};
use super::watch::Watch;
use crate::disk;
use crate::disk_state::DiskCharges;
use crate::eviction::shared_disk::VolumeImage;

/// The owner of an [`Account`] that the guard can stop.
#[derive(Clone, Copy)]
pub(super) enum Writer<'a> {
    Claim(&'a ClaimDirectory),
    Pod(&'a PodWriter),
}

impl<'a> Writer<'a> {
    fn key(self) -> &'a str {
        match self {
            Self::Claim(claim) => &claim.volume,
            Self::Pod(pod) => pod.view.uid(),
        }
    }

    fn namespace(self) -> &'a str {
        match self {
            Self::Claim(claim) => &claim.namespace,
            Self::Pod(pod) => pod.namespace(),
        }
    }
}

/// The result of [`audit`].
pub(super) struct Findings<'a> {
    pub to_stop: Vec<(Writer<'a>, Account)>,
    pub to_resume: Vec<&'a ClaimDirectory>,
    pub charges: DiskCharges,
}

/// Measures the disk of `watch`. `images` are those on it.
pub(super) fn audit<'a>(
    survey: &'a Survey,
    images: &[VolumeImage],
    watch: &mut Watch,
    ledger: &mut Ledger,
    is_stopped: &dyn Fn() -> bool,
) -> Findings<'a> {
    let root = watch.directory.clone();
    let is_here = |path: &Path| disk::is_shared(&root, path);
    let (deleted, claims): (Vec<_>, Vec<_>) = survey
        .claims
        .iter()
        .filter(|claim| is_here(&claim.path))
        .partition(|claim| claim.is_deleted);
    let kept = Vec::from_iter(survey.kept_empty_dirs.iter().filter(|kept| is_here(&kept.path)));
    let mut directories = Vec::new();
    let mut add = |path: &Path, may_change| {
        let path = path.to_owned();
        directories.push(Directory { path, may_change });
    };
    for claim in &claims {
        add(
            &claim.path,
            claim.is_full || survey.pods.iter().any(|pod| pod.writes_to(claim)),
        );
    }
    for path in survey.pods.iter().flat_map(|pod| &pod.directories) {
        if is_here(path) {
            add(path, true);
        }
    }
    for kept in &kept {
        add(&kept.path, false);
    }

    // The free space is read first. A writer then cannot make the disk seem smaller than the promises.
    watch.disk.has_copies = !images.is_empty() || !deleted.is_empty();
    watch.begin_measurement();
    let free_bytes = watch.free_bytes;
    ledger.measure(&directories, watch, is_stopped);
    let unnamed = unnamed_bytes(survey, &claims, &root);

    let writers = claims.iter().map(|claim| Writer::Claim(claim));
    let pods = survey.pods.iter();
    let pods = pods.filter(|pod| pod.directories.iter().any(|path| is_here(path)));
    let writers = Vec::from_iter(writers.chain(pods.map(Writer::Pod)));
    let step_bytes = watch.disk.step_bytes();
    let account = |writer: &Writer<'_>| {
        let (kind, request_bytes, named_bytes, can_stop) = match writer {
            Writer::Claim(claim) => {
                let has_pod = survey.pods.iter().any(|pod| pod.writes_to(claim));
                let request_bytes = claim.request_bytes.unwrap_or(u64::MAX);
                (Kind::Claim, request_bytes, ledger.bytes(&claim.path), has_pod)
            }
            Writer::Pod(pod) => {
                let bytes: u64 = pod.directories.iter().map(|path| ledger.bytes(path)).sum();
                (Kind::Pod, pod.request_bytes(), bytes, !is_critical(&pod.view.pod))
            }
        };
        let used_bytes = named_bytes + unnamed.get(writer.key()).copied().unwrap_or(0);
        let growth_bytes = ledger.growth_bytes(writer.key(), used_bytes);
        // A write that was in progress at the kill is no reason for another.
        let is_remainder = matches!(writer, Writer::Claim(claim) if claim.is_full) && growth_bytes < step_bytes;
        Account {
            kind,
            request_bytes,
            used_bytes,
            growth_bytes: if can_stop && !is_remainder { growth_bytes } else { 0 },
        }
    };
    let mut accounts = Vec::from_iter(writers.iter().map(account));
    accounts.extend(images.iter().map(|image| Account {
        kind: Kind::Image,
        request_bytes: image.promised_bytes,
        used_bytes: image.used_bytes.min(image.promised_bytes),
        growth_bytes: 0,
    }));
    let division = Division::new(watch.disk, free_bytes, &accounts);
    let has_writers = directories.iter().any(|directory| directory.may_change) && !survey.pods.is_empty();
    watch.set_division(has_writers.then_some(division));

    let stopped = division.choose(&accounts);
    if !stopped.is_empty() {
        watch.request_measurement();
    }
    let mut findings = Findings {
        to_stop: Vec::from_iter(stopped.iter().map(|index| (writers[*index], accounts[*index]))),
        to_resume: Vec::new(),
        charges: DiskCharges {
            free_bytes,
            reservation_bytes: watch.reservation_bytes(),
            ..DiskCharges::default()
        },
    };
    let mut used = BTreeMap::new();
    for (index, (writer, account)) in writers.iter().zip(&accounts).enumerate() {
        // A writer goes on until its kill, so the next measurement sets its baseline.
        let baseline_bytes = if stopped.contains(&index) {
            u64::MAX
        } else {
            account.used_bytes
        };
        used.insert(writer.key().to_owned(), baseline_bytes);
        let charges = &mut findings.charges;
        *charges.by_namespace.entry(writer.namespace().to_owned()).or_default() += account.used_bytes;
        match *writer {
            Writer::Claim(claim) if claim.is_full && division.may_resume(account) => findings.to_resume.push(claim),
            Writer::Claim(claim) if claim.is_full || stopped.contains(&index) => {
                charges.stopped_bytes += division.excess_bytes(account);
            }
            _ => {}
        }
    }
    for kept in kept {
        let charge = findings.charges.by_namespace.entry(kept.namespace.clone());
        *charge.or_default() += ledger.bytes(&kept.path);
    }
    // A writer that passed the line during the measurement must keep its growth for the next one.
    let has_room = !division.is_short() && watch.free_bytes >= division.line_bytes();
    ledger.record(used, has_room || !stopped.is_empty());
    findings
}

/// Returns the space of the deleted files that pods hold open, by the key of the writer.
fn unnamed_bytes<'a>(survey: &'a Survey, claims: &[&'a ClaimDirectory], root: &Path) -> BTreeMap<&'a str, u64> {
    let mut bytes = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for pod in &survey.pods {
        for file in pod.processes.deleted_files(root) {
            let has_file = |claim: &&ClaimDirectory| pod.mounts_of(claim).any(|mount| file.path.starts_with(mount));
            let writer = claims
                .iter()
                .copied()
                .find(has_file)
                .map_or(Writer::Pod(pod), Writer::Claim);
            // Several pods can have a claim's file open.
            if seen.insert((writer.key(), file.inode)) {
                *bytes.entry(writer.key()).or_default() += file.bytes;
            }
        }
    }
    bytes
}
