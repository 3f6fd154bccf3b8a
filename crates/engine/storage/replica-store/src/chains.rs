//! The chains of one volume: that of its replica, and those that outlived an earlier replica.
//!
//! A clone or a scrub reads them on its own thread. It holds the lock for each read or repair, and the volume holds it
//! while it preserves extents, so an extent that a snapshot shares with the image cannot change meanwhile.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError, Weak};

use engenho_replication::SnapshotReport;

use crate::budget::holding;
use crate::budget::plan::{Need, next_to_yield};
use crate::chain::{Chain, Loss};
use crate::error::{Context, Error, Result};
use crate::layout::{self, LAYERS, REPLICA, RETIRED, SNAPSHOTS};

#[derive(Debug)]
pub(crate) struct Chains {
    /// The directory of the volume.
    directory: PathBuf,
    pub live: Option<Chain>,
    pub retired: Vec<Chain>,
}

/// A handle to the chains of a volume.
#[derive(Debug, Clone)]
pub(crate) struct SharedChains(Arc<Mutex<Chains>>);

/// The chains that are in use, by the directory of their volume.
#[derive(Debug, Clone, Default)]
pub(crate) struct Registry {
    open: Arc<Mutex<BTreeMap<PathBuf, Weak<Mutex<Chains>>>>>,
    suspended: Arc<Mutex<BTreeMap<PathBuf, Suspended>>>,
}

/// The snapshots of a volume that has closed its files, and that must still give way on a full disk.
#[derive(Debug, Clone)]
enum Suspended {
    /// The space that each chain can give up, by its directory.
    Closed(Vec<(PathBuf, u64)>),
    /// The chains were opened to give up a snapshot. They stay open until the volume has noted the loss.
    Disturbed { _chains: SharedChains },
}

impl Registry {
    fn suspended(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Suspended>> {
        self.suspended.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers what the chains of a volume can give up, before the volume closes them.
    pub(crate) fn suspend(&self, directory: &Path, chains: &SharedChains) {
        let yieldable = |chain: &mut Chain| (chain.directory.clone(), chain.yieldable_bytes());
        let mut held = Vec::from_iter(chains.lock().all().map(yieldable));
        held.retain(|(_, bytes)| *bytes > 0);
        if !held.is_empty() {
            self.suspended().insert(directory.into(), Suspended::Closed(held));
        }
    }

    /// Ends [`Self::suspend`], and returns the chains.
    pub(crate) fn resume(&self, directory: &Path) -> SharedChains {
        let chains = self.of(directory);
        self.suspended().remove(directory);
        chains
    }

    pub(crate) fn is_disturbed(&self, directory: &Path) -> bool {
        matches!(self.suspended().get(directory), Some(Suspended::Disturbed { .. }))
    }

    /// Returns the open chains of a volume that is about to lose a snapshot.
    fn disturb(&self, directory: &Path) -> Result<SharedChains> {
        let chains = self.of(directory);
        let was_suspended = self.suspended().get_mut(directory).map(|suspended| {
            let _chains = chains.clone();
            *suspended = Suspended::Disturbed { _chains };
        });
        if was_suspended.is_some() {
            chains.lock().discover()?;
        }
        Ok(chains)
    }

    /// Does no I/O.
    pub(crate) fn of(&self, directory: &Path) -> SharedChains {
        let mut all = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, chains| chains.strong_count() > 0);
        let chains = all.get(directory).and_then(Weak::upgrade).unwrap_or_else(|| {
            Arc::new(Mutex::new(Chains {
                directory: directory.into(),
                live: None,
                retired: Vec::new(),
            }))
        });
        all.insert(directory.into(), Arc::downgrade(&chains));
        SharedChains(chains)
    }

    /// Gives up snapshots in the [order](next_to_yield) for `need`, until they have freed `needed_bytes`. Returns false
    /// if it gave up none. The caller must hold no lock of a chain.
    pub(crate) fn make_room(&self, need: &Need, needed_bytes: u64) -> bool {
        let mut freed_bytes = 0;
        while freed_bytes < needed_bytes
            && let Some(bytes) = self.yield_snapshot(need, needed_bytes - freed_bytes)
        {
            freed_bytes += bytes.max(1);
        }
        freed_bytes > 0
    }

    /// Gives up one snapshot, and returns its space.
    fn yield_snapshot(&self, need: &Need, needed_bytes: u64) -> Option<u64> {
        let mut all = self.open.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let (mut holdings, mut places) = (Vec::new(), Vec::new());
        let suspended = self.suspended().clone();
        for (volume, suspended) in suspended {
            let Suspended::Closed(held) = suspended else { continue };
            all.remove(&volume);
            for (directory, bytes) in held {
                holdings.push(holding(&volume, &directory, bytes));
                places.push((volume.clone(), directory));
            }
        }
        for (volume, chains) in &all {
            let Some(chains) = chains.upgrade().map(SharedChains) else {
                continue;
            };
            for chain in chains.lock().all().filter(|chain| chain.is_in_place()) {
                let bytes = chain.yieldable_bytes();
                if bytes > 0 {
                    holdings.push(holding(volume, &chain.directory, bytes));
                    places.push((volume.clone(), chain.directory.clone()));
                }
            }
        }
        let (volume, directory) = &places[next_to_yield(&holdings, need, needed_bytes)?];
        let chains = self.disturb(volume).ok()?;
        let mut chains = chains.lock();
        let chain = chains.all().find(|chain| chain.directory == *directory);
        chain.map_or(Some(0), |chain| chain.yield_oldest().ok())
    }
}

/// Opens the chain of an image, unless it has none, or none that can be used.
fn open(directory: PathBuf) -> Result<Option<Chain>> {
    match Chain::open(directory) {
        Err(error) if error.is_loss() => Ok(None),
        opened => opened.map(Some),
    }
}

impl Chains {
    /// Opens the chains that are not open yet. Their disk may have been mounted only now.
    pub(crate) fn discover(&mut self) -> Result<()> {
        if self.live.is_none() {
            self.live = open(self.directory.join(REPLICA))?;
        }
        self.retired.retain(Chain::is_in_place);
        for directory in layout::retired(&self.directory)? {
            if self.retired.iter().all(|chain| chain.directory != directory)
                && let Some(mut chain) = open(directory)?
            {
                chain.retire();
                self.retired.push(chain);
            }
        }
        Ok(())
    }

    /// Opens the chain of a replica that was just opened, and deletes one that cannot follow its writes.
    pub(crate) fn reopen_live(&mut self) -> Result<()> {
        let losses = self.live.take().map(|chain| chain.losses).unwrap_or_default();
        let replica = self.directory.join(REPLICA);
        self.live = open(replica.clone())?;
        match &mut self.live {
            Some(chain) => chain.losses.extend(losses),
            None if layout::exists(&replica.join(LAYERS))? => layout::remove_layers(&replica)?,
            None => {}
        }
        Ok(())
    }

    /// Returns the chain of the open replica, and starts one if it has none.
    pub(crate) fn live_or_new(&mut self) -> Result<&mut Chain> {
        let chain = match self.live.take() {
            Some(chain) => chain,
            None => Chain::create(self.directory.join(REPLICA))?,
        };
        Ok(self.live.insert(chain))
    }

    /// Moves the replica's directory aside if snapshots need its image. Otherwise it closes the replica's chain.
    pub(crate) fn retire_live(&mut self) -> Result<()> {
        self.live.take_if(|chain| !chain.is_in_place());
        self.discover()?;
        let Some(mut chain) = self.live.take().filter(|chain| chain.snapshots().next().is_some()) else {
            return Ok(());
        };
        if let Some(fallback) = chain.find_fallback() {
            chain.delete(fallback)?;
        }
        chain.settle()?;
        let taken = layout::retired(&self.directory)?;
        let mut names = (1..=taken.len() + 1).map(|number| self.directory.join(format!("{RETIRED}{number}")));
        let target = names.find(|name| !taken.contains(name)).unwrap_or_default();
        foundation::file::rename(&chain.directory, &target).context("rename", &chain.directory)?;
        drop(chain);
        self.discover()
    }

    pub(crate) fn all(&mut self) -> impl Iterator<Item = &mut Chain> {
        self.live.iter_mut().chain(&mut self.retired)
    }

    pub(crate) fn snapshots(&mut self) -> Vec<SnapshotReport> {
        let usable = self.all().filter(|chain| chain.is_in_place());
        usable.flat_map(|chain| Vec::from_iter(chain.snapshots())).collect()
    }

    /// Returns the chain and the index of a snapshot.
    pub(crate) fn find(&mut self, id: &str) -> Option<(&mut Chain, usize)> {
        self.all().find_map(|chain| {
            let index = chain.find_snapshot(id)?;
            Some((chain, index))
        })
    }

    pub(crate) fn take_losses(&mut self) -> Vec<Loss> {
        self.all().flat_map(|chain| std::mem::take(&mut chain.losses)).collect()
    }
}

impl SharedChains {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Chains> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, Chains>> {
        match self.0.try_lock() {
            Ok(chains) => Some(chains),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Runs an operation on a snapshot, which may have been deleted or given up since the last one.
    pub(crate) fn with_snapshot<T>(&self, id: &str, operation: impl FnOnce(&Chain, usize) -> Result<T>) -> Result<T> {
        let mut chains = self.lock();
        let missing = Error::NotFound(chains.directory.join(SNAPSHOTS).join(id));
        let (chain, index) = chains.find(id).ok_or(missing)?;
        operation(chain, index)
    }
}
