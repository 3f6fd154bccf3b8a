//! Repairs of snapshots from another host's copy, and of exports from the replica.

use std::time::Duration;

use super::*;
use crate::{Repairer, SnapshotReader};

/// Another host's store.
#[derive(Debug)]
struct Peer(Store);

impl Repairer for Peer {
    fn repair(&mut self, snapshot: &SnapshotReader, region: u64) -> Result<(), String> {
        let copy = self
            .0
            .snapshot("v", snapshot.id())
            .and_then(|other| other.offer(region));
        let mended = copy.and_then(|copy| snapshot.mend(region, &copy));
        mended.map_err(|error| error.to_string())
    }
}

/// Two MiB of ones with the snapshot `s`, after which the first MiB was overwritten.
fn holder(has_layers: bool) -> (Host, VolumeDisk) {
    let (host, mut disk) = Host::with_volume(2 * MIB);
    disk.allow_layers(has_layers);
    put(&mut disk, 0, &vec![1; 2 * MIB as usize]).unwrap();
    settle(&mut disk).unwrap();
    disk.take_snapshot("s", 1).unwrap();
    put(&mut disk, 0, &vec![2; MIB as usize]).unwrap();
    settle(&mut disk).unwrap();
    (host, disk)
}

fn clone_with(host: &Host, peer: Store) -> Result<Vec<u8>, DiskError> {
    let mut clone = host.store.open("clone").unwrap();
    clone.repair_seeds_with(Box::new(Peer(peer)));
    clone.create(2 * MIB, Some(&seed("s")), b"")?;
    Ok(clone.read(0, 2 * MIB)?.into())
}

/// Each place in which a snapshot's block can be: whether it is a layer, its directory, and an offset.
const PLACES: [(bool, &str, u64); 3] = [
    (false, "snapshots/s", 0),
    (true, "replica/layers/1", 0),
    (true, "replica", MIB),
];

#[test]
fn clone_is_whole_although_each_copy_has_another_bad_block() {
    for (has_layers, directory, offset) in PLACES {
        let (host, _disk) = holder(has_layers);
        let (peer, _) = holder(has_layers);
        host.overwrite(&format!("{directory}/image"), offset, b"rot");
        host.overwrite(&format!("{directory}/checksums"), offset / 1024 + 8, b"rot");
        peer.overwrite(&format!("{directory}/image"), offset + 4096, b"rot");
        assert!(clone_with(&host, peer.store.clone()).unwrap() == vec![1; 2 * MIB as usize]);
        assert!(host.store.snapshot("v", "s").unwrap().is_intact(offset / MIB).unwrap());
    }
}

#[test]
fn clone_fails_for_good_only_if_every_copy_was_consulted() {
    for (has_layers, directory, offset) in PLACES {
        let (host, _disk) = holder(has_layers);
        let (peer, _) = holder(has_layers);
        for each in [&host, &peer] {
            each.overwrite(&format!("{directory}/image"), offset + 5000, b"rot");
        }
        let absent = Host::new();
        assert!(matches!(clone_with(&host, absent.store), Err(DiskError::Io(_))));
        assert!(matches!(clone_with(&host, peer.store), Err(DiskError::Damaged(_))));
        assert!(!host.store.has_image("clone").unwrap());
    }
}

#[test]
fn scrub_of_the_own_regions_repairs_every_block_and_leaves_newer_data() {
    let [(host, mut disk), (peer, _other)] = [holder(true), holder(true)].map(|(host, mut disk)| {
        disk.take_snapshot("t", 2).unwrap();
        (host, disk)
    });
    host.overwrite("replica/layers/1/image", 0, b"rot");
    host.overwrite("replica/image", MIB, b"rot");
    let mut repaired = Vec::new();
    for id in ["s", "t"] {
        let snapshot = host.store.snapshot("v", id).unwrap();
        for region in snapshot.own_regions().unwrap().iter() {
            let is_shared = snapshot.shares_damage(region).unwrap();
            let was_repaired = snapshot.scrub(region, &mut Peer(peer.store.clone())).unwrap();
            repaired.push((id, region, is_shared, was_repaired));
        }
    }
    let expected = [("s", 0, false, true), ("t", 0, false, false), ("t", 1, true, true)];
    assert_eq!(repaired, expected);
    assert_eq!(disk.read(MIB - 1, 2).unwrap(), [2, 1][..]);
}

#[test]
fn export_waits_for_the_repair_of_the_replica() {
    for (file, offset) in [("replica/image", 5000), ("replica/checksums", 4)] {
        let (host, mut disk) = Host::with_volume(MIB);
        put(&mut disk, 0, &vec![1; MIB as usize]).unwrap();
        settle(&mut disk).unwrap();
        host.overwrite(file, offset, b"rot");
        disk.wait_for_repairs(Duration::from_secs(3600));
        disk.take_export("backup").unwrap();
        finish(&mut disk);
        assert_eq!(disk.export("backup").unwrap(), None);
        assert_eq!(disk.take_damage(), Regions::from_iter([0]));

        disk.mark(&Regions::from_iter([0])).unwrap();
        disk.replace(0, &vec![1; MIB as usize]).unwrap();
        finish(&mut disk);
        assert!(fs::read(disk.export("backup").unwrap().unwrap()).unwrap() == vec![1; MIB as usize]);
    }
}

#[test]
fn snapshot_of_a_suspended_volume_still_gives_way() {
    let (host, disk) = holder(true);
    disk.suspend();
    assert!(!host.store.is_disturbed("v"));
    assert!(host.store.chains.make_room(&crate::budget::plan::Need::Data, 1));
    assert!(host.store.is_disturbed("v"));
    let mut disk = host.open();
    assert!(disk.snapshots().unwrap().is_empty() && !host.store.is_disturbed("v"));
    assert!(disk.lost_snapshots().iter().map(|(id, _)| id).eq(["s"]));
}

/// Copies a snapshot from one host to another. Returns the regions that were fetched.
fn fetch(from: &Host, to: &mut VolumeDisk, id: &str, cut: u64) -> Vec<u64> {
    let source = from.store.snapshot("v", id).unwrap();
    let incoming = to.begin_receiving(id, cut, 4 * MIB).unwrap();
    let survey = source.survey(incoming.base()).unwrap();
    for region in incoming.regions(&survey).iter() {
        let copy = survey.regions.contains(region).then(|| source.offer(region).unwrap());
        // The volume is written meanwhile.
        put(to, 8192, &[9; 4096]).unwrap();
        to.receive(&incoming, region, copy.as_ref()).unwrap();
    }
    to.finish_receiving(incoming).unwrap();
    survey.regions.iter().collect()
}

#[test]
fn later_replica_stores_only_the_differences_of_the_snapshots_that_it_fetches() {
    let (source, mut disk) = Host::with_volume(4 * MIB);
    disk.allow_layers(true);
    put(&mut disk, 0, &vec![1; 3 * MIB as usize]).unwrap();
    let mut contents = Vec::new();
    for (id, cut, offset) in [("old", 1, MIB), ("new", 2, 3 * MIB)] {
        settle(&mut disk).unwrap();
        contents.push((id, disk.read(0, 4 * MIB).unwrap()));
        disk.take_snapshot(id, cut).unwrap();
        put(&mut disk, offset, &[2; 4096]).unwrap();
    }
    let (host, mut later) = Host::with_volume(4 * MIB);
    later.allow_layers(true);
    later.mark(&(0..4).collect()).unwrap();
    later.replace(0, &disk.read(0, 4 * MIB).unwrap()).unwrap();
    settle(&mut later).unwrap();

    fetch(&source, &mut later, "new", 2);
    assert_eq!(fetch(&source, &mut later, "old", 1), [1]);
    assert!(host.store.account().unwrap().volumes[0].snapshot_bytes < MIB / 2);
    drop(later);
    for (id, content) in contents {
        assert!(host.clone_of(id, 4 * MIB).read(0, 4 * MIB).unwrap() == content, "{id}");
    }
}

#[test]
fn bad_block_of_a_fetched_snapshot_stays_known_to_be_bad() {
    let (source, mut disk) = Host::with_volume(4 * MIB);
    disk.allow_layers(true);
    put(&mut disk, MIB, &[1; 8192]).unwrap();
    settle(&mut disk).unwrap();
    disk.take_snapshot("s", 1).unwrap();
    source.overwrite("replica/image", MIB, b"rot");
    let (host, mut later) = Host::with_volume(4 * MIB);
    later.allow_layers(true);
    fetch(&source, &mut later, "s", 1);
    settle(&mut later).unwrap();
    assert!(matches!(host.try_clone("s", 4 * MIB), Err(DiskError::Damaged(_))));
}
