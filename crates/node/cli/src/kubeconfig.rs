//! kubectl's kubeconfig, and a client with a kubeconfig's credentials.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use engenho_client::KubeContext;
use engenho_http::{Client, Identity, Options, Proxies, Trust, pem};
use engenho_pki::Kubeconfig;

use crate::output::CommandError;

/// Timeout of the requests of [`client`].
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the file that kubectl would modify: the first in `$KUBECONFIG`, else `~/.kube/config`.
pub fn merge_target(
    kubeconfig: Option<std::ffi::OsString>,
    home: Option<std::ffi::OsString>,
) -> Result<PathBuf, CommandError> {
    let listed = kubeconfig.and_then(|list| std::env::split_paths(&list).find(|path| !path.as_os_str().is_empty()));
    let own = || {
        home.filter(|home| !home.is_empty())
            .map(|home| PathBuf::from(home).join(".kube/config"))
    };
    listed.or_else(own).ok_or_else(|| {
        CommandError::usage(
            "neither KUBECONFIG nor HOME is set, so there is no file to merge into",
            "set one of them, or use --out FILE",
        )
    })
}

/// Returns a context of the kubeconfig that kubectl would use.
pub fn default_context(name: Option<String>) -> Result<KubeContext, CommandError> {
    let path = merge_target(std::env::var_os("KUBECONFIG"), std::env::var_os("HOME"))?;
    Ok(KubeContext { path, name })
}

/// Returns a client for health checks of an API server.
pub fn client(access: &Kubeconfig) -> Result<Client> {
    let mut options = Options::new(Trust::Only(pem::certificates(access.authority_pem.as_bytes())));
    let chain = access.client.certificate_pem();
    let key = access.client.key_pem();
    options.identity = Some(Identity::from_pem(chain.as_bytes(), key.as_bytes())?);
    options.proxies = Proxies::default();
    options.timeout = Some(TIMEOUT);
    Ok(options.client()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_target_follows_kubeconfig_then_home() {
        let target = |list: Option<&str>, home: Option<&str>| {
            merge_target(list.map(Into::into), home.map(Into::into)).map(|path| path.display().to_string())
        };
        assert_eq!(target(Some(":/a:/b"), Some("/h")), Ok("/a".into()));
        assert_eq!(target(Some(""), Some("/h")), Ok("/h/.kube/config".into()));
        assert_eq!(target(None, None).unwrap_err().exit_code(), 2);
    }
}
