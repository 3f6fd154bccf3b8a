//! The names in a file, for whoever answers next.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::Shared;
use crate::zone::Learnt;

/// Least time between two writes: so far the file may be behind.
const PAUSE: Duration = Duration::from_secs(1);
/// A longer file is none of ours.
const BYTES_MAX: u64 = 256 << 20;

/// What was written last. A file that cannot be read costs time, not more: the API has it all.
pub(crate) fn recall(path: &Path) -> Option<Learnt> {
    let file = io::Read::take(std::fs::File::open(path).ok()?, BYTES_MAX);
    serde_json::from_reader(io::BufReader::new(file))
        .inspect_err(|error| tracing::warn!(path = %path.display(), %error, "names from before are unreadable"))
        .ok()
}

/// Keeps the file up to date. Never ends.
pub(crate) async fn keep(path: &Path, shared: &Shared) {
    let mut written = None;
    loop {
        shared.changed.notified().await;
        let (serial, learnt) = {
            let zone = shared.zone.read();
            (Some(zone.serial), (written != Some(zone.serial)).then(|| zone.learnt()))
        };
        let Some(learnt) = learnt.flatten() else { continue };
        let to = path.to_owned();
        match tokio::task::spawn_blocking(move || write(to, &learnt)).await {
            Ok(Err(error)) => tracing::warn!(path = %path.display(), %error, "names cannot be written down"),
            _ => written = serial,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn write(path: PathBuf, learnt: &Learnt) -> io::Result<()> {
    let new = path.with_extension("new");
    std::fs::write(&new, serde_json::to_vec(learnt)?)?;
    std::fs::rename(new, path)
}
