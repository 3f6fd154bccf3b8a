//! Resolves references within one namespace. Every key of the store that it reads is in that namespace.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use foundation::task;
use foundation::text::decode_lossy;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;

use crate::error::ResolveError;
use crate::generate::{Generator, SEED_KEY, seed_name};
use crate::reference::{self, Reference};
use crate::source::{PREFIX, Source};
use crate::{sops, vault};

/// Maximum size of a Secret's data after resolution. It is Kubernetes' limit for any Secret.
const SECRET_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the files and responses that are read for one Secret.
const HELD_BYTES_MAX: usize = 16 << 20;
/// Maximum size of all that one resolver reads and derives, which bounds the time of a namespace's reconcile.
const TOTAL_BYTES_MAX: usize = 128 << 20;
/// The amount that unwrapping the key of a sops file counts for.
const DECRYPTION_BYTES: usize = 64 << 10;
/// Memory of a map entry, without its key and value.
pub(crate) const ENTRY_BYTES: usize = 64;

/// The values of a sops file or of a secret in Vault.
pub(crate) type Values = BTreeMap<String, Vec<u8>>;

fn size(values: &Values) -> usize {
    values
        .iter()
        .map(|(key, value)| key.len() + value.len() + ENTRY_BYTES)
        .sum()
}

/// A short-lived resolver. It opens each source once, and remembers a failure to do so.
pub(crate) struct Resolver {
    server: Loopback,
    namespace: String,
    sources: BTreeMap<String, Result<OpenSource, String>>,
    /// Each secret in Vault is read once, so that its fields are of one version. Keyed by source and path.
    secrets: BTreeMap<(String, String), Result<Values, String>>,
    /// Size of `sources` and `secrets`, and its value when the current Secret was begun.
    held_bytes: usize,
    earlier_bytes: usize,
    total_bytes: usize,
}

enum OpenSource {
    Sops(Values),
    Vault(vault::Session),
    Generate(Generator, [u8; 32]),
}

impl Resolver {
    pub(crate) fn new(server: Loopback, namespace: &str) -> Self {
        Self {
            server,
            namespace: namespace.to_owned(),
            sources: BTreeMap::new(),
            secrets: BTreeMap::new(),
            held_bytes: 0,
            earlier_bytes: 0,
            total_bytes: 0,
        }
    }

    /// Returns the data of a Secret, with its references replaced by their values.
    pub(crate) async fn data(&mut self, secret: &Secret) -> Result<BTreeMap<String, ByteString>, ResolveError> {
        let mut data = secret.data.clone().unwrap_or_default();
        if reference::is_enabled(secret) {
            self.begin();
            let mut bytes: usize = data.values().map(|value| value.0.len()).sum();
            let references = reference::all(secret);
            bytes -= references.keys().map(|key| data[*key].0.len()).sum::<usize>();
            for (key, reference) in references {
                let reference = reference.map_err(|source| ResolveError::Malformed {
                    key: key.to_owned(),
                    source,
                })?;
                let value = self.value(&reference).await.map_err(|error| ResolveError::Unresolved {
                    reference: reference.to_string(),
                    key: key.to_owned(),
                    source: Box::new(error),
                })?;
                bytes += value.len();
                self.total_bytes += value.len() + ENTRY_BYTES;
                if bytes > SECRET_BYTES_MAX {
                    return Err(ResolveError::ValuesTooLarge {
                        mib_max: SECRET_BYTES_MAX >> 20,
                    });
                }
                data.insert(key.to_owned(), ByteString(value));
                tokio::task::consume_budget().await;
            }
        }
        Ok(data)
    }

    /// Checks that a source can be used.
    pub(crate) async fn check(&mut self, name: &str) -> Result<(), ResolveError> {
        self.begin();
        self.source(name).await
    }

    /// Returns the generating sources that a Secret refers to. It must be the Secret that was resolved last.
    pub(crate) fn generators(&self, secret: &Secret) -> BTreeSet<String> {
        let mut names = reference::sources(secret);
        names.retain(|name| matches!(self.sources.get(name), Some(Ok(OpenSource::Generate(..)))));
        names
    }

    /// Starts the work for one object, and closes all sources if those of earlier objects hold too much.
    fn begin(&mut self) {
        if self.held_bytes > HELD_BYTES_MAX {
            self.close();
        }
        self.earlier_bytes = self.held_bytes;
    }

    fn close(&mut self) {
        for source in std::mem::take(&mut self.sources).into_values() {
            if let (Ok(OpenSource::Vault(session)), Ok(runtime)) = (source, tokio::runtime::Handle::try_current()) {
                task::isolated("Vault logout", session.log_out(self.server.clone())).spawn_on(&runtime);
            }
        }
        self.secrets.clear();
        self.held_bytes = 0;
    }

    fn hold(&mut self, bytes: usize) {
        self.held_bytes += bytes + ENTRY_BYTES;
        self.total_bytes += bytes + ENTRY_BYTES;
    }

    async fn value(&mut self, Reference { source, path }: &Reference) -> Result<Vec<u8>, ResolveError> {
        self.source(source).await?;
        let session = match &self.sources[source] {
            Ok(OpenSource::Sops(values)) => {
                return values.get(path).cloned().ok_or(ResolveError::NoValue);
            }
            Ok(OpenSource::Generate(generator, seed)) => return Ok(generator.value(seed, path).into()),
            Ok(OpenSource::Vault(session)) => session,
            Err(error) => return Err(ResolveError::Cached(error.clone())),
        };
        let (path, field) = path.split_once('#').ok_or(ResolveError::NoFieldName)?;
        let key = (source.clone(), path.to_owned());
        if !self.secrets.contains_key(&key) {
            let read = session
                .read(&self.server, path)
                .await
                .map_err(|error| error.to_string());
            self.hold(path.len() + read.as_ref().map_or_else(String::len, size));
            self.secrets.insert(key.clone(), read);
        }
        let fields = self.secrets[&key]
            .as_ref()
            .map_err(|error| ResolveError::Cached(error.clone()))?;
        fields
            .get(field)
            .cloned()
            .ok_or_else(|| ResolveError::NoField(field.to_owned()))
    }

    /// Opens a source, unless that has been tried.
    async fn source(&mut self, name: &str) -> Result<(), ResolveError> {
        if self.held_bytes - self.earlier_bytes > HELD_BYTES_MAX {
            return Err(ResolveError::SourcesTooLarge {
                mib_max: HELD_BYTES_MAX >> 20,
            });
        }
        if self.total_bytes > TOTAL_BYTES_MAX {
            return Err(ResolveError::NamespaceTooLarge {
                mib_max: TOTAL_BYTES_MAX >> 20,
            });
        }
        if !self.sources.contains_key(name) {
            let source = self.open(name).await.map_err(|error| error.to_string());
            self.hold(match &source {
                Ok(OpenSource::Sops(values)) => size(values),
                Ok(OpenSource::Vault(session)) => session.size(),
                Ok(OpenSource::Generate(..)) => 0,
                Err(error) => error.len(),
            });
            self.sources.insert(name.to_owned(), source);
        }
        self.sources[name]
            .as_ref()
            .map(drop)
            .map_err(|error| ResolveError::Cached(error.clone()))
    }

    async fn open(&mut self, name: &str) -> Result<OpenSource, ResolveError> {
        Ok(match Source::of(&self.object("SecretSource", PREFIX, name)?)? {
            Source::Sops { file, age_key } => {
                let map = self.object("ConfigMap", storage_key::CONFIG_MAPS, &file.config_map)?;
                let text = map["data"][&file.key]
                    .as_str()
                    .ok_or_else(|| ResolveError::NoConfigMapKey {
                        name: file.config_map.clone(),
                        key: file.key.clone(),
                    })?;
                let (text, key) = (text.to_owned(), self.secret_value(&age_key.secret, &age_key.key)?);
                // A file that fails to decrypt has taken time too.
                self.total_bytes += text.len() + key.len() + DECRYPTION_BYTES;
                let decrypt = move || sops::decrypt(&decode_lossy(text.as_bytes()), &decode_lossy(&key));
                OpenSource::Sops(tokio::task::spawn_blocking(decrypt).await??)
            }
            Source::Vault(vault) => OpenSource::Vault(vault.log_in(&self.server, &self.namespace).await?),
            Source::Generate(generator) => {
                let seed = self.secret_value(&seed_name(name), SEED_KEY)?.try_into().ok();
                OpenSource::Generate(generator, seed.ok_or(ResolveError::Seed)?)
            }
        })
    }

    fn object(&self, kind: &'static str, prefix: &str, name: &str) -> Result<Value, ResolveError> {
        let namespace = &self.namespace;
        self.server
            .get(&format!("{prefix}{namespace}/{name}"))?
            .ok_or_else(|| ResolveError::NoObject {
                namespace: namespace.clone(),
                kind,
                name: name.to_owned(),
            })
    }

    fn secret_value(&self, name: &str, key: &str) -> Result<Vec<u8>, ResolveError> {
        let secret = self.object("Secret", storage_key::SECRETS, name)?;
        let value = secret["data"][key].as_str().ok_or_else(|| ResolveError::NoSecretKey {
            name: name.to_owned(),
            key: key.to_owned(),
        })?;
        Ok(data_encoding::BASE64.decode(value.as_bytes())?)
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        self.close();
    }
}
