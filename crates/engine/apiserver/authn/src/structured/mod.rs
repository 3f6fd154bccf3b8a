//! Structured authentication configuration (AuthenticationConfiguration): JWT authenticators and anonymous access.

mod jwks;
mod jwt;
mod mapping;
mod validate;

use serde::Deserialize;

pub use jwks::{Jwks, JwksError};
pub use jwt::{JwtAuthenticator, KeyMissing, Provider};

/// Maximum number of JWT authenticators.
pub const PROVIDERS_MAX: usize = 64;
/// Maximum size of the configuration file in bytes.
pub const CONFIG_BYTES_MAX: usize = 1024 * 1024;

/// The reason why an AuthenticationConfiguration is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The file is too large.
    #[error("the file is larger than {CONFIG_BYTES_MAX} bytes")]
    TooLong,
    /// The file is malformed.
    #[error("failed to parse the file: {reason}")]
    Read {
        /// The parser's error message.
        reason: String,
    },
    /// The kind or API version is not supported.
    #[error(
        "unsupported kind {kind} in {api_version}: expected AuthenticationConfiguration in apiserver.config.k8s.io/v1 \
         or v1beta1"
    )]
    Kind {
        /// The file's `apiVersion`.
        api_version: String,
        /// The file's `kind`.
        kind: String,
    },
    /// Validation failed.
    #[error("{}", .errors.join("; "))]
    Invalid {
        /// The field errors.
        errors: Vec<String>,
    },
}

/// A validated and compiled AuthenticationConfiguration.
#[derive(Debug)]
pub struct AuthenticationConfig {
    /// The JWT authenticators, in the order in which they are tried.
    pub jwt: Vec<JwtAuthenticator>,
    /// Anonymous authentication. `None` leaves it to the server's other settings.
    pub anonymous: Option<AnonymousConfig>,
}

/// Settings for anonymous requests.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AnonymousConfig {
    /// Allows anonymous requests.
    pub enabled: bool,
    /// Restricts anonymous requests to these paths. Empty allows all paths.
    #[serde(default)]
    pub conditions: Vec<AnonymousCondition>,
}

/// A path on which anonymous requests are allowed.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AnonymousCondition {
    /// The URL path.
    pub path: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    jwt: Vec<JwtConfig>,
    anonymous: Option<AnonymousConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct JwtConfig {
    issuer: IssuerConfig,
    #[serde(default)]
    claim_validation_rules: Vec<ClaimRule>,
    claim_mappings: Mappings,
    #[serde(default)]
    user_validation_rules: Vec<UserRule>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct IssuerConfig {
    url: String,
    #[serde(rename = "discoveryURL")]
    discovery_url: String,
    certificate_authority: String,
    audiences: Vec<String>,
    audience_match_policy: String,
    egress_selector_type: String,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ClaimRule {
    claim: String,
    required_value: String,
    expression: String,
    message: String,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Mappings {
    username: Mapping,
    groups: Mapping,
    uid: Mapping,
    extra: Vec<ExtraMapping>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Mapping {
    claim: String,
    prefix: Option<String>,
    expression: String,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ExtraMapping {
    key: String,
    value_expression: String,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct UserRule {
    expression: String,
    message: String,
}

impl AuthenticationConfig {
    /// Parses and validates a configuration in YAML or JSON. `own_issuers` are the cluster's service account issuers,
    /// which no JWT authenticator may use.
    pub fn parse(text: &str, own_issuers: &[String]) -> Result<Self, ConfigError> {
        if text.len() > CONFIG_BYTES_MAX {
            return Err(ConfigError::TooLong);
        }
        let document: Document = engenho_yaml::config::from_str(text).map_err(|error| ConfigError::Read {
            reason: error.to_string(),
        })?;
        let known = ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1"];
        if document.kind != "AuthenticationConfiguration" || !known.contains(&document.api_version.as_str()) {
            return Err(ConfigError::Kind {
                api_version: document.api_version,
                kind: document.kind,
            });
        }
        validate::compile(document, own_issuers).map_err(|errors| ConfigError::Invalid { errors })
    }
}

#[cfg(test)]
mod tests;
