//! Parsing of image references.

use engenho_content::Reference;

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
    pub(crate) fn qualified(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }
}

/// Parses an image reference.
///
/// # Errors
/// The reference is invalid. The message begins like upstream's.
pub(super) fn parse(image: &str) -> Result<ImageName, String> {
    let is_sha384 = |hex: &str| hex.len() == 96 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    // The content store takes neither SHA-384 nor an underscore in a host name, but an external runtime may.
    let name = match image.split_once('@') {
        Some((name, digest)) if digest.strip_prefix("sha384:").is_some_and(is_sha384) => name,
        _ => image,
    };
    let host = name.split_once('/').map(|(host, _)| host);
    let odd_host = host.filter(|host| host.contains('.') && host.contains('_'));
    let reference: Reference = match odd_host {
        Some(_) => format!("localhost/{name}").parse(),
        None => name.parse(),
    }
    .map_err(|error| format!("couldn't parse image name {image:?}: invalid reference format: {error}"))?;
    let (registry, repository) = odd_host
        .and(reference.repository().split_once('/'))
        .unwrap_or((reference.registry(), reference.repository()));
    let has_version = image.rsplit('/').next().is_some_and(|last| last.contains(':'));
    Ok(ImageName {
        image: format!("{image}{}", if has_version { "" } else { ":latest" }),
        registry: registry.to_owned(),
        repository: repository.to_owned(),
    })
}

/// Returns a reference as runtimes list it in `repo_digests` or `repo_tags`, or `None` if it is invalid.
pub(super) fn canonical(image: &str) -> Option<String> {
    let name = parse(image).ok()?;
    let version = name.image.find('@').or_else(|| name.image.rfind(':'))?;
    Some(name.qualified() + &name.image[version..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_tag_defaults_to_latest() {
        let digest = format!("busybox@sha256:{}", "a".repeat(64));
        let sha384 = format!("a/b@sha384:{}", "a".repeat(96));
        let table = [
            (sha384.as_str(), sha384.as_str(), "docker.io", "a/b"),
            ("my_host.lan/a", "my_host.lan/a:latest", "my_host.lan", "a"),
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
        for image in ["", "UPPER", "a:b:c", "a@sha384:0", "http://a/b"] {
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
