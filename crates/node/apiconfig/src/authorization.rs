//! Who decides what requests may do: the authorizers that every cluster has, or those of an AuthorizationConfiguration.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use engenho_apiserver::outbound::Outbound;
use engenho_apiserver::{AuthorizerChain, ConfigurationFiles, Endpoint, WebhookDeps};
use engenho_member::os::{OsClock, OsEntropy};

use crate::{file, kubeconfig};

/// Files of this machine.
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
    let chain = configured.with_context(|| format!("the authorization configuration {}", path.display()))?;
    Ok(Arc::new(chain))
}

/// Replaces the authorizers of a chain that was read from a file. A failure changes nothing.
pub fn reload(chain: &AuthorizerChain, path: &Path) -> Result<()> {
    let text = file::read_text(path).inspect_err(|_| chain.unreadable())?;
    let reloaded = chain.reload(&text, &LocalFiles).map_err(|error| anyhow!(error));
    reloaded
        .map(drop)
        .with_context(|| format!("the authorization configuration {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_checked_before_they_are_used() {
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
