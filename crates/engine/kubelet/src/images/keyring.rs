//! All sources of registry credentials on a node, in the order in which they are tried.

use std::path::PathBuf;
use std::sync::Arc;

use engenho_cri::v1::AuthConfig;
use k8s_openapi::api::core::v1::Secret;

use super::credentials;
use super::providers::{CredentialProvider, Providers};

/// A node's credentials file and credential providers.
pub struct Keyring {
    pub(super) config: PathBuf,
    providers: Providers,
}

impl Keyring {
    /// `config` is the path of an optional file in the format of Docker's `config.json`.
    pub fn new(config: PathBuf, providers: Vec<CredentialProvider>) -> Self {
        Self {
            config,
            providers: Providers::new(providers),
        }
    }

    /// Returns the credentials for a repository: those in a pod's pull Secrets, then the node's.
    pub async fn lookup(&self, secrets: &[Arc<Secret>], registry: &str, repository: &str) -> Vec<AuthConfig> {
        let of_pod = secrets.iter().map(|secret| credentials::of_secret(secret)).collect();
        let mut of_node = self.providers.provide(registry, repository).await;
        of_node.insert(0, credentials::of_file(&self.config).await);
        [of_pod, of_node]
            .map(|all| credentials::lookup(all, registry, repository))
            .concat()
    }
}
