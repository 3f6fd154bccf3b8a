//! Authentication configuration: static token file, front proxy CAs, OIDC providers and the TokenReview webhook.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Result, anyhow, ensure};
use engenho_apiserver::outbound::Outbound;
use engenho_apiserver::{
    Anonymous, ClientRoots, ConfigLoads, FrontProxy, JwksFetches, OidcTokens, TokenAuthenticator, TokenError,
    WebhookSettings, WebhookTokens,
};
use engenho_authn::Accepted;
use engenho_authn::structured::{AnonymousConfig, AuthenticationConfig};
use engenho_authz::TokenTable;
use engenho_member::os::OsClock;
use foundation::input;
use parking_lot::{Mutex, RwLock};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::sync::watch;

use super::{file, kubeconfig};

/// Cache TTL of the webhook's responses, in milliseconds (upstream's default).
const WEBHOOK_CACHE_TTL_MS: u64 = 2 * 60 * 1000;

/// The authentication flags.
#[derive(Debug, Clone, Default)]
pub struct AuthenticationFiles {
    /// CSV file of static bearer tokens.
    pub tokens: Option<PathBuf>,
    /// An AuthenticationConfiguration.
    pub config: Option<PathBuf>,
    /// Kubeconfig of the TokenReview webhook.
    pub webhook: Option<PathBuf>,
    /// API version of the TokenReviews sent to the webhook.
    pub webhook_version: String,
    /// PEM file with the CAs of front proxies (request header authentication).
    pub front_proxy_ca: Option<PathBuf>,
    /// Allowed common names of front proxies; empty allows any.
    pub front_proxy_names: Vec<String>,
    /// Limits anonymous requests unless `config` has a setting for them. It is read only at startup.
    pub is_hardened: bool,
}

/// A chain of token authenticators that can be replaced while requests are being served.
#[derive(Default)]
pub struct Authenticators {
    chain: RwLock<Vec<Arc<dyn TokenAuthenticator>>>,
    /// Set if they come from the AuthenticationConfiguration.
    loads: Option<Arc<ConfigLoads>>,
}

impl Authenticators {
    /// Returns true if none is configured.
    pub fn is_empty(&self) -> bool {
        self.chain.read().is_empty()
    }

    fn replace(&self, all: Vec<Arc<dyn TokenAuthenticator>>) {
        *self.chain.write() = all;
    }
}

#[async_trait::async_trait]
impl TokenAuthenticator for Authenticators {
    async fn authenticate(&self, token: &str, audiences: &[String]) -> Result<Accepted, TokenError> {
        let all = self.chain.read().clone();
        for authenticator in all {
            // An authenticator returns `Unknown` for the tokens of other issuers.
            match authenticator.authenticate(token, audiences).await {
                Err(TokenError::Unknown) => {}
                decided => return decided,
            }
        }
        Err(TokenError::Unknown)
    }

    fn jwks_fetches(&self) -> Vec<JwksFetches> {
        self.chain.read().iter().flat_map(|one| one.jwks_fetches()).collect()
    }

    fn config_loads(&self) -> Option<&ConfigLoads> {
        self.loads.as_deref()
    }
}

/// The authenticators of this member. A failed reload keeps the previous ones.
pub struct Authentication {
    /// Static tokens.
    pub tokens: Arc<Authenticators>,
    providers: Arc<Authenticators>,
    /// The authenticators in `providers`, from which a reload takes over.
    oidc: RwLock<Vec<Arc<OidcTokens>>>,
    loads: Arc<ConfigLoads>,
    /// The content of the last load of `providers`, and whether it succeeded. Repeating that is no further reload.
    last_load: Mutex<(String, bool)>,
    webhook: Arc<Authenticators>,
    /// Request header authentication, if it is configured.
    pub front_proxy: Option<FrontProxy>,
    /// The paths that allow anonymous requests.
    pub anonymous: watch::Sender<Anonymous>,
    outbound: Arc<dyn Outbound>,
    is_hardened: bool,
    /// The issuer of service account tokens, which is also the API's audience.
    issuer: String,
}

impl Authentication {
    /// Loads all authentication files, for a cluster with this service account issuer.
    pub fn read(files: &AuthenticationFiles, outbound: &Arc<dyn Outbound>, issuer: &str) -> Result<Self> {
        let loads = Arc::<ConfigLoads>::default();
        let all = Self {
            tokens: Arc::default(),
            providers: Arc::new(Authenticators {
                loads: Some(Arc::clone(&loads)),
                ..Authenticators::default()
            }),
            oidc: RwLock::default(),
            loads,
            last_load: Mutex::default(),
            webhook: Arc::default(),
            front_proxy: front_proxy(files)?,
            anonymous: watch::Sender::new(Anonymous::Everywhere),
            outbound: Arc::clone(outbound),
            is_hardened: files.is_hardened,
            issuer: issuer.to_owned(),
        };
        all.load_providers(files)?;
        all.load_webhook(files)?;
        all.load_tokens(files)?;
        Ok(all)
    }

    /// Returns the OIDC and webhook authenticators, which a replica tries last.
    pub fn further(&self) -> Vec<Arc<dyn TokenAuthenticator>> {
        vec![Arc::clone(&self.providers) as _, Arc::clone(&self.webhook) as _]
    }

    /// Loads the static tokens.
    pub fn load_tokens(&self, files: &AuthenticationFiles) -> Result<()> {
        let tokens = files.tokens.as_deref().map(StaticTokens::read).transpose()?;
        self.tokens
            .replace(Vec::from_iter(tokens.map(|tokens| Arc::new(tokens) as _)));
        Ok(())
    }

    /// Loads the AuthenticationConfiguration without contacting its issuers, which may run in this cluster.
    fn load_providers(&self, files: &AuthenticationFiles) -> Result<()> {
        let loaded = read_config(files).and_then(|text| Ok((self.parse_providers(&text)?, text)));
        let ((oidc, anonymous), text) = loaded.map_err(|error| providers_error(files, &error))?;
        self.set_providers(oidc, anonymous);
        self.loads.activate(&text);
        *self.last_load.lock() = (text, true);
        Ok(())
    }

    /// Replaces the AuthenticationConfiguration if every new issuer serves its keys, so that a wrong URL or CA locks
    /// nobody out. An unchanged file has no effect.
    pub async fn reload_providers(&self, files: &AuthenticationFiles) -> Result<()> {
        let (text, result) = match read_config(files) {
            Ok(text) if *self.last_load.lock() == (text.clone(), true) => return Ok(()),
            Ok(text) => (text.clone(), self.replace_providers(&text).await),
            Err(error) => (String::new(), Err(error)),
        };
        let load = (text, result.is_ok());
        if std::mem::replace(&mut *self.last_load.lock(), load.clone()) != load {
            let active = result.is_ok().then_some(load.0.as_str());
            self.loads.record_reload(active, foundation::clock::now_ms());
        }
        result.map_err(|error| providers_error(files, &error))
    }

    async fn replace_providers(&self, text: &str) -> Result<()> {
        let (oidc, anonymous) = self.parse_providers(text)?;
        let previous = self.oidc.read().clone();
        for provider in &oidc {
            provider.take_over(&previous).await?;
        }
        self.set_providers(oidc, anonymous);
        Ok(())
    }

    fn parse_providers(&self, text: &str) -> Result<(Vec<Arc<OidcTokens>>, Option<AnonymousConfig>)> {
        let parse = || AuthenticationConfig::parse(text, std::slice::from_ref(&self.issuer));
        let parsed = (!file::is_blank(text)).then(parse).transpose()?;
        let (jwt, anonymous) = parsed.map(|parsed| (parsed.jwt, parsed.anonymous)).unwrap_or_default();
        let provider = |jwt| Arc::new(OidcTokens::new(jwt, Arc::clone(&self.outbound), Arc::new(OsClock)));
        Ok((jwt.into_iter().map(provider).collect(), anonymous))
    }

    fn set_providers(&self, oidc: Vec<Arc<OidcTokens>>, anonymous: Option<AnonymousConfig>) {
        let all = oidc.iter().map(|one| Arc::clone(one) as Arc<dyn TokenAuthenticator>);
        self.providers.replace(all.collect());
        *self.oidc.write() = oidc;
        self.anonymous.send_replace(match anonymous {
            None if self.is_hardened => super::hardened::anonymous(),
            None => Anonymous::Everywhere,
            Some(settings) if !settings.enabled => Anonymous::Nowhere,
            Some(settings) if settings.conditions.is_empty() => Anonymous::Everywhere,
            Some(settings) => Anonymous::Paths(settings.conditions.into_iter().map(|c| c.path).collect()),
        });
    }

    /// Loads the kubeconfig of the token webhook.
    pub fn load_webhook(&self, files: &AuthenticationFiles) -> Result<()> {
        let mut further: Vec<Arc<dyn TokenAuthenticator>> = Vec::new();
        if let Some(path) = &files.webhook {
            let flag = "--authentication-token-webhook-config-file";
            let failed = |error: anyhow::Error| file::load_error("token webhook's kubeconfig", path, flag, &error);
            let endpoint = kubeconfig::endpoint(path).map_err(failed)?;
            let settings = WebhookSettings {
                endpoint,
                version: files.webhook_version.clone(),
                cache_ttl_ms: WEBHOOK_CACHE_TTL_MS,
            };
            let webhook = WebhookTokens::new(
                settings,
                vec![self.issuer.clone()],
                Arc::clone(&self.outbound),
                Arc::new(OsClock),
            );
            further.push(Arc::new(webhook.map_err(|reason| failed(anyhow!("{reason}")))?));
        }
        self.webhook.replace(further);
        Ok(())
    }
}

/// Returns the text of the AuthenticationConfiguration, which is empty if none is given.
fn read_config(files: &AuthenticationFiles) -> Result<String> {
    files.config.as_deref().map_or(Ok(String::new()), file::read_text)
}

fn providers_error(files: &AuthenticationFiles, error: &anyhow::Error) -> anyhow::Error {
    let path = files.config.as_deref().unwrap_or(Path::new(""));
    file::load_error("authentication configuration", path, "--authentication-config", error)
}

fn front_proxy(files: &AuthenticationFiles) -> Result<Option<FrontProxy>> {
    let Some(path) = &files.front_proxy_ca else {
        return Ok(None);
    };
    let roots = front_proxy_roots(path)
        .map_err(|error| file::load_error("front proxy CAs", path, "--requestheader-client-ca-file", &error))?;
    Ok(Some(FrontProxy {
        roots: Arc::new(roots),
        allowed_names: files.front_proxy_names.clone(),
        reads_uid: true,
    }))
}

fn front_proxy_roots(path: &Path) -> Result<ClientRoots> {
    let content = input::read(path, input::FILE_BYTES_MAX)?;
    let text = foundation::text::decode_lossy(&content);
    let authorities: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| anyhow!("invalid PEM: {error}"))?;
    ensure!(!authorities.is_empty(), "the file contains no PEM certificate");
    Ok(ClientRoots::new(authorities.iter().map(AsRef::as_ref))?)
}

/// Static bearer tokens, from a CSV file in upstream's format.
struct StaticTokens(TokenTable);

impl StaticTokens {
    fn read(path: &Path) -> Result<Self> {
        let failed = |error: anyhow::Error| file::load_error("token file", path, "--token-auth-file", &error);
        let text = input::read_to_string(path, input::FILE_BYTES_MAX).map_err(|error| failed(error.into()))?;
        Ok(Self(TokenTable::parse(&text).map_err(|error| failed(error.into()))?))
    }
}

#[async_trait::async_trait]
impl TokenAuthenticator for StaticTokens {
    async fn authenticate(&self, token: &str, _: &[String]) -> Result<Accepted, TokenError> {
        let identity = self.0.lookup(token).cloned().ok_or(TokenError::Unknown)?;
        Ok(Accepted {
            identity,
            ..Accepted::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use engenho_apiserver::outbound::Https;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn reload_with_a_new_unreachable_issuer_changes_nothing() {
        // A socket that is bound and does not listen refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = |realm: &str| format!("https://{}/{realm}", socket.local_addr().unwrap());
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |realm: &str, is_anonymous: bool| {
            let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
                "anonymous": {"enabled": is_anonymous},
                "jwt": [{"issuer": {"url": url(realm), "audiences": ["web"]},
                    "claimMappings": {"username": {"claim": "sub", "prefix": "idp:"}}}]});
            std::fs::write(file.path(), config.to_string()).unwrap();
        };
        let files = AuthenticationFiles {
            config: Some(file.path().to_owned()),
            ..AuthenticationFiles::default()
        };
        let outbound: Arc<dyn Outbound> = Arc::new(Https::new());
        write("old", true);
        let authentication = Authentication::read(&files, &outbound, engenho_member::keys::ISSUER).unwrap();

        write("new", false);
        let error = authentication.reload_providers(&files).await.unwrap_err();
        assert!(format!("{error:#}").contains(&url("new")), "{error:#}");
        assert_eq!(authentication.providers.jwks_fetches()[0].issuer, url("old"));
        assert!(matches!(*authentication.anonymous.borrow(), Anonymous::Everywhere));

        write("old", false);
        authentication.reload_providers(&files).await.unwrap();
        assert!(matches!(*authentication.anonymous.borrow(), Anonymous::Nowhere));
    }
}
