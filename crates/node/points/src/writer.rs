//! Changes to the repository: new images and points, and their deletion. Everything here blocks.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_restic::{BackupRequest, Error, Location, Repository, Snapshot, Unreadable};
use engenho_volume_backup::{Writer, transfer};
use foundation::clock::now_ms;
use foundation::file;
use serde::{Deserialize, Serialize};

use crate::calls::ForgetPoint;
use crate::catalog::{self, Catalog, summary_of, tag};
use crate::destination::{Access, read_point};
use crate::point::{Content, FORMAT, ImagePart, POINT_FILE, Point, STATE_FILE, Stored};
use crate::retention::{self, Policy};
use crate::{Kit, Summary};

/// The tag of an image's snapshot, whose value identifies the content.
pub(crate) const IMAGE_TAG: &str = "engenho-image";
/// Time that a write waits for a prune.
const LOCK_WAIT: Duration = Duration::from_secs(120);

/// The response to a destination without a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Absence {
    /// It is an error.
    Fails,
    /// It is none.
    Passes,
    /// A repository is created.
    Creates,
}

impl Absence {
    /// A repository that was used before is never created again, because its disk may just not be mounted.
    pub(crate) fn of(kit: &Kit) -> Self {
        match kit.repository_id.is_empty() {
            true => Self::Creates,
            false => Self::Fails,
        }
    }
}

/// The snapshot of an image.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoredImage {
    /// The value of [`IMAGE_TAG`].
    pub key: String,
    /// The image ID, with a hash of its tags.
    pub image: String,
    pub stored: Stored,
}

impl StoredImage {
    pub(crate) fn of(snapshot: &Snapshot, cluster: &str) -> Option<Self> {
        tag(snapshot, "cluster").filter(|found| *found == cluster)?;
        Some(Self {
            key: tag(snapshot, IMAGE_TAG)?.to_owned(),
            image: tag(snapshot, "image")?.to_owned(),
            stored: Stored {
                id: snapshot.id.clone(),
                time_ms: u64::try_from(snapshot.time.as_millisecond()).unwrap_or(0),
                bytes: snapshot.size_bytes,
                shortfall: None,
            },
        })
    }
}

/// All snapshots of a repository, and one cluster's points among them.
pub(crate) struct Listing {
    pub snapshots: Vec<Snapshot>,
    pub unreadable: Vec<Unreadable>,
    pub catalog: Catalog,
}

impl Listing {
    pub(crate) fn read(repository: &Repository, cluster: &str) -> Result<Self> {
        let (snapshots, unreadable) = repository.list_with_unreadable()?;
        Ok(Self {
            catalog: Catalog::of(&snapshots, &unreadable, cluster),
            snapshots,
            unreadable,
        })
    }
}

/// Opens the repository of a kit. It must have the kit's repository ID, if there is one.
pub(crate) fn open(kit: &Kit, access: &Access, absence: Absence) -> Result<Option<Repository>> {
    let location = access.location()?;
    let opening = access.location()?;
    let passphrase = kit.passphrase.clone();
    let opened = Repository::open_with_deadlines(&location, move || {
        // It resolves the path, and so hangs with a dead share.
        if let Location::Directory(path) = &opening {
            engenho_volume_backup::require_mounted(path)?;
        }
        anyhow::Ok(match absence {
            Absence::Creates => Repository::open_or_create(opening, &passphrase)?,
            Absence::Fails | Absence::Passes => Repository::open(opening, &passphrase)?,
        })
    });
    let (place, expected) = (&kit.destination, &kit.repository_id);
    let advice = "check that every control member mounts its disk, or replace a lost repository with \
                  `engenho backup now --new-repository`";
    let repository = match opened.as_ref().err().and_then(|error| error.downcast_ref()) {
        Some(Error::NoRepository { .. }) if absence == Absence::Passes => return Ok(None),
        Some(Error::NoRepository { .. }) => bail!("there is no backup repository at {place}: {advice}"),
        Some(Error::WrongPassphrase { .. }) => bail!(
            "{place} has a repository with another passphrase: set volume-backup-passphrase-file to that one, or use an \
             empty destination"
        ),
        _ => opened?,
    };
    ensure!(
        expected.is_empty() || repository.id() == expected,
        "{place} has the backup repository {:.8}, not {expected:.8}: {advice}",
        repository.id()
    );
    Ok(Some(repository.with_lock_wait(LOCK_WAIT)))
}

/// The images from which a new point starts.
#[derive(Serialize, Deserialize)]
pub(crate) struct KnownImages {
    /// The stored images that it can name, oldest first.
    pub intact: Vec<StoredImage>,
    /// Those of the newest point that can be read. One whose data is damaged is missing.
    pub previous: Vec<ImagePart>,
}

impl KnownImages {
    pub(crate) fn read(repository: &Repository, cluster: &str) -> Result<Self> {
        let listing = Listing::read(repository, cluster)?;
        let mut intact = Vec::from_iter(listing.snapshots.iter().filter_map(|one| StoredImage::of(one, cluster)));
        if !intact.is_empty() {
            let damaged = repository.damaged_among(&Vec::from_iter(intact.iter().map(|one| one.stored.id.clone())))?;
            intact.retain(|image| !damaged.contains(&image.stored.id));
        }
        let mut previous = previous_images(repository, &listing.catalog)?;
        let is_gone = |stored: &Stored| intact.iter().all(|image| image.stored.id != stored.id);
        for part in previous
            .iter_mut()
            .filter(|part| part.content.stored().is_some_and(is_gone))
        {
            part.content = Content::Missing("its backup is damaged or missing".to_owned());
            part.is_lost = false;
        }
        Ok(Self { intact, previous })
    }
}

fn previous_images(repository: &Repository, catalog: &Catalog) -> Result<Vec<ImagePart>> {
    for summary in catalog.points.iter().rev().filter(|point| !point.is_damaged) {
        match read_point(repository, &summary.id) {
            Ok(point) => return Ok(point.images),
            Err(error) if matches!(error.downcast_ref(), Some(Error::Storage(_))) => return Err(error),
            // A damaged point must not prevent the next.
            Err(_) => {}
        }
    }
    Ok(Vec::new())
}

fn back_up(repository: &Repository, writer: &Writer, dir: &Path, name: &str, tags: Vec<String>) -> Result<Snapshot> {
    let request = BackupRequest {
        host: writer.node.clone(),
        path: format!("/engenho/{name}"),
        tags,
        ..BackupRequest::default()
    };
    let snapshot = repository.backup(dir, &request)?.snapshot;
    repository.label(&snapshot.id)?;
    Ok(snapshot)
}

/// Stores the OCI layout in `dir`.
pub(crate) fn store_image(
    repository: &Repository,
    writer: &Writer,
    dir: &Path,
    key: &str,
    image: &str,
) -> Result<StoredImage> {
    let tags = vec![
        format!("{IMAGE_TAG}={key}"),
        format!("cluster={}", writer.cluster),
        format!("image={image}"),
    ];
    let snapshot = back_up(repository, writer, dir, "image", tags)?;
    StoredImage::of(&snapshot, &writer.cluster).context("the image's snapshot has lost its tags")
}

/// Stores a point with the cluster's state in `dir`. Returns its summary, and the point as it is stored.
pub(crate) fn write_point(
    repository: &Repository,
    writer: &Writer,
    dir: &Path,
    mut point: Point,
    passphrase_hash: u32,
) -> Result<(Summary, Point)> {
    let listing = Listing::read(repository, &writer.cluster)?;
    let present = BTreeMap::from_iter(listing.snapshots.iter().map(|one| (one.id.as_str(), one)));
    let claims = point
        .claims
        .iter_mut()
        .map(|part| (&mut part.content, Some(part.uid.as_str())));
    for (content, uid) in claims.chain(point.images.iter_mut().map(|part| (&mut part.content, None))) {
        // A node reports the ID of a backup, and must not give a claim the data of another.
        let is_own = |snapshot: &&Snapshot| tag(snapshot, "claim-uid") == uid;
        let is_present = |stored: &Stored| present.get(stored.id.as_str()).is_some_and(is_own);
        if let Some(stored) = content.stored().filter(|stored| !is_present(stored)) {
            let gone = format!("its backup {:.8} is not in the repository", stored.id);
            let reasons = Vec::from_iter(stored.shortfall.clone().into_iter().chain([gone]));
            *content = Content::Missing(reasons.join(", but "));
        }
    }
    point.finished_ms = now_ms();
    file::replace_volatile(&dir.join(POINT_FILE), FORMAT.encode(&point)?, file::PRIVATE)?;
    let last = listing.catalog.points.last();
    let version = last.map_or(0, |last| last.version.saturating_add(1));
    let state_bytes = dir.join(STATE_FILE).metadata()?.len();
    let mut tags = catalog::tags(&point, version.max(point.time_ms()), state_bytes);
    tags.push(retention::passphrase_tag(passphrase_hash));
    let snapshot = back_up(repository, writer, dir, "point", tags)?;
    let summary = summary_of(&snapshot, &writer.cluster).context("the point's snapshot has lost its tags")?;
    Ok((summary, point))
}

/// Applies the retention policy to points, images and claims. Returns warnings.
pub(crate) fn expire(repository: &Repository, cluster: &str, policy: &Policy) -> Result<Vec<String>> {
    let mut listing = Listing::read(repository, cluster)?;
    let expired = retention::expired_points(&listing, policy);
    if !expired.is_empty() {
        if let Some(best) = retention::best(&listing.catalog) {
            let verified = repository.verify(&best.id);
            verified.with_context(|| format!("failed to read the recovery point {:.8} back", best.id))?;
        }
        repository.forget(&expired)?;
        listing.snapshots.retain(|snapshot| !expired.contains(&snapshot.id));
    }
    repository.forget(&retention::unused_images(&listing, cluster))?;
    let mut warnings = engenho_volume_backup::retention::expire_claims(repository, cluster, policy.keep)?;
    // A prune would delete the data from which a repair restores it.
    match listing.catalog.points.iter().find(|point| point.is_damaged) {
        Some(point) => warnings.push(format!(
            "the snapshot file of the recovery point {:.8} is damaged or missing: run \
             `engenho volume check --read-data --repair`, or `engenho backup forget {0:.8}`",
            point.id
        )),
        None if policy.may_prune => drop(transfer::prune(repository)?),
        None => {}
    }
    Ok(warnings)
}

/// Deletes a point. Returns its summary, and that of the newest that remains.
pub(crate) fn forget(
    repository: &Repository,
    cluster: &str,
    request: &ForgetPoint,
) -> Result<(Summary, Option<Summary>)> {
    let mut catalog = Listing::read(repository, cluster)?.catalog;
    let doomed = catalog.find(&request.id)?.clone();
    catalog.points.retain(|point| point.id != doomed.id);
    if !request.allow_last && !doomed.is_damaged {
        let heir = retention::best(&catalog).filter(|best| best.lacking == 0 || doomed.lacking > 0);
        let Some(heir) = heir else {
            bail!(
                "refusing to delete {:.8}, the last {}recovery point: run `engenho backup now` first, or pass --allow-last",
                doomed.id,
                if doomed.lacking == 0 { "complete " } else { "" }
            );
        };
        let verified = repository.verify(&heir.id);
        verified.with_context(|| format!("refusing to delete it, because the point {:.8} is unreadable", heir.id))?;
    }
    repository.forget(std::slice::from_ref(&doomed.id))?;
    Ok((doomed, catalog.points.pop()))
}

#[cfg(test)]
mod tests {
    use engenho_volume_backup::Epoch;

    use super::*;
    use crate::Destination;
    use crate::point::tests::point;

    #[test]
    fn point_names_no_backup_of_another_claim() {
        let [home, state] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::fs::write(state.path().join(STATE_FILE), "state").unwrap();
        let repository = Repository::open_or_create(Location::Directory(home.path().join("r")), "secret").unwrap();
        let writer = Writer {
            cluster: point().state.cluster_id.to_string(),
            ..Writer::default()
        };
        for (uid, claims) in [(point().claims[1].uid.as_str(), 1), ("other", 0)] {
            let tags = vec![format!("claim-uid={uid}")];
            let id = back_up(&repository, &writer, state.path(), "data", tags).unwrap().id;
            let mut point = point();
            let stored = point.claims[1].content.stored().unwrap().clone();
            point.claims[1].content = Content::Stored(Stored { id, ..stored });
            let (summary, _) = write_point(&repository, &writer, state.path(), point, 0).unwrap();
            assert_eq!(summary.claims, claims);
        }
    }

    #[test]
    fn point_names_only_present_parts_and_reads_back_through_its_kit() {
        let home = tempfile::tempdir().unwrap();
        let dir = |name: &str| {
            let dir = home.path().join(name);
            std::fs::create_dir(&dir).unwrap();
            dir
        };
        let mut point = point();
        let mut kit = Kit {
            cluster_id: point.state.cluster_id.to_string(),
            destination: home.path().join("repository").display().to_string(),
            passphrase: "secret".to_owned(),
            ..Kit::default()
        };
        let access = Access::new(&kit).unwrap();
        assert!(open(&kit, &access, Absence::Passes).unwrap().is_none());
        let repository = open(&kit, &access, Absence::of(&kit)).unwrap().unwrap();
        let writer = Writer {
            cluster: kit.cluster_id.clone(),
            epoch: Epoch::default(),
            ..Writer::default()
        };
        let (layout, state) = (dir("layout"), dir("state"));
        std::fs::write(layout.join("index.json"), "image").unwrap();
        std::fs::write(state.join(STATE_FILE), "state").unwrap();
        let [used, _unused] = ["a", "b"].map(|key| store_image(&repository, &writer, &layout, key, "id").unwrap());
        point.images[0].content = Content::Stored(used.stored);

        let (summary, written) = write_point(&repository, &writer, &state, point, 0).unwrap();
        assert_eq!(
            written.lacks()[0],
            "claim shop/data: its backup e9436a51 is not in the repository"
        );
        assert_eq!((summary.claims, summary.images, summary.lacking), (0, 1, 3));
        assert_eq!(
            expire(
                &repository,
                &kit.cluster_id,
                &Policy {
                    may_prune: true,
                    ..Policy::default()
                }
            )
            .unwrap(),
            [""; 0]
        );
        let known = KnownImages::read(&repository, &kit.cluster_id).unwrap();
        assert_eq!(Vec::from_iter(known.intact.iter().map(|image| &image.key)), ["a"]);
        assert_eq!(known.previous[0].content.stored(), Some(&known.intact[0].stored));

        kit.repository_id = "other".to_owned();
        assert!(open(&kit, &access, Absence::of(&kit)).is_err() && Destination::open(kit.clone()).is_err());
        repository.id().clone_into(&mut kit.repository_id);
        let destination = Destination::open(kit).unwrap();
        let point = destination.point_at(None).unwrap();
        let fetched = destination.fetch_state(&point, &dir("fetched")).unwrap();
        assert_eq!(std::fs::read(fetched).unwrap(), b"state");
        let fetched = destination.fetch_image(&point.images[0], &dir("image")).unwrap();
        assert_eq!(std::fs::read(fetched.join("index.json")).unwrap(), b"image");

        for allow_last in [false, true] {
            let id = point.id[..8].to_owned();
            let forgotten = forget(&repository, &writer.cluster, &ForgetPoint { id, allow_last });
            assert_eq!(forgotten.is_ok(), allow_last);
        }
    }
}
