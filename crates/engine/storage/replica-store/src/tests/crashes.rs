//! Crashes, power cuts and failed syncs.

use super::*;

/// The states that the volume may be in.
struct Model {
    /// For each sector, its values since the last flush, the newest last.
    sectors: Vec<Vec<u8>>,
    metadata: Vec<Vec<u8>>,
    /// The content at the start of the snapshot.
    snapshot: Option<bytes::Bytes>,
}

impl Model {
    fn size_bytes(&self) -> u64 {
        self.sectors.len() as u64 * 512
    }

    fn act(&mut self, disk: &mut VolumeDisk, random: &mut fastrand::Rng) -> Result<(), DiskError> {
        match random.u8(..10) {
            kind @ 0..5 => {
                // Around the border of two regions, so that writes overlap.
                let start = random.usize(2020..2060);
                let sectors = start..start + random.usize(1..20);
                let value = if kind == 0 { 0 } else { random.u8(..) };
                let (offset, data) = (start as u64 * 512, vec![value; sectors.len() * 512]);
                disk.mark(&regions_of(&(offset..offset + data.len() as u64)).collect())?;
                self.sectors[sectors].iter_mut().for_each(|values| values.push(value));
                match kind {
                    0 => disk.discard(offset, data.len() as u64)?,
                    1 => disk.replace(offset, &data)?,
                    _ => disk.write(offset, &data)?,
                }
                assert!(disk.read(offset, data.len() as u64).unwrap() == data);
            }
            5 | 6 => {
                disk.flush()?;
                self.sectors
                    .iter_mut()
                    .filter(|values| values.len() > 1)
                    .for_each(|values| *values = vec![values[values.len() - 1]]);
                settle(disk)?;
            }
            7 => {
                let metadata = vec![random.u8(..); random.usize(..2000)];
                self.metadata.push(metadata.clone());
                disk.save(&metadata)?;
                self.metadata = vec![metadata];
            }
            8 => {
                disk.grow(self.size_bytes() + 4096)?;
                self.sectors.extend(vec![vec![0]; 8]);
            }
            _ if disk.snapshots()?.is_empty() => {
                self.snapshot = Some(disk.read(0, self.size_bytes())?);
                disk.take_snapshot("s", 1)?;
            }
            _ => drop(disk.work()),
        }
        Ok(())
    }

    fn check(&mut self, disk: &mut VolumeDisk, lost_power: bool) {
        let metadata = disk.load().unwrap().unwrap();
        assert!(self.metadata.contains(&metadata));
        self.metadata = vec![metadata];
        let (content, marked) = (
            disk.read(0, self.size_bytes()).expect("false alarm"),
            disk.marked().unwrap(),
        );
        for (sector, (values, found)) in self.sectors.iter_mut().zip(content.chunks(512)).enumerate() {
            assert!(values.contains(&found[0]), "sector {sector} lost a flushed write");
            if values.len() > 1 {
                assert!(
                    marked.contains(sector as u64 / 2048),
                    "sector {sector} changed without a mark"
                );
                values.retain(|_| !lost_power);
                values.push(found[0]);
            }
        }
    }
}

#[test]
fn crashes_and_power_cuts_keep_flushed_data_and_raise_no_false_alarm() {
    let mut snapshots = 0;
    for seed in 0..12 {
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let mut model = Model {
            sectors: vec![vec![0]; 2080],
            metadata: vec![b"first".into()],
            snapshot: None,
        };
        faults::record_syncs();
        let (host, mut disk) = Host::with_volume(model.size_bytes());
        for _ in 0..20 {
            faults::stop_after(random.usize(..50));
            while model.act(&mut disk, &mut random).is_ok() {}
            drop(disk);
            faults::heal();
            let loses_power = random.bool();
            if loses_power {
                faults::cut_power(&host.path(""), &mut random);
            }
            disk = host.open();
            model.check(&mut disk, loses_power);
            if !disk.snapshots().unwrap().is_empty() {
                let (image, _) = crate::snapshot::open(&host.path("snapshots/s")).unwrap();
                let expected = model.snapshot.take().unwrap();
                assert!(image.read(0..expected.len() as u64).unwrap() == expected);
                disk.delete_snapshot("s").unwrap();
                snapshots += 1;
            }
        }
    }
    assert!(snapshots > 0);
}

#[test]
fn interrupted_creation_leaves_no_replica() {
    let host = Host::new();
    for count in 0.. {
        faults::stop_after(count);
        let is_created = host.open().create(MIB, None, b"first").is_ok();
        faults::heal();
        assert_eq!(host.open().load().unwrap().is_some(), is_created);
        if is_created {
            break;
        }
    }
}

#[test]
fn failed_fsync_fails_the_replica_until_a_reboot() {
    let (host, mut disk) = Host::with_volume(MIB);
    put(&mut disk, 0, b"data").unwrap();
    faults::inject(|path| path.ends_with("image"));
    assert!(disk.flush().is_err());
    faults::heal();
    assert!(disk.flush().is_err() && disk.read(0, 4).is_err() && disk.unmark(&Regions::from_iter([0])).is_err());
    drop(disk);
    assert!(host.open().flush().unwrap_err().to_string().contains("an fsync"));
    assert!(host.store.inventory().unwrap()[0].problem.is_some());
    host.overwrite("replica/failure", 0, b"another boot");
    assert!(host.open().marked().unwrap().contains(0));
}

#[test]
fn failed_replica_is_reopened_only_with_amended_metadata() {
    for count in 0.. {
        let (host, mut disk) = Host::with_volume(MIB);
        put(&mut disk, 0, b"data").unwrap();
        faults::inject(|path| path.ends_with("image"));
        assert!(disk.flush().is_err() && disk.has_failed());
        faults::stop_after(count);
        let is_reopened = disk.reopen(&|stored| [&stored[..], b" amended"].concat()).is_ok();
        faults::heal();
        drop(disk);
        let mut disk = host.open();
        assert_eq!(disk.has_failed(), !is_reopened);
        if is_reopened {
            assert_eq!(disk.load().unwrap().unwrap(), b"first amended");
            assert!(disk.marked().unwrap().contains(0) && disk.flush().is_ok());
            break;
        }
    }
}

#[test]
fn failed_fsync_without_a_stored_record_lasts_until_removal() {
    let (_host, mut disk) = Host::with_volume(MIB);
    put(&mut disk, 0, b"data").unwrap();
    faults::stop_after(0);
    assert!(disk.flush().is_err());
    faults::heal();
    assert!(disk.flush().is_err());
    disk.remove().unwrap();
    disk.create(MIB, None, b"").unwrap();
    assert_eq!(disk.flush(), Ok(()));
}

#[test]
fn failed_mark_admits_no_write() {
    let (_host, mut disk) = Host::with_volume(MIB);
    disk.load().unwrap();
    faults::stop_after(0);
    assert!(put(&mut disk, 0, b"data").is_err());
    faults::heal();
    assert!(disk.write(0, b"data").is_err());
    assert_eq!(put(&mut disk, 0, b"data"), Ok(()));
}
