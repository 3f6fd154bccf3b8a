//! Parsing and normalisation of image references.
//!
//! The grammar is [`ImageReference`]. A [`Reference`] can also be pulled: its address and its digest are usable.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use engenho_apimachinery::image_reference::{ImageReference, Malformed};

use crate::digest::Digest;

/// Maximum length of a whole reference: name, tag, digest and separators.
const REFERENCE_CHARACTERS_MAX: usize = 1024;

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
    reason: Malformed,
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

fn parse(text: &str) -> Result<Reference, Malformed> {
    if text.len() > REFERENCE_CHARACTERS_MAX {
        return Err(Malformed::TooLong);
    }
    let parts = ImageReference::parse(text)?;
    if !is_address(parts.registry) {
        return Err(Malformed::Registry);
    }
    let version = match parts.digest {
        Some(digest) => Version::Digest(digest.parse().map_err(|_| Malformed::Digest)?),
        None => Version::Tag(parts.tag.unwrap_or("latest").to_owned()),
    };
    Ok(Reference {
        registry: parts.registry.to_owned(),
        repository: parts.repository,
        version,
    })
}

/// Checks the port and the IPv6 address, for which the grammar allows any digits.
fn is_address(registry: &str) -> bool {
    let bracketed = registry.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let port = bracketed.map_or(registry, |(_, rest)| rest).split_once(':');
    bracketed.is_none_or(|(address, _)| address.parse::<Ipv6Addr>().is_ok())
        && port.is_none_or(|(_, port)| port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn whole(text: &str) -> String {
        match text.parse::<Reference>() {
            Ok(reference) => reference.to_string(),
            Err(error) => error.reason.to_string(),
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
            ("[1:::2]:5000/a", "a host"),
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
