//! Kept data: that which a restore replaces, and that which an error about a lack of space names.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};
use engenho_volume_api::DeletedClaim;
use foundation::Wait;
use foundation::disposal::{self, Consent, Copies, Custody, Verdict};
use foundation::human::bytes;
use serde::Serialize;

use super::{LocalNode, filesystem};
use crate::{ClaimName, lifecycle};

/// Maximum number of entries that an error names.
const NAMED_MAX: usize = 3;

/// Time for the leader to take charge of replaced data.
const HANDOVER_DEADLINE: Duration = Duration::from_secs(15);
/// Limit of the space that must stay free beside a replaced directory.
const RESERVE_BYTES_MAX: u64 = 4 << 30;

/// The data that a restore has replaced.
#[derive(Debug, Clone, Serialize)]
pub struct Kept {
    /// Its name in `engenho volume deleted`, or else in `engenho volume list`.
    pub name: String,
    /// The time of its erasure, or `None` if it is an orphan because the leader has not taken charge of it.
    pub expires: Option<String>,
}

/// Returns the space that must stay free beside a replaced directory, which does not give way to pods. Blocks.
pub(super) fn reserve_beside(directory: &Path) -> Result<u64> {
    let status = rustix::fs::statvfs(directory)?;
    Ok((status.f_blocks.saturating_mul(status.f_frsize) / 20).min(RESERVE_BYTES_MAX))
}

/// Refuses to replace a claim's data unless it can be kept. `space` is the check of the room for the new data.
pub(super) fn room_to_keep(claim: &ClaimName, space: Result<()>) -> Result<()> {
    let custody = match space {
        Ok(()) => Custody::Kept(Duration::ZERO),
        Err(_) => Custody::Impossible,
    };
    match (disposal::decide(Copies::Last, custody, Consent::Implied), space) {
        (Verdict::Refuse, Err(error)) => Err(anyhow!(
            "there is no room to keep its present data beside the restored: {error:#}; to give the present data up, \
             delete the claim, run `engenho volume erase {claim}`, and repeat the restore"
        )),
        (_, space) => space,
    }
}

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
    pub(crate) fn require_space(&self, directory: &Path, needed_bytes: u64, reserve_bytes: u64) -> Result<()> {
        match filesystem::require_space(directory, needed_bytes, reserve_bytes) {
            Err(error) if !self.0.is_empty() => Err(anyhow!("{error:#}; this node keeps {}", self.0.join(", "))),
            result => result,
        }
    }
}

impl LocalNode {
    /// Waits until the leader keeps replaced data.
    pub(super) async fn await_kept(&self, name: String) -> Kept {
        let all = self.client.custom::<DeletedClaim>("");
        let wait = Wait::new("the kept data", HANDOVER_DEADLINE).every(Duration::from_millis(100));
        let found = wait
            .until_some(|| async { super::read(all.clone(), &name).await.ok()? })
            .await;
        Kept {
            expires: found.ok().map(|kept| kept.spec.expires),
            name,
        }
    }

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
