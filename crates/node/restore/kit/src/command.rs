//! The command's side of a restore: its checks, and the data directory that it writes. Everything here blocks.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use engenho_backup::WrongPassphrase;
use engenho_backup::offline::{Restore, require_vacant};
use engenho_member::keys::DataKey;
use engenho_points::{Destination, Kit, Point, summary_of};
use foundation::clock::now_ms;
use foundation::failure::refused;
use foundation::human::rfc3339;

use crate::pending::Pending;
use crate::plan;

/// Number of earlier points in which a refusal looks for one that an outdated kit opens.
const EARLIER_POINTS_MAX: usize = 8;

/// A restore that has passed its checks, and has written nothing into the data directory.
pub struct Plan {
    pending: Pending,
    kit: Kit,
    data_dir: PathBuf,
    replaces_attempt: bool,
    /// The point's snapshot file, which is encrypted.
    state: PathBuf,
    _download: tempfile::TempDir,
}

/// The result of the command.
pub struct Restored {
    /// Names of the members that were lost.
    pub lost_members: Vec<String>,
}

impl Plan {
    /// Fails if the data directory has a member. Call it before a slow step.
    pub fn check_target(data_dir: &Path) -> Result<()> {
        require_vacant(data_dir).map(drop)
    }

    /// Checks the data directory, and that the kit decrypts the point's state.
    pub fn new(destination: &Destination, point: Point, data_dir: &Path) -> Result<Self> {
        let replaces_attempt = require_vacant(data_dir)?;
        let kit = destination.kit().clone();
        let (download, state) = match open_state(destination, &point) {
            Err(error) if error.is::<WrongPassphrase>() => return Err(outdated_kit(destination, &point)),
            opened => opened?,
        };
        let snapshots = destination.repository().list_reporting(drop)?;
        let pending = Pending {
            started_ms: 0,
            summary: snapshots
                .iter()
                .find(|snapshot| snapshot.id == point.id)
                .and_then(|snapshot| summary_of(snapshot, &kit.cluster_id)),
            point,
            repository_id: kit.repository_id.clone(),
            last_write_ms: plan::last_write_ms(&snapshots, &kit.cluster_id),
            is_drill: false,
        };
        Ok(Self {
            pending,
            kit,
            data_dir: data_dir.to_owned(),
            replaces_attempt,
            state,
            _download: download,
        })
    }

    /// Returns the point that it restores.
    pub fn point(&self) -> &Point {
        &self.pending.point
    }

    /// Returns whether the data directory has an earlier restore whose member has never started.
    pub fn replaces_attempt(&self) -> bool {
        self.replaces_attempt
    }

    /// Makes it a drill, whose member never writes to the repository. `kit` opens that from where the member runs.
    #[must_use]
    pub fn drill(mut self, kit: Kit) -> Self {
        self.pending.is_drill = true;
        self.kit = kit;
        self
    }

    /// Writes the data directory. With `data_key`, the cluster's keys never reach it in plaintext.
    pub fn execute(mut self, data_key: Option<DataKey>) -> Result<Restored> {
        self.pending.started_ms = now_ms();
        let files = self.pending.to_files(&self.kit)?;
        let mut restore = Restore::with_pending(&self.state, &self.kit.passphrases(), &self.data_dir, files)?;
        if let Some(data_key) = data_key {
            restore.wrap_keys(data_key);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let restored = runtime.block_on(restore.execute())?;
        Ok(Restored {
            lost_members: restored.fenced,
        })
    }
}

/// Downloads a point's snapshot file, and verifies it with the kit's passphrases.
fn open_state(destination: &Destination, point: &Point) -> Result<(tempfile::TempDir, PathBuf)> {
    let download = tempfile::Builder::new().prefix("engenho-restore-").tempdir();
    let download = download.context("failed to create a temporary directory: set TMPDIR to a writable one")?;
    let state = destination.fetch_state(point, download.path())?;
    let (manifest, ..) = engenho_backup::inspect(&state, &destination.kit().passphrases())?;
    match manifest.cluster_id == point.state.cluster_id && manifest.created_ms == point.time_ms() {
        true => Ok((download, state)),
        false => Err(anyhow!(
            "the recovery point {:.8} has the state of another point: choose an earlier one with --at",
            point.id
        )),
    }
}

/// Returns the refusal of a kit that is older than the key rotation before `point`.
fn outdated_kit(destination: &Destination, point: &Point) -> anyhow::Error {
    let mut earlier = destination.catalog().unwrap_or_default().points;
    earlier.retain(|summary| summary.time_ms < point.time_ms() && !summary.is_damaged);
    let opens = |id: &str| {
        destination
            .point(id)
            .and_then(|point| open_state(destination, &point))
            .is_ok()
    };
    let mut candidates = earlier.iter().rev().take(EARLIER_POINTS_MAX);
    let choice = match candidates.find(|summary| opens(&summary.id)) {
        Some(summary) => format!(
            "; or pass --at {} for the newest point that this kit opens",
            rfc3339(summary.time_ms / 1000 * 1000)
        ),
        None if earlier.len() > EARLIER_POINTS_MAX => {
            "; or pass --at with the time at which the kit was saved".to_owned()
        }
        None => String::new(),
    };
    refused(format!(
        "the kit does not decrypt the recovery point of {}, because the cluster's keys were rotated after it was saved: \
         use a newer kit; or add the output of `engenho keys passphrase --all` on any surviving control member's disk to \
         the kit's snapshotPassphrases{choice}. `engenho volume restore` and restic read all claims with the kit's \
         passphrase",
        rfc3339(point.time_ms() / 1000 * 1000)
    ))
}
