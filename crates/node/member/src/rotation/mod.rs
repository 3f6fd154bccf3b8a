//! Key rotation on a member. Every member updates its keys to the version recorded in the chain, and the leader drives
//! the phases.

mod leader;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada::calls::{CallTable, Callers, Empty, Json, MeshCall};
use revoada::{Member, mesh_call};
use revoada_core::MemberId;
use revoada_core::rotation::{KeyVersion, Rotations};
use serde::{Deserialize, Serialize};

use crate::api::LocalApi;
use crate::keys::{FetchClusterInfo, FetchKeys, KeyStore, NewKeys, replicas};

/// Timeout of one RPC.
const CALL_DEADLINE: Duration = Duration::from_secs(3);
/// Delay between attempts.
const PAUSE: Duration = Duration::from_millis(250);
/// Interval between checks of the key provider's key.
const PROVIDER_CHECK: Duration = Duration::from_secs(60);

/// Returns the version of a member's keys.
#[derive(Default)]
struct GetKeyVersion;

mesh_call!(GetKeyVersion as Empty => KeyVersionReply as Json, "key-version", Callers::Control);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyVersionReply {
    version: Option<KeyVersion>,
    /// False on a member that has only the public part.
    has_keys: bool,
    /// True until the replica's history needs no earlier key.
    #[serde(default)]
    is_reencrypting: bool,
    /// True until the member's admin kubeconfig is of this version.
    #[serde(default)]
    is_renewing: bool,
}

impl KeyVersionReply {
    fn of(key_store: &KeyStore) -> Self {
        let has_keys = key_store.keys().is_some();
        let version = key_store.version();
        Self {
            version,
            has_keys,
            is_reencrypting: key_store.is_reencrypting(),
            is_renewing: key_store.is_kubeconfig_outdated(),
        }
    }
}

/// Adds the handler of the call that returns the version of this member's keys.
pub fn register_calls(table: &mut CallTable, key_store: &Arc<KeyStore>) {
    table.add(key_store, |key_store, _, _: GetKeyVersion| async move {
        Ok(KeyVersionReply::of(&key_store))
    });
}

/// The members that have not reached a key version yet.
#[derive(Debug, Default)]
pub struct LaggingMembers {
    /// Live replicas, and also dead voters if the voters with the keys are not a majority. The next phase waits for
    /// these members.
    pub replicas: Vec<MemberId>,
    /// Other live members, and those that have yet to renew their admin kubeconfig. The next phase waits only briefly
    /// for these.
    pub others: Vec<MemberId>,
}

/// Rotates the keys of one member.
pub struct Rotator {
    member: Member,
    key_store: Arc<KeyStore>,
    local: Arc<LocalApi>,
    /// True if this member encrypts other resources in addition to Secrets.
    encrypts_more: bool,
    /// Keys that this member generated as the leader, kept until their block is applied.
    made: Mutex<Option<NewKeys>>,
}

impl Rotator {
    /// Creates the rotator. Nothing happens until [`Rotator::run`] is polled.
    pub fn new(member: Member, key_store: Arc<KeyStore>, local: Arc<LocalApi>, encrypts_more: bool) -> Self {
        Self {
            member,
            key_store,
            local,
            encrypts_more,
            made: Mutex::default(),
        }
    }

    /// Returns the member's key store.
    pub fn key_store(&self) -> &KeyStore {
        &self.key_store
    }

    /// Follows the chain and the key provider, and drives rotations while this member is the leader. Runs until it is
    /// dropped or the member stops.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                () = self.follow_chain() => {}
                () = self.follow_provider() => {}
                () = self.lead() => {}
            }
        })
    }

    /// Queries all live members and returns those that have not reached `version`.
    pub fn behind(&self, version: KeyVersion) -> BoxFuture<'_, LaggingMembers> {
        Box::pin(async move {
            let (view, peer_states) = (
                self.member.membership_view(),
                self.member.watch_peer_states().borrow().clone(),
            );
            let is_alive = |id: &MemberId| {
                *id == self.member.id()
                    || peer_states
                        .get(id)
                        .is_some_and(|peer_state| peer_state.liveness.is_alive())
            };
            let members = view.chain().admitted().iter().filter(|(_, admitted)| !admitted.witness);
            let (live, dead): (Vec<MemberId>, Vec<MemberId>) = members.map(|(id, _)| *id).partition(is_alive);
            let answers = futures_util::future::join_all(live.iter().map(|id| self.key_version_of(*id))).await;
            let (replicas, voters) = (view.replicas(), &view.config().voters);
            let (mut behind, mut holders) = (LaggingMembers::default(), 0);
            for (id, held) in live.into_iter().zip(answers) {
                let held = held.filter(|held| held.version.is_some_and(|own| own.reaches(&version)));
                if held.as_ref().is_some_and(|held| held.is_renewing) {
                    behind.others.push(id);
                }
                match (held, replicas.contains(&id)) {
                    (
                        Some(KeyVersionReply {
                            has_keys: true,
                            is_reencrypting: false,
                            ..
                        }),
                        true,
                    ) => holders += usize::from(voters.contains(&id)),
                    (_, true) => behind.replicas.push(id),
                    (None, false) => behind.others.push(id),
                    (Some(_), false) => {}
                }
            }
            if holders * 2 <= voters.len() {
                behind
                    .replicas
                    .extend(dead.into_iter().filter(|id| voters.contains(id)));
            }
            behind
        })
    }

    async fn key_version_of(&self, id: MemberId) -> Option<KeyVersionReply> {
        match id == self.member.id() {
            true => Some(KeyVersionReply::of(&self.key_store)),
            false => self.ask(id, &GetKeyVersion).await,
        }
    }

    async fn ask<C: MeshCall>(&self, peer: MemberId, request: &C) -> Option<C::Reply> {
        self.member.request(peer, request, CALL_DEADLINE).await.ok()
    }

    fn has(&self, version: &KeyVersion) -> bool {
        self.key_store.version().is_some_and(|own| own.reaches(version))
    }

    /// Returns true if `own` comes from a rotation that a restore or a recovery has discarded.
    fn is_superseded(&self, rotations: &Rotations, own: &KeyVersion) -> bool {
        self.member.membership_view().version().epoch > 1 && !rotations.records(own)
    }

    fn is_current(&self, rotations: &Rotations) -> bool {
        let own = self.key_store.version();
        own.is_some_and(|own| own.reaches(&rotations.version) && !self.is_superseded(rotations, &own))
    }

    async fn follow_chain(&self) {
        let (mut view, mut info) = (self.member.watch_membership_view(), self.key_store.info());
        let mut last_error = String::new();
        loop {
            let rotations = view.borrow_and_update().state().rotations();
            let is_behind = self.key_store.version().is_some() && !self.is_current(&rotations);
            if is_behind && let Err(error) = self.catch_up(&rotations).await {
                let error = format!("{error:#}");
                if std::mem::replace(&mut last_error, error.clone()) != error {
                    tracing::error!(error, "failed to store the cluster's rotated keys");
                }
            }
            tokio::select! {
                changed = view.changed() => if changed.is_err() { return },
                _ = info.changed() => {}
                () = tokio::time::sleep(PAUSE), if is_behind => {}
            }
        }
    }

    async fn catch_up(&self, rotations: &Rotations) -> Result<()> {
        let target = rotations.version;
        self.key_store
            .update(|keys| keys.advanced(target, self.made.lock().as_ref()))?;
        let is_newer = |theirs: KeyVersion, own: KeyVersion| {
            let is_ahead = theirs.generation >= own.generation && !own.reaches(&theirs);
            rotations.records(&theirs) && (is_ahead || self.is_superseded(rotations, &own))
        };
        for peer in replicas(&self.member) {
            if self.is_current(rotations) {
                break;
            }
            if self.key_store.keys().is_some() {
                let theirs = self.ask(peer, &FetchKeys).await;
                self.key_store
                    .update(|own| Ok(theirs.filter(|theirs| is_newer(theirs.info.version(), own.info.version()))))?;
            } else if let Some(theirs) = self.ask(peer, &FetchClusterInfo).await
                && is_newer(theirs.version(), self.key_store.version().unwrap_or_default())
            {
                self.key_store.update_info(theirs);
            }
        }
        if self.is_current(rotations) {
            self.made
                .lock()
                .take_if(|made| made.id().is_ok_and(|id| id == target.id));
            tracing::info!(generation = target.generation, phase = ?target.phase, "applied a step of a key rotation");
        }
        Ok(())
    }

    async fn follow_provider(&self) {
        loop {
            if let Err(error) = self.key_store.follow_provider().await {
                tracing::warn!(
                    error = %format!("{error:#}"),
                    "failed to check the key provider; this member cannot restart while the provider is unavailable"
                );
            }
            tokio::time::sleep(PROVIDER_CHECK).await;
        }
    }
}
