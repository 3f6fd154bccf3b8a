//! The copy-on-write copies of a replica: snapshots and the fallback in its chain, and views.

use std::ops::Range;

use bytes::Bytes;
use engenho_replication::{IO_BYTES_MAX, REGION_BYTES, Regions};

use super::VolumeDisk;
use crate::budget::{Lifetime, admit};
use crate::chain::{Chain, OnFull};
use crate::error::{Error, Result};
use crate::extent::{EXTENT_BYTES, extents_of};
use crate::image::{Content, Image, regions_of};
use crate::layer::Role;
use crate::layout::{REPLICA, SCRATCH};
use crate::replica::Replica;
use crate::view::View;

/// The number of lost snapshots that are remembered.
const LOSSES_MAX: usize = 64;

fn unknown_view() -> Error {
    Error::Abandoned("the copy was cancelled, or the data path restarted".into())
}

impl VolumeDisk {
    /// Allows new snapshots and fallbacks as copy-on-write layers. Releases up to 0.3.0 refuse a replica that had one.
    pub fn allow_layers(&mut self, is_allowed: bool) {
        self.allows_layers = is_allowed;
    }

    /// Returns true if a copy has finished or was given up since the last call of [`Self::work`].
    pub fn has_news(&self) -> bool {
        self.has_news
    }

    /// Returns why the replica has no fallback, if its last resync could not keep one.
    pub fn fallback_problem(&self) -> Option<&str> {
        self.fallback_problem.as_deref()
    }

    /// Returns the ID and the cause of each snapshot that was given up since the disk was opened, the latest first.
    pub fn lost_snapshots(&self) -> &[(String, String)] {
        &self.lost_snapshots
    }

    /// Returns the regions in which reads for a view or an export have failed since the last call.
    pub fn take_damage(&mut self) -> Regions {
        std::mem::take(&mut self.damage)
    }

    /// Returns true while [`Self::review`] should be called about once a second.
    pub fn needs_review(&self) -> bool {
        let is_watched = |chain: &mut Chain| chain.find_fallback().is_some() || !chain.losses.is_empty();
        self.has_spare_marks()
            || self.is_merge_paused
            || !self.jobs.is_empty()
            || self.views.values().any(Result::is_ok)
            || self.chains.lock().all().any(is_watched)
    }

    /// Returns true if a snapshot was given up, and the volume has yet to notice. Another volume can take its space at
    /// any time. It never waits: while the snapshots are in use, it returns false.
    pub fn is_disturbed(&self) -> bool {
        let chains = self.chains.try_lock();
        chains.is_some_and(|mut chains| chains.all().any(|chain| !chain.losses.is_empty()))
    }

    /// Gives up the temporary copies if the disk is nearly full, because they may have borrowed the space of other
    /// volumes. It also resumes background work that has failed, notices snapshots whose space was taken, and lets
    /// spare marks expire.
    pub fn review(&mut self) {
        self.is_merge_paused = false;
        self.note_losses();
        self.review_temporary_copies();
        self.has_changed = false;
        if self.has_spare_marks() {
            // A failure leaves regions marked, which is safe.
            let _ = self.with_replica(Replica::age_spare_marks);
        }
    }

    fn has_spare_marks(&self) -> bool {
        self.replica.as_ref().is_some_and(Replica::has_spare_marks)
    }

    /// Starts a view, unless one with this ID exists: a temporary, writable snapshot that copies only the extents that
    /// change. It lasts no longer than the replica and this value.
    pub fn take_view(&mut self, id: &str) -> Result<()> {
        if self.view_bytes(id).is_ok() {
            return Ok(());
        }
        self.jobs_started += 1;
        let directory = self.directory.join(SCRATCH).join(self.jobs_started.to_string());
        let view = self.with_replica(|replica| View::start(&replica.image, directory))?;
        self.views.insert(id.into(), Ok(view));
        Ok(())
    }

    /// Returns true if a view was taken and not dropped, even if it was given up.
    pub fn has_view(&self, id: &str) -> bool {
        self.views.contains_key(id)
    }

    /// Returns the size of a view, or the reason why it is gone.
    pub fn view_bytes(&self, id: &str) -> Result<u64> {
        Ok(self.view(id)?.image.size_bytes)
    }

    /// Reads from a view, and verifies the checksums.
    pub fn read_view(&mut self, id: &str, offset: u64, length: u64) -> Result<Bytes> {
        let (view, replica) = (self.view(id)?, self.replica.as_ref().ok_or_else(unknown_view)?);
        let range = view.image.range(offset, length)?;
        if length > IO_BYTES_MAX {
            let bounds = "the size of a read";
            return Err(Error::Range { offset, length, bounds });
        }
        let read = view.read(&replica.image, range.clone());
        read.inspect_err(|_| self.damage.extend(regions_of(&range)))
    }

    /// Writes to a view. The replica does not change.
    pub fn write_view(&mut self, id: &str, offset: u64, data: &[u8]) -> Result<()> {
        self.change_view(id, offset, data.len() as u64, Content::Data(data))
    }

    /// Sets a range of a view to zeros. The replica does not change.
    pub fn discard_view(&mut self, id: &str, offset: u64, length: u64) -> Result<()> {
        self.change_view(id, offset, length, Content::Zeros)
    }

    /// Deletes a view, if it exists.
    pub fn drop_view(&mut self, id: &str) {
        self.views.remove(id);
    }

    fn view(&self, id: &str) -> Result<&View> {
        let view = self.views.get(id).ok_or_else(unknown_view)?;
        view.as_ref().map_err(|reason| Error::Abandoned(reason.clone()))
    }

    fn change_view(&mut self, id: &str, offset: u64, length: u64, content: Content) -> Result<()> {
        let range = self.view(id)?.image.range(offset, length)?;
        let step_bytes = match content {
            Content::Zeros => EXTENT_BYTES,
            _ => length.max(EXTENT_BYTES),
        };
        self.grow_view(id, step_bytes, |view, live| view.write(live, range.clone(), content))
    }

    /// Runs an operation on a view, and again for as long as snapshots make room for `step_bytes` more.
    fn grow_view(&mut self, id: &str, step_bytes: u64, grow: impl Fn(&mut View, &Image) -> Result<()>) -> Result<()> {
        loop {
            let grown = match (self.views.get_mut(id), &self.replica) {
                (Some(Ok(view)), Some(replica)) => grow(view, &replica.image),
                _ => Err(unknown_view()),
            };
            if !matches!(grown, Err(Error::Full)) || !self.make_room_for_copy(step_bytes, Lifetime::Temporary) {
                return grown;
            }
        }
    }

    /// Returns true if a change of the replica may have to preserve extents first.
    pub(super) fn has_dependents(&self) -> bool {
        self.views.values().any(Result::is_ok) || self.chains.lock().live.as_ref().is_some_and(|live| !live.is_empty())
    }

    /// Repairs the replica's damaged blocks, and the copies of them, from the data of another replica. Returns the
    /// parts of the range that the data changes beyond that.
    pub(super) fn mend(&mut self, range: &Range<u64>, data: &[u8]) -> Result<Vec<Range<u64>>> {
        let mended = self.with_replica(|replica| replica.image.mend(range, data))?;
        if mended.was_damaged {
            // After a failure, the copy's block stays known to be corrupt.
            for view in self.views.values().flatten() {
                let _ = view.image.mend(range, data);
            }
            for job in &mut self.jobs {
                let _ = job.copy.image.mend(range, data);
                job.unverified
                    .extend(regions_of(range).filter(|region| job.damaged.contains(*region)));
            }
            if let Some(chain) = &self.chains.lock().live {
                let _ = chain.mend(range, data);
            }
        }
        Ok(mended.changed)
    }

    /// Preserves the ranges of the open replica for all copies, or gives those up. It must precede the change.
    pub(super) fn preserve(&mut self, ranges: &[Range<u64>]) -> Result<()> {
        if self.replica.is_none() {
            return Err(Error::NotFound(self.directory.join(REPLICA)));
        }
        let open = self.views.iter().filter(|(_, view)| view.is_ok());
        for id in Vec::from_iter(open.map(|(id, _)| id.clone())) {
            let preserve = |view: &mut View, live: &Image| ranges.iter().try_for_each(|it| view.preserve(live, it));
            if let Err(error) = self.grow_view(&id, EXTENT_BYTES, preserve) {
                self.views.insert(id, Err(error.to_string()));
            }
        }
        let preserved = self.preserve_in_chain(ranges);
        self.note_losses();
        preserved
    }

    /// The chain gives up its own layers only once no other snapshot has to make room for it.
    fn preserve_in_chain(&mut self, ranges: &[Range<u64>]) -> Result<()> {
        let mut on_full = OnFull::Fail;
        loop {
            let mut chains = self.chains.lock();
            let (Some(chain), Some(replica)) = (&mut chains.live, &self.replica) else {
                return Ok(());
            };
            match chain.preserve(&replica.image, ranges, on_full) {
                Err(Error::Full) if on_full == OnFull::Fail => {}
                preserved => return preserved,
            }
            let growth = chain.growth_bytes(&replica.image, ranges);
            let lifetime = chain.lifetime();
            drop(chains);
            if !growth.is_some_and(|bytes| self.make_room_for_copy(bytes, lifetime)) {
                on_full = OnFull::Yield;
            }
        }
    }

    pub(super) fn note_losses(&mut self) {
        let losses = self.chains.lock().take_losses();
        for (role, reason) in losses {
            self.has_news = true;
            match role {
                Role::Snapshot { id, .. } => {
                    self.lost_snapshots.truncate(LOSSES_MAX - 1);
                    self.lost_snapshots.insert(0, (id, reason));
                }
                Role::Incoming => {}
                _ => self.note_no_fallback(&reason),
            }
        }
    }

    pub(super) fn note_no_fallback(&mut self, reason: &str) {
        self.fallback_problem = Some(format!(
            "the replica is unusable until its resync ends, because its earlier state is not kept: {reason}"
        ));
    }

    /// Fixes the replica's content as a durable layer. It takes no longer for a larger volume, apart from 2 MiB of
    /// writes for each TiB.
    pub(super) fn add_layer(&mut self, role: Role) -> Result<()> {
        let lifetime = match role {
            Role::Fallback => Lifetime::Temporary,
            _ => Lifetime::Lasting,
        };
        while let Err(error) = self.with_replica(|replica| admit(&replica.image.data, EXTENT_BYTES, lifetime)) {
            let has_freed = match lifetime {
                Lifetime::Temporary => self.make_room_for_copy(EXTENT_BYTES, lifetime),
                Lifetime::Lasting => self.make_room_for_snapshot(EXTENT_BYTES),
            };
            if !has_freed {
                return Err(error);
            }
        }
        self.with_replica(Replica::prepare_layer)?;
        let Some(replica) = &self.replica else {
            return Err(Error::NotFound(self.directory.join(REPLICA)));
        };
        self.chains.lock().live_or_new()?.add(role, &replica.image)
    }

    pub(super) fn add_fallback(&mut self) -> Result<()> {
        self.fallback_problem = None;
        if !self.allows_layers {
            return Ok(());
        }
        self.add_layer(Role::Fallback)
            .inspect_err(|error| self.note_no_fallback(&error.to_string()))
    }

    pub(super) fn fallback_index(&self) -> Option<usize> {
        self.chains.lock().live.as_ref()?.find_fallback()
    }

    fn with_fallback<T>(&self, operation: impl FnOnce(&mut Chain, usize) -> Result<T>) -> Result<T> {
        let mut chains = self.chains.lock();
        let found = chains
            .live
            .as_mut()
            .and_then(|chain| Some((chain.find_fallback()?, chain)));
        let (index, chain) = found.ok_or_else(|| Error::Abandoned("its earlier state was given up".into()))?;
        operation(chain, index)
    }

    pub(super) fn delete_fallback(&mut self) -> Result<()> {
        self.open_replica()?;
        match &mut self.chains.lock().live {
            // A fallback that was given up may still be in the manifest on disk.
            Some(chain) => match chain.find_fallback() {
                Some(index) => chain.delete(index),
                None => chain.settle(),
            },
            None => Ok(()),
        }
    }

    /// Writes the fallback's content back. After a crash it can start again, because the fallback does not change.
    pub(super) fn revert_to_fallback(&mut self) -> Result<()> {
        let end = self.with_replica(|replica| Ok(replica.image.size_bytes))?;
        let (size_bytes, changed) =
            self.with_fallback(|chain, index| Ok((chain.size_bytes(index), chain.changed_since(index))))?;
        let mut regions: Regions = changed
            .iter()
            .map(|extent| extent * EXTENT_BYTES / REGION_BYTES)
            .collect();
        // The volume may have grown during the resync.
        let allocated = self.with_replica(|replica| replica.image.allocated())?;
        regions.extend(regions_of(&(size_bytes..end)).filter(|region| allocated.contains(*region)));
        self.with_replica(|replica| replica.mark(&regions))?;
        for region in regions.iter() {
            let bytes = region * REGION_BYTES..end.min((region + 1) * REGION_BYTES);
            let extents = extents_of(&bytes, size_bytes).filter(|extent| changed.contains(*extent));
            for blocks in self.with_fallback(|chain, index| chain.read(index, extents))? {
                self.preserve(std::slice::from_ref(&blocks.range))?;
                self.with_replica(|replica| replica.restore(&blocks))?;
            }
            if bytes.end > size_bytes {
                let added = bytes.start.max(size_bytes)..bytes.end;
                self.preserve(std::slice::from_ref(&added))?;
                self.with_replica(|replica| replica.write(added, Content::Zeros))?;
            }
        }
        self.with_replica(Replica::flush)
    }

    pub(super) fn has_merge_work(&self) -> bool {
        !self.is_merge_paused && self.chains.lock().all().any(|chain| chain.has_work())
    }

    pub(super) fn merge(&mut self) {
        if self.is_merge_paused {
            return;
        }
        let worked = self.chains.lock().all().find(|chain| chain.has_work()).map(Chain::work);
        if let Some(Err(error)) = worked {
            let problem = Some(format!("failed to free the space of a deleted snapshot: {error}"));
            self.has_news |= self.merge_problem != problem;
            self.merge_problem = problem;
            self.is_merge_paused = true;
        } else {
            self.has_news |= self.merge_problem.take().is_some();
        }
    }
}
