//! The file that remembers the addresses of peers across restarts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use revoada_log::OsDisk;
use revoada_mesh::{AddressBook, QuicMesh};
use tokio_util::sync::CancellationToken;

/// How often the addresses of peers are looked at, and written down when none is new.
const BOOK_LOOK: Duration = Duration::from_millis(500);
const BOOK_INTERVAL: Duration = Duration::from_secs(60);

/// Reads the file.
pub fn read_book(path: &std::path::Path) -> AddressBook {
    let Ok(raw) = std::fs::read(path) else {
        return AddressBook::default();
    };
    AddressBook::from_json(&raw).unwrap_or_else(|error| {
        // Only hints: the peers are found by beacon or by being called.
        tracing::warn!(path = %path.display(), %error, "the remembered addresses of peers are unreadable");
        AddressBook::default()
    })
}

/// Keeps the addresses of peers in a file: at once when one is new, else now and then.
pub fn remember_peers(
    mesh: Arc<QuicMesh>,
    path: std::path::PathBuf,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut last = Vec::new();
        let mut written_at = Instant::now();
        loop {
            tokio::select! {
                () = tokio::time::sleep(BOOK_LOOK) => {}
                () = stop.cancelled() => return,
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
            if addresses == last && written_at.elapsed() < BOOK_INTERVAL {
                continue;
            }
            let (path, content) = (path.clone(), book.to_json());
            let written =
                tokio::task::spawn_blocking(move || revoada_log::write_file(&OsDisk, &path, content.as_bytes())).await;
            if let Ok(Err(error)) = written {
                tracing::warn!(%error, "the addresses of peers cannot be remembered");
            }
            last = addresses;
            written_at = Instant::now();
        }
    })
}
