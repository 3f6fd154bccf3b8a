//! Structured authorization configuration (AuthorizationConfiguration), which defines the authorizer chain.

mod conditions;
mod validate;

use std::collections::BTreeSet;

use serde::Deserialize;

pub use conditions::MatchConditions;

/// Maximum size of the configuration file in bytes.
pub const CONFIG_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of authorizers.
pub const AUTHORIZERS_MAX: usize = 64;
/// Maximum number of match conditions per webhook.
const CONDITIONS_MAX: usize = 64;

/// The reason why an AuthorizationConfiguration is rejected.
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
        "unsupported kind {kind} in {api_version}: expected AuthorizationConfiguration in apiserver.config.k8s.io/v1, \
         v1beta1 or v1alpha1"
    )]
    Kind {
        /// The file's `apiVersion`.
        api_version: String,
        /// The file's `kind`.
        kind: String,
    },
    /// Validation failed.
    #[error("{}", crate::union::aggregate_errors(.errors).unwrap_or_default())]
    Invalid {
        /// The field errors.
        errors: Vec<String>,
    },
    /// A built-in authorizer is not named after its type.
    #[error("expected name {expected} for authorizer {kind} instead of {found}")]
    Name {
        /// The required name.
        expected: String,
        /// The authorizer's type.
        kind: String,
        /// The name in the file.
        found: String,
    },
    /// A reloaded configuration lacks an authorizer type that the running server has.
    #[error("missing required types: [{}]", .types.join(" "))]
    Missing {
        /// The missing types.
        types: Vec<String>,
    },
    /// The ABAC authorizer is not supported.
    #[error(
        "authorizer type ABAC is not supported by this server, which has no ABAC policy file; use RBAC or a webhook"
    )]
    Abac,
    /// The `InClusterConfig` connection type is not supported.
    #[error(
        "authorizer {name}: connectionInfo.type InClusterConfig is not supported; use KubeConfigFile with a kubeconfig"
    )]
    InCluster {
        /// Name of the authorizer.
        name: String,
    },
}

/// The decision when a webhook call fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailurePolicy {
    /// Passes the request to the next authorizer.
    NoOpinion,
    /// Denies the request.
    Deny,
}

/// The SubjectAccessReview version sent to a webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReviewVersion {
    /// `authorization.k8s.io/v1`.
    V1,
    /// `authorization.k8s.io/v1beta1`.
    V1beta1,
}

/// The settings of a webhook authorizer.
#[derive(Debug)]
pub struct WebhookConfig {
    /// Cache TTL of allowed responses in milliseconds. 0 disables caching.
    pub authorized_ms: u64,
    /// Cache TTL of other responses in milliseconds. 0 disables caching.
    pub unauthorized_ms: u64,
    /// Timeout of one call in milliseconds.
    pub timeout_ms: u64,
    /// The SubjectAccessReview version.
    pub version: ReviewVersion,
    /// The decision when a call fails.
    pub failure_policy: FailurePolicy,
    /// Path of the kubeconfig with the webhook's address and credentials.
    pub kubeconfig: String,
    /// Selects the requests that are sent to the webhook.
    pub conditions: MatchConditions,
}

/// The type of an authorizer.
#[derive(Debug)]
pub enum AuthorizerKind {
    /// The Node authorizer.
    Node,
    /// The RBAC authorizer.
    Rbac,
    /// Allows every request.
    AlwaysAllow,
    /// Allows no request.
    AlwaysDeny,
    /// Sends a SubjectAccessReview to a webhook.
    Webhook(Box<WebhookConfig>),
}

impl AuthorizerKind {
    /// Returns the type's name, as used in configurations and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Node => "Node",
            Self::Rbac => "RBAC",
            Self::AlwaysAllow => "AlwaysAllow",
            Self::AlwaysDeny => "AlwaysDeny",
            Self::Webhook(_) => "Webhook",
        }
    }
}

/// An entry of the authorizer chain.
#[derive(Debug)]
pub struct AuthorizerConfig {
    /// The name used in metrics.
    pub name: String,
    /// The type and its settings.
    pub kind: AuthorizerKind,
}

/// A validated and compiled AuthorizationConfiguration.
#[derive(Debug)]
pub struct AuthorizationConfig {
    /// The authorizers, in the order in which they are consulted.
    pub authorizers: Vec<AuthorizerConfig>,
    document: Document,
}

/// The inputs to validation that come from outside the file.
#[derive(Clone, Copy)]
pub struct ValidationContext<'a> {
    /// Checks a kubeconfig path, and returns an error message if the file is unusable.
    pub check_file: &'a dyn Fn(&str) -> Option<String>,
    /// The authorizer types that must be present. On reload, these are the running server's types.
    pub required: &'a BTreeSet<&'static str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    authorizers: Option<Vec<AuthorizerDocument>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct AuthorizerDocument {
    #[serde(rename = "type")]
    kind: String,
    name: String,
    webhook: Option<WebhookDocument>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct WebhookDocument {
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: Option<String>,
    cache_authorized_requests: Option<bool>,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: Option<String>,
    cache_unauthorized_requests: Option<bool>,
    timeout: Option<String>,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: String,
    failure_policy: String,
    connection_info: ConnectionDocument,
    match_conditions: Option<Vec<ConditionDocument>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ConnectionDocument {
    #[serde(rename = "type")]
    kind: String,
    kube_config_file: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ConditionDocument {
    expression: String,
}

impl AuthorizationConfig {
    /// Parses and validates a configuration in YAML or JSON.
    ///
    /// # Errors
    /// The file is malformed or invalid. Validation errors use upstream's messages.
    pub fn parse(text: &str, context: ValidationContext<'_>) -> Result<Self, ConfigError> {
        if text.len() > CONFIG_BYTES_MAX {
            return Err(ConfigError::TooLong);
        }
        let document: Document = engenho_yaml::config::from_str(text).map_err(|error| ConfigError::Read {
            reason: error.to_string(),
        })?;
        let known = ["v1", "v1beta1", "v1alpha1"];
        let version = document.api_version.strip_prefix("apiserver.config.k8s.io/");
        if document.kind != "AuthorizationConfiguration" || !version.is_some_and(|version| known.contains(&version)) {
            return Err(ConfigError::Kind {
                api_version: document.api_version,
                kind: document.kind,
            });
        }
        let authorizers = validate::compile(&document, context)?;
        let has = |wanted: &str| authorizers.iter().any(|one| one.kind.name() == wanted);
        let missing = context.required.iter().filter(|wanted| !has(wanted));
        let types: Vec<String> = missing.map(|wanted| (*wanted).to_owned()).collect();
        if !types.is_empty() {
            return Err(ConfigError::Missing { types });
        }
        Ok(Self { authorizers, document })
    }

    /// Returns true if both configurations were parsed from equal documents.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        self.document == other.document
    }

    /// Returns the authorizer types that a reloaded configuration must keep: all except `Webhook`.
    pub fn required_types(&self) -> BTreeSet<&'static str> {
        let types = self.authorizers.iter().map(|one| one.kind.name());
        types.filter(|kind| *kind != "Webhook").collect()
    }
}

#[cfg(test)]
mod tests;
