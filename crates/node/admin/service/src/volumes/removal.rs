//! The reads for the guard of last copies before `leave`, `expel` and `drain`.
//!
//! A command first announces itself on its member's Node, and then reads all Nodes and volumes. Both steps are
//! linearizable, so of two simultaneous commands at least one sees the other, and does not count on that member's copy.

use std::collections::BTreeSet;

use engenho_admin::api::Failure;
use engenho_admin::replicas::Removal;
use engenho_admin::{Reach, Route};
use engenho_apimachinery::storage_key;
use engenho_apiserver::roles;
use engenho_client::{Client, Patch, Selector};
use engenho_member::api::member_name;
use engenho_store::{KeyRange, RangeRequest};
use engenho_survival::LocalVolume;
use revoada_core::{Class, MemberId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::empty::without_empty;
use super::plan::{self, DRAINING_UNTIL, LEAVING_UNTIL};
use super::{COMMANDS_USER, alive, call, refused, stored};
use crate::{AdminService, failed, survival};

/// Lifetime of an announcement. It outlasts the request, whose outcome may be unknown, and allows for clock skew.
const ANNOUNCED_MS: u64 = 180_000;
const NODES: &str = "/api/v1/nodes";
const PERSISTENT_VOLUMES: &str = "/api/v1/persistentvolumes";

/// Fails if the guards would refuse a drain now, and otherwise describes the failover that it ends. It changes nothing.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckDrain {
    /// The member's name, ID or ID prefix.
    pub member: String,
    /// Skips the guards.
    pub force: bool,
}

engenho_admin::call!(CheckDrain => Option<String>, Route::post("/v1/drain/check", Reach::Cluster));

impl AdminService {
    /// Returns a client that may list Nodes and PersistentVolumes, also on a member of the class node.
    fn reader(&self) -> Client {
        match self.member.membership_view().chain().class(&self.member.id()) {
            Some(Class::Node) => self.api_client(roles::NETWORK),
            _ => self.api_client(COMMANDS_USER),
        }
    }

    /// Returns whether the local replica shows that a member has no data. False without a replica.
    fn is_known_to_be_empty(&self, name: &str) -> bool {
        let Some(store) = self.stores.current() else {
            return false;
        };
        let node = store.get(storage_key::cluster_scoped(storage_key::NODES, name).as_bytes());
        let node: Option<Value> = node.and_then(|node| serde_json::from_slice(&node.value).ok());
        let range = RangeRequest::new(KeyRange::prefix(storage_key::PERSISTENT_VOLUMES));
        let has_no_directory = store.range(&range).is_ok_and(|read| {
            let all = Vec::<Value>::from_iter(read.kvs.iter().filter_map(|kv| serde_json::from_slice(&kv.value).ok()));
            plan::local_volumes(&all, name, node.as_ref()).is_empty()
        });
        has_no_directory && stored(&self.stores).is_some_and(|volumes| volumes.is_empty())
    }

    /// Sets or removes an annotation of a Node. No command counts on a member without a Node.
    async fn announce(&self, name: &str, key: &str, until_ms: Option<u64>) -> Result<(), Failure> {
        let patch = json!({"metadata": {"annotations": {key: until_ms.map(|ms| ms.to_string())}}});
        let nodes = self.api_client(COMMANDS_USER).dynamic(NODES);
        let patched = async {
            match nodes.patch(name, Patch::Merge(&patch)).await {
                Err(error) if !error.is_not_found() => Err(error),
                _ => Ok(()),
            }
        };
        let result = call(patched).await;
        result.map_err(|error| failed(format!("failed to announce the removal on the Node {name}: {error}")))
    }

    async fn withdraw(&self, name: &str, key: &str) {
        if let Err(error) = self.announce(name, key, None).await {
            tracing::debug!(node = name, %error, "failed to withdraw an announcement; it expires by itself");
        }
    }

    /// Withdraws the announcement of a `leave` or `expel` that is refused for another reason.
    pub(crate) async fn cancel_departure(&self, id: MemberId) {
        self.withdraw_if_announced(id, LEAVING_UNTIL).await;
    }

    /// Withdraws the announcement of a drain that has ended. The member's hold takes its place.
    pub(crate) async fn end_drain(&self, id: MemberId) {
        self.withdraw_if_announced(id, DRAINING_UNTIL).await;
    }

    async fn withdraw_if_announced(&self, id: MemberId, key: &str) {
        if stored(&self.stores).is_none_or(|volumes| !volumes.is_empty()) {
            self.withdraw(&member_name(&self.member, &id), key).await;
        }
    }

    /// Returns the local-path and other local volumes on a member. Only this one can see which are empty.
    async fn local_volumes(&self, name: &str) -> Result<Vec<LocalVolume>, Failure> {
        let reader = self.reader();
        let all = call(reader.dynamic(PERSISTENT_VOLUMES).list(&Selector::all())).await?;
        let is_own = name == member_name(&self.member, &self.member.id());
        let all = if is_own { without_empty(all).await } else { all };
        if all.is_empty() {
            return Ok(Vec::new());
        }
        let node = call(reader.dynamic(NODES).get_opt(name)).await?;
        Ok(plan::local_volumes(&all, name, node.as_ref()))
    }

    async fn check_copies(&self, name: &str, local: &[LocalVolume], removal: Removal<'_>) -> Result<(), Failure> {
        let nodes = call(self.reader().dynamic(NODES).list(&Selector::all())).await?;
        let volumes = self.current_volumes().await?;
        let members = self.member.status().members.into_iter();
        let drained = members.filter(|peer| peer.hold.as_deref() == Some("drained"));
        let drained = BTreeSet::from_iter(drained.map(|peer| peer.name));
        let now_ms = self.member.clock().unix_ms();
        let members = plan::holders(alive(&self.member), &nodes, drained, removal, now_ms);
        plan::check_removal(&volumes, local, name, &members, removal).map_err(refused)
    }

    /// Returns the member that a removal concerns, and the annotation that announces it.
    pub(crate) fn subject_of(&self, removal: Removal<'_>) -> Result<(MemberId, &'static str), Failure> {
        Ok(match removal {
            Removal::Drain(member) => (self.find(member)?, DRAINING_UNTIL),
            Removal::Expel(member) => (self.find(member)?, LEAVING_UNTIL),
            Removal::Leave => (self.member.id(), LEAVING_UNTIL),
        })
    }

    pub(super) async fn check_drain(&self, request: CheckDrain) -> Result<Option<String>, Failure> {
        let removal = Removal::Drain(&request.member);
        let (id, _) = self.subject_of(removal)?;
        if !request.force {
            survival::check_quorum(&self.member, id).await.map_err(refused)?;
            self.check_unannounced(id, removal).await?;
        }
        Ok(survival::failover_lost_without(&self.member, id))
    }

    /// Runs the guard without a write. Returns the member's local volumes, or `None` if it has no data at stake.
    async fn check_unannounced(&self, id: MemberId, removal: Removal<'_>) -> Result<Option<Vec<LocalVolume>>, Failure> {
        let name = member_name(&self.member, &id);
        // A witness holds no volume, and may remove no other member.
        let is_witness = |id| self.member.membership_view().chain().class(&id) == Some(Class::Witness);
        // A cluster without volumes must be repairable while its API server fails.
        let is_empty = || self.is_known_to_be_empty(&name);
        if is_witness(id) || is_witness(self.member.id()) || (!self.member.status().quorum && is_empty()) {
            return Ok(None);
        }
        let held = async {
            let volumes = self.current_volumes().await?;
            let local = match removal {
                Removal::Drain(_) => Vec::new(),
                _ => self.local_volumes(&name).await?,
            };
            Ok::<_, Failure>((volumes.iter().any(|volume| volume.concerns(&name)), local))
        };
        let local = match held.await {
            Ok((has_copies, local)) if has_copies || !local.is_empty() => local,
            Err(error) if !is_empty() => return Err(error),
            _ => return Ok(None),
        };
        self.member.wait_for_failure_detector().await;
        self.check_copies(&name, &local, removal).await?;
        Ok(Some(local))
    }

    pub(crate) async fn guard_copies(&self, removal: Removal<'_>) -> Result<(), Failure> {
        let (id, key) = self.subject_of(removal)?;
        // A command that is refused anyway must not make another one fail.
        let Some(local) = self.check_unannounced(id, removal).await? else {
            return Ok(());
        };
        let name = member_name(&self.member, &id);
        let until_ms = self.member.clock().unix_ms() + ANNOUNCED_MS;
        self.announce(&name, key, Some(until_ms)).await?;
        let checked = self.check_copies(&name, &local, removal).await;
        if checked.is_err() {
            self.withdraw(&name, key).await;
        }
        checked
    }
}
