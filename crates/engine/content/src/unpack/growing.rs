//! Reads a blob while it arrives.
//!
//! Unpacking then ends soon after the download, and finds the bytes in memory however little of that the machine has. They
//! are not verified yet, which [`unpack`](super::unpack) never takes them to be.

use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::behind::Passage;

/// How often a file that grows is looked for, and looked at.
pub(crate) const POLL: Duration = Duration::from_millis(20);

/// The file that a download writes from its beginning to its end.
#[derive(Debug)]
pub(crate) struct Growing {
    pub(crate) file: File,
    /// What it will have.
    pub(crate) bytes: u64,
    /// The blob is in the store, whether by this file or another.
    pub(crate) arrived: CancellationToken,
    /// It will not be.
    pub(crate) failed: CancellationToken,
}

impl Growing {
    /// Its bytes, which end only once the blob has arrived. Blocks until then, or until `stop`.
    pub(crate) fn follow<'a>(&'a self, stop: &'a CancellationToken) -> impl Read + 'a {
        Following {
            growing: self,
            stop,
            read: Passage::keeping(0),
        }
    }
}

struct Following<'a> {
    growing: &'a Growing,
    stop: &'a CancellationToken,
    read: Passage,
}

impl Read for Following<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self { growing, stop, .. } = *self;
        while !growing.failed.is_cancelled() && !stop.is_cancelled() {
            // In this order: the last bytes are written before it arrives.
            let is_all = growing.arrived.is_cancelled();
            match (&growing.file).read(buffer)? {
                0 if !is_all && !buffer.is_empty() => std::thread::sleep(POLL),
                read => {
                    self.read.advance(&growing.file, read);
                    return Ok(read);
                }
            }
        }
        Err(io::Error::other("its download was given up"))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn it_ends_with_its_download() {
        for is_good in [true, false] {
            let mut written = tempfile::NamedTempFile::new().unwrap();
            let growing = Growing {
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
