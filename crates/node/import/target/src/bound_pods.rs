//! Admission of pods that name their node. They need no controller, so the hold does not stop them.

use engenho_apimachinery::json::{items, text};
use engenho_apiserver::Status;
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::import::HOLD_KEY;
use engenho_apiserver::storage::TxnExtras;
use serde_json::Value;

/// The admission plugin that keeps such pods off claims until the finish, because two writers would corrupt a volume.
pub(crate) struct BoundPods;

#[async_trait::async_trait]
impl Admitter for BoundPods {
    fn uses_managed_fields(&self) -> bool {
        false
    }

    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool {
        (plural, group, subresource) == ("pods", "", "")
    }

    async fn validate(&self, write: &Write<'_>, pod: &Value) -> Result<TxnExtras, Status> {
        let is_claim = |volume: &Value| volume["persistentVolumeClaim"].is_object();
        if write.old.is_none()
            && !text(&pod["spec"]["nodeName"]).is_empty()
            && items(&pod["spec"]["volumes"]).iter().any(is_claim)
            && write.server().storage().revision_of(HOLD_KEY).is_some()
        {
            let reason = "the source of an import may still use its claims: remove `spec.nodeName`, or create the pod \
                after `engenho import finish`";
            return Err(write.forbidden(pod, reason));
        }
        Ok(TxnExtras::default())
    }
}
