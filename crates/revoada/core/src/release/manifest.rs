//! The release manifest: a version, a commit, and the SHA-256 of each binary and package.
//!
//! It is text with one entry on each line, so that a shell script can read it. Lines of an unknown kind are ignored,
//! because a member has to verify the manifests of later releases.

use std::collections::BTreeMap;
use std::fmt;

use data_encoding::HEXLOWER;

use super::{MANIFEST_BYTES_MAX, ReleaseError, ReleaseKey, check_size, from_hex, without_bom};

const HEADER: &str = "engenho-release 1";
/// Maximum length of a version or an architecture, as in the block that begins an upgrade.
const WORD_BYTES_MAX: usize = 64;

/// The content of a manifest. [`fmt::Display`] writes its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    version: String,
    commit: String,
    /// Hashes by architecture.
    binaries: BTreeMap<String, [u8; 32]>,
    /// Architectures and hashes by file name.
    files: BTreeMap<String, (String, [u8; 32])>,
}

impl Manifest {
    /// Creates a manifest without entries. `commit` may be empty.
    pub fn new(version: &str, commit: &str) -> Self {
        Self {
            version: version.to_owned(),
            commit: commit.to_owned(),
            binaries: BTreeMap::new(),
            files: BTreeMap::new(),
        }
    }

    /// Sets the hash of the executable for an architecture, such as `amd64`.
    pub fn add_binary(&mut self, architecture: &str, sha256: [u8; 32]) {
        self.binaries.insert(architecture.to_owned(), sha256);
    }

    /// Sets the hash of a package. `architecture` is `all` for a file that has none.
    pub fn add_file(&mut self, architecture: &str, name: &str, sha256: [u8; 32]) {
        self.files.insert(name.to_owned(), (architecture.to_owned(), sha256));
    }

    /// Returns the version of the release.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns the commit, which is empty if the manifest names none.
    pub fn commit(&self) -> &str {
        &self.commit
    }

    /// Returns the hash of the executable for an architecture.
    pub fn binary(&self, architecture: &str) -> Option<[u8; 32]> {
        self.binaries.get(architecture).copied()
    }

    /// Returns the hash of a package.
    pub fn file(&self, name: &str) -> Option<[u8; 32]> {
        self.files.get(name).map(|(_, sha256)| *sha256)
    }

    /// Checks that an executable with this hash is the manifest's for its architecture.
    pub fn check_binary(&self, architecture: &str, sha256: [u8; 32]) -> Result<(), ReleaseError> {
        let listed = self.binary(architecture);
        let (version, architecture) = (self.version.clone(), architecture.to_owned());
        match listed {
            Some(listed) if listed == sha256 => Ok(()),
            Some(_) => Err(ReleaseError::OtherBinary { version, architecture }),
            None => Err(ReleaseError::NoBinary { version, architecture }),
        }
    }

    /// Checks that the manifest is that of `version`.
    pub fn check_version(&self, version: &str) -> Result<(), ReleaseError> {
        match self.version == version {
            true => Ok(()),
            false => Err(ReleaseError::OtherVersion {
                signed: self.version.clone(),
                version: version.to_owned(),
            }),
        }
    }

    /// Parses a manifest, without verifying it.
    pub fn parse(bytes: &[u8]) -> Result<Self, ReleaseError> {
        check_size(bytes, MANIFEST_BYTES_MAX)?;
        let text = std::str::from_utf8(without_bom(bytes)).map_err(|_| ReleaseError::NotManifest)?;
        let mut lines = text.lines().zip(1..);
        if lines.next().is_none_or(|(first, _)| first != HEADER) {
            return Err(ReleaseError::NotManifest);
        }
        let mut manifest = Self::new("", "");
        for (text, line) in lines {
            manifest.read_line(text).ok_or(ReleaseError::BadLine { line })?;
        }
        match manifest.version.is_empty() {
            true => Err(ReleaseError::NoVersion),
            false => Ok(manifest),
        }
    }

    fn read_line(&mut self, line: &str) -> Option<()> {
        let is_short = |word: &str| word.len() <= WORD_BYTES_MAX;
        let is_name = |name: &str| !name.contains('/') && !name.starts_with(['.', '-']);
        let words = Vec::from_iter(line.split_ascii_whitespace());
        match words[..] {
            _ if !words
                .iter()
                .all(|word| word.bytes().all(|byte| byte.is_ascii_graphic())) =>
            {
                return None;
            }
            ["version", version] if self.version.is_empty() && is_short(version) => self.version = version.to_owned(),
            ["commit", commit] if self.commit.is_empty() => self.commit = commit.to_owned(),
            ["binary", architecture, hash] if self.binary(architecture).is_none() && is_short(architecture) => {
                self.add_binary(architecture, from_hex(hash)?);
            }
            ["file", architecture, hash, name] if self.file(name).is_none() && is_name(name) => {
                self.add_file(architecture, name, from_hex(hash)?);
            }
            ["version" | "commit" | "binary" | "file", ..] => return None,
            _ => {}
        }
        Some(())
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER}\nversion {}", self.version)?;
        if !self.commit.is_empty() {
            writeln!(f, "commit {}", self.commit)?;
        }
        for (architecture, sha256) in &self.binaries {
            writeln!(f, "binary {architecture} {}", HEXLOWER.encode(sha256))?;
        }
        for (name, (architecture, sha256)) in &self.files {
            writeln!(f, "file {architecture} {} {name}", HEXLOWER.encode(sha256))?;
        }
        Ok(())
    }
}

/// A manifest whose signature has been verified. There is no other way to create one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedManifest {
    manifest: Manifest,
    text: String,
    signature: [u8; 64],
    signer: ReleaseKey,
}

impl SignedManifest {
    /// Verifies that one of `keys` has signed a manifest. It may since have been saved with a byte order mark, CRLF or
    /// other final newlines.
    pub fn verify(manifest: &[u8], signature: &[u8], keys: &[ReleaseKey]) -> Result<Self, ReleaseError> {
        let parsed = Manifest::parse(manifest)?;
        let bytes = signature.len();
        let signature = <[u8; 64]>::try_from(signature).map_err(|_| ReleaseError::SignatureLength { bytes })?;
        let given = String::from_utf8_lossy(manifest).into_owned();
        let lines = String::from_utf8_lossy(without_bom(manifest)).replace("\r\n", "\n");
        let restored = format!("{}\n", lines.trim_end_matches('\n'));
        for text in [given, restored] {
            if let Some(signer) = keys.iter().find(|key| key.has_signed(text.as_bytes(), &signature)) {
                check_size(text.as_bytes(), MANIFEST_BYTES_MAX)?;
                return Ok(Self {
                    manifest: parsed,
                    text,
                    signature,
                    signer: *signer,
                });
            }
        }
        Err(ReleaseError::BadSignature)
    }

    /// Returns the content.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the text that was signed.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the signature.
    pub fn signature(&self) -> &[u8; 64] {
        &self.signature
    }

    /// Returns the key that has signed.
    pub fn signer(&self) -> ReleaseKey {
        self.signer
    }
}
