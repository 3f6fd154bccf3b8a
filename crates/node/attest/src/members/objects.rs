//! Members and blocks as Kubernetes objects. They are computed from the membership view and gossip, so that a change of
//! liveness writes nothing to the store.

use engenho_apimachinery::time;
use engenho_apiserver::extension::DerivedObjects;
use engenho_host::chain_text::{ChainNames, describe_event};
use futures_util::future::BoxFuture;
use revoada::Member;
use serde_json::{Value, json};

use crate::GROUP;

pub(crate) struct ClusterObjects(pub Member);

/// Formats the start of a key or hash as a UID.
pub(crate) fn uid(id: impl std::fmt::Display) -> String {
    let hex = id.to_string();
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..32]].join("-")
}

fn metadata(name: &str, id: impl std::fmt::Display, created_ms: u64) -> Value {
    json!({"name": name, "uid": uid(id), "creationTimestamp": time::seconds(created_ms)})
}

impl ClusterObjects {
    fn members(&self) -> Vec<Value> {
        let (mut status, view) = (self.0.status(), self.0.membership_view());
        status.members.sort_by(|a, b| a.name.cmp(&b.name));
        let admitted = status
            .members
            .iter()
            .filter_map(|row| Some((row, view.chain().member(&row.id)?.since_block as usize)));
        let objects = admitted.map(|(row, block)| {
            let block = block.checked_sub(1).and_then(|at| view.state().blocks().get(at));
            let mut object = json!({
                "metadata": metadata(&row.name, row.id, block.map_or(view.chain().genesis_block().created_ms, |block| block.proposed_ms)),
                "spec": {"id": row.id, "class": row.class},
                "status": {
                    "role": row.role, "state": row.state, "leader": status.leader == Some(row.id),
                    "zone": row.zone, "version": row.version, "api": row.api,
                },
            });
            object["metadata"]["labels"] = json!({format!("{GROUP}/role"): row.role, format!("{GROUP}/class"): row.class});
            if let Some(hold) = &row.hold {
                object["spec"]["hold"] = json!(hold);
            }
            if let Some(change) = status.transitions.iter().find(|change| change.member == row.id) {
                object["status"]["transition"] = json!({"to": change.to, "phase": change.phase, "reason": change.reason});
            }
            object
        });
        objects.collect()
    }

    fn blocks(&self) -> Vec<Value> {
        let view = self.0.membership_view();
        let (genesis, state, cluster) = (view.chain().genesis_block(), view.state(), self.0.cluster());
        let names = ChainNames::of_blocks(genesis, state.blocks());
        let first = json!({
            "metadata": metadata("0", cluster, genesis.created_ms),
            "spec": genesis,
            "status": {"summary": format!("founded by {}", genesis.founder_name), "hash": cluster},
        });
        let others = state.blocks().iter().map(|block| {
            let (hash, seal) = (block.hash(), state.seals().get(&block.index));
            let signers = seal.iter().flat_map(|seal| &seal.signatures).map(|signature| names.name(&signature.member));
            json!({
                "metadata": metadata(&block.index.to_string(), hash, block.proposed_ms),
                "spec": block,
                "status": {"summary": describe_event(&block.event, &names), "hash": hash, "sealed": seal.is_some(), "signers": Value::from_iter(signers)},
            })
        });
        [first].into_iter().chain(others).collect()
    }
}

impl DerivedObjects for ClusterObjects {
    /// The high bits grow with the chain. The low bits are a hash, because gossip has no order.
    fn version(&self, plural: &str) -> u64 {
        let view = self.0.membership_view();
        let [a, b, c, d, ..] = match plural {
            "members" => blake3::hash(json!(self.members()).to_string().as_bytes()).into(),
            _ => view.chain().head().0,
        };
        (1 + view.chain().height() + view.chain().sealed_count()) << 32
            | u64::from(u32::from_be_bytes([a, b, c, d & !1]))
    }

    fn list(&self, plural: &str) -> Vec<Value> {
        if plural == "members" {
            self.members()
        } else {
            self.blocks()
        }
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        let (mut view, mut peers) = (self.0.watch_membership_view(), self.0.watch_peer_states());
        view.mark_unchanged();
        peers.mark_unchanged();
        Box::pin(async move {
            tokio::select! {
                Ok(()) = view.changed() => {}
                Ok(()) = peers.changed() => {}
                else => std::future::pending().await,
            }
        })
    }
}
