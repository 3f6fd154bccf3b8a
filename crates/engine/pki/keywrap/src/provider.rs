//! Providers of the key encryption key (KEK): a file, a systemd credential or a KMS v2 plugin.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context, Result, anyhow, ensure};
use data_encoding::{BASE64, HEXLOWER};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::kms::Plugin;
use crate::{WrappedKey, cipher};

const FILE_BYTES_MIN: usize = 32;
const FILE_BYTES_MAX: usize = 4096;
/// Associated data of an encrypted data key.
const DATA_KEY: &[u8] = b"data key";

/// Source of the key encryption key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Provider {
    /// A file at this path.
    File(PathBuf),
    /// The systemd credential with this name.
    Credential(String),
    /// A KMS v2 plugin at this Unix socket.
    Kms(PathBuf),
}

impl FromStr for Provider {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let absolute = |path: &str| match Path::new(path).is_absolute() {
            true => Ok(PathBuf::from(path)),
            false => Err(format!("{path:?} is not an absolute path")),
        };
        match text.split_once(':') {
            Some(("file", path)) => absolute(path.strip_prefix("//").unwrap_or(path)).map(Self::File),
            Some(("kms", path)) => absolute(path.strip_prefix("unix://").unwrap_or(path)).map(Self::Kms),
            Some(("credential", name)) if !name.is_empty() && !name.contains('/') => {
                Ok(Self::Credential(name.to_owned()))
            }
            _ => Err("expected file:PATH, credential:NAME, kms:SOCKET or none".to_owned()),
        }
    }
}

impl fmt::Display for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "file:{}", path.display()),
            Self::Credential(name) => write!(f, "credential:{name}"),
            Self::Kms(socket) => write!(f, "kms:{}", socket.display()),
        }
    }
}

/// A loaded local key, or a connected KMS plugin.
enum Key {
    Local(Zeroizing<[u8; 32]>),
    Remote(Plugin),
}

impl Provider {
    async fn key(&self) -> Result<Key> {
        match self {
            Self::File(path) => read_key(path).map(Key::Local),
            Self::Credential(name) => {
                let dir = std::env::var_os("CREDENTIALS_DIRECTORY").with_context(|| {
                    format!(
                        "there is no systemd credential {name}: add LoadCredentialEncrypted={name}:FILE to the unit"
                    )
                })?;
                read_key(&Path::new(&dir).join(name)).map(Key::Local)
            }
            Self::Kms(socket) => Plugin::connect(socket).await.map(Key::Remote),
        }
    }

    pub(crate) async fn key_id(&self) -> Result<String> {
        match self.key().await? {
            Key::Local(key) => Ok(local_id(&key)),
            Key::Remote(plugin) => Ok(plugin.key_id),
        }
    }

    pub(crate) async fn encrypt(&self, data_key: &[u8; 32]) -> Result<WrappedKey> {
        let (key_id, ciphertext, annotations) = match self.key().await? {
            Key::Local(key) => (
                local_id(&key),
                cipher(&key)?.encrypt(DATA_KEY, data_key)?,
                Default::default(),
            ),
            Key::Remote(plugin) => {
                let response = plugin.encrypt(data_key).await?;
                (response.key_id, response.ciphertext, response.annotations)
            }
        };
        let annotations = annotations
            .into_iter()
            .map(|(name, value)| (name, BASE64.encode(&value)));
        Ok(WrappedKey {
            provider: self.clone(),
            key_id,
            ciphertext: BASE64.encode(&ciphertext),
            annotations: annotations.collect(),
        })
    }

    pub(crate) async fn decrypt(&self, wrapped: &WrappedKey) -> Result<Zeroizing<Vec<u8>>> {
        let ciphertext = BASE64.decode(wrapped.ciphertext.as_bytes())?;
        let plain = match self.key().await? {
            Key::Local(key) => cipher(&key)?
                .decrypt(DATA_KEY, &ciphertext)
                .map_err(|_| anyhow!("{self} holds another key"))?,
            Key::Remote(plugin) => {
                let decode = |(name, value): (&String, &String)| Ok((name.clone(), BASE64.decode(value.as_bytes())?));
                let annotations = wrapped.annotations.iter().map(decode).collect::<Result<_>>()?;
                plugin.decrypt(ciphertext, wrapped.key_id.clone(), annotations).await?
            }
        };
        Ok(Zeroizing::new(plain))
    }
}

/// Derives a key from a file. If the file is text, a byte order mark and surrounding white space are ignored.
///
/// The file is not decoded, because random bytes can look like UTF-16.
fn read_key(path: &Path) -> Result<Zeroizing<[u8; 32]>> {
    let raw = Zeroizing::new(match foundation::input::read(path, FILE_BYTES_MAX as u64) {
        // The check of the length says what the file should hold.
        Err(error) if error.kind() == std::io::ErrorKind::FileTooLarge => Vec::new(),
        read => read.with_context(|| format!("failed to read {}", path.display()))?,
    });
    let secret = str::from_utf8(&raw).map_or(&raw[..], |text| text.trim_start_matches('\u{feff}').trim().as_bytes());
    ensure!(
        secret.len() >= FILE_BYTES_MIN,
        "{} must hold {FILE_BYTES_MIN} to {FILE_BYTES_MAX} random bytes, as `head -c 32 /dev/urandom | base64` prints them",
        path.display()
    );
    Ok(Zeroizing::new(blake3::derive_key(
        "engenho 2026 key encryption key v1",
        secret,
    )))
}

fn local_id(key: &[u8; 32]) -> String {
    HEXLOWER.encode(&blake3::derive_key("engenho 2026 key encryption key id v1", key)[..8])
}
