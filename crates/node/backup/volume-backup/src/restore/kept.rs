//! The data of deleted claims on this node, which an error about a lack of space names.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, anyhow};
use engenho_host::text::bytes;
use engenho_volume_api::DeletedClaim;

use super::{LocalNode, filesystem};
use crate::lifecycle;

/// Maximum number of entries that an error names.
const NAMED_MAX: usize = 3;

/// Descriptions of a node's largest kept data.
pub(super) struct KeptData(Vec<String>);

impl KeptData {
    fn on(node: &str, all: &[DeletedClaim]) -> Self {
        let kept = all
            .iter()
            .filter(|deleted| !deleted.is_erasing())
            .filter_map(|deleted| {
                let copy = deleted.status.nodes.get(node).filter(|copy| copy.is_present)?;
                Some((Reverse(copy.used_bytes), deleted.title(), deleted.name()))
            });
        let largest = BTreeSet::from_iter(kept).into_iter().take(NAMED_MAX);
        let texts = largest
            .map(|(Reverse(size), claim, name)| format!("{} of {claim} (`engenho volume erase {name}`)", bytes(size)));
        Self(texts.collect())
    }

    /// [`filesystem::require_space`], with the kept data in its error. Blocks.
    pub fn require_space(&self, directory: &Path, needed_bytes: u64, reserve_bytes: u64) -> Result<()> {
        match filesystem::require_space(directory, needed_bytes, reserve_bytes) {
            Err(error) if !self.0.is_empty() => Err(anyhow!("{error:#}; this node keeps {}", self.0.join(", "))),
            result => result,
        }
    }
}

impl LocalNode {
    /// A failure to list the data only makes a later error less helpful.
    pub(super) async fn kept_data(&self) -> KeptData {
        let all = Box::pin(lifecycle::list(&self.client)).await;
        KeptData::on(&self.node, &all.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn lack_of_space_names_the_largest_kept_data_of_this_node() {
        let all =
            [("small", "n1", 1), ("large", "n1", 2), ("far", "n2", 3)].map(|(name, node, size)| -> DeletedClaim {
                let spec = json!({"claim": {"namespace": "shop", "name": name}});
                let status = json!({"nodes": {node: {"isPresent": true, "usedBytes": size}}});
                from_value(json!({"metadata": {"name": format!("pvc-{name}")}, "spec": spec, "status": status}))
                    .unwrap()
            });
        let home = tempfile::tempdir().unwrap();
        let kept = KeptData::on("n1", &all);
        kept.require_space(home.path(), 1, 0).unwrap();
        let error = kept.require_space(home.path(), 1 << 60, 0).unwrap_err().to_string();
        let (before, after) = error
            .split_once("shop/large (`engenho volume erase pvc-large`)")
            .unwrap();
        assert!(!before.contains("shop/") && after.contains("pvc-small") && !after.contains("far"));
    }
}
