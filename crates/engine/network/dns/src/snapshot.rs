//! DNS zone snapshot on disk, loaded by the stand-in process and by the next daemon.

use std::io;
use std::path::Path;
use std::time::Duration;

use foundation::{file, input};

use crate::Shared;
use crate::settings::Settings;
use crate::zone::ZoneSnapshot;

/// Minimum interval between writes. The snapshot may lag by this much.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum size of a snapshot, in bytes.
const BYTES_MAX: u64 = 256 << 20;
/// Extensions of the files with the settings.
const KUBE_DNS_EXTENSION: &str = "custom.json";
const COREDNS_EXTENSION: &str = "coredns.json";

/// Loads the last snapshot. An unreadable file only delays startup, because the zone is rebuilt from the API server.
pub(crate) fn load(path: &Path) -> Option<ZoneSnapshot> {
    let file = io::Read::take(std::fs::File::open(path).ok()?, BYTES_MAX);
    serde_json::from_reader(io::BufReader::new(file))
        .inspect_err(|error| tracing::warn!(path = %path.display(), %error, "failed to load the DNS zone snapshot"))
        .ok()
}

/// Returns the settings that [`save_settings`] wrote last, if any.
pub(crate) fn load_settings(path: &Path) -> Option<Settings> {
    let read = |extension| input::read(path.with_extension(extension), BYTES_MAX).unwrap_or_default();
    let mut settings: Settings = serde_json::from_slice(&read(COREDNS_EXTENSION)).ok()?;
    settings.kube_dns = serde_json::from_slice(&read(KUBE_DNS_EXTENSION)).unwrap_or_default();
    Some(settings)
}

/// Writes the settings next to the zone snapshot.
pub(crate) async fn save_settings(path: &Path, settings: Settings) {
    let path = path.to_owned();
    let written = tokio::task::spawn_blocking(move || {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        write(&path.with_extension(KUBE_DNS_EXTENSION), &settings.kube_dns)?;
        write(&path.with_extension(COREDNS_EXTENSION), &settings)
    });
    if let Err(error) = written.await.unwrap_or_else(|error| Err(error.into())) {
        tracing::warn!(%error, "failed to save the DNS configuration");
    }
}

/// Rewrites the snapshot when the zone changes. Never returns.
pub(crate) async fn save_on_change(path: &Path, shared: &Shared) {
    let mut written = None;
    loop {
        shared.changed.notified().await;
        let (serial, snapshot) = {
            let zone = shared.zone.read();
            (
                Some(zone.serial),
                (written != Some(zone.serial)).then(|| zone.snapshot()),
            )
        };
        let Some(snapshot) = snapshot.flatten() else { continue };
        let to = path.to_owned();
        let saved = tokio::task::spawn_blocking(move || write(&to, &snapshot)).await;
        match saved.unwrap_or_else(|error| Err(error.into())) {
            Err(error) => tracing::warn!(path = %path.display(), %error, "failed to save the DNS zone snapshot"),
            Ok(()) => written = serial,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The file is not synced: it is only a cache, and a reboot clears its directory. The settings can hold a TLS key.
fn write(path: &Path, snapshot: &impl serde::Serialize) -> io::Result<()> {
    file::replace_volatile(path, serde_json::to_vec(snapshot)?, file::PRIVATE)
}
