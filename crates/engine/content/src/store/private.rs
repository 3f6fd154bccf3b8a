//! Markers of unfinished pulls with a pod's credentials.
//!
//! Only memory knows that the blobs of such a pull are private. So they are not kept across a restart, after which any
//! image could name them. A marker is a file in `work/` with one digest on each line.

use std::path::{Path, PathBuf};
use std::time::Duration;

use foundation::{file, input};

use super::records::Image;
use super::{Store, files};
use crate::digest::Digest;
use crate::error::ContentError;

const PREFIX: &str = "private-";
/// An empty file, which says that each unfinished private pull in the store has a marker.
const MARKED: &str = "marks-private-pulls";
const MARKER_BYTES_MAX: u64 = 1 << 20;

pub(super) fn is_marker(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
}

impl Store {
    /// Marks the blobs of an image for removal at the next open, unless an image has them by then. Returns the marker,
    /// which is obsolete once the image is stored. Blocks.
    pub(crate) fn mark_private(&self, image: &Image) -> Result<PathBuf, ContentError> {
        let lines = String::from_iter(image.blobs().map(|(digest, _)| format!("{digest}\n")));
        let name = format!("{PREFIX}{}", Digest::of(lines.as_bytes()).hex());
        let path = self.dir.join("work").join(name);
        // Concurrent pulls of one image would share the temporary file.
        let _writing = self.writing.lock();
        file::replace(&path, lines.as_bytes(), file::PRIVATE)
            .map_err(|error| ContentError::io("failed to write", &path, error))?;
        Ok(path)
    }

    /// Removes all blobs that no image needs, if a release that writes no markers may have left them.
    pub(super) fn remove_unmarked_leftovers(&self) {
        let path = self.dir.join(MARKED);
        if path.exists() {
            return;
        }
        self.remove_blobs(&self.blobs.older_than(Duration::ZERO));
        // A member must start on a full disk. The next open then does this again.
        if let Err(error) = file::replace(&path, b"", file::PRIVATE) {
            tracing::warn!(path = %path.display(), %error, "failed to record that private pulls are marked");
        }
    }

    /// Removes the marked blobs that no image needs, and then the markers.
    pub(super) fn remove_private_leftovers(&self, markers: &[PathBuf]) -> Result<(), ContentError> {
        for marker in markers {
            let lines = input::read(marker, MARKER_BYTES_MAX)
                .map_err(|error| ContentError::io("failed to read", marker, error))?;
            let lines = String::from_utf8_lossy(&lines);
            let blobs: Vec<Digest> = lines.lines().filter_map(|line| line.parse().ok()).collect();
            self.remove_blobs(&blobs);
            files::remove(marker).map_err(|error| ContentError::io("failed to remove", marker, error))?;
        }
        Ok(())
    }
}
