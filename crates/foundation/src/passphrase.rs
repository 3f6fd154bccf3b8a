//! The passphrase of a snapshot or a backup repository, and the file that an operator gives it in.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use crate::input::Input;

/// Maximum size of a passphrase file, in bytes.
const FILE_BYTES_MAX: u64 = 4096;

/// A passphrase. It has no `Debug`, so that it cannot reach a log.
#[derive(Clone, Serialize, Deserialize)]
pub struct Passphrase {
    text: String,
    #[serde(skip)]
    is_random: bool,
}

impl Passphrase {
    /// Returns a passphrase that may be guessable, and so gets an expensive key derivation.
    pub fn new(text: String) -> Self {
        Self { text, is_random: false }
    }

    /// Returns a passphrase that encodes at least 256 random bits, and so gets a cheap key derivation.
    pub fn random(text: String) -> Self {
        Self { text, is_random: true }
    }

    /// Reads a file. Leading byte order marks and trailing line breaks are not part of the passphrase.
    pub fn read(path: &Path) -> Result<Self> {
        Self::parse(&read_passphrase_file(path, FILE_BYTES_MAX)?, path)
    }

    /// Parses the content of a passphrase file. `path` names it in errors.
    pub fn parse(raw: &[u8], path: &Path) -> Result<Self> {
        let text = crate::text::decode(raw).ok().filter(|text| !text.contains('\0'));
        let text = text
            .as_deref()
            .map(|text| text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']));
        let fault = match text {
            _ if raw.len() as u64 > FILE_BYTES_MAX => "is longer than 4096 bytes",
            None => "is not UTF-8 text",
            Some(text) if text.trim().is_empty() => "is empty",
            Some(text) => return Ok(Self::new(text.to_owned())),
        };
        bail!(
            "the passphrase file {} {fault}: give a UTF-8 file that holds only the passphrase",
            path.display()
        )
    }

    /// Returns the secret text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns true for a passphrase from [`Passphrase::random`]. Serialisation does not keep this.
    pub fn is_random(&self) -> bool {
        self.is_random
    }
}

/// Reads one byte more than `bytes_max` at most.
pub fn read_passphrase_file(path: &Path, bytes_max: u64) -> Result<Vec<u8>> {
    let mut raw = Vec::new();
    Input::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut raw))
        .with_context(|| format!("failed to read the passphrase file {}: check its path", path.display()))?;
    Ok(raw)
}
