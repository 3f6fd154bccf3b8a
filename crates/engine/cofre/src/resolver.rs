//! Resolves references within one namespace. Every key of the store that it reads is in that namespace.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow};
use engenho_apiserver::extension::Loopback;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;

use crate::generate::{Generator, SEED_KEY, seed_name};
use crate::reference::{self, Reference};
use crate::source::{PREFIX, Source};
use crate::{sops, vault};

/// A short-lived resolver. It opens each source once, and remembers a failure to do so.
pub struct Resolver {
    server: Loopback,
    namespace: String,
    sources: BTreeMap<String, Result<OpenSource, String>>,
}

enum OpenSource {
    Sops(BTreeMap<String, Vec<u8>>),
    Vault(vault::Session),
    Generate(Generator, [u8; 32]),
}

impl Resolver {
    pub fn new(server: Loopback, namespace: &str) -> Self {
        Self {
            server,
            namespace: namespace.to_owned(),
            sources: BTreeMap::new(),
        }
    }

    /// Returns the data of a Secret, with its references replaced by their values.
    pub async fn data(&mut self, secret: &Secret) -> Result<BTreeMap<String, ByteString>> {
        let mut data = secret.data.clone().unwrap_or_default();
        if reference::is_enabled(secret) {
            for (key, reference) in reference::all(secret) {
                let reference = reference.with_context(|| format!("key {key:?}"))?;
                let value = self
                    .value(&reference)
                    .await
                    .with_context(|| format!("failed to resolve {reference} for key {key:?}"))?;
                data.insert(key.to_owned(), ByteString(value));
            }
        }
        Ok(data)
    }

    /// Checks that a source can be used.
    pub async fn check(&mut self, name: &str) -> Result<()> {
        self.source(name).await.map(drop)
    }

    async fn value(&mut self, Reference { source, path }: &Reference) -> Result<Vec<u8>> {
        let server = self.server.clone();
        match self.source(source).await? {
            OpenSource::Sops(values) => values
                .get(path)
                .cloned()
                .context("the file has no single value at this path"),
            OpenSource::Vault(session) => session.read(&server, path).await,
            OpenSource::Generate(generator, seed) => Ok(generator.value(seed, path).into()),
        }
    }

    async fn source(&mut self, name: &str) -> Result<&mut OpenSource> {
        let source = match self.sources.remove(name) {
            Some(source) => source,
            None => self.open(name).await.map_err(|error| format!("{error:#}")),
        };
        self.sources
            .entry(name.to_owned())
            .or_insert(source)
            .as_mut()
            .map_err(|error| anyhow!("{error}"))
    }

    async fn open(&self, name: &str) -> Result<OpenSource> {
        Ok(match Source::of(&self.object("SecretSource", PREFIX, name)?)? {
            Source::Sops { file, age_key } => {
                let map = self.object("ConfigMap", "/registry/core/configmaps/", &file.config_map)?;
                let text = map["data"][&file.key].as_str().with_context(|| {
                    format!("ConfigMap {:?} has no UTF-8 text under {:?}", file.config_map, file.key)
                })?;
                let (text, key) = (text.to_owned(), self.secret_value(&age_key.secret, &age_key.key)?);
                OpenSource::Sops(
                    tokio::task::spawn_blocking(move || sops::decrypt(&text, &String::from_utf8_lossy(&key))).await??,
                )
            }
            Source::Vault(vault) => OpenSource::Vault(vault.log_in(&self.server, &self.namespace).await?),
            Source::Generate(generator) => {
                let seed = self.secret_value(&seed_name(name), SEED_KEY)?.try_into().ok();
                OpenSource::Generate(generator, seed.context("the seed does not have 32 bytes")?)
            }
        })
    }

    fn object(&self, kind: &str, prefix: &str, name: &str) -> Result<Value> {
        let namespace = &self.namespace;
        self.server
            .get(&format!("{prefix}{namespace}/{name}"))?
            .with_context(|| format!("namespace {namespace} has no {kind} {name:?}"))
    }

    fn secret_value(&self, name: &str, key: &str) -> Result<Vec<u8>> {
        let secret = self.object("Secret", "/registry/core/secrets/", name)?;
        let value = secret["data"][key]
            .as_str()
            .with_context(|| format!("Secret {name:?} has no key {key:?}"))?;
        Ok(data_encoding::BASE64.decode(value.as_bytes())?)
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        for source in std::mem::take(&mut self.sources).into_values() {
            if let (Ok(OpenSource::Vault(session)), Ok(runtime)) = (source, tokio::runtime::Handle::try_current()) {
                runtime.spawn(session.log_out(self.server.clone()));
            }
        }
    }
}
