//! The cluster's keys, which only replicas have: the CAs, the encryption keys and the service account keys.
//!
//! The founder makes them; a new replica fetches them from another one over the mesh; a member that is no replica
//! any more deletes them. They never enter the log.

mod file;
mod rotate;
mod vault;

use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use engenho_authn::TokenKeys;
use engenho_pki::{ClusterCa, SealingKey, SealingKeys, TrustBundle};
use revoada_core::env::{Clock, Entropy};
use revoada_core::rotation::KeyVersion;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};

pub use self::file::Protection;
pub use self::rotate::{NewKeys, Rotated};
pub use self::vault::{Vault, replicas};
use super::os::{OsClock, OsEntropy};

/// Method by which a replica asks for the material.
pub const METHOD_MATERIAL: &str = "material";

/// Method by which any member asks for what is public of it.
pub const METHOD_INFO: &str = "cluster-info";

/// File with the passphrase of automatic snapshots. It opens the keys in them, so it is deleted with the keys.
pub const SNAPSHOT_PASSPHRASE_FILE: &str = "snapshot.passphrase";

/// Who issues tokens of service accounts: the name under which Pods reach the API.
pub const ISSUER: &str = "https://kubernetes.default.svc";

/// The shared material as it is stored and sent. Secret.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Material {
    /// Certificate and key of the authority, PEM.
    pub authority_pem: String,
    /// Certificate and key of the authority of the proxy to aggregated API servers, PEM. Clusters of old have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub front_proxy_pem: Option<String>,
    /// Keys that seal Secrets.
    pub sealing_keys: String,
    /// Keys that sign and verify tokens of service accounts. Clusters of old have none: the key of the authority, which
    /// all replicas have, does both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_keys: Option<String>,
    /// Keys that a rotation has added and not yet switched to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_keys: Option<NewKeys>,
    /// The public part.
    pub info: Info,
}

/// What every member needs and anybody may know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Info {
    /// The trust bundle, PEM: the CA that signs, and during a rotation the other one.
    pub authority_certificate_pem: String,
    /// Range of service addresses.
    pub service_cidr: String,
    /// Range of pod addresses.
    pub pod_cidr: String,
    /// `None` while the cluster has its founder's keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotated: Option<Rotated>,
}

impl Info {
    /// Returns the version of the keys.
    pub fn version(&self) -> KeyVersion {
        self.rotated.as_ref().map(|rotated| rotated.version).unwrap_or_default()
    }

    /// Returns the trusted CAs.
    pub fn bundle(&self) -> TrustBundle {
        TrustBundle::from_pem(&self.authority_certificate_pem)
    }

    /// Returns the chain that servers send for clients that know only an earlier CA, PEM.
    pub fn cross_signed_pem(&self) -> String {
        self.rotated
            .as_ref()
            .map(|rotated| rotated.cross_signed.concat())
            .unwrap_or_default()
    }
}

/// The opened material.
#[derive(Clone)]
pub struct Opened {
    /// The authority.
    pub authority: ClusterCa,
    /// The authority of the proxy to aggregated API servers.
    pub front_proxy: Option<ClusterCa>,
    /// Sealing keys.
    pub sealing_keys: Arc<SealingKeys>,
    /// Keys of service account tokens.
    pub token_keys: TokenKeys,
    /// As it is stored.
    pub stored: Material,
}

impl Material {
    /// Made by the founder.
    pub fn generate(cluster: &str, service_cidr: &str, pod_cidr: &str) -> Result<Self> {
        let authority =
            ClusterCa::generate(cluster, OsClock.unix_ms()).context("the cluster's authority cannot be made")?;
        let front_proxy = ClusterCa::generate_front_proxy(cluster, OsClock.unix_ms())
            .context("the authority of the proxy to aggregated API servers cannot be made")?;
        Ok(Self {
            authority_pem: authority.to_pem().to_string(),
            front_proxy_pem: Some(front_proxy.to_pem().to_string()),
            sealing_keys: new_encryption_key()?,
            next_keys: None,
            token_keys: Some(TokenKeys::generate()?.to_json().to_string()),
            info: Info {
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
            .map_err(|error| anyhow!("the authority has no key: {error}"))?;
        Ok(TokenKeys::from_pkcs8(key.secret_pkcs8_der())?)
    }

    fn open(self) -> Result<Opened> {
        let (mut sealing_keys, mut token_keys) = (SealingKeys::from_json(&self.sealing_keys)?, self.read_token_keys()?);
        if let Some(next) = &self.next_keys {
            if let Some(key) = &next.sealing_key {
                sealing_keys = SealingKeys::from_json(key)?.followed_by(&sealing_keys)?;
            }
            if let Some(key) = &next.token_key {
                token_keys = token_keys.accepting(&TokenKeys::from_json(key)?)?;
            }
        }
        Ok(Opened {
            authority: ClusterCa::from_pem(&self.authority_pem)?,
            front_proxy: self.front_proxy_pem.as_deref().map(ClusterCa::from_pem).transpose()?,
            sealing_keys: Arc::new(sealing_keys),
            token_keys,
            stored: self,
        })
    }
}

impl Opened {
    /// Returns the front proxy CAs that aggregated API servers are to trust, PEM.
    pub fn front_proxy_bundle(&self) -> Option<String> {
        let rotated = self.stored.info.rotated.as_ref();
        let other = rotated.and_then(|rotated| rotated.other_front_proxy_pem.clone());
        let own = self.front_proxy.as_ref().map(ClusterCa::certificate_pem);
        own.into_iter().chain(other).reduce(|own, other| own + &other)
    }
}

fn new_encryption_key() -> Result<String> {
    let mut keys = SealingKeys::new();
    keys.add(SealingKey::generate(|out| OsEntropy.fill(out)))?;
    Ok(keys.to_json().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copy;

    #[test]
    fn worker_never_uses_damaged_cluster_info() {
        let info = Material::generate("c", "10.96.0.0/16", "10.244.0.0/16").unwrap().info;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster-info.json");
        let open = || {
            Vault::open(dir.path(), Default::default())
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
    fn material_of_old_opens_alike_everywhere() {
        let mut old = Material::generate("c", "10.96.0.0/16", "10.244.0.0/16").expect("material");
        old.token_keys = None;
        let text = serde_json::to_string(&old).expect("JSON");
        assert!(!text.contains("tokenKeys"));
        let open = || {
            let material: Material = serde_json::from_str(&text).expect("material");
            let opened = material.open().expect("it opens");
            opened.token_keys.jwks()
        };
        assert_eq!(open(), open());
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("material.json"), &text).expect("written");
        assert!(
            Vault::open(folder.path(), Default::default())
                .expect("a vault")
                .material()
                .is_some()
        );
    }
}
