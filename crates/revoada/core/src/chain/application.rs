//! The replicated application's version and cluster-wide settings, as recorded in blocks.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::release::ReleaseRecord;

/// Maximum total size of the settings, in bytes.
const SETTINGS_BYTES_MAX: usize = 16 * 1024;

/// The configuration of the application that all members share. The chain is public, so it holds no secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApplicationConfig {
    /// The application's version. Each block has a higher one than the block before, unless it is a [`ReleaseRecord`].
    pub version: u32,
    /// Settings by name, in printable ASCII. Opaque to this crate, except those of a [`ReleaseRecord`].
    pub settings: BTreeMap<String, String>,
}

impl ApplicationConfig {
    /// Returns whether the settings are within their limits.
    pub(super) fn is_well_formed(&self) -> bool {
        let bytes = || {
            self.settings
                .iter()
                .flat_map(|(name, value)| name.bytes().chain(value.bytes()))
        };
        bytes().count() <= SETTINGS_BYTES_MAX
            && bytes().all(|byte| byte.is_ascii_graphic())
            && (!self.is_release_record() || ReleaseRecord::decode(self).is_some())
    }
}
