//! Audit policies (`audit.k8s.io/v1` `Policy`). The first rule that matches a request sets its audit level.

use engenho_authz::Attributes;
use serde::{Deserialize, Serialize};

/// The audit level: the amount of detail recorded for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    /// Records nothing.
    None,
    /// Records the user, verb, resource, times and response status.
    Metadata,
    /// Also records the request body.
    Request,
    /// Also records the request and response bodies.
    RequestResponse,
}

impl Level {
    /// Returns the name used in policies and events.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "None",
            Self::Metadata => "Metadata",
            Self::Request => "Request",
            Self::RequestResponse => "RequestResponse",
        }
    }
}

/// The audit stage: the point in request handling at which an event is generated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The request was received and has not been handled yet.
    RequestReceived,
    /// The response of a long-running request, such as a watch, has started.
    ResponseStarted,
    /// The response is complete.
    ResponseComplete,
    /// The handler panicked.
    Panic,
}

/// The audit settings that apply to one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditConfig {
    /// The audit level.
    pub level: Level,
    omitted: [bool; 4],
    /// Omits `managedFields` from recorded objects.
    pub omit_managed_fields: bool,
}

impl AuditConfig {
    /// Returns true if an event is recorded at `stage`.
    pub fn records(&self, stage: Stage) -> bool {
        self.level != Level::None && !self.omitted[stage as usize]
    }
}

/// The reason why an audit policy is rejected.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    /// The file is not YAML or JSON of the expected structure.
    #[error("failed decoding: {0}")]
    Unreadable(#[source] engenho_yaml::config::Error),
    /// The kind or API version is not supported.
    #[error("unknown group version field {api_version:?}, kind {kind:?} in policy")]
    Version {
        /// The file's `apiVersion`.
        api_version: String,
        /// The file's `kind`.
        kind: String,
    },
    /// A field has an invalid value.
    #[error("{field}: Invalid value: {value:?}: {reason}")]
    Invalid {
        /// Path of the field.
        field: String,
        /// The invalid value.
        value: String,
        /// Description of the problem.
        reason: &'static str,
    },
    /// The policy has no rules.
    #[error("loaded illegal policy with 0 rules")]
    Empty,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawPolicy {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    rules: Vec<Rule>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<GroupResources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[derive(Default)]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

/// A validated audit policy.
#[derive(Debug, Clone)]
pub struct Policy {
    rules: Vec<Rule>,
    omitted: [bool; 4],
    omit_managed_fields: bool,
}

impl Policy {
    /// Parses and validates a policy in YAML or JSON.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        let raw: RawPolicy = engenho_yaml::config::from_str(text).map_err(PolicyError::Unreadable)?;
        if raw.api_version != "audit.k8s.io/v1" || raw.kind != "Policy" {
            return Err(PolicyError::Version {
                api_version: raw.api_version,
                kind: raw.kind,
            });
        }
        for (i, rule) in raw.rules.iter().enumerate() {
            check(rule, &format!("rules[{i}]"))?;
        }
        if raw.rules.is_empty() {
            return Err(PolicyError::Empty);
        }
        Ok(Self {
            omitted: marked([false; 4], &raw.omit_stages),
            rules: raw.rules,
            omit_managed_fields: raw.omit_managed_fields,
        })
    }

    /// Returns the audit settings for a request.
    pub fn decide(&self, request: &Attributes) -> AuditConfig {
        match self.rules.iter().find(|rule| rule.matches(request)) {
            Some(rule) => AuditConfig {
                level: rule.level,
                omitted: marked(self.omitted, &rule.omit_stages),
                omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
            },
            None => AuditConfig {
                level: Level::None,
                omitted: self.omitted,
                omit_managed_fields: self.omit_managed_fields,
            },
        }
    }
}

fn marked(mut omitted: [bool; 4], stages: &[Stage]) -> [bool; 4] {
    for stage in stages {
        omitted[*stage as usize] = true;
    }
    omitted
}

fn check(rule: &Rule, path: &str) -> Result<(), PolicyError> {
    let invalid = |field: String, value: &str, reason| {
        Err(PolicyError::Invalid {
            field,
            value: value.to_owned(),
            reason,
        })
    };
    for (i, url) in rule.non_resource_urls.iter().enumerate().filter(|(_, url)| *url != "*") {
        let field = format!("{path}.nonResourceURLs[{i}]");
        if !url.starts_with('/') {
            let reason = "non-resource URL rules must begin with a '/' character";
            return invalid(field, url, reason);
        }
        if url.trim_end_matches('*').contains('*') {
            let reason = "non-resource URL wildcards '*' must be the final character of the rule";
            return invalid(field, url, reason);
        }
    }
    for resources in &rule.resources {
        let group = &resources.group;
        let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '.');
        if !group.is_empty() && group != "*" && !group.chars().all(is_name) {
            let reason =
                "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.'";
            return invalid(format!("{path}.resources.group"), group, reason);
        }
        if !resources.resource_names.is_empty() && resources.resources.is_empty() {
            let names = resources.resource_names.join(",");
            let reason = "using resourceNames requires at least one resource";
            return invalid(format!("{path}.resources.resourceNames"), &names, reason);
        }
    }
    let about_resources = !rule.resources.is_empty() || !rule.namespaces.is_empty();
    if about_resources && !rule.non_resource_urls.is_empty() {
        let urls = rule.non_resource_urls.join(",");
        let reason = "rules cannot apply to both regular resources and non-resource URLs";
        return invalid(format!("{path}.nonResourceURLs"), &urls, reason);
    }
    Ok(())
}

impl Rule {
    fn matches(&self, request: &Attributes) -> bool {
        let has = |list: &[String], wanted: &str| list.iter().any(|one| one == wanted);
        let open = |list: &[String]| list.is_empty();
        let identity = &request.identity;
        if !(open(&self.users) || has(&self.users, &identity.user)) {
            return false;
        }
        if !(open(&self.user_groups) || identity.groups.iter().any(|group| has(&self.user_groups, group))) {
            return false;
        }
        if !(open(&self.verbs) || has(&self.verbs, &request.verb)) {
            return false;
        }
        if !self.namespaces.is_empty() || !self.resources.is_empty() {
            return request.resource_request
                && (open(&self.namespaces) || has(&self.namespaces, &request.namespace))
                && (self.resources.is_empty() || self.resources.iter().any(|resources| resources.matches(request)));
        }
        if !self.non_resource_urls.is_empty() {
            return !request.resource_request && self.non_resource_urls.iter().any(|url| is_path(url, &request.path));
        }
        true
    }
}

impl GroupResources {
    fn matches(&self, request: &Attributes) -> bool {
        if self.group != request.group && self.group != "*" {
            return false;
        }
        if self.resources.is_empty() {
            return true;
        }
        if !self.resource_names.is_empty() && !self.resource_names.contains(&request.name) {
            return false;
        }
        let (resource, subresource) = (request.resource.as_str(), request.subresource.as_str());
        self.resources.iter().any(|one| match one.split_once('/') {
            None => one == "*" || (subresource.is_empty() && one == resource),
            Some((of, part)) => {
                (of == resource && part == "*")
                    || (!subresource.is_empty() && part == subresource && (of == resource || of == "*"))
            }
        })
    }
}

fn is_path(rule: &str, path: &str) -> bool {
    rule == "*" || rule == path || rule.ends_with('*') && path.starts_with(rule.trim_end_matches('*'))
}
