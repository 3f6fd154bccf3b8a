//! Names of content by what it is: `sha256:HEX`.
//!
//! Those of [the image specification](https://github.com/opencontainers/image-spec/blob/main/descriptor.md#digests). A
//! further algorithm is one more variant of [`Algorithm`] and [`Hasher`], with a folder of its own in the store.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256, Sha512};

/// The digest of some content.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest {
    algorithm: Algorithm,
    hex: Box<str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Algorithm {
    Sha256,
    Sha512,
}

/// Why a text is no digest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is no digest: it has to look like sha256:HEX, with 64 lower-case hexadecimal digits")]
pub struct NoDigest(pub String);

impl Digest {
    /// The SHA-256 of `content`.
    pub fn of(content: &[u8]) -> Digest {
        let mut hasher = Hasher::Sha256(Sha256::new());
        hasher.update(content);
        hasher.finish()
    }

    /// `sha256` or `sha512`.
    pub fn algorithm(&self) -> &'static str {
        match self.algorithm {
            Algorithm::Sha256 => "sha256",
            Algorithm::Sha512 => "sha512",
        }
    }

    /// The digits after the colon.
    pub fn hex(&self) -> &str {
        &self.hex
    }

    /// Computes a digest of the same kind.
    pub fn hasher(&self) -> Hasher {
        match self.algorithm {
            Algorithm::Sha256 => Hasher::Sha256(Sha256::new()),
            Algorithm::Sha512 => Hasher::Sha512(Sha512::new()),
        }
    }

    /// Whether `content` is what this digest names.
    pub(crate) fn names(&self, content: &[u8]) -> bool {
        let mut hasher = self.hasher();
        hasher.update(content);
        hasher.finish() == *self
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.algorithm(), self.hex)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Digest {
    type Err = NoDigest;

    fn from_str(text: &str) -> Result<Digest, NoDigest> {
        let (algorithm, hex, digits) = match text.split_once(':') {
            Some(("sha256", hex)) => (Algorithm::Sha256, hex, 64),
            Some(("sha512", hex)) => (Algorithm::Sha512, hex, 128),
            _ => return Err(NoDigest(text.to_owned())),
        };
        match hex.len() == digits && hex.bytes().all(is_lower_hex) {
            true => Ok(Digest {
                algorithm,
                hex: hex.into(),
            }),
            false => Err(NoDigest(text.to_owned())),
        }
    }
}

impl TryFrom<String> for Digest {
    type Error = NoDigest;

    fn try_from(text: String) -> Result<Digest, NoDigest> {
        text.parse()
    }
}

impl TryFrom<&oci_spec::image::Digest> for Digest {
    type Error = NoDigest;

    fn try_from(digest: &oci_spec::image::Digest) -> Result<Digest, NoDigest> {
        digest.as_ref().parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> String {
        digest.to_string()
    }
}

/// Whether a byte is one of the digits of a digest.
pub(crate) fn is_lower_hex(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'a'..=b'f')
}

/// Computes a digest piece by piece.
#[derive(Clone)]
pub enum Hasher {
    /// By SHA-256.
    Sha256(Sha256),
    /// By SHA-512.
    Sha512(Sha512),
}

impl Hasher {
    /// Takes in what comes next.
    pub fn update(&mut self, piece: &[u8]) {
        match self {
            Hasher::Sha256(state) => state.update(piece),
            Hasher::Sha512(state) => state.update(piece),
        }
    }

    /// The digest of all that it took in.
    pub fn finish(self) -> Digest {
        let (algorithm, hex) = match self {
            Hasher::Sha256(state) => (Algorithm::Sha256, HEXLOWER.encode(&state.finalize())),
            Hasher::Sha512(state) => (Algorithm::Sha512, HEXLOWER.encode(&state.finalize())),
        };
        Digest {
            algorithm,
            hex: hex.into(),
        }
    }
}

/// The chain id of each layer, bottom first: what a layer is together with all those below it. See
/// [the specification](https://github.com/opencontainers/image-spec/blob/main/config.md#layer-chainid).
pub(crate) fn chain_ids(diff_ids: &[Digest]) -> Vec<Digest> {
    let mut chain: Vec<Digest> = Vec::with_capacity(diff_ids.len());
    for diff_id in diff_ids {
        let next = match chain.last() {
            None => diff_id.clone(),
            Some(below) => Digest::of(format!("{below} {diff_id}").as_bytes()),
        };
        chain.push(next);
    }
    chain
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    fn texts_and_content() {
        assert_eq!(Digest::of(b"").to_string(), EMPTY);
        let digest: Digest = EMPTY.parse().unwrap();
        assert!(digest.names(b"") && !digest.names(b"x"));
        let long = format!("sha512:{}", "0f".repeat(64));
        assert_eq!(long.parse::<Digest>().unwrap().to_string(), long);
        let upper = EMPTY.to_uppercase();
        for wrong in [
            "",
            "sha256:",
            "sha256:abc",
            "md5:00",
            &EMPTY[7..],
            upper.as_str(),
            "sha256:../../x",
        ] {
            assert_eq!(wrong.parse::<Digest>(), Err(NoDigest(wrong.to_owned())), "{wrong}");
        }
    }

    #[test]
    fn chains() {
        let diffs = [Digest::of(b"a"), Digest::of(b"b"), Digest::of(b"c")];
        let chain = chain_ids(&diffs);
        assert_eq!(chain[0], diffs[0]);
        assert_eq!(chain[1], Digest::of(format!("{} {}", diffs[0], diffs[1]).as_bytes()));
        assert_eq!(chain[2], Digest::of(format!("{} {}", chain[1], diffs[2]).as_bytes()));
        assert!(chain_ids(&[]).is_empty());
    }
}
