//! Parsing of image references.

use engenho_content::{Reference, Version};

/// A parsed image reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImageName {
    /// The reference as written, with the tag `latest` added if it has neither a tag nor a digest.
    pub image: String,
    /// Host and port of the registry.
    pub registry: String,
    /// Repository path within the registry.
    pub repository: String,
}

impl ImageName {
    /// Returns the repository with its registry, such as `docker.io/library/busybox`.
    pub fn qualified(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }
}

/// Parses an image reference.
///
/// # Errors
/// The reference is invalid. The message begins like upstream's.
pub(super) fn parse(image: &str) -> Result<ImageName, String> {
    let reference: Reference = image
        .parse()
        .map_err(|error| format!("couldn't parse image name {image:?}: invalid reference format: {error}"))?;
    let mut full = image.to_owned();
    if let Version::Tag(tag) = reference.version()
        && !image.ends_with(&format!(":{tag}"))
    {
        full.push(':');
        full.push_str(tag);
    }
    Ok(ImageName {
        image: full,
        registry: reference.registry().to_owned(),
        repository: reference.repository().to_owned(),
    })
}

/// Returns a reference as runtimes list it in `repo_digests` or `repo_tags`, or `None` if it is invalid.
pub(super) fn canonical(image: &str) -> Option<String> {
    Some(image.parse::<Reference>().ok()?.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_tag_defaults_to_latest() {
        let digest = format!("busybox@sha256:{}", "a".repeat(64));
        let table = [
            ("busybox", "busybox:latest", "docker.io", "library/busybox"),
            (
                "localhost:5000/a/b",
                "localhost:5000/a/b:latest",
                "localhost:5000",
                "a/b",
            ),
            ("[fd00::1]:5000/a", "[fd00::1]:5000/a:latest", "[fd00::1]:5000", "a"),
            ("quay.io/a/b:1", "quay.io/a/b:1", "quay.io", "a/b"),
            (&digest, &digest, "docker.io", "library/busybox"),
        ];
        for (image, full, registry, repository) in table {
            let named = parse(image).unwrap();
            let parts = (named.image.as_str(), named.registry.as_str(), named.repository.as_str());
            assert_eq!(parts, (full, registry, repository));
        }
        for image in ["", "UPPER", "a:b:c", "http://a/b"] {
            assert!(parse(image).is_err(), "{image}");
        }
    }

    #[test]
    fn canonical_reference_has_a_registry_and_a_tag_or_a_digest() {
        assert_eq!(canonical("busybox").unwrap(), "docker.io/library/busybox:latest");
        let digest = format!("sha256:{}", "a".repeat(64));
        assert_eq!(
            canonical(&format!("a.example/b:1@{digest}")),
            Some(format!("a.example/b@{digest}"))
        );
    }
}
