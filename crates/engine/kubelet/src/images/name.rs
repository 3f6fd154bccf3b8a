//! Names of images as pods have them.

use oci_spec::distribution::Reference;

/// An image by its parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Named {
    /// As written, with the tag `latest` if it had neither a tag nor a digest.
    pub image: String,
    /// Host and port of the registry.
    pub registry: String,
    /// The repository in it.
    pub repository: String,
}

/// Reads the name of an image.
///
/// # Errors
/// What is wrong with it, in upstream's words.
pub(super) fn parse(image: &str) -> Result<Named, String> {
    let reference: Reference = image
        .parse()
        .map_err(|error| format!("couldn't parse image name {image:?}: invalid reference format: {error}"))?;
    let mut full = image.to_owned();
    if let (Some(tag), None) = (reference.tag(), reference.digest())
        && !image.ends_with(&format!(":{tag}"))
    {
        full.push(':');
        full.push_str(tag);
    }
    Ok(Named {
        image: full,
        registry: reference.registry().to_owned(),
        repository: reference.repository().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_added_where_none_is() {
        let digest = format!("busybox@sha256:{}", "a".repeat(64));
        let table = [
            ("busybox", "busybox:latest", "docker.io", "library/busybox"),
            (
                "localhost:5000/a/b",
                "localhost:5000/a/b:latest",
                "localhost:5000",
                "a/b",
            ),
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
}
