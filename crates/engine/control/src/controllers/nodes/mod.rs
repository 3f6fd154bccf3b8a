//! Node controller: maintains a Node for every member except witnesses. Also sets the conditions and taints of
//! upstream's node lifecycle controller.

mod external;
mod faults;
mod metadata;
mod plan;
mod startup;
mod status;
mod taints;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{
    Client, ControlDeps, ControlError, Key, Listing, MemberInfo, Members, Reconciler, Requeue, Watches, segment,
};
use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_apiserver::{ApiServer, bootstrap_node_controller, roles};
use revoada_core::env::Clock;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

pub(crate) use self::external::ExternalNodes;
use self::faults::Faults;
use self::plan::Write;
use self::startup::StartupGrace;

const PATH: &str = "/api/v1/nodes";
/// Field manager of writes to Nodes.
const MANAGER: &str = "engenho";
/// Limit on iterations per Node. Status and spec are written separately, so two writes should suffice.
const WRITES_MAX: usize = 3;

/// Synchronizes Node objects with cluster membership.
pub(crate) struct Nodes {
    client: Client,
    members: Arc<dyn Members>,
    clock: Arc<dyn Clock>,
    term: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Set once the controller's RBAC role has been created or restored in this term.
    has_role: bool,
    /// The revision up to which Nodes were searched for a member id, and the revisions of those that have one.
    searched: u64,
    marked: BTreeSet<u64>,
    startup_grace: StartupGrace,
}

impl Nodes {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::account(deps.api.clone(), deps.term, MANAGER, roles::NODE_CONTROLLER),
            members: deps.members.clone(),
            clock: deps.clock.clone(),
            term: deps.term,
            state: Mutex::default(),
        }
    }

    /// Returns the Nodes that are or were a member's. There may be thousands of other Nodes, and every change to one
    /// triggers a reconcile, so each of their versions is searched only once.
    fn member_nodes(&self, state: &mut State, members: &[MemberInfo]) -> Result<Listing<Value>, ControlError> {
        let names: BTreeSet<&[u8]> = members.iter().map(|member| member.name.as_bytes()).collect();
        let mut newest = state.searched;
        let mut marked = BTreeSet::new();
        let nodes = self.client.listing(storage_key::NODES, |kv| {
            newest = newest.max(kv.mod_revision);
            let is_marked = match kv.mod_revision > state.searched {
                true => str::from_utf8(&kv.value).is_ok_and(|json| json.contains(metadata::MEMBER)),
                false => state.marked.contains(&kv.mod_revision),
            };
            marked.extend(is_marked.then_some(kv.mod_revision));
            is_marked || names.contains(&kv.key[storage_key::NODES.len()..])
        })?;
        (state.searched, state.marked) = (newest, marked);
        Ok(nodes)
    }

    /// Reconciles the Node of one member.
    async fn sync_node(
        &self,
        member_info: &MemberInfo,
        faults: &Faults,
        existing: Option<&Value>,
    ) -> Result<(), ControlError> {
        let mut current = existing.cloned();
        for _ in 0..WRITES_MAX {
            let write = plan::next_write(
                current.as_ref(),
                member_info,
                faults,
                self.client.features(),
                self.clock.unix_ms(),
            );
            let path = format!("{PATH}/{}", segment(&member_info.name));
            current = Some(match write {
                None => return Ok(()),
                Some(Write::Create(node)) => {
                    tracing::info!(node = member_info.name, role = %member_info.role, "registering Node");
                    self.client.create(PATH, &node).await?
                }
                Some(Write::Replace(node)) => self.client.replace(&path, &node).await?,
                Some(Write::Status(node)) => {
                    if plan::is_ready(&node) != current.as_ref().is_some_and(plan::is_ready) {
                        tracing::info!(
                            node = member_info.name,
                            ready = plan::is_ready(&node),
                            "Node readiness changed"
                        );
                    }
                    self.client.replace(&format!("{path}/status"), &node).await?
                }
            });
        }
        tracing::debug!(
            node = member_info.name,
            "Node still differs from its desired state after repeated writes"
        );
        Ok(())
    }

    /// Deletes the Node of a removed member. While a finalizer keeps it, each write triggers the next reconcile.
    async fn remove_node(&self, node: &Value) -> Result<(), ControlError> {
        let (name, uid) = (plan::name(node), node["metadata"]["uid"].as_str().unwrap_or_default());
        let path = format!("{PATH}/{}", segment(name));
        if !node["metadata"]["deletionTimestamp"].is_string() {
            tracing::info!(node = name, "deleting Node of a removed member");
            return self.client.delete(&path, uid).await;
        }
        match plan::next_write_to_departed(node, self.client.features(), self.clock.unix_ms()) {
            Some(Write::Status(node)) => self.client.replace(&format!("{path}/status"), &node).await.map(drop),
            Some(Write::Replace(node)) => self.client.replace(&path, &node).await.map(drop),
            Some(Write::Create(_)) | None => Ok(()),
        }
    }
}

impl Reconciler for Nodes {
    const NAME: &'static str = "nodes";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(storage_key::NODES).signal(self.members.watch());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let state = &mut *self.state.lock().await;
        if !state.has_role {
            let created = bootstrap_node_controller(ApiServer::of(self.client.api()), Some(self.term)).await;
            created.map_err(|source| ControlError::Storage {
                what: "create the node controller's RBAC role",
                source,
            })?;
            state.has_role = true;
        }
        let (mut members, health) = (self.members.nodes(), self.members.health());
        let grace_left = state.startup_grace.expire(&mut members, Instant::now());
        let existing = self.member_nodes(state, &members)?;
        let (wanted, duplicates) = plan::wanted(&members);
        for duplicate in duplicates {
            tracing::warn!(node = duplicate.name, member = %duplicate.member_id, "node name is already used by another member; not registering a Node");
        }
        let of = wanted.len();
        let mut errors = existing.errors;
        // Unreachable members first, because failover of their pods waits for this.
        for is_alive in [false, true] {
            for member_info in wanted.iter().filter(|member_info| member_info.is_alive == is_alive) {
                if existing.unreadable.iter().any(|key| *key.name == member_info.name) {
                    continue;
                }
                let node = existing
                    .objects
                    .iter()
                    .find(|node| plan::name(node) == member_info.name);
                let faults = Faults::of(member_info, &wanted, &existing.objects, &health);
                if let Err(error) = self.sync_node(member_info, &faults, node).await {
                    errors.push(error);
                }
            }
        }
        for node in plan::departed(&existing.objects, &members) {
            if let Err(error) = self.remove_node(node).await {
                errors.push(error);
            }
        }
        match ControlError::partial("nodes", of, errors) {
            Some(error) => Err(error),
            None => Ok(grace_left.map_or(Requeue::OnChange, Requeue::After)),
        }
    }
}
