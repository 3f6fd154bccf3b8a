//! Release keys and approvals of upgrades, as settings in the chain's application blocks.
//!
//! Such a block has only settings that start with `release-`, and leaves the application's version and other settings
//! unchanged. Verifiers of format level 5 can still check a chain that has them.

use std::collections::BTreeMap;

use data_encoding::{BASE64, HEXLOWER};

use super::{ReleaseKey, SignedManifest, from_hex};
use crate::chain::{ApplicationConfig, Event};
use crate::id::Hash32;

const PREFIX: &str = "release-";
const ADDED: &str = "release-keys-added";
const REMOVED: &str = "release-keys-removed";
const BUILDS: &str = "release-builds";
const MANIFEST: &str = "release-manifest";
const SIGNATURE: &str = "release-signature";
const SIGNER: &str = "release-signer";
const ROLLBACK: &str = "release-rollback";

/// The grounds on which members may run the binaries of an upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Approval {
    /// A signed manifest lists them.
    Signed(SignedManifest),
    /// An operator asked for a rollback. Each member accepts only the binary that it ran before.
    Rollback,
}

impl Approval {
    /// Returns the manifest, unless this is a rollback.
    pub fn signed(&self) -> Option<&SignedManifest> {
        match self {
            Self::Signed(signed) => Some(signed),
            Self::Rollback => None,
        }
    }
}

/// The content of one block about releases. Requires format level 6.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReleaseRecord {
    /// The release keys changed.
    Keys {
        /// New keys.
        added: Vec<ReleaseKey>,
        /// Keys that no longer count.
        removed: Vec<ReleaseKey>,
    },
    /// The approval of the next upgrade.
    Upgrade {
        /// BLAKE3 hashes of the upgrade's binaries, in its order.
        builds: Vec<Hash32>,
        /// The grounds.
        approval: Approval,
    },
}

impl ApplicationConfig {
    /// Returns whether this claims to be a [`ReleaseRecord`], and not the application's settings.
    pub fn is_release_record(&self) -> bool {
        self.settings.keys().any(|name| name.starts_with(PREFIX))
    }
}

impl ReleaseRecord {
    /// Returns the record in an event. A manifest is returned only if its signature is valid.
    pub fn of(event: &Event) -> Option<Self> {
        match event {
            Event::Application { config } => Self::decode(config),
            _ => None,
        }
    }

    /// Accepts only the output of [`Self::encode`].
    pub(crate) fn decode(config: &ApplicationConfig) -> Option<Self> {
        let get = |name: &str| config.settings.get(name).map(String::as_str);
        let list =
            |name: &str| -> Option<Vec<[u8; 32]>> { get(name)?.split_terminator(',').map(from_hex::<32>).collect() };
        let keys =
            |name: &str| -> Option<Vec<ReleaseKey>> { list(name)?.into_iter().map(ReleaseKey::from_bytes).collect() };
        let upgrade = |name: &str, approval| {
            let builds = list(name)?.into_iter().map(Hash32).collect();
            Some(Self::Upgrade { builds, approval })
        };
        let record = if let Some(manifest) = get(MANIFEST) {
            let text = BASE64.decode(manifest.as_bytes()).ok()?;
            let signature: [u8; 64] = from_hex(get(SIGNATURE)?)?;
            let signed = SignedManifest::verify(&text, &signature, &keys(SIGNER)?).ok()?;
            upgrade(BUILDS, Approval::Signed(signed))?
        } else if get(ROLLBACK).is_some() {
            upgrade(ROLLBACK, Approval::Rollback)?
        } else {
            Self::Keys {
                added: keys(ADDED)?,
                removed: keys(REMOVED)?,
            }
        };
        (record.encode(config.version) == *config).then_some(record)
    }

    /// Returns the content of the block. `version` is the application's current one, for readers that know no records.
    pub fn encode(&self, version: u32) -> ApplicationConfig {
        let keys = |keys: &[ReleaseKey]| Vec::from_iter(keys.iter().map(|key| HEXLOWER.encode(&key.0))).join(",");
        let entries = match self {
            Self::Keys { added, removed } => vec![(ADDED, keys(added)), (REMOVED, keys(removed))],
            Self::Upgrade { builds, approval } => {
                let builds = Vec::from_iter(builds.iter().map(Hash32::to_string)).join(",");
                match approval {
                    Approval::Signed(signed) => vec![
                        (BUILDS, builds),
                        (MANIFEST, BASE64.encode(signed.text().as_bytes())),
                        (SIGNATURE, HEXLOWER.encode(signed.signature())),
                        (SIGNER, keys(&[signed.signer()])),
                    ],
                    Approval::Rollback => vec![(ROLLBACK, builds)],
                }
            }
        };
        let mut settings = BTreeMap::new();
        for (name, value) in entries {
            settings.insert(name.to_owned(), value);
        }
        ApplicationConfig { version, settings }
    }
}
