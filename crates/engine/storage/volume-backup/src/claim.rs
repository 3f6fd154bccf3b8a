//! The namespace and name of a PersistentVolumeClaim.

use std::fmt;
use std::str::FromStr;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

/// A claim, written as `NAMESPACE/NAME`. Both parts are safe in paths, URLs and restic tags.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClaimName {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !text.is_empty() && text.bytes().all(is_allowed) && !text.starts_with('-') && !text.ends_with('-')
}

pub(crate) fn is_subdomain(text: &str) -> bool {
    text.len() <= 253 && text.split('.').all(is_label)
}

impl ClaimName {
    /// Returns the namespace.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns the name within the namespace.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn of(claim: &PersistentVolumeClaim) -> Self {
        Self {
            namespace: claim.namespace().unwrap_or_default(),
            name: claim.name_any(),
        }
    }
}

impl FromStr for ClaimName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (namespace, name) = text.split_once('/').unwrap_or_default();
        match namespace.len() <= 63 && is_label(namespace) && is_subdomain(name) {
            true => Ok(Self {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            }),
            false => Err("expected NAMESPACE/CLAIM, such as default/data-db-0".to_owned()),
        }
    }
}

impl fmt::Display for ClaimName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl TryFrom<String> for ClaimName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<ClaimName> for String {
    fn from(claim: ClaimName) -> Self {
        claim.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_claim_names_are_rejected() {
        for text in ["", "a", "a/", "/a", "a/..", "a/b/c", "a.b/c", "a/B", "a/b,c", "a/-b"] {
            assert!(text.parse::<ClaimName>().is_err(), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn valid_claim_names_round_trip(text in "[a-z0-9]{1,63}/[a-z0-9]([-.]?[a-z0-9]){0,100}") {
            assert_eq!(text.parse::<ClaimName>().unwrap().to_string(), text);
        }
    }
}
