//! The exchange with the configuration reload: the cluster's values for it, and its results.

use std::collections::BTreeMap;
use std::path::PathBuf;

use engenho_cli::effective::{EffectiveConfig, Origin};

use super::keys;
use crate::config::LiveConfig;

const WEBHOOK_VERSION: &str = "authentication-token-webhook-version";

/// A value of the cluster, as a flag would have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Override {
    pub values: Vec<String>,
    pub digest: Option<String>,
    /// See [`Record::decides`](super::record::Record::decides).
    pub is_forced: bool,
}

/// The cluster's values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overlay {
    pub values: BTreeMap<String, Override>,
    /// A key without a value has its default, whatever the member's flag says.
    pub is_complete: bool,
}

impl Overlay {
    /// Returns the cluster's value of a key, unless the member uses its own.
    pub fn get(&self, key: &str, own: &EffectiveConfig) -> Option<&Override> {
        let value = self.values.get(key)?;
        (value.is_forced || own.origin(key) == Origin::Default).then_some(value)
    }

    /// Returns `live`, which comes from `own`, with the cluster's values.
    pub fn apply(&self, mut live: LiveConfig, own: &EffectiveConfig) -> LiveConfig {
        let text = |key: &str| self.get(key, own)?.values.first().cloned();
        let default = || {
            keys::find(WEBHOOK_VERSION)
                .filter(|_| self.is_complete)?
                .default
                .first()
                .cloned()
        };
        if let Some(version) = text(WEBHOOK_VERSION).or_else(default) {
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
            *path = text(key)
                .map(PathBuf::from)
                .or(path.take().filter(|_| !self.is_complete));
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

impl Loaded {
    /// Returns the value in effect of a live setting that is one text.
    pub fn text(&self, key: &str) -> Option<&String> {
        match self.overlay.get(key, &self.own) {
            Some(value) => value.values.first(),
            None => self.own.values(key).first().filter(|_| !self.overlay.is_complete),
        }
    }
}
