//! One measurement of a disk: charges its space to claims, pods and namespaces, and decides who may write.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use engenho_mounts::local_path::ClaimDirectory;
use engenho_podspec::is_critical;
use foundation::tree::Usage;

use super::baselines::Baselines;
use super::inodes::Files;
use super::ledger::{self, Directory, Ledger};
use super::plan::{Account, Division, Kind};
use super::survey::{PodWriter, Survey};
use super::watch::Watch;
use crate::disk;
use crate::disk_state::DiskCharges;
use crate::eviction::rank;
use crate::volume_store::VolumeImage;

/// Interval of the readings of the free space during a measurement.
const READING_INTERVAL: Duration = Duration::from_millis(10);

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

    fn directories(self) -> Vec<&'a PathBuf> {
        match self {
            Self::Claim(claim) => vec![&claim.path],
            Self::Pod(pod) => Vec::from_iter(&pod.directories),
        }
    }

    fn is_full(self) -> bool {
        matches!(self, Self::Claim(claim) if claim.is_full)
    }
}

/// The knowledge that one audit of a disk leaves to the next.
#[derive(Default)]
pub(super) struct Books {
    pub ledger: Ledger,
    bytes: Baselines,
    inodes: Baselines,
    /// The sum of the free space and all accounts.
    total_bytes: u64,
}

/// The result of [`audit`].
pub(super) struct Findings<'a> {
    /// Each with a description of its use.
    pub to_stop: Vec<(Writer<'a>, String)>,
    pub to_resume: Vec<&'a ClaimDirectory>,
    pub charges: DiskCharges,
}

/// The measurement of one writer.
struct Charge<'a> {
    writer: Writer<'a>,
    account: Account,
    files: Files,
    /// False while one of its directories awaits a walk.
    is_known: bool,
}

/// Measures the disk of `watch`. `images` are those on it.
pub(super) fn audit<'a>(
    survey: &'a Survey,
    images: &[VolumeImage],
    watch: &mut Watch,
    books: &mut Books,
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
    let mut directories = Vec::from_iter(claims.iter().map(|claim| directory_of(claim, survey, &books.ledger)));
    let of_pods = survey.pods.iter().flat_map(|pod| &pod.directories);
    let of_pods = of_pods.filter(|path| is_here(path)).map(|path| (path, true));
    for (path, may_change) in of_pods.chain(kept.iter().map(|kept| (&kept.path, false))) {
        directories.push(Directory {
            path: path.clone(),
            may_change,
            ..Directory::default()
        });
    }

    // The free space is read first. A writer then cannot make the disk seem smaller than the promises.
    watch.disk.has_copies = !images.is_empty() || !deleted.is_empty();
    let reading = watch.begin_measurement();
    let (free_bytes, inodes) = (watch.free_bytes, watch.inodes);
    let mut read = Instant::now();
    books.ledger.measure(&directories, reading, &mut || {
        if read.elapsed() < READING_INTERVAL {
            return true;
        }
        watch.read();
        read = Instant::now();
        !is_stopped()
    });
    let unnamed = unnamed_bytes(survey, &claims, &root);

    let writers = claims.iter().map(|claim| Writer::Claim(claim));
    let pods = survey.pods.iter();
    let pods = pods.filter(|pod| pod.directories.iter().any(|path| is_here(path)));
    let charge = |writer: Writer<'a>| {
        let unnamed_bytes = unnamed.get(writer.key()).copied().unwrap_or(0);
        books.charge(writer, unnamed_bytes, survey, watch)
    };
    let all = Vec::from_iter(writers.chain(pods.map(Writer::Pod)).map(charge));
    let mut accounts = Vec::from_iter(all.iter().map(|charge| charge.account));
    accounts.extend(images.iter().map(|image| Account {
        kind: Kind::Image,
        request_bytes: image.promised_bytes,
        used_bytes: image.used_bytes.min(image.promised_bytes),
        growth_bytes: 0,
    }));
    accounts.push(books.unmeasured(free_bytes, &accounts, watch.disk.step_bytes()));
    let division = Division::new(watch.disk, free_bytes, &accounts);
    let has_writers = directories.iter().any(|directory| directory.may_change) && !survey.pods.is_empty();
    watch.set_division(has_writers.then_some(division));

    let for_bytes = division.choose(&accounts);
    let for_inodes = inodes.choose(&Vec::from_iter(all.iter().map(|charge| charge.files)));
    let mut findings = Findings {
        to_stop: Vec::new(),
        to_resume: Vec::new(),
        charges: DiskCharges {
            free_bytes,
            reservation_bytes: watch.reservation_bytes(),
            ..DiskCharges::default()
        },
    };
    let (mut used_bytes, mut used_inodes) = (BTreeMap::new(), BTreeMap::new());
    for (index, charge) in all.iter().enumerate() {
        let (writer, account) = (charge.writer, &charge.account);
        let must_stop = for_bytes.contains(&index) || for_inodes.contains(&index);
        if must_stop {
            let mut usage = rank::bytes(account.used_bytes);
            if for_inodes.contains(&index) {
                usage += &format!(" in {} files", charge.files.count);
            }
            let request = rank::bytes(account.request_bytes);
            let usage = format!("{usage}, with a request of {request}");
            findings.to_stop.push((writer, usage));
            watch.request_measurement();
        }
        // A writer goes on until its kill, so a later measurement sets its baseline.
        let has_baseline = charge.is_known && !must_stop;
        used_bytes.insert(writer.key().to_owned(), has_baseline.then_some(account.used_bytes));
        used_inodes.insert(writer.key().to_owned(), has_baseline.then_some(charge.files.count));
        let charges = &mut findings.charges;
        *charges.by_namespace.entry(writer.namespace().to_owned()).or_default() += account.used_bytes;
        let may_resume = charge.is_known && division.may_resume(account) && inodes.may_resume(&charge.files);
        match writer {
            Writer::Claim(claim) if claim.is_full && may_resume => findings.to_resume.push(claim),
            Writer::Claim(claim) if claim.is_full || must_stop => {
                charges.stopped_bytes += division.excess_bytes(account)
            }
            _ => {}
        }
    }
    for kept in kept {
        let charge = findings.charges.by_namespace.entry(kept.namespace.clone());
        *charge.or_default() += books.ledger.usage(&kept.path).bytes;
    }
    // A writer that passed the line during the measurement must keep its growth for the next one.
    let has_room = !division.is_short() && watch.free_bytes >= division.line_bytes();
    books.bytes.record(used_bytes, has_room || !for_bytes.is_empty());
    let has_plenty = inodes.has_plenty() && watch.inodes.has_plenty();
    books.inodes.record(used_inodes, has_plenty || !for_inodes.is_empty());
    findings
}

fn directory_of(claim: &ClaimDirectory, survey: &Survey, ledger: &Ledger) -> Directory {
    let mut open_files = BTreeMap::new();
    for pod in survey.pods.iter().filter(|_| ledger.is_large(&claim.path)) {
        open_files.extend(pod.mounts_of(claim).flat_map(|mount| pod.processes.open_files(mount)));
    }
    Directory {
        path: claim.path.clone(),
        may_change: claim.is_full || survey.pods.iter().any(|pod| pod.writes_to(claim)),
        is_stopped: claim.is_full,
        open_files,
    }
}

impl Books {
    /// Returns an account with the space that the next walks have yet to find. Without it, the writer of a large
    /// directory would make the disk seem smaller than the promises.
    fn unmeasured(&mut self, free_bytes: u64, accounts: &[Account], step_bytes: u64) -> Account {
        let used = accounts.iter().map(|account| account.used_bytes);
        let known_bytes = used.fold(free_bytes, u64::saturating_add);
        if !self.ledger.is_behind(step_bytes) || known_bytes > self.total_bytes {
            self.total_bytes = known_bytes;
        }
        Account {
            kind: Kind::Image,
            request_bytes: 0,
            used_bytes: self.total_bytes - known_bytes,
            growth_bytes: 0,
        }
    }

    fn charge<'a>(&self, writer: Writer<'a>, unnamed_bytes: u64, survey: &Survey, watch: &Watch) -> Charge<'a> {
        let (kind, request_bytes, allowance_bytes, can_stop) = match writer {
            Writer::Claim(claim) => {
                let has_pod = survey.pods.iter().any(|pod| pod.writes_to(claim));
                (Kind::Claim, claim.request_bytes.unwrap_or(u64::MAX), 0, has_pod)
            }
            Writer::Pod(pod) => {
                let can_stop = !is_critical(&pod.view.pod);
                (Kind::Pod, pod.request_bytes(), watch.disk.allowance_bytes(), can_stop)
            }
        };
        let directories = writer.directories();
        let is_known = directories.iter().all(|path| self.ledger.is_current(path));
        let usages = directories.iter().map(|path| self.ledger.usage(path));
        let usage = usages.fold(Usage::default(), ledger::add);
        let used_bytes = usage.bytes + unnamed_bytes;
        let counted = |growth: u64, step: u64| {
            // A write that was in progress at the kill is no reason for another.
            let is_remainder = writer.is_full() && growth < step;
            if can_stop && is_known && !is_remainder {
                growth
            } else {
                0
            }
        };
        Charge {
            writer,
            account: Account {
                kind,
                // Nothing is kept for a request that may be filled already.
                request_bytes: if is_known || writer.is_full() { request_bytes } else { 0 },
                used_bytes,
                growth_bytes: counted(self.bytes.growth(writer.key(), used_bytes), watch.disk.step_bytes()),
            },
            files: Files {
                share_bytes: request_bytes.max(allowance_bytes),
                count: usage.inodes,
                growth: counted(self.inodes.growth(writer.key(), usage.inodes), watch.inodes.step()),
            },
            is_known,
        }
    }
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
