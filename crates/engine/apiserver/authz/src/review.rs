//! The rules listed by a SelfSubjectRulesReview.

use serde::Serialize;

/// A rule for resources.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ResourceRule {
    /// Verbs.
    pub verbs: Vec<String>,
    /// API groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    /// Resources. A subresource is written `resource/subresource`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// Object names. Empty matches all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
}

/// A rule for non-resource URLs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct NonResourceRule {
    /// Verbs.
    pub verbs: Vec<String>,
    /// Paths. A trailing `*` matches any suffix.
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
}

/// The `status` of a SelfSubjectRulesReview.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RuleReview {
    /// Rules for resources.
    pub resource_rules: Vec<ResourceRule>,
    /// Rules for non-resource URLs.
    pub non_resource_rules: Vec<NonResourceRule>,
    /// True if an authorizer cannot list its rules, so that more may be allowed than is listed.
    pub incomplete: bool,
    /// Human-readable evaluation errors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evaluation_error: Option<String>,
}
