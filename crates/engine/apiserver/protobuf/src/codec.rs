//! The codec of a Kubernetes version.

use engenho_features::KubernetesVersion;

use crate::table::Table;

/// Protobuf codec for the kinds of one Kubernetes version. It drops fields that the version does not have.
#[derive(Clone, Copy)]
pub struct Codec {
    pub(crate) table: &'static Table,
}

impl Codec {
    /// Returns the codec of a version. The first call for each version parses its table.
    pub fn for_version(kubernetes: KubernetesVersion) -> Self {
        Self {
            table: Table::get(kubernetes),
        }
    }

    /// Returns whether a kind has a protobuf encoding. `api_version` is `v1` or `group/version`.
    pub fn supports(self, api_version: &str, kind: &str) -> bool {
        self.table.kind(api_version, kind).is_some()
    }
}
