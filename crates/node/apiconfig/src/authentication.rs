//! How requests prove who sends them: files of tokens, front proxies, identity providers, a webhook.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use engenho_apiserver::outbound::Outbound;
use engenho_apiserver::{
    Anonymous, ClientRoots, FrontProxy, OidcTokens, TokenAuthenticator, TokenError, WebhookSettings, WebhookTokens,
};
use engenho_authn::Accepted;
use engenho_authn::structured::AuthenticationConfig;
use engenho_authz::TokenTable;
use engenho_member::material::ISSUER;
use engenho_member::os::OsClock;
use parking_lot::RwLock;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::sync::watch;

use crate::{file, kubeconfig};

/// For how long answers of the webhook are kept, milliseconds (upstream's default).
const WEBHOOK_KEPT_MS: u64 = 2 * 60 * 1000;

/// Files about authentication.
#[derive(Debug, Clone, Default)]
pub struct AuthenticationFiles {
    /// Static bearer tokens.
    pub tokens: Option<PathBuf>,
    /// An AuthenticationConfiguration.
    pub config: Option<PathBuf>,
    /// Kubeconfig of a webhook that judges tokens.
    pub webhook: Option<PathBuf>,
    /// Version of the reviews that it is sent.
    pub webhook_version: String,
    /// Authorities of front proxies, PEM.
    pub front_proxy_ca: Option<PathBuf>,
    /// Common names of front proxies; empty for any.
    pub front_proxy_names: Vec<String>,
}

/// Token authenticators that are asked in order, and can be replaced while requests are served.
#[derive(Default)]
pub struct Authenticators(RwLock<Vec<Arc<dyn TokenAuthenticator>>>);

impl Authenticators {
    fn replace(&self, all: Vec<Arc<dyn TokenAuthenticator>>) {
        *self.0.write() = all;
    }
}

#[async_trait::async_trait]
impl TokenAuthenticator for Authenticators {
    async fn authenticate(&self, token: &str, audiences: &[String]) -> Result<Accepted, TokenError> {
        let all = self.0.read().clone();
        for authenticator in all {
            // Each identity provider takes only the tokens of its own issuer.
            match authenticator.authenticate(token, audiences).await {
                Err(TokenError::Unknown) => {}
                decided => return decided,
            }
        }
        Err(TokenError::Unknown)
    }
}

/// The authenticators of this member. A load that fails changes nothing.
pub struct Authentication {
    /// Static tokens.
    pub tokens: Arc<Authenticators>,
    providers: Arc<Authenticators>,
    webhook: Arc<Authenticators>,
    /// Proxies that name users.
    pub front_proxy: Option<FrontProxy>,
    /// Where requests without credentials may go.
    pub anonymous: watch::Sender<Anonymous>,
    outbound: Arc<dyn Outbound>,
}

impl Authentication {
    /// Reads the files.
    pub fn read(files: &AuthenticationFiles, outbound: &Arc<dyn Outbound>) -> Result<Self> {
        let all = Self {
            tokens: Arc::default(),
            providers: Arc::default(),
            webhook: Arc::default(),
            front_proxy: front_proxy(files)?,
            anonymous: watch::Sender::new(Anonymous::Everywhere),
            outbound: Arc::clone(outbound),
        };
        all.load_providers(files)?;
        all.load_webhook(files)?;
        all.load_tokens(files)?;
        Ok(all)
    }

    /// Returns the authenticators that a replica asks last.
    pub fn further(&self) -> Vec<Arc<dyn TokenAuthenticator>> {
        vec![Arc::clone(&self.providers) as _, Arc::clone(&self.webhook) as _]
    }

    /// Loads the static tokens.
    pub fn load_tokens(&self, files: &AuthenticationFiles) -> Result<()> {
        self.tokens.replace(vec![Arc::new(Tokens::read(files)?)]);
        Ok(())
    }

    /// Loads the AuthenticationConfiguration.
    pub fn load_providers(&self, files: &AuthenticationFiles) -> Result<()> {
        let read = |path: &PathBuf| {
            let text = file::read_text(path)?;
            let parsed = (!file::is_blank(&text)).then(|| AuthenticationConfig::parse(&text, &[ISSUER.to_owned()]));
            parsed
                .transpose()
                .with_context(|| format!("the authentication configuration {}", path.display()))
        };
        let parsed = files.config.as_ref().map(read).transpose()?.flatten();
        let (jwt, anonymous) = parsed.map(|parsed| (parsed.jwt, parsed.anonymous)).unwrap_or_default();
        let provider = |jwt| Arc::new(OidcTokens::new(jwt, Arc::clone(&self.outbound), Arc::new(OsClock))) as _;
        self.providers.replace(jwt.into_iter().map(provider).collect());
        self.anonymous.send_replace(match anonymous {
            None => Anonymous::Everywhere,
            Some(settings) if !settings.enabled => Anonymous::Nowhere,
            Some(settings) if settings.conditions.is_empty() => Anonymous::Everywhere,
            Some(settings) => Anonymous::Paths(settings.conditions.into_iter().map(|c| c.path).collect()),
        });
        Ok(())
    }

    /// Loads the kubeconfig of the token webhook.
    pub fn load_webhook(&self, files: &AuthenticationFiles) -> Result<()> {
        let mut further: Vec<Arc<dyn TokenAuthenticator>> = Vec::new();
        if let Some(path) = &files.webhook {
            let endpoint = kubeconfig::endpoint(path)
                .with_context(|| format!("the webhook's configuration {}", path.display()))?;
            let settings = WebhookSettings {
                endpoint,
                version: files.webhook_version.clone(),
                kept_ms: WEBHOOK_KEPT_MS,
            };
            let webhook = WebhookTokens::new(
                settings,
                vec![ISSUER.to_owned()],
                Arc::clone(&self.outbound),
                Arc::new(OsClock),
            );
            further.push(Arc::new(webhook.map_err(|reason| {
                anyhow!("the webhook's configuration {}: {reason}", path.display())
            })?));
        }
        self.webhook.replace(further);
        Ok(())
    }
}

fn front_proxy(files: &AuthenticationFiles) -> Result<Option<FrontProxy>> {
    let Some(path) = &files.front_proxy_ca else {
        return Ok(None);
    };
    let unusable = || format!("the authorities of front proxies in {} are unusable", path.display());
    let text = std::fs::read(path).with_context(unusable)?;
    let authorities: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(&text)
        .collect::<Result<_, _>>()
        .map_err(|error| anyhow!("{}: {error}", unusable()))?;
    if authorities.is_empty() {
        return Err(anyhow!("{}: there are none", unusable()));
    }
    let roots = ClientRoots::new(authorities.iter().map(AsRef::as_ref)).with_context(unusable)?;
    Ok(Some(FrontProxy {
        roots: Arc::new(roots),
        allowed_names: files.front_proxy_names.clone(),
    }))
}

/// Static bearer tokens, from a file in upstream's CSV form.
struct Tokens(TokenTable);

impl Tokens {
    fn read(files: &AuthenticationFiles) -> Result<Self> {
        let Some(path) = &files.tokens else {
            return Ok(Self(TokenTable::parse("")?));
        };
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("the token file {} cannot be read", path.display()))?;
        Ok(Self(
            TokenTable::parse(&text).with_context(|| format!("the token file {}", path.display()))?,
        ))
    }
}

#[async_trait::async_trait]
impl TokenAuthenticator for Tokens {
    async fn authenticate(&self, token: &str, _: &[String]) -> Result<Accepted, TokenError> {
        let identity = self.0.lookup(token).cloned().ok_or(TokenError::Unknown)?;
        Ok(Accepted {
            identity,
            ..Accepted::default()
        })
    }
}
