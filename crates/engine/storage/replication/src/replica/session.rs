//! Fencing, and the execution of a primary's requests.

use super::Replica;
use crate::metadata::Metadata;
use crate::regions::touched;
use crate::wire::{Command, Open, Opened, Refusal, Reply};
use crate::{Disk, Io, ReplicaState, Request, Response, SnapshotState, VOLUME_BYTES_MAX};

/// The one writer that the replica obeys.
#[derive(Clone, Hash)]
pub(super) struct Session {
    pub from: String,
    pub open: Open,
}

impl Session {
    fn make_active(&self, metadata: &mut Metadata, round: u64) {
        metadata.round = round;
        metadata.complete = true;
        metadata.active = self.open.epoch;
        metadata.write_set = self.open.write_set.clone();
    }
}

impl<D: Disk> Replica<D> {
    /// Executes a request of the authenticated node `from`.
    ///
    /// Number the connections in the order of their acceptance. Keep each one's requests and responses in order, except
    /// for those that [may overtake](Request::may_overtake).
    pub fn handle(&mut self, from: &str, connection: u64, request: Request) -> Response {
        let owner = connection == self.connection && self.session.as_ref().is_some_and(|session| session.from == from);
        let result = match request.command {
            Command::Open(open) => self.open(from, connection, open),
            command if owner || mutated!("obey-old-session") => {
                let harmless = matches!(
                    command,
                    Command::Io(Io::Read { .. })
                        | Command::Digest { .. }
                        | Command::Fetch { .. }
                        | Command::Snapshot { .. }
                );
                let result = self.execute(request.id, command);
                // The requests behind a failed change assume that it happened.
                if result.is_err() && !harmless {
                    self.session = None;
                }
                result
            }
            _ => Err(Refusal::Closed),
        };
        Response { id: request.id, result }
    }

    /// Marks the regions of queued writes with a single sync, and announces them to the disk. Calling it is optional.
    pub fn prepare<'a>(&mut self, connection: u64, queued: impl IntoIterator<Item = &'a Request>) {
        let owner = connection == self.connection && self.session.is_some();
        let Some(image) = self.image.as_mut().filter(|_| owner) else {
            return;
        };
        let size_bytes = image.metadata.size_bytes;
        let ranges = queued.into_iter().filter_map(|request| match &request.command {
            Command::Io(io) if io.fits(size_bytes) => io.changes(),
            _ => None,
        });
        let changes: Vec<_> = ranges.collect();
        let regions = changes
            .iter()
            .flat_map(|(offset, length)| touched(*offset, *length, self.region_bytes));
        // After a failure, each write tries again and reports the error.
        let _ = image.mark(&mut self.disk, regions);
        self.disk.prepare(&changes);
    }

    /// Checks a session against the node's record, which may be older or newer than the primary's.
    pub(super) fn authorize(&self, from: &str, open: &Open) -> Result<(), Refusal> {
        let record = &self.record;
        if mutated!("no-fence") {
            return Ok(());
        }
        if !record.is_primary(from) || open.incarnation != record.incarnation || open.epoch < record.floor {
            return Err(if record.epoch > open.epoch {
                Refusal::Superseded
            } else {
                Refusal::Closed
            });
        }
        match record.state_of(&self.node) {
            Some(state) if state.is_written() => Ok(()),
            Some(ReplicaState::Away) if open.epoch > record.epoch => Ok(()),
            _ => Err(Refusal::Closed),
        }
    }

    fn open(&mut self, from: &str, connection: u64, open: Open) -> Result<Reply, Refusal> {
        self.authorize(from, &open)?;
        let named = open.write_set.get(&self.node);
        let image = self
            .image
            .as_mut()
            .filter(|image| named == Some(&image.metadata.instance));
        let image = image.ok_or(Refusal::Missing)?;
        if (open.epoch, connection) < (image.metadata.fence, self.connection) && !mutated!("no-fence") {
            return Err(Refusal::Closed);
        }
        if open.size_bytes > VOLUME_BYTES_MAX {
            return Err(Refusal::Invalid);
        }
        self.session = None;
        // As the whole write set, it is the chosen copy, and no source is left that could finish its resync.
        if open.write_set.len() == 1 && !image.metadata.complete && self.disk.has_fallback() {
            image.revert(&mut self.disk)?;
        }
        if open.size_bytes > image.metadata.size_bytes {
            self.disk.grow(open.size_bytes)?;
        }
        image.update(&mut self.disk, |metadata| {
            if metadata.holds != Some(open.token) || metadata.fence < open.floor {
                metadata.holds = None;
            }
            metadata.fence = open.epoch;
            metadata.size_bytes = metadata.size_bytes.max(open.size_bytes);
        })?;
        let departures = image.metadata.departures_for(&open.write_set);
        self.connection = connection;
        self.session = Some(Session {
            from: from.to_owned(),
            open,
        });
        let is_rebooted = self.record.guarded && image.metadata.boot_id != self.boot_id;
        let reply = if is_rebooted { Reply::Rebooted } else { Reply::Opened };
        Ok(reply(Box::new(Opened {
            intact: image.metadata.holds.is_some(),
            complete: image.metadata.complete,
            stamp: image.metadata.stamp(),
            confirmed: image.metadata.confirmed,
            applied: image.applied,
            joined: image.metadata.joined,
            marked: image.marked.clone(),
            missed: image.metadata.missed.clone(),
            missed_since: image.metadata.missed_since,
            departures,
        })))
    }

    fn execute(&mut self, request: u64, command: Command) -> Result<Reply, Refusal> {
        let (Some(image), Some(session)) = (&mut self.image, &self.session) else {
            return Err(Refusal::Closed);
        };
        let (disk, size_bytes, region_bytes) = (&mut self.disk, session.open.size_bytes, self.region_bytes);
        let extent = |region: u64| match region.checked_mul(region_bytes) {
            Some(offset) if offset < size_bytes => Ok((offset, region_bytes.min(size_bytes - offset))),
            _ => Err(Refusal::Invalid),
        };
        match command {
            Command::Io(io) if io.fits(size_bytes) => {
                if let Some((offset, length)) = io.changes() {
                    image.mark(disk, touched(offset, length, region_bytes))?;
                    image.written_in = Some(session.open.epoch);
                }
                match io {
                    Io::Read { offset, length } => return Ok(Reply::Data(disk.read(offset, length)?)),
                    Io::Write { offset, data } => disk.write(offset, &data)?,
                    Io::Discard { offset, length } => disk.discard(offset, length)?,
                    Io::Flush if mutated!("skip-flush") => {}
                    Io::Flush => image.flush(disk)?,
                }
                image.applied = request;
            }
            Command::Io(_) | Command::Open(_) => return Err(Refusal::Invalid),
            Command::Ping => {}
            Command::Activate {
                complete,
                round,
                departures,
            } => {
                image.flush(disk)?;
                if image.metadata.complete && !complete {
                    image.keep_fallback(disk)?;
                }
                image.update(disk, |metadata| {
                    metadata.holds = Some(session.open.token);
                    metadata.departures = departures;
                    metadata.boot_id.clone_from(&self.boot_id);
                    if complete {
                        session.make_active(metadata, round);
                    } else {
                        metadata.complete = false;
                    }
                })?;
                image.applied = request;
            }
            Command::Stamp { round } => {
                image.flush(disk)?;
                if image.metadata.complete {
                    image.update(disk, |metadata| metadata.round = round)?;
                }
            }
            Command::Checkpoint { keep, degraded } => image.checkpoint(disk, &keep, degraded)?,
            Command::Survey => return Ok(Reply::Regions(disk.allocated()?)),
            Command::Digest { region } => {
                let (offset, length) = extent(region)?;
                let hash = blake3::hash(&disk.read_verified(offset, length)?).into();
                let doubtful = disk.is_doubtful(region) && !mutated!("ignore-doubt");
                return Ok(Reply::Digest { hash, doubtful });
            }
            Command::Fetch { region } => {
                let (offset, length) = extent(region)?;
                return Ok(Reply::Data(disk.read_verified(offset, length)?));
            }
            Command::Replace { region, data } => {
                let (offset, length) = extent(region)?;
                if data.len() as u64 != length {
                    return Err(Refusal::Invalid);
                }
                image.mark(disk, [region].into_iter())?;
                disk.replace(offset, &data)?;
                // A copy that is partly reconciled must not look newer than its source.
                if !image.metadata.complete {
                    image.applied = request;
                }
            }
            Command::Join {
                since,
                missed,
                missed_since,
                round,
            } => {
                if mutated!("drop-fallback-early") {
                    disk.drop_fallback()?;
                }
                if !mutated!("join-unflushed") {
                    image.flush(disk)?;
                }
                image.update(disk, |metadata| {
                    session.make_active(metadata, round);
                    metadata.joined = since;
                    metadata.missed.merge(&missed);
                    metadata.missed_since = missed_since;
                })?;
                // The next record repeats it after a failure.
                let _ = image.review_fallback(disk);
            }
            Command::Snapshot { id, since, cut } => {
                if !is_file_name(&id) {
                    return Err(Refusal::Invalid);
                }
                let known = self.record.snapshots.get(&id);
                let wanted = self.record.revision < since
                    || self.record.awaits_snapshot(&id)
                    || known.is_some_and(|known| known.state == SnapshotState::Ready && known.cut == cut);
                if wanted && !disk.snapshots()?.iter().any(|held| held.id == id) {
                    disk.take_snapshot(&id, cut)?;
                    self.snapshots = disk.snapshots()?;
                }
            }
        }
        Ok(Reply::Done)
    }
}

fn is_file_name(id: &str) -> bool {
    let plain = id
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    plain && (1..=253).contains(&id.len()) && !id.starts_with('.')
}
