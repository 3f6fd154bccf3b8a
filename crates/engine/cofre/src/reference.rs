//! References in the values of a Secret.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use engenho_apimachinery::secret_references::ANNOTATION;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::error::ReferenceError;

const SCHEME: &str = "cofre://";
/// Maximum number of references in a new or changed Secret.
pub(crate) const REFERENCES_MAX: usize = 1024;

/// `cofre://SOURCE/PATH`. It has no way to name a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reference {
    pub source: String,
    pub path: String,
}

impl Reference {
    /// Returns `None` for a plain value. A byte order mark and surrounding white space, as files have, are ignored.
    pub(crate) fn parse(value: &[u8]) -> Option<Result<Self, ReferenceError>> {
        let text = foundation::text::decode(value).ok()?;
        let rest = text.trim().strip_prefix(SCHEME)?;
        let parse = || {
            let (source, path) = rest.split_once('/').ok_or(ReferenceError::NoPath)?;
            check_path(rest)?;
            Ok(Self {
                source: source.to_owned(),
                path: path.to_owned(),
            })
        };
        Some(parse())
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.source, self.path)
    }
}

/// Checks that a path stays below the place to which it is appended.
pub(crate) fn check_path(path: &str) -> Result<(), ReferenceError> {
    if path.len() > 1024 || path.contains(char::is_control) {
        return Err(ReferenceError::NotOneLine);
    }
    if path.split(['/', '#']).any(|part| matches!(part, "" | "." | "..")) {
        return Err(ReferenceError::Traversal);
    }
    Ok(())
}

/// Returns an annotation, or an empty string.
pub(crate) fn annotation<'a>(metadata: &'a ObjectMeta, name: &str) -> &'a str {
    metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(name))
        .map_or("", String::as_str)
}

pub(crate) fn is_enabled(secret: &Secret) -> bool {
    annotation(&secret.metadata, ANNOTATION) == "true"
}

/// Returns the values that look like references, by key.
pub(crate) fn all(secret: &Secret) -> BTreeMap<&str, Result<Reference, ReferenceError>> {
    let values = secret.data.iter().flatten();
    values
        .filter_map(|(key, value)| Some((key.as_str(), Reference::parse(&value.0)?)))
        .collect()
}

/// Returns the names of the sources that a Secret refers to.
pub(crate) fn sources(secret: &Secret) -> BTreeSet<String> {
    let references = all(secret).into_values().flatten();
    references.map(|reference| reference.source).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_read_as_files_hold_them() {
        let saved = foundation::text::as_saved_on_windows("cofre://vault/shop/db#password\n");
        let parsed = Reference::parse(saved.as_bytes()).unwrap().unwrap();
        assert_eq!((&*parsed.source, &*parsed.path), ("vault", "shop/db#password"));
        assert!(Reference::parse(b"see cofre://a/b").is_none() && Reference::parse(&[0xff]).is_none());
    }

    #[test]
    fn references_cannot_leave_their_source() {
        for text in [
            "cofre://",
            "cofre://a",
            "cofre://a/",
            "cofre://../other/a/b",
            "cofre://a/../sys#x",
            "cofre://a/..#x",
            "cofre://a/b\nc",
        ] {
            assert!(Reference::parse(text.as_bytes()).unwrap().is_err(), "{text}");
        }
    }
}
