//! The DRA checkpoint: the claims in use, in one file that is replaced atomically and synced to disk.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use foundation::{file, input};
use parking_lot::{Mutex, MutexGuard};

use super::claims::Claims;
use super::error::DraError;

/// Not upstream's `dra_manager_state`, whose format differs.
const FILE: &str = "dra_claims.json";
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The claims in use, and their file.
pub(super) struct Checkpoint {
    dir: PathBuf,
    claims: Mutex<Claims>,
    /// The content last written. Held while writing, so that an older state never replaces a newer one.
    written: Mutex<Vec<u8>>,
}

impl Checkpoint {
    /// Reads the checkpoint in `dir`. An unreadable one is renamed and ignored, because it must not stop the whole
    /// member.
    pub(crate) fn load(dir: &Path) -> Arc<Self> {
        let path = dir.join(FILE);
        let claims = read(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::error!(path = %path.display(), %error, "failed to read the DRA checkpoint; its claims may stay prepared");
                let _ = fs::rename(&path, path.with_extension("corrupt"));
            }
            Claims::default()
        });
        Arc::new(Self {
            dir: dir.to_owned(),
            claims: Mutex::new(claims),
            written: Mutex::default(),
        })
    }

    /// The claims in memory. Changes reach the disk with the next [`Checkpoint::save`].
    pub(crate) fn claims(&self) -> MutexGuard<'_, Claims> {
        self.claims.lock()
    }

    /// Writes the current claims, unless the file already has them.
    pub(crate) async fn save(self: &Arc<Self>) -> Result<(), DraError> {
        let this = self.clone();
        let written = tokio::task::spawn_blocking(move || this.write()).await;
        let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(|error| DraError::Checkpoint { error })
    }

    fn write(&self) -> io::Result<()> {
        let mut written = self.written.lock();
        let content = serde_json::to_vec(&*self.claims())?;
        if content == *written {
            return Ok(());
        }
        written.clear();
        file::replace(&self.dir.join(FILE), &content, file::PRIVATE)?;
        *written = content;
        Ok(())
    }
}

fn read(path: &Path) -> io::Result<Claims> {
    let content = input::read(path, FILE_BYTES_MAX)?;
    Ok(serde_json::from_slice(&content)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stored_format_is_read_and_written_unchanged() {
        let stored = r#"{"claims":[{"key":{"namespace":"ns","name":"a"},"uid":"c1","pods":{"p1":["gpu"]},"devices":{"d":[{"requests":["r"],"cdi_ids":["v/c=0"]}],"e":null}}]}"#;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        fs::write(&path, stored).unwrap();
        let checkpoint = Checkpoint::load(dir.path());
        assert!(checkpoint.claims().pods().iter().eq(["p1"]));
        fs::remove_file(&path).unwrap();
        checkpoint.save().await.unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), stored);
    }

    #[test]
    fn corrupt_checkpoint_is_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(Checkpoint::load(dir.path()).claims().pods().is_empty());
        assert_eq!(fs::read(dir.path().join("dra_claims.corrupt")).unwrap(), b"{");
    }
}
