//! Parsing and normalisation of image references.
//!
//! The grammar is that of [the distribution project](https://github.com/distribution/reference), with Docker's short
//! forms: `busybox` is `docker.io/library/busybox:latest`.

use std::fmt;
use std::str::FromStr;

use crate::digest::{Digest, is_lower_hex};

/// Maximum length of a repository name.
const NAME_CHARACTERS_MAX: usize = 255;
/// Maximum length of a tag.
const TAG_CHARACTERS_MAX: usize = 128;
/// Maximum length of a whole reference: name, tag, digest and separators.
const REFERENCE_CHARACTERS_MAX: usize = 1024;

const DOCKER_HUB: &str = "docker.io";

/// A fully qualified image reference: registry, repository, and tag or digest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reference {
    registry: String,
    repository: String,
    version: Version,
}

/// The tag or digest of a reference.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    /// A tag, which can move to another image.
    Tag(String),
    /// The digest of exactly one manifest or index.
    Digest(Digest),
}

/// Error for a string that is not a valid image reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid image reference {text:?}: {reason}")]
pub struct InvalidReference {
    text: String,
    reason: &'static str,
}

impl Reference {
    /// Returns the registry host, with its port if one was given: `docker.io`, `localhost:5000`.
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// Returns the path within the registry: `library/busybox`.
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// Returns the tag or digest. If both were given, the digest takes precedence.
    pub fn version(&self) -> &Version {
        &self.version
    }

    /// Returns the name without tag or digest: `docker.io/library/busybox`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }

    /// Returns a reference to `digest` in the same repository.
    pub fn at(&self, digest: &Digest) -> Reference {
        Reference {
            version: Version::Digest(digest.clone()),
            ..self.clone()
        }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.version {
            Version::Tag(tag) => write!(f, "{}/{}:{tag}", self.registry, self.repository),
            Version::Digest(digest) => write!(f, "{}/{}@{digest}", self.registry, self.repository),
        }
    }
}

impl FromStr for Reference {
    type Err = InvalidReference;

    fn from_str(text: &str) -> Result<Reference, InvalidReference> {
        parse(text).map_err(|reason| InvalidReference {
            text: text.chars().take(REFERENCE_CHARACTERS_MAX).collect(),
            reason,
        })
    }
}

fn parse(text: &str) -> Result<Reference, &'static str> {
    if text.is_empty() {
        return Err("the reference is empty");
    }
    if text.len() > REFERENCE_CHARACTERS_MAX {
        return Err("the reference is too long");
    }
    let (rest, digest) = match text.split_once('@') {
        None => (text, None),
        Some((rest, digest)) => {
            let digest = digest
                .parse()
                .map_err(|_| "expected a digest such as sha256:HEX after the @")?;
            (rest, Some(digest))
        }
    };
    // A colon before the last slash belongs to a port.
    let after_slash = rest.rfind('/').map_or(0, |at| at + 1);
    let (name, tag) = match rest[after_slash..].find(':') {
        None => (rest, None),
        Some(at) => (&rest[..after_slash + at], Some(&rest[after_slash + at + 1..])),
    };
    if tag.is_some_and(|tag| !is_tag(tag)) {
        return Err("the tag must have 1 to 128 letters, digits, '_', '.' or '-', and must not start with '.' or '-'");
    }
    if name.len() == 64 && name.bytes().all(is_lower_hex) {
        return Err("expected an image name, got an image ID");
    }
    let (registry, repository) = split_registry(name);
    if !is_host(&registry) {
        return Err("the part before the first slash must be a host name with an optional port");
    }
    if repository.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err("the repository name must be lowercase");
    }
    if repository.len() > NAME_CHARACTERS_MAX {
        return Err("the repository name must not be longer than 255 characters");
    }
    if !repository.split('/').all(is_path_component) {
        return Err(
            "the repository name must consist of letters and digits, separated by a dot, underscores or hyphens",
        );
    }
    let version = match digest {
        Some(digest) => Version::Digest(digest),
        None => Version::Tag(tag.unwrap_or("latest").to_owned()),
    };
    Ok(Reference {
        registry,
        repository,
        version,
    })
}

/// Splits a name into registry and repository. The first component is a registry only if it looks like a host.
fn split_registry(name: &str) -> (String, String) {
    let (registry, repository) = match name.split_once('/') {
        Some((host, rest))
            if host.contains(['.', ':'])
                || host == "localhost"
                || host.bytes().any(|byte| byte.is_ascii_uppercase()) =>
        {
            (host, rest)
        }
        _ => (DOCKER_HUB, name),
    };
    let registry = match registry {
        "index.docker.io" => DOCKER_HUB,
        registry => registry,
    };
    match registry == DOCKER_HUB && !repository.contains('/') {
        true => (registry.to_owned(), format!("library/{repository}")),
        false => (registry.to_owned(), repository.to_owned()),
    }
}

fn is_host(registry: &str) -> bool {
    let (host, port) = match registry.strip_prefix('[') {
        Some(rest) => match rest.split_once(']') {
            Some((address, _)) if address.parse::<std::net::Ipv6Addr>().is_err() => return false,
            Some((_, "")) => (None, None),
            Some((_, port)) if port.starts_with(':') => (None, Some(&port[1..])),
            _ => return false,
        },
        None => match registry.split_once(':') {
            Some((host, port)) => (Some(host), Some(port)),
            None => (Some(registry), None),
        },
    };
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    host.is_none_or(|host| host.split('.').all(is_label)) && port.is_none_or(|port| port.parse::<u16>().is_ok())
}

fn is_tag(tag: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let mut bytes = tag.bytes();
    tag.len() <= TAG_CHARACTERS_MAX
        && bytes.next().is_some_and(is_word)
        && bytes.all(|byte| is_word(byte) || matches!(byte, b'.' | b'-'))
}

fn is_path_component(component: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = component.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else {
        return false;
    };
    if !is_plain(*first) || !is_plain(*last) {
        return false;
    }
    bytes
        .split(|byte| is_plain(*byte))
        .all(|between| matches!(between, b"" | b"." | b"_" | b"__") || between.iter().all(|byte| *byte == b'-'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn whole(text: &str) -> String {
        match text.parse::<Reference>() {
            Ok(reference) => reference.to_string(),
            Err(error) => error.reason.to_owned(),
        }
    }

    #[test]
    fn short_references_are_normalised() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        for (short, long) in [
            ("busybox", "docker.io/library/busybox:latest"),
            ("busybox:1.36", "docker.io/library/busybox:1.36"),
            ("index.docker.io/busybox", "docker.io/library/busybox:latest"),
            ("someone/thing", "docker.io/someone/thing:latest"),
            ("localhost/thing", "localhost/thing:latest"),
            ("localhost:5000", "docker.io/library/localhost:5000"),
            (
                "localhost:5000/a/b_c/d__e/f--g:V1.2-x",
                "localhost:5000/a/b_c/d__e/f--g:V1.2-x",
            ),
            ("[::1]:5000/thing", "[::1]:5000/thing:latest"),
            ("registry.k8s.io/pause:3.10", "registry.k8s.io/pause:3.10"),
            ("Host/thing", "Host/thing:latest"),
        ] {
            assert_eq!(whole(short), long);
        }
        assert_eq!(
            whole(&format!("busybox:1.36@{digest}")),
            format!("docker.io/library/busybox@{digest}")
        );
    }

    #[test]
    fn invalid_references_are_rejected_with_a_reason() {
        let id = "ab".repeat(32);
        let long = format!("a/{}", "b".repeat(256));
        for (text, reason) in [
            ("", "empty"),
            ("Busybox", "lowercase"),
            ("busybox:", "the tag must"),
            ("busybox:-x", "the tag must"),
            ("busybox@latest", "digest"),
            ("a//b", "must consist of"),
            ("a/b_-c", "must consist of"),
            ("a/../b", "must consist of"),
            ("a b", "must consist of"),
            ("example.com:99999/a", "a host"),
            ("exa_mple.com/a", "a host"),
            ("[::g]/a", "a host"),
            (&id, "image ID"),
            (&long, "255"),
        ] {
            assert!(whole(text).contains(reason), "{text}: {}", whole(text));
        }
    }

    proptest! {
        #[test]
        fn normalised_reference_round_trips(text in "[a-zA-Z0-9.:/@_-]{0,40}") {
            if let Ok(reference) = text.parse::<Reference>() {
                prop_assert_eq!(reference.to_string().parse::<Reference>(), Ok(reference));
            }
        }
    }
}
