//! The leader's work at the start and the end of a round: the cluster's state, the images, the point and retention.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_backup::Manifest;
use engenho_store::Store;
use engenho_volume_backup::cluster::rounds::{ClaimOutcome, Points, Round};
use engenho_volume_backup::{Epoch, Writer};
use foundation::{Wait, file};
use futures_util::future::BoxFuture;
use revoada::calls::Deferred;
use tokio::task::spawn_blocking;

use crate::child::{self, Task};
use crate::images::{Wanted, carried_forward};
use crate::point::STATE_FILE;
use crate::retention::Policy;
use crate::state::{Fingerprint, State, abridged};
use crate::writer::{KnownImages, StoredImage};
use crate::{ClaimPart, Content, ImagePart, Kit, Point, RecoveryPoints, Stored, Summary};

/// The directory in the data directory that has the temporary files of a round.
pub(crate) const SCRATCH_DIR: &str = "recovery-point";
/// Time for the service to start after the controllers.
const START_DEADLINE: Duration = Duration::from_secs(60);

/// The results of the start of a round.
pub(crate) struct Begun {
    kit: Kit,
    writer: Writer,
    state: Manifest,
    /// The hash of the passphrase of the state.
    passphrase_hash: u32,
    images: KnownImages,
}

/// Returns the time of the restore that pauses an epoch's backups into the repository with an ID.
type PausedSince = fn(&Store, &Epoch, &str) -> Option<u64>;

struct Rounds(Deferred<RecoveryPoints>, PausedSince);

async fn started(points: Deferred<RecoveryPoints>) -> Result<Arc<RecoveryPoints>> {
    let wait = Wait::new("the start of this member", START_DEADLINE);
    wait.until_true(|| points.get().is_some()).await?;
    points.get().cloned().context("this member is starting")
}

impl Points for Rounds {
    fn paused_since_ms(&self) -> BoxFuture<'static, Option<u64>> {
        let points = started(Arc::clone(&self.0));
        let paused_since = self.1;
        // The round reports these errors, and still cannot write to a repository that another epoch holds.
        Box::pin(async move {
            let points = points.await.ok()?;
            let repository_id = points.access().await.ok()?.repository_id;
            let client = points.store().ok()?;
            paused_since(&client.store, &points.setup.host.epoch(), &repository_id)
        })
    }

    fn begin(&self, _: Round) -> BoxFuture<'static, Result<String>> {
        let points = started(Arc::clone(&self.0));
        Box::pin(async move { points.await?.begin().await })
    }

    fn finish(&self, round: Round, claims: Vec<ClaimOutcome>, may_prune: bool) -> BoxFuture<'static, Result<String>> {
        let points = started(Arc::clone(&self.0));
        Box::pin(async move { points.await?.finish(round, claims, may_prune).await })
    }
}

/// A claim that the round has missed gets its last earlier backup, if it has one.
fn claim_part(outcome: ClaimOutcome) -> ClaimPart {
    let stored = outcome.backup.map(|backup| Stored {
        id: backup.id,
        time_ms: backup.time_ms,
        bytes: backup.bytes,
        shortfall: None,
    });
    let content = match (outcome.lack, stored) {
        (Some(lack), _) if !lack.reason.is_fault() => Content::Excluded(lack.message),
        (Some(lack), Some(earlier)) => {
            let time = foundation::human::rfc3339(earlier.time_ms);
            Content::Stored(Stored {
                shortfall: Some(format!("{}, so its backup is that of {time}", lack.message)),
                ..earlier
            })
        }
        (Some(lack), None) => Content::Missing(lack.message),
        (None, Some(stored)) => Content::Stored(stored),
        (None, None) => Content::Missing("its node has reported no backup".to_owned()),
    };
    ClaimPart {
        claim: outcome.claim,
        uid: outcome.claim_uid,
        content,
    }
}

/// Returns an image's ID with a hash of its tags, which is all that is known of one on a member that is down.
fn tagged_id(id: &str, references: &BTreeSet<String>) -> String {
    let tags = Vec::from_iter(references.iter().map(String::as_str).filter(|it| !it.contains('@')));
    format!("{id}/{}", &blake3::hash(tags.join(" ").as_bytes()).to_hex()[..16])
}

/// Removes a directory with its content, if it exists.
async fn remove(dir: PathBuf) -> Result<()> {
    let removed = spawn_blocking(move || match fs::remove_dir_all(&dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("failed to remove {}", dir.display())),
    });
    removed.await?
}

impl RecoveryPoints {
    /// Returns the scheduler's handle of a service that may start after it.
    pub fn for_rounds(points: &Deferred<Self>, paused_since: PausedSince) -> Arc<dyn Points> {
        Arc::new(Rounds(Arc::clone(points), paused_since))
    }

    fn scratch(&self) -> PathBuf {
        self.setup.data_dir.join(SCRATCH_DIR)
    }

    async fn begin(&self) -> Result<String> {
        self.begun.lock().take();
        let mut kit = self.access().await?;
        let writer = self.writer().await?;
        let opened = child::run(&kit, Task::Begin(writer.clone()), self.setup.config.timeout);
        let (repository_id, images): (String, _) = opened.await?;
        kit.repository_id.clone_from(&repository_id);
        // The saved state must know the repository, so that a restored cluster expects it.
        self.enter(&kit).await?;
        remove(self.scratch()).await?;
        let dir = self.scratch().join("point");
        let path = dir.join(STATE_FILE);
        let created = spawn_blocking(move || DirBuilder::new().recursive(true).mode(0o700).create(dir));
        created
            .await?
            .context("failed to create a directory in the data directory")?;
        let state = self.setup.snapshots.save_for_point(path).await?;
        let passphrase_hash = Fingerprint::of(&self.kit_with_passphrases().await?).snapshot_passphrase;
        *self.begun.lock() = Some(Begun {
            kit,
            writer,
            state,
            passphrase_hash,
            images,
        });
        Ok(repository_id)
    }

    async fn finish(&self, round: Round, claims: Vec<ClaimOutcome>, may_prune: bool) -> Result<String> {
        let begun = self
            .begun
            .lock()
            .take()
            .context("this member has not begun the round")?;
        let written = Box::pin(self.write(&begun, round, claims)).await;
        if let Err(error) = remove(self.scratch()).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to remove the temporary files of a recovery point"
            );
        }
        let (summary, point) = written?;
        tracing::info!(id = summary.id, lacking = summary.lacking, "stored a recovery point");
        let store = self.store()?;
        let record = |state: &mut State| {
            state.set_last(&summary, &point);
            state.lost_images = abridged(&point.lost_images());
        };
        State::update(&store, record).await?;

        let policy = Policy {
            keep: self.schedule()?.keep,
            may_prune,
            saved_passphrase_hash: State::load(&store.store)?.0.kit.map(|kit| kit.snapshot_passphrase),
        };
        let task = Task::Expire(begun.writer, policy);
        // The round's own time limit must not turn a stored point into a failure.
        let expired = child::run(&begun.kit, task, self.setup.config.timeout / 2).await;
        let warnings: Vec<String> = expired.unwrap_or_else(|error| vec![format!("{error:#}")]);
        if let Err(error) = State::update(&store, |state| state.warnings = abridged(&warnings)).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to record the retention of recovery points"
            );
        }
        Ok(summary.id)
    }

    async fn write(&self, begun: &Begun, round: Round, claims: Vec<ClaimOutcome>) -> Result<(Summary, Point)> {
        let census = self.collector.census().await;
        let mut images = Vec::new();
        for mut image in census.wanted {
            let content = match self.store_image(begun, &mut image).await {
                Ok(stored) => Content::Stored(Stored {
                    shortfall: image.shortfall,
                    ..stored
                }),
                Err(error) => Content::Missing(format!("{error:#}")),
            };
            images.push(ImagePart {
                id: image.held.id.to_string(),
                references: image.held.references,
                platform: image.held.platform,
                content,
                is_lost: false,
            });
        }
        for image in census.unreachable {
            let wanted = tagged_id(&image.id, &image.references);
            let earlier = begun.images.intact.iter().rfind(|stored| stored.image == wanted);
            images.push(ImagePart {
                content: match earlier {
                    Some(earlier) => Content::Stored(earlier.stored.clone()),
                    None => Content::Missing("only members that are down have it".to_owned()),
                },
                id: image.id,
                references: image.references,
                platform: image.platform,
                is_lost: false,
            });
        }
        let lost = carried_forward(&begun.images.previous, &images, &census.removed, census.is_complete);
        images.extend(lost);
        let point = Point {
            id: String::new(),
            scheduled: !round.is_requested,
            state: begun.state.clone(),
            finished_ms: 0,
            claims: claims.into_iter().map(claim_part).collect(),
            images,
            members_without_inventory: census.unknown,
        };
        let task = Task::Write {
            writer: begun.writer.clone(),
            dir: self.scratch().join("point"),
            point: Box::new(point),
            passphrase_hash: begun.passphrase_hash,
        };
        child::run(&begun.kit, task, self.setup.config.timeout).await
    }

    /// Stores an image, unless the repository has it.
    async fn store_image(&self, begun: &Begun, image: &mut Wanted) -> Result<Stored> {
        Box::pin(self.collector.add_signatures(image)).await?;
        let key = image.key();
        if let Some(known) = begun.images.intact.iter().rfind(|stored| stored.key == key) {
            return Ok(known.stored.clone());
        }
        // It is also removed if the leader's term ends meanwhile.
        let dir = file::may_hang(|| tempfile::tempdir_in(self.scratch()))?;
        Box::pin(self.collector.export(image, dir.path())).await?;
        let task = Task::StoreImage {
            writer: begun.writer.clone(),
            dir: dir.path().to_owned(),
            key,
            image: tagged_id(&image.held.id.to_string(), &image.held.references),
        };
        let stored: StoredImage = child::run(&begun.kit, task, self.setup.config.timeout).await?;
        Ok(stored.stored)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missed_claim_gets_its_earlier_backup_unless_it_opted_out() {
        let content = |reason: &str| {
            let outcome = json!({
                "claim": "shop/data", "claimUid": "u", "volume": "", "node": "",
                "backup": {"id": "earlier", "timeMs": 0, "bytes": 1, "durationMs": 1},
                "lack": {"reason": reason, "message": "why"},
            });
            claim_part(serde_json::from_value(outcome).unwrap()).content
        };
        assert_eq!(content("OptedOut"), Content::Excluded("why".to_owned()));
        let missed = content("NodeDown");
        let shortfall = missed.stored().unwrap().shortfall.as_ref().unwrap();
        assert!(
            shortfall.starts_with("why, so its backup is that of 1970"),
            "{shortfall}"
        );
    }
}
