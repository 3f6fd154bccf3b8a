//! The passphrase of a snapshot file.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, bail};
use engenho_member::keys::ClusterKeys;
use serde::{Deserialize, Serialize};

/// Maximum size of a passphrase file, in bytes.
const FILE_BYTES_MAX: u64 = 4096;

/// scrypt work factor (log2) for a user-chosen passphrase. It takes 128 MiB of memory.
const WORK_CHOSEN: u8 = 17;

/// scrypt work factor for a derived passphrase, whose 256 random bits cannot be guessed.
const WORK_RANDOM: u8 = 10;

/// A passphrase. It has no `Debug`, so that it cannot reach a log.
#[derive(Clone, Serialize, Deserialize)]
pub struct Passphrase {
    text: String,
    #[serde(skip)]
    is_random: bool,
}

impl Passphrase {
    /// Reads a file. A byte order mark and trailing line breaks are not part of the passphrase.
    pub fn read(path: &Path) -> Result<Self> {
        let mut raw = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut raw))
            .with_context(|| format!("failed to read the passphrase file {}: check its path", path.display()))?;
        let text = str::from_utf8(&raw).ok().filter(|text| !text.contains('\0'));
        let text = text.map(|text| text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']));
        let fault = match text {
            _ if raw.len() as u64 > FILE_BYTES_MAX => "is longer than 4096 bytes",
            None => "is not UTF-8 text",
            Some(text) if text.trim().is_empty() => "is empty",
            Some(text) => {
                let (text, is_random) = (text.to_owned(), false);
                return Ok(Self { text, is_random });
            }
        };
        bail!(
            "the passphrase file {} {fault}: give a UTF-8 file that holds only the passphrase",
            path.display()
        )
    }

    /// Derives the passphrase of scheduled snapshots from the cluster's keys. It is the same on every replica.
    pub(super) fn of_cluster(keys: &ClusterKeys) -> Self {
        let key = blake3::derive_key(
            "engenho 2026 snapshot passphrase v1",
            keys.newest_encryption_key().as_bytes(),
        );
        Self {
            text: data_encoding::HEXLOWER.encode(&key),
            is_random: true,
        }
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn recipient(&self) -> age::scrypt::Recipient {
        let mut recipient = age::scrypt::Recipient::new(self.text.clone().into());
        recipient.set_work_factor(if self.is_random { WORK_RANDOM } else { WORK_CHOSEN });
        recipient
    }

    pub(super) fn identity(&self) -> age::scrypt::Identity {
        let mut identity = age::scrypt::Identity::new(self.text.clone().into());
        // Allow up to 1 GiB. The default depends on this machine's speed, and would reject files from a faster one.
        identity.set_max_work_factor(20);
        identity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(content: &[u8]) -> Result<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        Passphrase::read(file.path()).map(|passphrase| passphrase.text)
    }

    #[test]
    fn bom_and_line_endings_are_stripped_and_invalid_files_rejected() {
        for saved in ["a b", "a b\n", "a b\r\n", "\u{feff}a b\r\n\r\n"] {
            assert_eq!(read(saved.as_bytes()).unwrap(), "a b");
        }
        for (saved, fault) in [
            (&b" \n"[..], "empty"),
            (b"\xff\xfea\0", "UTF-8"),
            (&[b'a'; 5000], "longer"),
        ] {
            assert!(read(saved).unwrap_err().to_string().contains(fault));
        }
    }
}
