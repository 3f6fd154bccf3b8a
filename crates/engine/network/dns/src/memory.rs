//! The names in a file, for whoever answers next.

use std::collections::BTreeMap;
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

/// Returns the data of the `kube-dns` ConfigMap that [`keep_custom`] wrote last.
pub(crate) fn recall_custom(path: &Path) -> Option<BTreeMap<String, String>> {
    serde_json::from_slice(&std::fs::read(path.with_extension("custom.json")).ok()?).ok()
}

/// Writes the data of the `kube-dns` ConfigMap beside the file of the names.
pub(crate) async fn keep_custom(path: &Path, data: BTreeMap<String, String>) {
    let path = path.with_extension("custom.json");
    let written = tokio::task::spawn_blocking(move || {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        write(path, &data)
    });
    if let Ok(Err(error)) = written.await {
        tracing::warn!(%error, "failed to save the DNS configuration");
    }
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

fn write(path: PathBuf, learnt: &impl serde::Serialize) -> io::Result<()> {
    let new = path.with_extension("new");
    std::fs::write(&new, serde_json::to_vec(learnt)?)?;
    std::fs::rename(new, path)
}
