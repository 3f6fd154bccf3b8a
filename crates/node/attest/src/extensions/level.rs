//! Admission plugin that raises the format level for the first ImagePolicy, SecretSource or caixa object.
//!
//! An older member would admit unsigned images, give pods a reference in place of its value, or ignore contracts.
//! The level keeps it out.

use async_trait::async_trait;
use engenho_apiserver::Status;
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use revoada::Member;
use revoada_core::format;
use serde_json::Value;

pub(crate) struct RequiredLevel(pub Member);

#[async_trait]
impl Admitter for RequiredLevel {
    fn handles(&self, group: &str, _: &str, _: &str) -> bool {
        [engenho_sekiban::GROUP, engenho_cofre::GROUP, engenho_caixa::GROUP].contains(&group)
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        if self.0.membership_view().state().level() < format::RECEIPTS {
            if !write.dry_run {
                self.0.raise_level().await.map_err(|error| {
                    write.forbidden(object, &format!("all members must support this kind, but {error}"))
                })?;
            }
            write.warn(format!(
                "this raises the cluster's format level to {}, which older versions of engenho cannot run",
                format::IMPLICIT_MAX
            ));
        }
        Ok(TxnExtras::default())
    }
}
