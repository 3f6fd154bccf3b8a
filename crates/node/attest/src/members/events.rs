//! The controller that records admissions, departures and role changes as Events about Members.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use engenho_apimachinery::storage_key;
use engenho_apimachinery::time;
use engenho_apiserver::extension::VERSION;
use engenho_controller_runtime::{Client, ControlError, Key, Reconciler, Requeue, Watches};
use engenho_host::chain_text::{ChainNames, describe_event};
use revoada::Member;
use revoada_core::chain::Event;
use serde_json::json;
use tokio::sync::watch;

use super::objects;
use crate::GROUP;

/// A new leader records the blocks of this period that its predecessor has missed. It is shorter than an Event's life.
const CATCH_UP_MS: u64 = 10 * 60 * 1000;

pub(crate) struct MemberEvents {
    pub member: Member,
    pub client: Client,
    pub height: watch::Receiver<u64>,
    /// Number of blocks that were handled in this term.
    pub done: AtomicUsize,
}

impl Reconciler for MemberEvents {
    const NAME: &'static str = "member-events";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().signal(self.height.clone());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let (view, since_ms) = (
            self.member.membership_view(),
            self.member.clock().unix_ms().saturating_sub(CATCH_UP_MS),
        );
        let blocks = view.state().blocks();
        let names = ChainNames::of_blocks(view.chain().genesis_block(), blocks);
        let mut errors = Vec::new();
        for block in blocks.iter().skip(self.done.load(Ordering::Relaxed)) {
            let (id, kind, reason) = match &block.event {
                _ if block.proposed_ms < since_ms => continue,
                Event::Admit { member, .. } | Event::AdmitNode { member, .. } => (member, "Normal", "Admitted"),
                Event::Transition { member, .. } => (member, "Normal", "RoleChanged"),
                Event::Leave { member } => (member, "Normal", "Left"),
                Event::Expel { member } => (member, "Warning", "Expelled"),
                Event::Recover { survivor, .. } => (survivor, "Warning", "Recovered"),
                _ => continue,
            };
            let (name, at) = (
                format!("{}.block-{}", names.name(id), block.index),
                time::seconds(block.proposed_ms),
            );
            if self
                .client
                .revision_of(&storage_key::namespaced(storage_key::EVENTS, "default", &name))
                .is_some()
            {
                continue;
            }
            let event = json!({
                "apiVersion": "v1", "kind": "Event", "metadata": {"name": name},
                "involvedObject": {"apiVersion": format!("{GROUP}/{VERSION}"), "kind": "Member", "name": names.name(id), "uid": objects::uid(id)},
                "type": kind, "reason": reason, "message": format!("{} ({})", describe_event(&block.event, &names), block.reason),
                "source": {"component": "revoada"}, "count": 1, "firstTimestamp": at, "lastTimestamp": at,
            });
            errors.extend(
                self.client
                    .create("/api/v1/namespaces/default/events", &event)
                    .await
                    .err(),
            );
        }
        if let Some(error) = ControlError::partial("blocks", blocks.len(), errors) {
            return Err(error);
        }
        self.done.store(blocks.len(), Ordering::Relaxed);
        Ok(Requeue::OnChange)
    }
}
