//! The exchange with the configuration reload: the cluster's values for it, and its results.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::cli::{EffectiveConfig, Origin};
use crate::run::config::LiveConfig;

/// A value of the cluster, as a flag would have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Override {
    pub values: Vec<String>,
    pub digest: Option<String>,
    /// False if a value of the member's own wins.
    pub is_forced: bool,
}

/// The cluster's values by key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overlay(pub BTreeMap<String, Override>);

impl Overlay {
    /// Returns the cluster's value of a key, if it wins over `own`.
    pub fn get(&self, key: &str, own: &EffectiveConfig) -> Option<&Override> {
        let value = self.0.get(key)?;
        (value.is_forced || own.origin(key) == Origin::Default).then_some(value)
    }

    /// Returns `live`, which comes from `own`, with the cluster's values.
    pub fn apply(&self, mut live: LiveConfig, own: &EffectiveConfig) -> LiveConfig {
        let text = |key: &str| self.get(key, own)?.values.first().cloned();
        if let Some(version) = text("authentication-token-webhook-version") {
            live.authentication.webhook_version = version;
        }
        for (key, path) in [
            ("admission-control-config-file", &mut live.admission),
            ("audit-policy", &mut live.audit_policy),
            ("authentication-config", &mut live.authentication.config),
            (
                "authentication-token-webhook-config-file",
                &mut live.authentication.webhook,
            ),
            ("authorization-config", &mut live.authorization),
            ("registries", &mut live.registries),
            ("token-auth-file", &mut live.authentication.tokens),
        ] {
            *path = text(key).map(PathBuf::from).or(path.take());
        }
        live
    }
}

/// The state after a reload.
#[derive(Debug, Clone, Default)]
pub struct Loaded {
    pub overlay: Overlay,
    /// The member's own configuration.
    pub own: EffectiveConfig,
    /// The keys whose files failed to load, with the reason.
    pub errors: BTreeMap<&'static str, String>,
}
