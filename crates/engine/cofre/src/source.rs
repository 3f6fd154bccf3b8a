//! The spec of a SecretSource. `kinds.yaml` describes the fields and supplies their defaults.

use std::time::Duration;

use engenho_apimachinery::duration;
use engenho_apimachinery::storage_key;
use serde::Deserialize;
use serde_json::Value;

use crate::error::SpecError;
use crate::generate::Generator;
use crate::vault::Vault;

/// The prefix of SecretSources in the store.
pub(crate) const PREFIX: &str = storage_key::SECRET_SOURCES;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Source {
    Sops { file: ConfigMapKey, age_key: SecretKey },
    Vault(Vault),
    Generate(Generator),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ConfigMapKey {
    pub config_map: String,
    pub key: String,
}

#[derive(Deserialize)]
pub(crate) struct SecretKey {
    pub secret: String,
    pub key: String,
}

impl Source {
    /// Reads and validates the spec of an object.
    pub(crate) fn of(object: &Value) -> Result<Self, SpecError> {
        if object["spec"].as_object().is_none_or(|spec| spec.len() != 1) {
            return Err(SpecError::NotOneType);
        }
        let source = Self::deserialize(&object["spec"])?;
        match &source {
            Self::Sops { .. } => {}
            Self::Vault(vault) => vault.validate().map_err(|error| error.within("vault"))?,
            Self::Generate(generator) => generator.validate().map_err(|error| error.within("generate"))?,
        }
        Ok(source)
    }
}

/// Parses a Go duration of at least five seconds.
pub(crate) fn interval(text: &str) -> Result<Duration, SpecError> {
    let parsed = duration::parse(text).and_then(|nanos| Some(Duration::from_nanos(nanos.try_into().ok()?)));
    parsed
        .filter(|interval| interval.as_secs() >= 5)
        .ok_or_else(|| SpecError::Interval(text.to_owned()))
}
