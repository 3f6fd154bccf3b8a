//! The copy of a snapshot that this replica lacks, from another holder.
//!
//! It starts as the oldest layer of the replica's chain, with no extents, so it has the content of the next layer. Each
//! extent in which the snapshot differs from that is then stored in it. Until it is complete, the manifest lists it as
//! deleted, so a crash leaves nothing of it.

use engenho_replication::{Disk as _, REGION_BYTES, RegionCopy, Regions, Survey};

use super::VolumeDisk;
use crate::chain::Chain;
use crate::data_file::Access;
use crate::error::{Error, Result};
use crate::extent::{Blocks, bytes_of, extents_of};
use crate::image::{BLOCK_BYTES, Image, SUM_BYTES, check_size, checksums, regions_of};
use crate::layer::Role;
use crate::layout::REPLICA;
use crate::replica::Replica;
use crate::space::Headroom;

/// Multiple of the host's reserve that the copy leaves free. Snapshots are given up at twice the reserve.
const FREE_RESERVES: u64 = 3;

fn require_room(image: &Image) -> Result<()> {
    let has_room = |now: Headroom| Ok(now.available_bytes >= now.space().reserve_bytes * FREE_RESERVES + REGION_BYTES);
    image.data.require_room(has_room).map(drop)
}

/// A snapshot that is being copied.
#[derive(Debug)]
pub struct IncomingSnapshot {
    id: String,
    cut: u64,
    size_bytes: u64,
    /// The size of the next layer. The copy must have every extent beyond it, because nothing preserves those.
    shared_bytes: u64,
    /// The ID and the cut of the snapshot whose content it started with, if it has the same size.
    base: Option<(String, u64)>,
    /// At least the regions that were not all zeros at the start.
    allocated: Regions,
}

impl IncomingSnapshot {
    /// Returns the snapshot relative to which a holder may describe this one.
    pub fn base(&self) -> Option<(String, u64)> {
        self.base.clone()
    }

    /// Returns the regions that need [`VolumeDisk::receive`]. Those that the survey lacks are all zeros.
    pub fn regions(&self, survey: &Survey) -> Regions {
        let all = regions_of(&(0..self.size_bytes));
        let mut regions = survey.regions.clone();
        if !survey.is_relative {
            regions.merge(&self.allocated);
            regions.extend(regions_of(&(self.shared_bytes..self.size_bytes)));
        }
        regions.iter().take_while(|region| all.contains(region)).collect()
    }

    /// Returns the extents of a region, with checksums that show the blocks which the holder could not verify.
    fn extents(&self, region: u64, copy: Option<&RegionCopy>) -> Result<Vec<(u64, Blocks)>> {
        let start = region.saturating_mul(REGION_BYTES).min(self.size_bytes);
        let bytes = start..self.size_bytes.min(start + REGION_BYTES);
        if let Some(copy) = copy.filter(|copy| copy.data.len() as u64 != bytes.end - start) {
            return Err(Error::Size(copy.data.len() as u64));
        }
        let blocks = |extent: u64| {
            let range = bytes_of(extent, self.size_bytes);
            let within = (range.start - start) as usize..(range.end - start) as usize;
            let data = copy.map_or_else(|| vec![0; within.len()], |copy| copy.data[within.clone()].to_vec());
            let mut sums = checksums(&data);
            for (block, sum) in (within.start as u64 / BLOCK_BYTES..).zip(sums.chunks_mut(SUM_BYTES as usize)) {
                if copy.is_some_and(|copy| copy.damaged.contains(block)) {
                    sum.iter_mut().for_each(|byte| *byte = !*byte);
                }
            }
            (extent, Blocks { range, data, sums })
        };
        Ok(extents_of(&bytes, self.size_bytes).map(blocks).collect())
    }

    fn store(&self, chain: &mut Chain, region: u64, copy: Option<&RegionCopy>) -> Result<()> {
        let mut differing = Vec::new();
        for (extent, blocks) in self.extents(region, copy)? {
            let mut is_same = false;
            if blocks.range.end <= self.shared_bytes || planted!("incoming-shares-tail") {
                chain.visit(0, [extent].into_iter(), Access::Read, |image, range| {
                    is_same = image
                        .salvage(range)
                        .is_ok_and(|it| it.data == blocks.data && it.sums == blocks.sums);
                    Ok(())
                })?;
            }
            if !is_same {
                differing.push((extent, blocks));
            }
        }
        if differing.is_empty() {
            return Ok(());
        }
        require_room(&chain.base)?;
        chain.store_incoming(&differing)
    }
}

impl VolumeDisk {
    /// Starts the copy of a snapshot, in place of any unfinished one. It takes no space from other snapshots.
    pub fn begin_receiving(&mut self, id: &str, cut: u64, size_bytes: u64) -> Result<IncomingSnapshot> {
        check_size(size_bytes)?;
        if !self.allows_layers {
            return Err(Error::Abandoned("the volume may not have layers yet".into()));
        }
        self.with_replica(|replica| require_room(&replica.image))?;
        self.with_replica(Replica::prepare_layer)?;
        let Some(replica) = &self.replica else {
            return Err(Error::NotFound(self.directory.join(REPLICA)));
        };
        if size_bytes > replica.image.size_bytes {
            return Err(Error::Size(size_bytes));
        }
        let mut chains = self.chains.lock();
        let chain = chains.live_or_new()?;
        let next = chain.add_incoming(size_bytes, &replica.image)?;
        let shared_bytes = next.as_ref().map_or(size_bytes, |next| next.size_bytes);
        let base = match next.map(|next| next.role) {
            Some(Role::Snapshot { id, cut }) if shared_bytes == size_bytes => Some((id, cut)),
            _ => None,
        };
        Ok(IncomingSnapshot {
            id: id.into(),
            cut,
            size_bytes,
            shared_bytes,
            base,
            allocated: chain.allocated(0).inspect_err(|_| chain.drop_incoming())?,
        })
    }

    /// Stores a region of the snapshot, or zeros without a copy. A failure ends the copy.
    pub fn receive(&mut self, incoming: &IncomingSnapshot, region: u64, copy: Option<&RegionCopy>) -> Result<()> {
        self.with_incoming(|chain| incoming.store(chain, region, copy))
    }

    /// Makes the copy a snapshot, once it has received all its [regions](IncomingSnapshot::regions).
    pub fn finish_receiving(&mut self, incoming: IncomingSnapshot) -> Result<()> {
        let IncomingSnapshot { id, cut, .. } = incoming;
        self.with_incoming(|_| Ok(()))?;
        let failed = |error: engenho_replication::DiskError| Error::Abandoned(error.to_string());
        match self.snapshots().map_err(failed)?.iter().find(|held| held.id == id) {
            // Its barrier has arrived meanwhile.
            Some(held) if held.cut == cut => {
                self.abandon_receiving();
                return Ok(());
            }
            // A copy from another barrier is never used.
            Some(_) => self.delete_snapshot(&id).map_err(failed)?,
            None => {}
        }
        self.lost_snapshots.retain(|(lost, _)| *lost != id);
        self.with_incoming(|chain| chain.finish_incoming(Role::Snapshot { id, cut }))
    }

    /// Deletes the unfinished copy of a snapshot, if there is one.
    pub fn abandon_receiving(&mut self) {
        if let Some(chain) = &mut self.chains.lock().live {
            chain.drop_incoming();
        }
    }

    fn with_incoming(&mut self, operation: impl FnOnce(&mut Chain) -> Result<()>) -> Result<()> {
        let mut chains = self.chains.lock();
        let chain = chains
            .live
            .as_mut()
            .filter(|chain| chain.has_incoming() && self.replica.is_some());
        let chain = chain.ok_or_else(|| Error::Abandoned("its space was needed, or the replica was closed".into()))?;
        operation(chain).inspect_err(|_| chain.drop_incoming())
    }
}
