//! A node's storage for one volume: creation, deletion and reporting, as the record directs.

mod image;
mod session;

use crate::metadata::Metadata;
use crate::{
    Disk, DiskError, Phase, Record, ReplicaReport, ReplicaState, Report, SnapshotReport, SnapshotState, Tuning, wire,
};
use image::Image;
use session::Session;

/// The state machine of every node that a record mentions, with or without an image. Its calls block on the disk.
#[derive(Clone, Hash)]
pub struct Replica<D> {
    disk: D,
    node: String,
    boot_id: String,
    nonce: u64,
    region_bytes: u64,
    record: Record,
    image: Option<Image>,
    session: Option<Session>,
    /// The newest connection that had a session. Requests may still be queued on older ones.
    connection: u64,
    snapshots: Vec<SnapshotReport>,
    problem: Option<String>,
    damaged: bool,
}

impl<D: Disk> Replica<D> {
    /// Creates the state machine. `boot_id` changes whenever unflushed writes may be lost, and `nonce` is random.
    pub fn new(disk: D, node: &str, boot_id: &str, nonce: u64, tuning: Tuning) -> Self {
        Self {
            disk,
            node: node.to_owned(),
            boot_id: boot_id.to_owned(),
            nonce,
            region_bytes: tuning.region_bytes,
            record: Record::default(),
            image: None,
            session: None,
            connection: 0,
            snapshots: Vec::new(),
            problem: None,
            damaged: false,
        }
    }

    /// Carries out a record that the node has stored durably. An older one than before is ignored.
    ///
    /// Call it again when a snapshot finishes or a sync fails, and every few seconds while the report has a problem.
    pub fn apply(&mut self, record: &Record) {
        if record.supersedes(&self.record) {
            self.record = record.clone();
        }
        if self
            .session
            .as_ref()
            .is_some_and(|session| self.authorize(&session.from, &session.open).is_err())
        {
            self.session = None;
        }
        let loaded = self.load();
        self.damaged = matches!(loaded, Err(DiskError::Damaged(_)));
        let result = self.prune_snapshots().and_then(|()| self.place(loaded));
        let is_seeding = self.record.state_of(&self.node) == Some(ReplicaState::Seeding);
        self.damaged |= is_seeding && self.image.is_none() && matches!(result, Err(DiskError::Damaged(_)));
        let result = result.and_then(|()| self.review_fallback());
        self.problem = result.err().map(|error| error.to_string());
    }

    /// Returns the node's report, without the parts that come from the primary and the driver.
    pub fn report(&self) -> Report {
        let complete = self.own_image().filter(|image| image.metadata.complete);
        Report {
            revision: self.record.revision,
            incarnation: self.record.incarnation.clone(),
            replica: self.own_image().map(|image| ReplicaReport {
                progress: (self.record.phase == Phase::Recovering).then_some((image.metadata.round, image.applied)),
                complete: image.metadata.complete || image.has_fallback,
                ..image.metadata.report()
            }),
            confirmed: complete.and_then(|image| match self.record.state_of(&self.node) {
                Some(ReplicaState::InSync) => image.written_in.map(|epoch| (epoch, 0)),
                Some(ReplicaState::Syncing) => None,
                _ => Some(image.metadata.confirmed),
            }),
            damaged: self.damaged && self.problem.is_some(),
            snapshots: self.snapshots.clone(),
            problem: self.problem.clone(),
            ..Report::default()
        }
    }

    /// Returns true if the image has been in no session since its host booted, and another in-sync copy could show that
    /// it was rolled back.
    pub fn awaits_comparison(&self) -> bool {
        let is_rebooted = |image: &Image| image.metadata.boot_id != self.boot_id;
        self.record.guarded && self.record.in_sync().count() > 1 && self.own_image().is_some_and(is_rebooted)
    }

    /// Returns true if the image is crash consistent, in sync according to the node's record, and not in doubt.
    pub fn is_current(&self) -> bool {
        let placement = self
            .record
            .replicas
            .get(&self.node)
            .filter(|placement| placement.state == ReplicaState::InSync);
        self.record.phase == Phase::Active
            && !self.awaits_comparison()
            && placement.zip(self.own_image()).is_some_and(|(placement, image)| {
                image.metadata.complete
                    && image.metadata.instance == placement.instance
                    && image.metadata.active >= self.record.served
            })
    }

    /// Returns the disk.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// Returns the disk, for work that leaves the image's content unchanged.
    pub fn disk_mut(&mut self) -> &mut D {
        &mut self.disk
    }

    /// Ends the state machine, and returns its disk.
    pub fn into_disk(self) -> D {
        self.disk
    }

    fn own_image(&self) -> Option<&Image> {
        self.image
            .as_ref()
            .filter(|image| image.metadata.origin == self.record.origin)
    }

    fn load(&mut self) -> Result<(), DiskError> {
        if self.disk.has_failed() {
            self.session = None;
            self.image = None;
            Image::reopen(&mut self.disk)?;
        }
        // The operator may have deleted the image of an earlier volume meanwhile.
        if self.own_image().is_none() {
            self.image = Image::load(&mut self.disk, &self.boot_id)?;
        }
        Ok(())
    }

    fn review_fallback(&mut self) -> Result<(), DiskError> {
        let origin = self.record.origin;
        let own = self.image.as_mut().filter(|image| image.metadata.origin == origin);
        own.map_or(Ok(()), |image| image.review_fallback(&mut self.disk))
    }

    fn prune_snapshots(&mut self) -> Result<(), DiskError> {
        self.snapshots = self.disk.snapshots()?;
        for (id, snapshot) in &self.record.snapshots {
            if snapshot.state == SnapshotState::Deleting && self.snapshots.iter().any(|held| held.id == *id) {
                self.disk.delete_snapshot(id)?;
                self.snapshots.retain(|held| held.id != *id);
            }
        }
        Ok(())
    }

    fn place(&mut self, loaded: Result<(), DiskError>) -> Result<(), DiskError> {
        let state = self
            .record
            .state_of(&self.node)
            .filter(|_| self.record.phase != Phase::Recovering);
        let foreign = self.image.is_some() && self.own_image().is_none();
        match state {
            Some(ReplicaState::Removing) if foreign => Ok(()),
            Some(ReplicaState::Removing) => self.remove(loaded),
            Some(_) if foreign => Err(DiskError::Io(
                "the node keeps the image of an earlier volume with this name; rescue its data, then delete it"
                    .to_owned(),
            )),
            Some(state @ (ReplicaState::Seeding | ReplicaState::Away)) if self.image.is_none() => {
                loaded?;
                self.create(state == ReplicaState::Seeding)
            }
            // A leftover must not hold up the snapshots on this node.
            None if self.damaged && self.record.phase != Phase::Recovering => Ok(()),
            _ => loaded,
        }
    }

    fn create(&mut self, complete: bool) -> Result<(), DiskError> {
        self.nonce = self.nonce.wrapping_add(1);
        let metadata = Metadata {
            origin: self.record.origin,
            instance: crate::record::identity(self.nonce),
            size_bytes: self.record.size_bytes,
            complete,
            boot_id: self.boot_id.clone(),
            ..Metadata::default()
        };
        let seed = self
            .record
            .seed
            .as_ref()
            .filter(|_| complete && !mutated!("ignore-seed"));
        self.disk.create(metadata.size_bytes, seed, &wire::encode(&metadata))?;
        self.load()
    }

    fn remove(&mut self, loaded: Result<(), DiskError>) -> Result<(), DiskError> {
        let used_since = self
            .image
            .as_ref()
            .is_some_and(|image| image.metadata.fence > self.record.epoch);
        let needed = |held: &SnapshotReport| !held.finished && self.record.snapshots.contains_key(&held.id);
        if used_since || self.snapshots.iter().any(needed) {
            return loaded;
        }
        self.session = None;
        self.image = None;
        self.disk.remove()
    }
}
