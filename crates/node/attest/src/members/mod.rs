//! Members and blocks in the Kubernetes API, and their changes as Events.

mod events;
mod objects;

use engenho_controller_runtime::{Client, Manager};
use revoada::Member;
use tokio::sync::watch;

pub(crate) use self::objects::ClusterObjects;

/// Adds the controller of Events about Members. `height` signals each new block.
pub(crate) fn add_controller(manager: &mut Manager, member: Member, client: Client, height: watch::Receiver<u64>) {
    manager.add_reconciler(events::MemberEvents {
        member,
        client,
        height,
        done: Default::default(),
    });
}
