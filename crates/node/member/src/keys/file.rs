//! The file with the cluster's keys (`material.json`), in plaintext or wrapped by a key provider (envelope encryption).

use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use engenho_keywrap::{DataKey, Envelope, Provider};
use foundation::input;
use revoada_core::MemberId;

use super::passphrases::WrappedPassphrases;
use crate::copy;

pub(super) const KEY_FILE: &str = "material.json";

/// Protection of the key file, as set by `--key-provider`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Protection {
    /// Keep the current protection, so that omitting the flag never writes wrapped keys in plaintext.
    #[default]
    Unchanged,
    /// Plaintext.
    None,
    /// Wrapped by this key provider.
    Wrapped(Provider),
}

impl FromStr for Protection {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "none" => Ok(Self::None),
            _ => text.parse().map(Self::Wrapped),
        }
    }
}

pub(super) struct KeyFile {
    path: PathBuf,
    owner: MemberId,
    data_key: Option<DataKey>,
    content: Option<Vec<u8>>,
    /// The bytes on disk, if they are `content` wrapped with `data_key`. Writing the same bytes again needs no free
    /// space.
    stored: Option<Vec<u8>>,
    passphrases: WrappedPassphrases,
}

impl KeyFile {
    fn read(data_dir: &Path, owner: MemberId) -> Result<(Self, Option<Envelope>)> {
        let path = data_dir.join(KEY_FILE);
        let stored = copy::read(&path, owner.as_bytes()).or(read(&path)?);
        let envelope = stored.as_deref().and_then(Envelope::parse);
        let file = Self {
            path,
            owner,
            data_key: None,
            content: stored.clone(),
            stored,
            passphrases: WrappedPassphrases::unopened(data_dir),
        };
        Ok((file, envelope))
    }

    pub(crate) fn open_clear(data_dir: &Path, owner: MemberId) -> Result<Self> {
        let (file, envelope) = Self::read(data_dir, owner)?;
        ensure!(
            envelope.is_none(),
            "{} is wrapped by a key provider",
            file.path.display()
        );
        Ok(file)
    }

    pub(crate) async fn open(data_dir: &Path, owner: MemberId, protection: &Protection) -> Result<Self> {
        let (mut file, envelope) = Self::read(data_dir, owner)?;
        if let Some(envelope) = envelope {
            let opened = open_envelope(&envelope, protection).await;
            let (content, data_key) = opened.with_context(|| {
                format!(
                    "failed to unwrap {} with {}; nothing was changed: make that key available again, or give its \
                     new location with --key-provider",
                    file.path.display(),
                    envelope.provider()
                )
            })?;
            (file.content, file.data_key) = (Some(content), Some(data_key));
        }
        match protection {
            Protection::Wrapped(given) if file.data_key().map(DataKey::provider) != Some(given) => {
                let data_key = DataKey::generate(given)
                    .await
                    .context("failed to generate a data key with the key provider: check --key-provider")?;
                (file.data_key, file.stored) = (Some(data_key), None);
            }
            Protection::None if file.data_key.is_some() => (file.data_key, file.stored) = (None, None),
            _ => {}
        }
        file.passphrases.open(protection).await;
        Ok(file)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn content(&self) -> Option<&[u8]> {
        self.content.as_deref()
    }

    pub(crate) fn data_key(&self) -> Option<&DataKey> {
        self.data_key.as_ref()
    }

    pub(crate) fn write(&mut self, content: &[u8]) -> Result<()> {
        let stored = match (&self.stored, &self.data_key) {
            (Some(stored), _) if self.content() == Some(content) => stored.clone(),
            (_, Some(key)) => key.wrap(content)?,
            (_, None) => content.to_vec(),
        };
        // The passphrases go first: after a crash, the key file still has its old protection and the change is repeated.
        match &self.data_key {
            Some(key) => self.passphrases.wrap(&[], key, self.stored.is_none())?,
            None => self.passphrases.move_to_plaintext()?,
        }
        let failed = || format!("failed to write {}", self.path.display());
        copy::write(&self.path, self.owner.as_bytes(), &stored).with_context(failed)?;
        if self.data_key.is_some() {
            // The damaged file may contain the keys in plaintext.
            copy::remove_damaged(&self.path).with_context(failed)?;
        }
        (self.content, self.stored) = (Some(content.to_vec()), Some(stored));
        Ok(())
    }

    /// Wraps the keys with a new data key. If the write fails, the old data key stays in use.
    pub(crate) fn rewrap(&mut self, data_key: DataKey) -> Result<()> {
        let (old, _) = (self.data_key.replace(data_key), self.stored.take());
        let written = self.content.clone().map_or(Ok(()), |content| self.write(&content));
        written.inspect_err(|_| self.data_key = old)
    }

    pub(crate) fn passphrases(&self) -> &[String] {
        self.passphrases.all()
    }

    /// Does nothing unless the member has wrapped keys.
    pub(crate) fn add_passphrases(&mut self, newest: &[String]) -> Result<()> {
        match self.data_key.as_ref().filter(|_| self.content.is_some()) {
            Some(key) => self.passphrases.wrap(newest, key, false),
            None => Ok(()),
        }
    }

    pub(crate) fn remove_passphrases(&mut self) -> io::Result<()> {
        self.passphrases.remove()
    }

    pub(crate) fn remove(&mut self) -> io::Result<()> {
        (self.content, self.stored) = (None, None);
        copy::remove(&self.path)
    }
}

/// Decrypts a file with its own provider, or else with the one in `protection`, to which the key may have moved.
pub(super) async fn open_envelope(envelope: &Envelope, protection: &Protection) -> Result<(Vec<u8>, DataKey)> {
    let mut opened = envelope.open(envelope.provider()).await;
    if let Protection::Wrapped(given) = protection
        && given != envelope.provider()
        && opened.is_err()
    {
        opened = opened.or(envelope.open(given).await);
    }
    opened.map(|(content, data_key)| (content.to_vec(), data_key))
}

pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    match input::read(path, input::FILE_BYTES_MAX) {
        Ok(raw) => Ok(Some(raw)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("failed to read {}", path.display())),
    }
}
