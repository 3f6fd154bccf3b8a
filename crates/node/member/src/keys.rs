//! The cluster's keys: the CAs, the keys for encryption at rest, and the service account signing keys. Only replicas
//! have them.
//!
//! The founding member generates them, a new replica fetches them from another one over the mesh, and a member deletes
//! them when it stops being a replica. They are never written to the Raft log.

mod file;
mod key_store;
mod passphrases;
mod rotate;

use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use engenho_authn::TokenKeys;
use engenho_pki::{ClusterCa, EncryptionKey, EncryptionKeys, TrustBundle};
use revoada::calls::{Callers, Empty, Json};
use revoada::mesh_call;
use revoada_core::env::{Clock, Entropy};
use revoada_core::rotation::KeyVersion;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};

pub use engenho_keywrap::DataKey;

pub use self::file::Protection;
pub use self::key_store::{KeyStore, replicas};
pub use self::rotate::{NewKeys, RotationInfo};
use super::os::{OsClock, OsEntropy};

/// Fetches the keys from a replica.
#[derive(Default)]
pub struct FetchKeys;

mesh_call!(FetchKeys as Empty => ClusterKeys as Json, "material", Callers::Control);

/// Fetches the public part of the keys.
#[derive(Default)]
pub(crate) struct FetchClusterInfo;

mesh_call!(FetchClusterInfo as Empty => ClusterInfo as Json, "cluster-info", Callers::All);

/// File with the passphrase of automatic snapshots. Snapshots contain the keys, so the file is deleted with the keys.
pub const SNAPSHOT_PASSPHRASE_FILE: &str = "snapshot.passphrase";

/// File with the earlier passphrases of automatic snapshots, one on each line and newest first.
pub const PREVIOUS_PASSPHRASES_FILE: &str = "snapshot.passphrase.previous";

/// File that replaces the two other passphrase files on a member with a key provider.
pub const WRAPPED_PASSPHRASES_FILE: &str = "snapshot.passphrase.wrapped";

/// Default issuer (`iss`) of service account tokens: the URL at which pods reach the API.
pub const ISSUER: &str = "https://kubernetes.default.svc";

/// The cluster's keys in their stored and wire form. Secret.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ClusterKeys {
    /// Certificate and key of the cluster CA, as PEM.
    pub authority_pem: String,
    /// Certificate and key of the front proxy CA for aggregated API servers, as PEM. `None` in clusters founded by
    /// older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub front_proxy_pem: Option<String>,
    /// Keys for encryption at rest.
    pub sealing_keys: String,
    /// Keys that sign and verify service account tokens. `None` in clusters founded by older releases, which use the CA
    /// key for both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_keys: Option<String>,
    /// Keys that a rotation has added but not yet activated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_keys: Option<NewKeys>,
    /// The public part.
    pub info: ClusterInfo,
}

/// Public cluster data that every member needs: the trust bundle and the CIDRs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ClusterInfo {
    /// The trust bundle as PEM: the signing CA, followed during a rotation by the old or new CA.
    pub authority_certificate_pem: String,
    /// Service CIDRs, separated by commas.
    pub service_cidr: String,
    /// Pod CIDRs, separated by commas.
    pub pod_cidr: String,
    /// `None` until the first key rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotated: Option<RotationInfo>,
}

impl ClusterInfo {
    /// Returns the version of the keys.
    pub fn version(&self) -> KeyVersion {
        self.rotated.as_ref().map(|rotated| rotated.version).unwrap_or_default()
    }

    /// Returns the trusted CAs.
    pub fn bundle(&self) -> TrustBundle {
        TrustBundle::from_pem(&self.authority_certificate_pem)
    }

    /// Returns the cross-signed CA certificates, as PEM. Servers send them for clients that trust only an earlier CA.
    pub fn cross_signed_pem(&self) -> String {
        self.rotated
            .as_ref()
            .map(|rotated| rotated.cross_signed.concat())
            .unwrap_or_default()
    }
}

/// The cluster's keys, parsed and ready for use.
#[derive(Clone)]
pub struct LoadedKeys {
    /// The cluster CA.
    pub authority: ClusterCa,
    /// The front proxy CA, for aggregated API servers.
    pub front_proxy: Option<ClusterCa>,
    /// Keys for encryption at rest.
    pub sealing_keys: Arc<EncryptionKeys>,
    /// Keys that sign and verify service account tokens.
    pub token_keys: TokenKeys,
    /// The stored form.
    pub stored: ClusterKeys,
}

impl ClusterKeys {
    /// Generates the keys of a new cluster.
    pub fn generate(cluster: &str, service_cidr: &str, pod_cidr: &str) -> Result<Self> {
        let authority = ClusterCa::generate(cluster, OsClock.unix_ms()).context("failed to generate the cluster CA")?;
        let front_proxy = ClusterCa::generate_front_proxy(cluster, OsClock.unix_ms())
            .context("failed to generate the front proxy CA")?;
        Ok(Self {
            authority_pem: authority.to_pem().to_string(),
            front_proxy_pem: Some(front_proxy.to_pem().to_string()),
            sealing_keys: new_encryption_key()?,
            next_keys: None,
            token_keys: Some(TokenKeys::generate()?.to_json().to_string()),
            info: ClusterInfo {
                authority_certificate_pem: authority.certificate_pem(),
                service_cidr: service_cidr.to_owned(),
                pod_cidr: pod_cidr.to_owned(),
                rotated: None,
            },
        })
    }

    fn read_token_keys(&self) -> Result<TokenKeys> {
        if let Some(text) = &self.token_keys {
            return Ok(TokenKeys::from_json(text)?);
        }
        let key = PrivatePkcs8KeyDer::from_pem_slice(self.authority_pem.as_bytes())
            .map_err(|error| anyhow!("failed to read the cluster CA's private key: {error}"))?;
        Ok(TokenKeys::from_pkcs8(key.secret_pkcs8_der())?)
    }

    /// Returns all keys for encryption at rest, including one that a rotation has added.
    pub fn encryption_keys(&self) -> Result<EncryptionKeys> {
        let keys = EncryptionKeys::from_json(&self.sealing_keys)?;
        match self.next_keys.as_ref().and_then(|next| next.sealing_key.as_ref()) {
            Some(next) => Ok(EncryptionKeys::from_json(next)?.followed_by(&keys)?),
            None => Ok(keys),
        }
    }

    fn open(self) -> Result<LoadedKeys> {
        let sealing_keys = self.encryption_keys()?;
        let mut token_keys = self.read_token_keys()?;
        if let Some(key) = self.next_keys.as_ref().and_then(|next| next.token_key.as_ref()) {
            token_keys = token_keys.accepting(&TokenKeys::from_json(key)?)?;
        }
        Ok(LoadedKeys {
            authority: ClusterCa::from_pem(&self.authority_pem)?,
            front_proxy: self.front_proxy_pem.as_deref().map(ClusterCa::from_pem).transpose()?,
            sealing_keys: Arc::new(sealing_keys),
            token_keys,
            stored: self,
        })
    }
}

impl LoadedKeys {
    /// Returns the front proxy CAs that aggregated API servers must trust, as PEM.
    pub fn front_proxy_bundle(&self) -> Option<String> {
        let rotated = self.stored.info.rotated.as_ref();
        let other = rotated.and_then(|rotated| rotated.other_front_proxy_pem.clone());
        let own = self.front_proxy.as_ref().map(ClusterCa::certificate_pem);
        own.into_iter().chain(other).reduce(|own, other| own + &other)
    }
}

fn new_encryption_key() -> Result<String> {
    let mut keys = EncryptionKeys::new();
    keys.add(EncryptionKey::generate(|out| OsEntropy.fill(out)))?;
    Ok(keys.to_json().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copy;

    #[test]
    fn worker_never_uses_damaged_cluster_info() {
        let info = ClusterKeys::generate("c", "10.96.0.0/16", "10.244.0.0/16")
            .unwrap()
            .info;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster-info.json");
        let open = || {
            KeyStore::open(dir.path(), Default::default())
                .unwrap()
                .info()
                .borrow()
                .as_deref()
                .cloned()
        };
        let raw = serde_json::to_string(&info).unwrap();
        let damaged = raw.replace("10.96.", "10.97.");
        std::fs::write(&path, &raw).unwrap();
        assert_eq!(open().as_ref(), Some(&info));
        std::fs::write(&path, &damaged).unwrap();
        assert_eq!(open().as_ref(), Some(&info));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), raw);
        std::fs::write(&path, &damaged).unwrap();
        std::fs::write(copy::path(&path), &damaged).unwrap();
        assert_eq!(open(), None);
    }

    #[test]
    fn keys_without_token_keys_load_identically_on_every_replica() {
        let mut old = ClusterKeys::generate("c", "10.96.0.0/16", "10.244.0.0/16").expect("valid keys");
        old.token_keys = None;
        let text = serde_json::to_string(&old).expect("JSON");
        assert!(!text.contains("tokenKeys"));
        let open = || {
            let keys: ClusterKeys = serde_json::from_str(&text).expect("valid keys");
            let opened = keys.open().expect("keys parse");
            opened.token_keys.jwks()
        };
        assert_eq!(open(), open());
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("material.json"), &text).expect("written");
        assert!(
            KeyStore::open(folder.path(), Default::default())
                .expect("key store opens")
                .keys()
                .is_some()
        );
    }
}
