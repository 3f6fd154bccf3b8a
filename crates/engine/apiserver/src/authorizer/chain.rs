//! The ordered chain of authorizers, built from an AuthorizationConfiguration that can be reloaded at run time.

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_authz::structured::{AuthorizationConfig, AuthorizerKind, ValidationContext};
use parking_lot::{Mutex, RwLock};

use super::metrics::AuthorizerMetrics;
use super::webhook::{WebhookAuthorizer, WebhookDeps};
use crate::outbound::endpoint::Endpoint;

/// One authorizer of the chain.
pub(super) struct Link {
    pub name: String,
    pub kind: Kind,
}

/// Type of an authorizer.
pub(super) enum Kind {
    Node,
    Rbac,
    AlwaysAllow,
    AlwaysDeny,
    Webhook(WebhookAuthorizer),
}

impl Kind {
    /// Returns the value of the metric label `type`.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Node => "Node",
            Self::Rbac => "RBAC",
            Self::AlwaysAllow => "AlwaysAllow",
            Self::AlwaysDeny => "AlwaysDeny",
            Self::Webhook(_) => "Webhook",
        }
    }
}

/// Access to the files that an AuthorizationConfiguration refers to.
pub trait ConfigurationFiles: Send + Sync {
    /// Returns an error message if the file is unusable.
    fn check(&self, path: &str) -> Option<String>;

    /// Loads a webhook's endpoint from a kubeconfig file.
    fn endpoint(&self, path: &str) -> Result<Endpoint, String>;
}

/// A member's authorizers. The chain outlives the API servers that use it, and so do its cached webhook responses.
pub struct AuthorizerChain {
    links: RwLock<Arc<[Link]>>,
    pub(super) metrics: Arc<AuthorizerMetrics>,
    configured: Option<Configured>,
}

struct Configured {
    deps: WebhookDeps,
    /// Authorizer types that a reloaded configuration must keep.
    required: BTreeSet<&'static str>,
    loaded: Mutex<Loaded>,
}

struct Loaded {
    /// The text that was loaded last, valid or not.
    text: String,
    config: AuthorizationConfig,
}

impl Default for AuthorizerChain {
    /// Returns the default chain: Node, then RBAC.
    fn default() -> Self {
        let link = |name: &str, kind| Link {
            name: name.to_owned(),
            kind,
        };
        Self {
            links: RwLock::new([link("node", Kind::Node), link("rbac", Kind::Rbac)].into()),
            metrics: Arc::new(AuthorizerMetrics::new("")),
            configured: None,
        }
    }
}

impl AuthorizerChain {
    /// Builds the chain from an AuthorizationConfiguration. `server` is this server's name, which appears hashed in
    /// metrics.
    ///
    /// # Errors
    /// The configuration, or a file that it refers to, is invalid.
    pub fn configured(
        text: &str,
        files: &dyn ConfigurationFiles,
        deps: WebhookDeps,
        server: &str,
    ) -> Result<Self, String> {
        let none = BTreeSet::new();
        let config = parse(text, files, &none)?;
        let metrics = Arc::new(AuthorizerMetrics::new(server));
        let required = config.required_types();
        let (links, config) = build(config, files, &deps, &metrics)?;
        metrics.loads.activate(text);
        Ok(Self {
            links: RwLock::new(links),
            metrics,
            configured: Some(Configured {
                deps,
                required,
                loaded: Mutex::new(Loaded {
                    text: text.to_owned(),
                    config,
                }),
            }),
        })
    }

    /// Reloads the configuration and returns whether the chain changed.
    ///
    /// # Errors
    /// The configuration is invalid. The chain stays as it was.
    pub fn reload(&self, text: &str, files: &dyn ConfigurationFiles) -> Result<bool, String> {
        let Some(configured) = &self.configured else {
            return Ok(false);
        };
        let mut loaded = configured.loaded.lock();
        if loaded.text == text {
            return Ok(false);
        }
        text.clone_into(&mut loaded.text);
        let now_ms = configured.deps.clock.unix_ms();
        let built = parse(text, files, &configured.required).and_then(|config| {
            if config.is_equivalent(&loaded.config) {
                return Ok(None);
            }
            build(config, files, &configured.deps, &self.metrics).map(Some)
        });
        match built {
            Ok(None) => Ok(false),
            Ok(Some((links, config))) => {
                *self.links.write() = links;
                loaded.config = config;
                self.metrics.loads.record_reload(Some(text), now_ms);
                Ok(true)
            }
            Err(error) => {
                self.metrics.loads.record_reload(None, now_ms);
                Err(error)
            }
        }
    }

    /// Counts a failed reload of an unreadable configuration file.
    pub fn unreadable(&self) {
        if let Some(configured) = &self.configured {
            let now_ms = configured.deps.clock.unix_ms();
            self.metrics.loads.record_reload(None, now_ms);
        }
    }

    /// Returns the types of the authorizers, such as `RBAC`, in order.
    pub fn types(&self) -> Vec<&'static str> {
        self.links().iter().map(|link| link.kind.name()).collect()
    }

    pub(super) fn links(&self) -> Arc<[Link]> {
        self.links.read().clone()
    }
}

fn parse(
    text: &str,
    files: &dyn ConfigurationFiles,
    required: &BTreeSet<&'static str>,
) -> Result<AuthorizationConfig, String> {
    let surroundings = ValidationContext {
        check_file: &|path| files.check(path),
        required,
    };
    AuthorizationConfig::parse(text, surroundings).map_err(|error| error.to_string())
}

/// Builds the authorizers. Also returns the configuration, with its `authorizers` taken out.
fn build(
    mut config: AuthorizationConfig,
    files: &dyn ConfigurationFiles,
    deps: &WebhookDeps,
    metrics: &Arc<AuthorizerMetrics>,
) -> Result<(Arc<[Link]>, AuthorizationConfig), String> {
    let mut links = Vec::new();
    for one in std::mem::take(&mut config.authorizers) {
        let name = one.name.clone();
        let kind = match one.kind {
            AuthorizerKind::Node => Kind::Node,
            AuthorizerKind::Rbac => Kind::Rbac,
            AuthorizerKind::AlwaysAllow => Kind::AlwaysAllow,
            AuthorizerKind::AlwaysDeny => Kind::AlwaysDeny,
            AuthorizerKind::Webhook(webhook) => {
                let failed = |error| format!("authorizer {name}: {}: {error}", webhook.kubeconfig);
                let endpoint = files.endpoint(&webhook.kubeconfig).map_err(failed)?;
                let kubeconfig = webhook.kubeconfig.clone();
                let built = WebhookAuthorizer::new(name.clone(), *webhook, &endpoint, deps.clone(), metrics.clone());
                Kind::Webhook(built.map_err(|error| format!("authorizer {name}: {kubeconfig}: {error}"))?)
            }
        };
        links.push(Link { name, kind });
    }
    Ok((links.into(), config))
}
