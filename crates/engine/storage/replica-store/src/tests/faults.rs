//! Injected I/O errors and power cuts, for the files of the calling thread.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

thread_local! {
    /// The number of syncs of files.
    pub static SYNCS: Cell<u64> = const { Cell::new(0) };
    /// Makes the writes to a small volume count as scattered.
    pub static SCATTERED_REGIONS_MIN: Cell<Option<u64>> = const { Cell::new(None) };
    static PLANTED: Cell<Option<&'static str>> = const { Cell::new(None) };
    static FAULT: RefCell<Option<Box<dyn FnMut(&Path) -> bool>>> = const { RefCell::new(None) };
    /// The content of each inode at its last sync. The open file keeps the inode's number from being reused.
    static DURABLE: RefCell<Option<HashMap<u64, (File, Vec<u8>)>>> = const { RefCell::new(None) };
}

/// Plants one bug, or none.
pub(crate) fn plant(name: Option<&'static str>) {
    PLANTED.set(name);
}

pub(crate) fn is_planted(name: &str) -> bool {
    PLANTED.get() == Some(name)
}

/// Fails each write, hole punch and sync for which `fault` returns true.
pub(crate) fn inject(fault: impl FnMut(&Path) -> bool + 'static) {
    FAULT.set(Some(Box::new(fault)));
}

/// Fails every change after the next `count`, as if the process had died.
pub(crate) fn stop_after(count: usize) {
    let mut allowed = 0..count;
    inject(move |_| allowed.next().is_none());
}

pub(crate) fn heal() {
    FAULT.set(None);
}

pub(crate) fn before_change(path: &Path) -> io::Result<()> {
    let fails = FAULT.with_borrow_mut(|fault| fault.as_mut().is_some_and(|fault| fault(path)));
    if fails {
        Err(io::Error::from_raw_os_error(libc::EIO))
    } else {
        Ok(())
    }
}

/// Starts to record syncs for [`cut_power`].
pub(crate) fn record_syncs() {
    DURABLE.set(Some(HashMap::new()));
}

pub(crate) fn sync(file: &File) -> io::Result<()> {
    SYNCS.set(SYNCS.get() + 1);
    DURABLE.with_borrow_mut(|durable| {
        let Some(durable) = durable else {
            return file.sync_data();
        };
        let status = file.metadata()?;
        let mut content = vec![0; status.len() as usize];
        file.read_exact_at(&mut content, 0)?;
        durable.insert(status.ino(), (file.try_clone()?, content));
        Ok(())
    })
}

/// Loses a random part of the unsynced sectors under `directory`. It also garbles some in the bitmap and the metadata.
pub(crate) fn cut_power(directory: &Path, random: &mut fastrand::Rng) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let (path, status) = (entry.path(), entry.metadata().unwrap());
        if status.is_dir() {
            cut_power(&path, random);
            continue;
        }
        let durable = DURABLE.with_borrow_mut(|durable| durable.as_mut().unwrap().remove(&status.ino()));
        let mut old = durable.map(|(_, content)| content).unwrap_or_default();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        if random.bool() {
            file.set_len(old.len() as u64).unwrap();
        }
        let new = fs::read(&path).unwrap();
        old.append(&mut vec![0; new.len() - old.len()]);
        let tears = !["image", "checksums", "extents"]
            .iter()
            .any(|name| path.ends_with(name));
        for (sector, (old, new)) in old.chunks(512).zip(new.chunks(512)).enumerate() {
            if old != new && random.bool() {
                let content = if tears && random.bool() {
                    &[0x55; 512][..old.len()]
                } else {
                    old
                };
                file.write_all_at(content, sector as u64 * 512).unwrap();
            }
        }
        sync(&file).unwrap();
    }
}
