//! Admission plugin that holds back the kinds of format level 6 while older data has not reached that level.
//!
//! Below it, a leader of 0.4.0 would ignore such an object.

use async_trait::async_trait;
use engenho_apiserver::Status;
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use revoada::Member;
use serde_json::Value;

pub(crate) struct BaseLevel(pub Member);

#[async_trait]
impl Admitter for BaseLevel {
    fn handles(&self, group: &str, plural: &str, _: &str) -> bool {
        group == "backup.engenho.io"
            || group == engenho_volume_api::GROUP && matches!(plural, "snapshotschedules" | "volumereverts")
    }

    fn uses_managed_fields(&self) -> bool {
        false
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        match self.0.base_level_obstacle().filter(|_| write.old.is_none()) {
            Some(obstacle) => {
                Err(write.forbidden(object, &format!("this kind needs a higher format level: {obstacle}")))
            }
            None => Ok(TxnExtras::default()),
        }
    }
}
