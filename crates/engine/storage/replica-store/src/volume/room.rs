//! Making room on a nearly full disk. Snapshots give way first, then temporary copies, and the volume last.

use super::VolumeDisk;
use crate::budget::plan::Need;
use crate::budget::{self, Lifetime};
use crate::chain::Chain;
use crate::error::Error;
use crate::layout::{self, REPLICA, SCRATCH};
use crate::space::Headroom;
use crate::view::View;

impl VolumeDisk {
    fn headroom(&self) -> Option<Headroom> {
        self.replica.as_ref()?.image.data.headroom().ok()
    }

    fn lacks_room_for_copies(&self) -> bool {
        let data = self.replica.as_ref().map(|replica| &replica.image.data);
        data.is_some_and(|data| matches!(data.require_room(|now| Ok(now.admits_copy(0))), Err(Error::Full)))
    }

    fn need_of_copy(&self) -> Need {
        Need::Copy {
            namespace: budget::namespace_of(&self.directory),
            held_bytes: layout::used_bytes(&self.directory.join(SCRATCH)),
        }
    }

    /// Has snapshots of any volume give up the missing space. Returns false if none did.
    fn make_room(&mut self, need: &Need, shortfall: impl Fn(Headroom) -> u64) -> bool {
        // No snapshot is lost for something that lacks more than free space, such as a quota.
        let needed_bytes = self.headroom().map_or(0, &shortfall);
        if needed_bytes == 0 || !self.registry.make_room(need, needed_bytes) {
            return false;
        }
        self.note_losses();
        budget::await_freed(&self.directory.join(REPLICA), || {
            self.headroom().is_none_or(|now| shortfall(now) == 0)
        });
        true
    }

    /// Makes room for a copy to grow by `bytes`. Returns false if there is nothing to gain.
    pub(super) fn make_room_for_copy(&mut self, bytes: u64, lifetime: Lifetime) -> bool {
        self.make_room(&self.need_of_copy(), |now| lifetime.shortfall(now, bytes))
    }

    /// [`Self::make_room_for_copy`] for a snapshot that does not exist yet.
    pub(super) fn make_room_for_snapshot(&mut self, bytes: u64) -> bool {
        let namespace = budget::namespace_of(&self.directory);
        self.make_room(&Need::NewSnapshot { namespace }, |now| {
            Lifetime::Lasting.shortfall(now, bytes)
        })
    }

    /// Gives up the temporary copies if they have the space of other volumes, and no snapshot makes up for it.
    pub(super) fn review_temporary_copies(&mut self) {
        while self.has_temporary_copies() && self.lacks_room_for_copies() {
            if !self.make_room_for_copy(0, Lifetime::Temporary) {
                self.give_up_temporary_copies();
                return;
            }
        }
    }

    /// Frees space for a refused write of `bytes`. Returns false if there is nothing to gain.
    pub(super) fn take_space_back(&mut self, bytes: u64) -> bool {
        let Some(before) = self.headroom() else { return false };
        let shortfall = |now: Headroom| now.shortfall_of_allocation(bytes);
        if self.has_temporary_copies() && self.make_room(&self.need_of_copy(), shortfall) {
            return true;
        }
        let has_freed = self.give_up_temporary_copies() || !self.jobs.is_empty();
        self.abandon_jobs(&Error::Full);
        if !has_freed {
            return self.make_room(&Need::Data, shortfall);
        }
        budget::await_freed(&self.directory.join(REPLICA), || {
            self.headroom()
                .is_none_or(|now| now.available_bytes > before.available_bytes)
        });
        true
    }

    /// Returns the index of the fallback, if giving it up frees space and is safe.
    fn dispensable_fallback(&self, chain: &Chain) -> Option<usize> {
        // Behind a snapshot, its extents would only move to that one. If the resync has stopped, its source may be
        // gone, and this the only whole state of the volume.
        let fallback = chain.find_fallback().filter(|index| *index == 0 && self.has_changed);
        fallback.filter(|index| !chain.changed_since(*index).is_empty())
    }

    fn has_temporary_copies(&self) -> bool {
        let has_fallback = |chain: &Chain| self.dispensable_fallback(chain).is_some();
        self.views.values().flatten().any(View::takes_space)
            || self.chains.lock().live.as_ref().is_some_and(has_fallback)
    }

    /// Gives up the views and the fallback that take space. Returns true if there was one.
    fn give_up_temporary_copies(&mut self) -> bool {
        let mut has_freed = false;
        for slot in self.views.values_mut() {
            if slot.as_ref().is_ok_and(View::takes_space) {
                *slot = Err(Error::Full.to_string());
                has_freed = true;
            }
        }
        let is_dropped = self.chains.lock().live.as_mut().is_some_and(|chain| {
            self.dispensable_fallback(chain)
                .is_some_and(|index| chain.delete(index).is_ok())
        });
        if is_dropped {
            self.has_news = true;
            self.note_no_fallback(&Error::Full.to_string());
        }
        has_freed || is_dropped
    }
}
