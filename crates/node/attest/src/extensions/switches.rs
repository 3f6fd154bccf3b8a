//! Admission plugin that refuses a new VolumeSwitch while a member runs that would ignore it as the leader.
//!
//! It does not ask for the format level, so that an upgrade can still be rolled back after a restore of a volume. The
//! leader undoes a switch that such a member may have ignored anyway.

use async_trait::async_trait;
use engenho_apiserver::Status;
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use revoada::Member;
use revoada_core::Class;
use revoada_core::format::{CUSTODY, has_custody};
use serde_json::Value;

pub(crate) struct CurrentLeaders(pub Member);

impl CurrentLeaders {
    /// Returns the name and the release of a control member that is alive, and does not know VolumeSwitches.
    fn outdated(&self) -> Option<(String, String)> {
        let view = self.0.membership_view();
        let peers = self.0.watch_peer_states().borrow().clone();
        view.chain().admitted().iter().find_map(|(id, member)| {
            let peer = peers.get(id)?;
            let can_lead = view.chain().class(id) == Some(Class::Control) && peer.liveness.is_alive();
            let is_outdated = !has_custody(view.state().level()) && !peer.heartbeat.levels.contains(CUSTODY);
            (*id != self.0.id() && can_lead && is_outdated)
                .then(|| (member.name.to_string(), peer.announcement.version.clone()))
        })
    }
}

#[async_trait]
impl Admitter for CurrentLeaders {
    fn handles(&self, group: &str, plural: &str, _: &str) -> bool {
        group == engenho_volume_api::GROUP && plural == "volumeswitches"
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        if write.old.is_none()
            && let Some((name, release)) = self.outdated()
        {
            let mut status = write.forbidden(object, "");
            status.message = format!(
                "a claim's volume cannot be replaced while {name} runs engenho {release}: upgrade or stop that member, \
                 and repeat the command"
            );
            return Err(status);
        }
        Ok(TxnExtras::default())
    }
}
