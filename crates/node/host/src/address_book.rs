//! The address book file (`peers.json`), which persists peer addresses across restarts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use foundation::file;
use futures_util::future::BoxFuture;
use revoada_mesh::{AddressBook, QuicMesh};
use tokio_util::sync::CancellationToken;

/// Delay between a change and the write, which then covers further changes.
const WRITE_DELAY: Duration = Duration::from_millis(400);
/// Interval between writes while the addresses are unchanged.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);

/// Reads the address book. A missing or corrupt file yields an empty one.
pub fn read_book(path: &std::path::Path) -> AddressBook {
    let Ok(raw) = std::fs::read(path) else {
        return AddressBook::default();
    };
    AddressBook::from_json(&raw).unwrap_or_else(|error| {
        // The addresses are only hints: peers are also found by beacon, or when they connect.
        tracing::warn!(path = %path.display(), %error, "failed to parse the saved peer addresses; ignoring them");
        AddressBook::default()
    })
}

/// Writes the address book to `path` until `stop`: promptly after a change, otherwise once a minute.
pub fn remember_peers(
    mesh: Arc<QuicMesh>,
    path: std::path::PathBuf,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // The temporary file of earlier releases.
        let _ = std::fs::remove_file(path.with_extension("tmp"));
        let mut last = Vec::new();
        let mut written_at = Instant::now();
        loop {
            let due = async {
                let _ = tokio::time::timeout(WRITE_INTERVAL, mesh.address_book_changed()).await;
                tokio::time::sleep(WRITE_DELAY).await;
            };
            if stop.run_until_cancelled(due).await.is_none() {
                return;
            }
            let book = mesh.address_book();
            let mut addresses: Vec<_> = book
                .members()
                .flat_map(|member| {
                    book.candidates(member)
                        .into_iter()
                        .map(move |address| (member, address))
                })
                .collect();
            addresses.sort();
            if addresses == last && written_at.elapsed() < WRITE_INTERVAL {
                continue;
            }
            let (path, content) = (path.clone(), book.to_json());
            let written = tokio::task::spawn_blocking(move || file::replace(&path, content, file::PRIVATE)).await;
            if let Err(error) = written.unwrap_or_else(|error| Err(error.into())) {
                tracing::warn!(%error, "failed to save peer addresses");
            }
            last = addresses;
            written_at = Instant::now();
        }
    })
}
