//! Validation of certificate signer names, ClusterTrustBundle names, and the parameters of a pod certificate.

use engenho_apimachinery::json::entries;
use engenho_apimachinery::quote::go_quoted;
use serde_json::Value;

use crate::names::{dns_label, dns_subdomain, qualified};
use crate::{FieldError, Path, labels};

const DOMAIN_LENGTH_MAX: usize = 253;
/// Maximum length of a signer name: a domain, a slash, a namespace, a dot and a name.
const LENGTH_MAX: usize = 253 + 253 + 63 + 1 + 1;
/// Minimum lifetime of a pod certificate.
pub(crate) const LIFETIME_SECONDS_MIN: i64 = 3600;

/// Returns the maximum lifetime of a signer's pod certificates: a day for those of Kubernetes, or else 91 days.
pub(crate) fn lifetime_seconds_max(signer: &str) -> i64 {
    let domain = signer.split_once('/').map_or(signer, |(domain, _)| domain);
    let is_built_in = domain == "kubernetes.io" || domain.ends_with(".kubernetes.io");
    24 * 3600 * if is_built_in { 1 } else { 91 }
}

/// Validates the annotations that a pod passes to its signer. Each key needs a domain.
pub(crate) fn user_annotations(annotations: &Value, path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (key, _) in entries(annotations) {
        let key = key.to_lowercase();
        if key.is_empty() {
            errors.push(FieldError::required(path, ""));
            continue;
        }
        let mut wrong = qualified(&key);
        if wrong.is_empty() && !key.contains('/') {
            wrong.push("must be a domain-prefixed key (such as \"acme.io/foo\")".to_owned());
        }
        errors.extend(
            wrong
                .iter()
                .map(|detail| FieldError::invalid(path, key.as_str(), detail)),
        );
    }
    errors.extend(labels::annotations_size(annotations, path));
    errors
}

/// Validates a signer name such as `example.com/name`.
pub fn signer_name(name: &str, path: &Path) -> Vec<FieldError> {
    if name.is_empty() {
        return vec![FieldError::required(path, "")];
    }
    let Some((domain, rest)) = name.split_once('/').filter(|(_, rest)| !rest.contains('/')) else {
        let detail = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        return vec![FieldError::invalid(path, name, detail)];
    };
    let mut errors = Vec::new();
    if domain.len() > DOMAIN_LENGTH_MAX {
        errors.push(FieldError::too_long(path, DOMAIN_LENGTH_MAX));
    }
    errors.extend(first_invalid_label(domain, dns_label, path));
    if !domain.contains('.') {
        let detail = "should be a domain with at least two segments separated by dots";
        errors.push(FieldError::invalid(path, domain, detail));
    }
    errors.extend(first_invalid_label(rest, dns_subdomain, path));
    if name.len() > LENGTH_MAX {
        errors.push(FieldError::too_long(path, LENGTH_MAX));
    }
    errors
}

fn first_invalid_label(segment: &str, check: fn(&str) -> Vec<String>, path: &Path) -> Vec<FieldError> {
    segment
        .split('.')
        .map(|label| (label, check(label)))
        .find(|(_, wrong)| !wrong.is_empty())
        .into_iter()
        .flat_map(|(label, wrong)| wrong.into_iter().map(move |w| (label, w)))
        .map(|(label, w)| FieldError::invalid(path, segment, &format!("validating label {}: {w}", go_quoted(label))))
        .collect()
}

/// Validates a ClusterTrustBundle name. A bundle with a signer must have the signer's name as its prefix.
pub fn trust_bundle_name(name: &str, signer: &str) -> Vec<String> {
    if signer.is_empty() {
        return match name.contains(':') {
            true => vec!["ClusterTrustBundle without signer name must not have \":\" in its name".to_owned()],
            false => dns_subdomain(name),
        };
    }
    let prefix = signer.replace('/', ":") + ":";
    match name.strip_prefix(&prefix) {
        Some(rest) => dns_subdomain(rest),
        None => vec![format!(
            "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
        )],
    }
}

/// Returns the signer name encoded in a bundle's name, or an empty string.
pub fn signer_of_bundle(name: &str) -> String {
    name.rsplit_once(':')
        .map_or_else(String::new, |(signer, _)| signer.replace(':', "/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signer_and_bundle_names_are_validated() {
        let path = Path::Root.child("signerName");
        assert!(signer_name("example.com/a.b", &path).is_empty());
        assert_eq!(signer_name("example", &path).len(), 1);
        assert_eq!(signer_name("a/b", &path).len(), 1);
        assert_eq!(signer_of_bundle("example.com:a:b"), "example.com/a");
        assert!(trust_bundle_name("example.com:a:b", "example.com/a").is_empty());
    }
}
