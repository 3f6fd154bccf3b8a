//! The passphrases of automatic snapshots on a member with a key provider.
//!
//! A passphrase exposes the keys in its snapshots, so it gets the protection of the key file. It cannot be derived again
//! once its encryption key is gone, so it moves between the plaintext files and the wrapped one when the provider
//! changes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_keywrap::{DataKey, Envelope, Provider};
use revoada_core::env::Clock;

use super::file::{Protection, open_envelope, read};
use super::{PREVIOUS_PASSPHRASES_FILE, SNAPSHOT_PASSPHRASE_FILE, WRAPPED_PASSPHRASES_FILE};
use crate::copy;
use crate::os::OsClock;

/// Maximum number of passphrases: the current one, and as many earlier ones as a plaintext file holds.
const PASSPHRASES_MAX: usize = 1_001;
const PLAINTEXT_FILES: [&str; 2] = [SNAPSHOT_PASSPHRASE_FILE, PREVIOUS_PASSPHRASES_FILE];

/// The file [`WRAPPED_PASSPHRASES_FILE`].
pub(super) struct WrappedPassphrases {
    path: PathBuf,
    /// Newest first.
    passphrases: Vec<String>,
    /// The provider that the file was written with; `None` if the file is missing or has not been unwrapped.
    provider: Option<Provider>,
}

impl WrappedPassphrases {
    pub(crate) fn unopened(data_dir: &Path) -> Self {
        Self {
            path: data_dir.join(WRAPPED_PASSPHRASES_FILE),
            passphrases: Vec::new(),
            provider: None,
        }
    }

    /// Unwraps the file. A failure is only logged, because the member can serve without it.
    pub(crate) async fn open(&mut self, protection: &Protection) {
        if let Err(error) = self.try_open(protection).await {
            tracing::error!(
                path = %self.path.display(),
                error = format!("{error:#}"),
                "failed to unwrap the earlier snapshot passphrases; old snapshots may need a saved copy of them"
            );
        }
    }

    pub(crate) async fn try_open(&mut self, protection: &Protection) -> Result<()> {
        if let Some(raw) = read(&self.path)? {
            let envelope = Envelope::parse(&raw).context("the file is damaged")?;
            let (content, data_key) = open_envelope(&envelope, protection).await?;
            (self.passphrases, self.provider) = (lines(&content), Some(data_key.provider().clone()));
        }
        Ok(())
    }

    pub(crate) fn all(&self) -> &[String] {
        &self.passphrases
    }

    /// Adds `newest` and the content of the plaintext files, and then removes those files. Writes nothing if the file is
    /// up to date, so that a member can start on a full disk.
    pub(crate) fn wrap(&mut self, newest: &[String], data_key: &DataKey, is_new_key: bool) -> Result<()> {
        let mut all = newest.to_vec();
        for name in PLAINTEXT_FILES {
            all.extend(self.read_plaintext(name)?);
        }
        let all = self.preceded_by(all);
        let is_current = !is_new_key && self.provider.as_ref() == Some(data_key.provider()) && all == self.passphrases;
        if !is_current && !all.is_empty() {
            self.set_aside_if_unopened()?;
            write(&self.path, &data_key.wrap(text(&all).as_bytes())?)?;
            (self.passphrases, self.provider) = (all, Some(data_key.provider().clone()));
        }
        self.remove_plaintext()
            .context("failed to remove the plaintext snapshot passphrases")
    }

    /// Moves the passphrases to the plaintext file of the earlier ones.
    pub(crate) fn move_to_plaintext(&mut self) -> Result<()> {
        if self.provider.is_some() {
            let all = self.preceded_by(self.read_plaintext(PREVIOUS_PASSPHRASES_FILE)?);
            write(
                &self.path.with_file_name(PREVIOUS_PASSPHRASES_FILE),
                text(&all).as_bytes(),
            )?;
            self.remove_wrapped()
                .with_context(|| format!("failed to remove {}", self.path.display()))?;
        }
        Ok(())
    }

    /// Removes the wrapped and the plaintext files.
    pub(crate) fn remove(&mut self) -> std::io::Result<()> {
        self.remove_plaintext().and(self.remove_wrapped())
    }

    fn preceded_by(&self, mut all: Vec<String>) -> Vec<String> {
        let mut seen = BTreeSet::new();
        all.extend_from_slice(&self.passphrases);
        all.retain(|passphrase| seen.insert(passphrase.clone()));
        all.truncate(PASSPHRASES_MAX);
        all
    }

    /// Keeps a file that could not be unwrapped, because its key may be found again.
    fn set_aside_if_unopened(&self) -> Result<()> {
        if self.provider.is_none() && self.path.exists() {
            let kept = self.path.with_added_extension(format!("{}.kept", OsClock.unix_ms()));
            std::fs::rename(&self.path, &kept).with_context(|| format!("failed to move {}", self.path.display()))?;
            tracing::warn!(path = %kept.display(), "kept the snapshot passphrases that could not be unwrapped");
        }
        Ok(())
    }

    fn read_plaintext(&self, name: &str) -> Result<Vec<String>> {
        Ok(lines(&read(&self.path.with_file_name(name))?.unwrap_or_default()))
    }

    fn remove_plaintext(&self) -> std::io::Result<()> {
        PLAINTEXT_FILES
            .into_iter()
            .try_for_each(|name| copy::remove(&self.path.with_file_name(name)))
    }

    fn remove_wrapped(&mut self) -> std::io::Result<()> {
        (self.passphrases, self.provider) = (Vec::new(), None);
        copy::remove(&self.path)
    }
}

fn lines(raw: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(raw);
    text.lines().take(PASSPHRASES_MAX).map(str::to_owned).collect()
}

fn text(passphrases: &[String]) -> String {
    passphrases.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
}

fn write(path: &Path, content: &[u8]) -> Result<()> {
    engenho_pki::write_private(path, content).with_context(|| format!("failed to write {}", path.display()))
}
