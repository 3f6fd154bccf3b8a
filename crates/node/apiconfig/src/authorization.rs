//! Reader of `--authorization-config` (AuthorizationConfiguration), with the default authorizers as the fallback.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use engenho_apiserver::outbound::Outbound;
use engenho_apiserver::{AuthorizerChain, ConfigurationFiles, Endpoint, WebhookDeps};
use engenho_member::os::{OsClock, OsEntropy};

use super::{file, kubeconfig};

/// Resolves the webhook kubeconfigs that the configuration refers to, on the local file system.
struct LocalFiles;

impl ConfigurationFiles for LocalFiles {
    fn check(&self, path: &str) -> Option<String> {
        match std::fs::metadata(path) {
            Err(error) => Some(format!("error loading file: {error}")),
            Ok(found) if !found.is_file() => Some("must be a regular file".to_owned()),
            Ok(_) => None,
        }
    }

    fn endpoint(&self, path: &str) -> Result<Endpoint, String> {
        kubeconfig::endpoint(Path::new(path)).map_err(|error| format!("{error:#}"))
    }
}

/// Returns the authorizers of an AuthorizationConfiguration, or the default ones.
pub fn read(path: Option<&Path>, server: &str, outbound: &Arc<dyn Outbound>) -> Result<Arc<AuthorizerChain>> {
    let Some(path) = path else {
        return Ok(Arc::default());
    };
    let deps = WebhookDeps {
        outbound: Arc::clone(outbound),
        clock: Arc::new(OsClock),
        entropy: Arc::new(OsEntropy),
    };
    let configured = file::read_text(path)
        .and_then(|text| AuthorizerChain::configured(&text, &LocalFiles, deps, server).map_err(|error| anyhow!(error)));
    let chain = configured.map_err(|error| load_error(path, &error))?;
    Ok(Arc::new(chain))
}

/// Reloads the authorizers of a chain from its file. A failure keeps the previous ones.
pub fn reload(chain: &AuthorizerChain, path: &Path) -> Result<()> {
    let text = file::read_text(path).inspect_err(|_| chain.unreadable());
    let text = text.map_err(|error| load_error(path, &error))?;
    let reloaded = chain.reload(&text, &LocalFiles).map_err(|error| anyhow!(error));
    reloaded.map(drop).map_err(|error| load_error(path, &error))
}

fn load_error(path: &Path, error: &anyhow::Error) -> anyhow::Error {
    file::load_error("authorization configuration", path, "--authorization-config", error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_irregular_kubeconfig_files_are_rejected() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = |name: &str| folder.path().join(name).display().to_string();
        std::fs::write(path("there"), "x").expect("written");
        assert_eq!(LocalFiles.check(&path("there")), None);
        assert_eq!(LocalFiles.check(&path("")).as_deref(), Some("must be a regular file"));
        let missing = LocalFiles.check(&path("gone")).expect("missing");
        assert!(missing.starts_with("error loading file: "), "{missing}");
        assert!(LocalFiles.endpoint(&path("there")).is_err());
    }
}
