//! Chains of layers under crashes, power cuts and single I/O errors, and the planted bugs that this must catch.

use std::collections::BTreeMap;

use engenho_replication::RegionCopy;
use fastrand::Rng;

use super::*;
use crate::IncomingSnapshot;
use crate::extent::EXTENT_BYTES;
use crate::image::checksums;

const FALLBACK: &str = "fallback";

/// The content that a snapshot or the fallback must have.
struct Expected {
    content: Vec<u8>,
    /// False while it is taken or deleted, and after an I/O error.
    must_exist: bool,
}

struct Run {
    host: Host,
    random: Rng,
    expected: BTreeMap<String, Expected>,
    taken: u64,
    checked: u64,
    /// Whether snapshots also arrive from another node.
    receives: bool,
    /// The unfinished copy with its ID and content, and whether it has that content yet.
    incoming: Option<(IncomingSnapshot, String, Vec<u8>, bool)>,
}

fn content(disk: &mut VolumeDisk, host: &Host) -> Result<Vec<u8>, DiskError> {
    disk.load()?;
    let size_bytes = host.store.inventory().unwrap()[0].size_bytes;
    Ok(disk.read(0, size_bytes)?.into())
}

impl Run {
    fn expect(&mut self, id: &str, content: Vec<u8>, must_exist: bool) {
        self.expected.insert(id.into(), Expected { content, must_exist });
    }

    fn release(&mut self, id: &str) {
        self.expected.entry(id.into()).and_modify(|it| it.must_exist = false);
    }

    fn change(&mut self, disk: &mut VolumeDisk) -> Result<(), DiskError> {
        let size_bytes = self.host.store.inventory().unwrap()[0].size_bytes;
        let offset = self.random.u64(..size_bytes / 512) * 512;
        let length = (self.random.u64(1..40) * 512).min(size_bytes - offset);
        let data = vec![self.random.u8(1..); length as usize];
        disk.mark(&Regions::from_iter([0]))?;
        match self.random.u8(..8) {
            0 => disk.discard(offset, length),
            1 => {
                let mut region = content(disk, &self.host)?;
                region[offset as usize..][..data.len()].copy_from_slice(&data);
                disk.replace(0, &region)
            }
            2 => {
                disk.prepare(&[(offset, length), (0, 1)]);
                disk.write(offset, &data)
            }
            _ => disk.write(offset, &data),
        }
    }

    /// Takes the next step in copying a snapshot that has some extents of the replica, and may be smaller.
    fn receive(&mut self, disk: &mut VolumeDisk) -> Result<(), Error> {
        let Some((incoming, id, data, is_stored)) = self.incoming.take() else {
            let mut data = content(disk, &self.host).map_err(|error| Error::Abandoned(error.to_string()))?;
            data.truncate(data.len() - 4096 * self.random.usize(..2));
            for extent in data.chunks_mut(EXTENT_BYTES as usize) {
                if self.random.u8(..3) == 0 {
                    extent.fill(self.random.u8(..2));
                }
            }
            self.taken += 1;
            let id = self.taken.to_string();
            let incoming = disk.begin_receiving(&id, 1, data.len() as u64)?;
            self.incoming = Some((incoming, id, data, false));
            return Ok(());
        };
        if is_stored {
            self.expect(&id, data.clone(), false);
            disk.finish_receiving(incoming)?;
            self.expect(&id, data, true);
        } else {
            let copy = RegionCopy {
                data: data.clone().into(),
                ..RegionCopy::default()
            };
            disk.receive(&incoming, 0, Some(&copy))?;
            self.incoming = Some((incoming, id, data, true));
        }
        Ok(())
    }

    /// Takes a random step. The outer error is a violation, and the inner one an injected fault.
    fn act(&mut self, disk: &mut VolumeDisk) -> Result<Result<(), DiskError>, String> {
        let mut reverted = None;
        let mut step = || {
            if disk.load()?.is_none() {
                return disk.create(3 * EXTENT_BYTES - 8192, None, b"");
            }
            if self.receives && self.expected.len() < 5 && self.random.u8(..4) == 0 {
                return Ok(self.receive(disk)?);
            }
            if self.receives && self.random.u8(..8) == 0 {
                return disk.grow(self.host.store.inventory().unwrap()[0].size_bytes + 4096);
            }
            match self.random.u8(..40) {
                0..4 if self.expected.len() < 5 => {
                    self.taken += 1;
                    let (id, content) = (self.taken.to_string(), content(disk, &self.host)?);
                    self.expect(&id, content.clone(), false);
                    disk.take_snapshot(&id, 1)?;
                    self.expect(&id, content, true);
                }
                4..7 => {
                    if let Some(id) = self.random.choice(self.expected.keys()).cloned() {
                        self.release(&id);
                        match &*id {
                            FALLBACK => disk.drop_fallback()?,
                            _ => disk.delete_snapshot(&id)?,
                        }
                        self.expected.remove(&id);
                    }
                }
                7 if !self.expected.contains_key(FALLBACK) => {
                    let content = content(disk, &self.host)?;
                    disk.drop_fallback()?;
                    self.expect(FALLBACK, content.clone(), false);
                    disk.keep_fallback()?;
                    self.expect(FALLBACK, content, true);
                }
                8 | 9 if disk.has_fallback() => {
                    disk.revert()?;
                    reverted = Some(content(disk, &self.host)?);
                }
                10 => disk.grow(self.host.store.inventory().unwrap()[0].size_bytes + 4096)?,
                11 if self.random.bool() => {
                    self.release(FALLBACK);
                    disk.remove()?;
                    self.expected.remove(FALLBACK);
                }
                12 | 13 => settle(disk)?,
                14..18 => _ = disk.work(),
                _ => self.change(disk)?,
            }
            Ok(())
        };
        let outcome = step();
        if let Some(found) = reverted {
            let mut old = self.expected[FALLBACK].content.clone();
            old.resize(found.len(), 0);
            if found != old {
                return Err("the reverted image differs from the fallback".into());
            }
        }
        Ok(outcome)
    }

    fn check(&mut self, disk: &mut VolumeDisk) -> Result<(), String> {
        disk.load().map_err(|error| error.to_string())?;
        let listed = disk.snapshots().map_err(|error| error.to_string())?;
        if let Some(stray) = listed.iter().find(|held| !self.expected.contains_key(&held.id)) {
            return Err(format!("the deleted snapshot {} is back", stray.id));
        }
        let chains = self.host.store.chains.of(&self.host.path(""));
        let mut chains = chains.lock();
        for (id, expected) in std::mem::take(&mut self.expected) {
            let found = match &*id {
                FALLBACK => chains.live.as_mut().and_then(|chain| {
                    let index = chain.find_fallback()?;
                    Some((chain, index))
                }),
                _ => chains.find(&id),
            };
            let Some((chain, index)) = found else {
                if expected.must_exist {
                    return Err(format!("{id} is lost"));
                }
                continue;
            };
            let extents = chain.read(index, 0..16).map_err(|error| error.to_string())?;
            let data = Vec::from_iter(extents.iter().map(|blocks| &blocks.data[..])).concat();
            if data != expected.content || extents.iter().any(|blocks| blocks.sums != checksums(&blocks.data)) {
                return Err(format!("{id} has changed"));
            }
            self.checked += 1;
            self.expect(&id, expected.content, true);
        }
        Ok(())
    }
}

/// Returns the number of times that a snapshot was found intact after a crash.
fn run(seed: u64) -> Result<u64, String> {
    run_with(seed, false)
}

fn run_with(seed: u64, receives: bool) -> Result<u64, String> {
    faults::heal();
    faults::record_syncs();
    let mut run = Run {
        host: Host::new(),
        random: Rng::with_seed(seed),
        expected: BTreeMap::new(),
        taken: 0,
        checked: 0,
        receives,
        incoming: None,
    };
    let mut disk = run.host.open_layered();
    for _ in 0..16 {
        let (count, is_single_error) = (run.random.usize(..70), run.random.u8(..5) == 0);
        if is_single_error {
            let mut calls = 0..;
            faults::inject(move |_| calls.next() == Some(count));
            for _ in 0..20 {
                let _ = run.act(&mut disk)?;
            }
            run.expected.values_mut().for_each(|it| it.must_exist = false);
        } else {
            faults::stop_after(count);
            while run.act(&mut disk)?.is_ok() {}
        }
        drop(disk);
        run.incoming = None;
        faults::heal();
        if (is_single_error || run.random.u8(..3) > 0) && run.host.path("").exists() {
            faults::cut_power(&run.host.path(""), &mut run.random);
            let _ = fs::remove_file(run.host.path("replica/failure"));
        }
        disk = run.host.open_layered();
        run.check(&mut disk)?;
    }
    Ok(run.checked)
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("ENGENHO_TEST_SEEDS").map_or(8, |count| count.parse().unwrap())
}

#[test]
fn layers_keep_their_content_through_crashes_and_power_cuts() {
    let checked = seeds().map(|seed| run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    assert!(checked.sum::<u64>() > 100);
}

#[test]
fn planted_bugs_are_caught() {
    // Each search starts at a seed that has caught the bug, to keep the test short.
    for (bug, first) in [
        ("layer-unflushed", 0),
        ("list-unsynced-data", 0),
        ("overwrite-before-listed", 0),
        ("open-unsynced", 37),
        ("discard-unpreserved", 0),
        ("delete-without-merge", 0),
        ("lose-in-memory", 4),
        ("trim-all", 44),
    ] {
        faults::plant(Some(bug));
        let seed = (first..first + 400).find(|seed| run(*seed).is_err());
        faults::plant(None);
        println!("{bug}: {seed:?}");
        assert!(seed.is_some_and(|seed| run(seed).is_ok()), "{bug} is not caught");
    }
}

#[test]
fn received_snapshots_and_their_neighbours_keep_their_content_through_crashes() {
    let run = |seed| run_with(seed, true);
    let checked = seeds().map(|seed| run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    assert!(checked.sum::<u64>() > 100);
    for (bug, first) in [("incoming-unsynced", 0), ("incoming-shares-tail", 0)] {
        faults::plant(Some(bug));
        let seed = (first..first + 400).find(|seed| run(*seed).is_err());
        faults::plant(None);
        println!("{bug}: {seed:?}");
        assert!(seed.is_some_and(|seed| run(seed).is_ok()), "{bug} is not caught");
    }
}
