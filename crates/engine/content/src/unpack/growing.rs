//! Reader that follows a blob while it downloads.
//!
//! The unpack then ends soon after the download, and reads from the page cache even on a host with little memory. The
//! bytes are not verified yet, but [`unpack`](super::unpack) treats every layer as untrusted.

use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::writeback::Writeback;

/// Interval of polling for the download's file and for new data in it.
pub(crate) const POLL: Duration = Duration::from_millis(20);

/// The file that a download is writing sequentially.
#[derive(Debug)]
pub(crate) struct GrowingBlob {
    pub(crate) file: File,
    /// Final size of the blob.
    pub(crate) bytes: u64,
    /// Cancelled when the blob is in the store, from this file or another.
    pub(crate) arrived: CancellationToken,
    /// Cancelled when the download has failed.
    pub(crate) failed: CancellationToken,
}

impl GrowingBlob {
    /// Returns a reader that reaches EOF only once the blob is stored. Reads block until there is data or `stop` is
    /// cancelled.
    pub(crate) fn follow<'a>(&'a self, stop: &'a CancellationToken) -> impl Read + 'a {
        GrowingBlobReader {
            growing: self,
            stop,
            read: Writeback::keeping(0),
        }
    }
}

struct GrowingBlobReader<'a> {
    growing: &'a GrowingBlob,
    stop: &'a CancellationToken,
    read: Writeback,
}

impl Read for GrowingBlobReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self { growing, stop, .. } = *self;
        while !growing.failed.is_cancelled() && !stop.is_cancelled() {
            // Check before reading: the last bytes are written before `arrived` is cancelled.
            let is_all = growing.arrived.is_cancelled();
            match (&growing.file).read(buffer)? {
                0 if !is_all && !buffer.is_empty() => std::thread::sleep(POLL),
                read => {
                    self.read.advance(&growing.file, read);
                    return Ok(read);
                }
            }
        }
        Err(io::Error::other("the layer download failed or was cancelled"))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn reader_ends_when_the_download_completes_or_fails() {
        for is_good in [true, false] {
            let mut written = tempfile::NamedTempFile::new().unwrap();
            let growing = GrowingBlob {
                file: written.reopen().unwrap(),
                bytes: 4,
                arrived: CancellationToken::new(),
                failed: CancellationToken::new(),
            };
            let (stop, mut all) = (CancellationToken::new(), Vec::new());
            let read = std::thread::scope(|scope| {
                let reading = scope.spawn(|| growing.follow(&stop).read_to_end(&mut all));
                for piece in ["ab", "cd"] {
                    written.write_all(piece.as_bytes()).unwrap();
                    std::thread::sleep(2 * POLL);
                    assert!(!reading.is_finished());
                }
                if is_good { &growing.arrived } else { &growing.failed }.cancel();
                reading.join().unwrap()
            });
            assert_eq!(read.ok().map(|_| all), is_good.then(|| b"abcd".to_vec()));
        }
    }
}
