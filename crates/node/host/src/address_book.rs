//! The address book file (`peers.json`), which persists peer addresses across restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foundation::file;
use foundation::input;
use futures_util::future::BoxFuture;
use revoada_core::MemberId;
use revoada_mesh::{AddressBook, QuicMesh};
use tokio_util::sync::CancellationToken;

/// Delay between a change and the write, which then covers further changes.
const WRITE_DELAY: Duration = Duration::from_millis(400);
/// Interval between writes while only the times of successful connections change.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);

/// Reads the address book. A missing or corrupt file yields an empty one.
pub fn read_book(path: &std::path::Path) -> AddressBook {
    let Ok(raw) = input::read(path, input::FILE_BYTES_MAX) else {
        return AddressBook::default();
    };
    AddressBook::from_json(&raw).unwrap_or_else(|error| {
        // The addresses are only hints: peers are also found by beacon, or when they connect.
        tracing::warn!(path = %path.display(), %error, "failed to parse the saved peer addresses; ignoring them");
        AddressBook::default()
    })
}

/// The part of an address book that is worth a write: each address, with the time of its last successful connection.
type Summary = BTreeMap<(MemberId, SocketAddr), Option<u64>>;

fn summary(book: &AddressBook) -> Summary {
    let of = |member| {
        let entries = book.entries(member).iter();
        entries.map(move |entry| ((member, entry.address), entry.last_success))
    };
    book.members().flat_map(of).collect()
}

fn is_due(written: &Summary, now: &Summary, age: Duration) -> bool {
    !written.keys().eq(now.keys()) || (written != now && age >= WRITE_INTERVAL)
}

/// Writes the address book to `path` after each change, until `stop`.
pub fn remember_peers(
    mesh: Arc<QuicMesh>,
    path: std::path::PathBuf,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // The temporary file of earlier releases.
        let _ = std::fs::remove_file(path.with_extension("tmp"));
        let mut last = Summary::new();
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
            let addresses = summary(&book);
            if !is_due(&last, &addresses, written_at.elapsed()) {
                continue;
            }
            let (path, content) = (path.clone(), book.to_json());
            let written = tokio::task::spawn_blocking(move || file::replace(&path, content, file::PRIVATE)).await;
            if let Err(error) = written.unwrap_or_else(|error| Err(error.into())) {
                tracing::warn!(%error, "failed to save peer addresses");
                stop.run_until_cancelled(tokio::time::sleep(WRITE_INTERVAL)).await;
                continue;
            }
            last = addresses;
            written_at = Instant::now();
        }
    })
}

#[cfg(test)]
mod tests {
    use revoada_mesh::AddressSource;

    use super::*;

    #[test]
    fn confirmed_address_causes_no_write() {
        let (member, address) = (MemberId([1; 32]), "192.0.2.1:7443".parse().unwrap());
        let mut book = AddressBook::default();
        book.add(member, address, AddressSource::Given, 1);
        let written = summary(&book);
        assert!(is_due(&Summary::new(), &written, Duration::ZERO));
        book.add(member, address, AddressSource::Given, 2);
        assert!(!is_due(&written, &summary(&book), Duration::MAX));
        book.succeeded(member, address, 3);
        assert!(!is_due(&written, &summary(&book), Duration::ZERO));
        assert!(is_due(&written, &summary(&book), WRITE_INTERVAL));
    }
}
