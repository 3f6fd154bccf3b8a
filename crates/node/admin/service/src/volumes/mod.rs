//! Volumes in the admin API: their status, operators' requests, and the guard of last copies.

mod empty;
mod lost;
mod plan;
mod removal;
mod snapshots;
mod switches;

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_admin::Handlers;
use engenho_admin::api::Failure;
use engenho_admin::replicas::{ListVolumes, VolumeRequest, VolumeRow};
use engenho_apimachinery::storage_key;
use engenho_apiserver::Identity;
use engenho_backup::pending;
use engenho_client::{Api, Client, Patch, Selector};
use engenho_member::api::{ApiRouter, MeshApi, Stores, member_name};
use engenho_store::{KeyRange, RangeRequest, Store};
use engenho_survival::guard;
use engenho_volume_api::{TOPOLOGY_KEY, Volume};
use foundation::finding::Finding;
use revoada::Member;
use revoada_core::consensus::ProposeError;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

pub use self::removal::CheckDrain;
use crate::{AdminService, failed, refused};

/// Timeout of a request to the API server, and the time for which a list is retried, as during an election.
const API_DEADLINE: Duration = Duration::from_secs(4);
const RETRY: Duration = Duration::from_millis(200);
/// Attempts at a request whose Volume changes between its read and its write, as it does with every node's report.
const ATTEMPTS_MAX: usize = 8;
const COMMANDS_USER: &str = "system:engenho:volume-commands";

/// Returns the Volumes of the local replica, which needs no quorum; `None` if they cannot be read there.
pub(crate) fn stored(stores: &Stores) -> Option<Vec<Volume>> {
    let range = RangeRequest::new(KeyRange::prefix(storage_key::VOLUMES));
    let read = stores.current()?.range(&range).ok()?;
    read.kvs
        .iter()
        .map(|kv| serde_json::from_slice(&kv.value).ok())
        .collect()
}

fn objects(store: &Store, prefix: &'static str) -> impl Iterator<Item = Value> + use<> {
    let read = store.range(&RangeRequest::new(KeyRange::prefix(prefix)));
    let stored = read.into_iter().flat_map(|read| read.kvs);
    stored.filter_map(|kv| serde_json::from_slice(&kv.value).ok())
}

/// Returns the claims whose local-path volumes are on a machine that is no member.
fn lost_directories(store: &Store, members: &BTreeSet<String>) -> BTreeSet<String> {
    let is_stray = |volume: &Value| lost::claim_of_directory(volume, members).is_some();
    let strays = Vec::from_iter(objects(store, storage_key::PERSISTENT_VOLUMES).filter(is_stray));
    if strays.is_empty() {
        return BTreeSet::new();
    }
    // A Node's host name can differ from its member's name.
    let host = |node: Value| Some(node["metadata"]["labels"][TOPOLOGY_KEY].as_str()?.to_owned());
    let hosts = objects(store, storage_key::NODES).filter_map(host).collect();
    let claims = strays
        .iter()
        .filter_map(|volume| lost::claim_of_directory(volume, &hosts));
    claims.collect()
}

fn alive(member: &Member) -> BTreeSet<String> {
    let members = member.status().members.into_iter();
    members
        .filter(|peer| peer.state == "alive")
        .map(|peer| peer.name)
        .collect()
}

pub(crate) fn register(handlers: &mut Handlers<AdminService>) {
    handlers.add(AdminService::list_volumes);
    handlers.add(AdminService::change_volumes);
    handlers.add(AdminService::check_drain);
}

/// Awaits an API request with a timeout.
async fn call<T>(request: impl Future<Output = engenho_client::Result<T>>) -> Result<T, Failure> {
    match timeout(API_DEADLINE, request).await {
        Ok(Err(engenho_client::Error::Api(status))) => Err(failed(status.message)),
        Ok(result) => result.map_err(failed),
        Err(_) => Err(failed("the API server did not answer")),
    }
}

/// Repeats an attempt while it returns `None` for a conflict.
async fn retry_conflicts<T, F>(attempt: impl Fn() -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<Option<T>, Failure>>,
{
    for _ in 0..ATTEMPTS_MAX {
        if let Some(done) = attempt().await? {
            return Ok(done);
        }
    }
    Err(failed("the volume keeps changing, so nothing was recorded"))
}

impl AdminService {
    /// Returns a client of any replica's API server, which limits a member of the class node to its kubelet's rights.
    fn api_client(&self, user: &str) -> Client {
        let router = ApiRouter::new(Arc::clone(&self.local), Arc::new(MeshApi::new(self.member.clone())));
        let user = Identity {
            user: user.into(),
            groups: vec!["system:masters".into()],
            ..Identity::default()
        };
        Arc::new(router).client(user)
    }

    fn volume_api(&self) -> Api<Volume> {
        self.api_client(COMMANDS_USER).custom("")
    }

    /// Returns the Volumes by a linearizable read.
    async fn current_volumes(&self) -> Result<Vec<Volume>, Failure> {
        let deadline = Instant::now() + API_DEADLINE;
        let error = loop {
            match call(self.volume_api().list(&Selector::all())).await {
                Ok(volumes) => return Ok(volumes),
                Err(error) if Instant::now() >= deadline => break error,
                Err(_) => sleep(RETRY).await,
            }
        };
        let status = self.member.status();
        if status.quorum {
            return Err(failed(format!("failed to list the volumes: {error}")));
        }
        Err(self.propose_failure(ProposeError::NoQuorum {
            missing: self.member.missing_voters(),
            voters: status.members.iter().filter(|peer| peer.role.votes()).count(),
        }))
    }

    fn rows(&self, volumes: &[Volume]) -> Vec<VolumeRow> {
        if volumes.is_empty() {
            return Vec::new();
        }
        let alive = alive(&self.member);
        volumes.iter().map(|volume| plan::row(volume, &alive)).collect()
    }

    pub(crate) fn stored_rows(&self) -> Vec<VolumeRow> {
        self.rows(&stored(&self.stores).unwrap_or_default())
    }

    /// Returns the findings about volumes and their snapshots that the local replica shows.
    pub(crate) fn volume_findings(&self) -> Vec<Finding> {
        let Some(store) = self.stores.current() else {
            return Vec::new();
        };
        let schedules = snapshots::schedules_prefix();
        let restore = pending::key_prefix();
        let prefixes = [
            storage_key::VOLUMES,
            storage_key::PERSISTENT_VOLUMES,
            storage_key::NODES,
            &schedules,
            &restore,
        ];
        let members = self.member.status().members.into_iter().map(|peer| peer.name);
        let inputs = [alive(&self.member), members.collect()];
        let now_ms = self.member.clock().unix_ms();
        self.caches
            .volumes
            .get(&store, &prefixes, inputs, now_ms, |[alive, members]| {
                let volumes = stored(&self.stores).unwrap_or_default();
                let is_restoring = |claim: &str| store.get(pending::claim_key(claim).as_bytes()).is_some();
                let (mut lost, mut rows) = (lost_directories(&store, members), Vec::new());
                let in_use = LazyCell::new(|| lost::handles(objects(&store, storage_key::PERSISTENT_VOLUMES)));
                for volume in &volumes {
                    match lost::claim_of_volume(volume, members) {
                        Some(claim) => lost.extend(in_use.contains(volume.name()).then_some(claim)),
                        None => rows.push(plan::row(volume, alive)),
                    }
                }
                lost.retain(|claim| !is_restoring(claim));
                rows.retain(|row| !is_restoring(row.title()));
                let mut found = lost::findings(&lost);
                found.extend(plan::findings(&rows));
                found.extend(snapshots::findings(&store, &volumes, members, now_ms));
                (found, snapshots::next_settled_ms(&volumes, now_ms))
            })
    }

    async fn list_volumes(&self, _: ListVolumes) -> Result<Vec<VolumeRow>, Failure> {
        Ok(self.rows(&self.current_volumes().await?))
    }

    async fn change_volumes(&self, request: VolumeRequest) -> Result<Vec<VolumeRow>, Failure> {
        self.require_control()?;
        retry_conflicts(|| self.try_change(request.clone())).await
    }

    /// Checks a request against the current Volumes, and records it. Returns `None` if one of them changed meanwhile.
    async fn try_change(&self, request: VolumeRequest) -> Result<Option<Vec<VolumeRow>>, Failure> {
        let volumes = self.current_volumes().await?;
        let find = |name: &str| {
            let found = volumes
                .iter()
                .find(|volume| volume.name() == name && !volume.is_deleted());
            found.ok_or_else(|| failed(format!("volume {name} has no replicas; see `engenho volume status`")))
        };
        let changes = match &request {
            VolumeRequest::Scrub { volume } => {
                let scrubbed = plan::scrubbed_with(&volumes, volume);
                if scrubbed.is_empty() {
                    find(volume)?;
                }
                let now_ms = self.member.clock().unix_ms();
                Vec::from_iter(scrubbed.into_iter().map(|volume| (volume, plan::scrub(volume, now_ms))))
            }
            VolumeRequest::Recover { volume, node, epoch } => {
                let volume = find(volume)?;
                vec![(
                    volume,
                    plan::recover(volume, node, *epoch, &alive(&self.member)).map_err(refused)?,
                )]
            }
            VolumeRequest::Evacuate { member, cancel } => {
                let node = member_name(&self.member, &self.find(member)?);
                volumes
                    .iter()
                    .filter_map(|volume| Some((volume, plan::evacuate(volume, &node, *cancel)?)))
                    .collect()
            }
        };
        let mut changed = Vec::new();
        for (volume, spec) in changes {
            let mut patch = json!({"spec": spec});
            // A decision discards data, so the reports that allowed it must still hold.
            if matches!(request, VolumeRequest::Recover { .. }) {
                patch["metadata"] = json!({"resourceVersion": volume.metadata.resource_version});
            }
            let patching = async {
                match self.volume_api().patch(volume.name(), Patch::Merge(&patch)).await {
                    Err(error) if error.is_conflict() => Ok(None),
                    result => result.map(Some),
                }
            };
            let Some(patched) = call(patching).await? else {
                return Ok(None);
            };
            changed.push(patched);
            let request = json!(request);
            tracing::info!(volume = volume.name(), caller = %engenho_admin::caller(), %request, "recorded a request for a volume");
        }
        if let VolumeRequest::Evacuate { member, cancel: false } = &request {
            let node = member_name(&self.member, &self.find(member)?);
            guard::check_evacuation(&volumes, &node, &alive(&self.member), changed.len()).map_err(refused)?;
        }
        Ok(Some(self.rows(&changed)))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use engenho_admin::api::FailureKind;

    use super::*;

    #[tokio::test]
    async fn conflicts_are_retried_a_bounded_number_of_times_and_refusals_are_not() {
        let calls = Cell::new(0);
        let count = || calls.replace(calls.get() + 1);
        let third = retry_conflicts(|| ready(Ok((count() == 2).then_some("done")))).await;
        assert_eq!((third.ok(), calls.take()), (Some("done"), 3));

        let never = retry_conflicts(|| ready(Ok((count() == ATTEMPTS_MAX).then_some(())))).await;
        assert_eq!((never.is_err(), calls.take()), (true, ATTEMPTS_MAX));

        let refusal = retry_conflicts::<(), _>(|| ready(Err(refused(count().to_string())))).await;
        assert_eq!((refusal.unwrap_err().kind, calls.take()), (FailureKind::Refused, 1));
    }
}
