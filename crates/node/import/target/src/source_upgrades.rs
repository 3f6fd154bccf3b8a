//! Admission of the Plans with which system-upgrade-controller upgrades k3s, RKE2 or Talos.
//!
//! Git applies them again after an import. Their Jobs would drain the Nodes, and then fail or replace the source's
//! binary. A refusal would stop Flux or Argo CD, so such a Plan is stored with a selector that matches no Node, and its
//! controller reports it as complete.

use engenho_apimachinery::distributions::{is_upgrade_job, is_upgrade_plan};
use engenho_apimachinery::json::{ensure_object, set};
use engenho_apiserver::Status;
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use serde_json::Value;

/// A label that no Node has.
const NO_NODE: &str = "engenho.io/upgraded-by-plans";

/// The admission plugin that keeps such Plans from running.
pub(crate) struct SourceUpgrades;

#[async_trait::async_trait]
impl Admitter for SourceUpgrades {
    fn uses_managed_fields(&self) -> bool {
        false
    }

    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool {
        matches!(
            (plural, group, subresource),
            ("plans", "upgrade.cattle.io", "") | ("jobs", "batch", "")
        )
    }

    async fn mutate(&self, write: &Write<'_>, object: &mut Value) -> Result<(), Status> {
        let is_job = &*write.resource().group == "batch";
        if is_job && is_upgrade_job(object) {
            // Its Plan was stored by an earlier release.
            set(&mut object["spec"], "suspend", true);
        } else if !is_job && is_upgrade_plan(object) {
            let mut path = ["spec", "nodeSelector", "matchLabels"].into_iter();
            if let Some(labels) = path.try_fold(object, ensure_object) {
                set(labels, NO_NODE, "true");
            }
        } else {
            return Ok(());
        }
        write.warn("this upgrade of another distribution runs on no Node: use `engenho upgrade`".to_owned());
        Ok(())
    }

    async fn validate(&self, _: &Write<'_>, _: &Value) -> Result<TxnExtras, Status> {
        Ok(TxnExtras::default())
    }
}
