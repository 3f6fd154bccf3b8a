//! The grammar of image references, which is that of [the distribution project](https://github.com/distribution/reference).
//!
//! Docker's short names are expanded: `busybox` is `docker.io/library/busybox`.

/// Maximum length of a repository name.
const NAME_CHARACTERS_MAX: usize = 255;
/// Maximum length of a tag.
const TAG_CHARACTERS_MAX: usize = 128;

const DOCKER_HUB: &str = "docker.io";

/// The parts of a well-formed image reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageReference<'a> {
    /// The host, with its port if one was given: `docker.io`, `localhost:5000`.
    pub registry: &'a str,
    /// The path within the registry: `library/busybox`.
    pub repository: String,
    /// The tag, if one was given.
    pub tag: Option<&'a str>,
    /// The digest, if one was given: `sha256:HEX`.
    pub digest: Option<&'a str>,
}

/// The reason why a text is not an image reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The text is empty.
    #[error("the reference is empty")]
    Empty,
    /// The text is an image ID.
    #[error("expected an image name, got an image ID")]
    ImageId,
    /// The digest is invalid.
    #[error("expected a digest such as sha256:HEX after the @")]
    Digest,
    /// The tag is invalid.
    #[error("the tag must have 1 to 128 letters, digits, '_', '.' or '-', and must not start with '.' or '-'")]
    Tag,
    /// The registry is invalid.
    #[error("the part before the first slash must be a host name with an optional port")]
    Registry,
    /// The repository has a capital letter.
    #[error("the repository name must be lowercase")]
    Uppercase,
    /// The repository is too long.
    #[error("the repository name must not be longer than 255 characters")]
    LongRepository,
    /// A component of the repository is invalid.
    #[error("the repository name must consist of letters and digits, separated by a dot, underscores or hyphens")]
    Repository,
    /// The whole text is longer than a reader's own limit.
    #[error("the reference is too long")]
    TooLong,
}

impl<'a> ImageReference<'a> {
    /// Parses a reference, as `ParseNormalizedNamed` does.
    pub fn parse(text: &'a str) -> Result<Self, Malformed> {
        let require = |holds: bool, error| if holds { Ok(()) } else { Err(error) };
        require(!text.is_empty(), Malformed::Empty)?;
        require(!is_hex(text, 64), Malformed::ImageId)?;
        let (rest, digest) = text
            .split_once('@')
            .map_or((text, None), |(rest, digest)| (rest, Some(digest)));
        require(digest.is_none_or(is_digest), Malformed::Digest)?;
        // A colon before the last slash belongs to a port.
        let tagged = rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let (name, tag) = tagged.map_or((rest, None), |(name, tag)| (name, Some(tag)));
        require(tag.is_none_or(is_tag), Malformed::Tag)?;
        let (registry, repository) = split_registry(name);
        require(is_domain(registry), Malformed::Registry)?;
        require(
            !repository.bytes().any(|byte| byte.is_ascii_uppercase()),
            Malformed::Uppercase,
        )?;
        require(repository.len() <= NAME_CHARACTERS_MAX, Malformed::LongRepository)?;
        require(repository.split('/').all(is_path_component), Malformed::Repository)?;
        Ok(Self {
            registry,
            repository,
            tag,
            digest,
        })
    }
}

/// Splits a name into registry and repository. The first component is a registry only if it looks like a host.
fn split_registry(name: &str) -> (&str, String) {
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
        true => (registry, format!("library/{repository}")),
        false => (registry, repository.to_owned()),
    }
}

fn is_domain(text: &str) -> bool {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let Some((address, after)) = rest.split_once(']') else {
                return false;
            };
            if address.is_empty() || !address.bytes().all(|b| b.is_ascii_hexdigit() || b == b':') {
                return false;
            }
            match after {
                "" => return true,
                _ => ("", after.strip_prefix(':')),
            }
        }
        None => match text.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => return text.split('.').all(is_label),
        },
    };
    let numbered = port.is_some_and(|port| !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()));
    numbered && (text.starts_with('[') || host.split('.').all(is_label))
}

fn is_label(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && !text.ends_with('-')
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

/// Returns true for lowercase letters and digits, separated by a dot, one or two underscores, or any number of dashes.
fn is_path_component(text: &str) -> bool {
    let alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = text.as_bytes();
    let ends = bytes.first().is_some_and(|b| alphanumeric(*b)) && bytes.last().is_some_and(|b| alphanumeric(*b));
    ends && bytes
        .split(|b| alphanumeric(*b))
        .all(|separator| matches!(separator, b"" | b"." | b"_" | b"__") || separator.iter().all(|b| *b == b'-'))
}

fn is_tag(text: &str) -> bool {
    let word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let bytes = text.as_bytes();
    bytes.first().is_some_and(|b| word(*b))
        && bytes.len() <= TAG_CHARACTERS_MAX
        && bytes.iter().all(|b| word(*b) || matches!(b, b'.' | b'-'))
}

fn is_digest(text: &str) -> bool {
    match text.split_once(':') {
        Some(("sha256", hex)) => is_hex(hex, 64),
        Some(("sha384", hex)) => is_hex(hex, 96),
        Some(("sha512", hex)) => is_hex(hex, 128),
        _ => false,
    }
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
