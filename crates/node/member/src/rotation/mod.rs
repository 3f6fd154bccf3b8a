//! Key rotation on a member. Every member brings its keys to the version that the chain names; the leader takes the steps.

mod lead;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada::Member;
use revoada_core::MemberId;
use revoada_core::rotation::{KeyVersion, Rotations};
use serde::{Deserialize, Serialize};

use crate::api::Local;
use crate::material::{Info, METHOD_INFO, METHOD_MATERIAL, Material, NewKeys, Vault, replicas};

/// Method by which a member is asked for the version of its keys.
pub const METHOD_KEY_VERSION: &str = "key-version";
/// Deadline of one call.
const CALL_DEADLINE: Duration = Duration::from_secs(3);
/// Pause between attempts.
const PAUSE: Duration = Duration::from_millis(250);
/// Interval between checks of the key provider's key.
const PROVIDER_CHECK: Duration = Duration::from_secs(60);

/// The answer to [`METHOD_KEY_VERSION`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Held {
    version: Option<KeyVersion>,
    /// False on a member that has only the public part.
    has_keys: bool,
}

impl Held {
    fn of(vault: &Vault) -> Self {
        let has_keys = vault.material().is_some();
        let version = vault.version();
        Self { version, has_keys }
    }
}

/// Answers [`METHOD_KEY_VERSION`].
pub fn answer_version(vault: &Vault) -> Result<Vec<u8>, String> {
    serde_json::to_vec(&Held::of(vault)).map_err(|error| error.to_string())
}

/// The members that do not have a version of the keys yet.
#[derive(Debug, Default)]
pub struct Behind {
    /// Live replicas; also dead voters, if the voters that have the keys are no majority. The next step waits for these.
    pub replicas: Vec<MemberId>,
    /// Other live members.
    pub others: Vec<MemberId>,
}

/// Rotates the keys of one member.
pub struct Rotator {
    member: Member,
    vault: Arc<Vault>,
    local: Arc<Local>,
    /// Whether this member encrypts more than Secrets.
    encrypts_more: bool,
    /// Keys that this member has made as the leader, until their block is applied.
    made: Mutex<Option<NewKeys>>,
}

impl Rotator {
    /// Creates it. [`Rotator::run`] does the work.
    pub fn new(member: Member, vault: Arc<Vault>, local: Arc<Local>, encrypts_more: bool) -> Self {
        Self {
            member,
            vault,
            local,
            encrypts_more,
            made: Mutex::default(),
        }
    }

    /// Returns the member's key store.
    pub fn vault(&self) -> &Vault {
        &self.vault
    }

    /// Runs until it is dropped or the member stops.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                () = self.follow_chain() => {}
                () = self.follow_provider() => {}
                () = self.lead() => {}
            }
        })
    }

    /// Asks all live members whether they have `version`.
    pub fn behind(&self, version: KeyVersion) -> BoxFuture<'_, Behind> {
        Box::pin(async move {
            let (known, everyone) = (self.member.known(), self.member.watch_everyone().borrow().clone());
            let is_alive = |id: &MemberId| {
                *id == self.member.id() || everyone.get(id).is_some_and(|heard| heard.liveness.is_alive())
            };
            let members = known
                .chain()
                .admitted()
                .iter()
                .filter(|(_, admitted)| !admitted.witness);
            let (live, dead): (Vec<MemberId>, Vec<MemberId>) = members.map(|(id, _)| *id).partition(is_alive);
            let answers = futures_util::future::join_all(live.iter().map(|id| self.held_by(*id))).await;
            let (replicas, voters) = (known.replicas(), &known.config().voters);
            let (mut behind, mut holders) = (Behind::default(), 0);
            for (id, held) in live.into_iter().zip(answers) {
                let held = held.filter(|held| held.version.is_some_and(|own| own.reaches(&version)));
                match (held, replicas.contains(&id)) {
                    (Some(Held { has_keys: true, .. }), true) => holders += usize::from(voters.contains(&id)),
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

    async fn held_by(&self, id: MemberId) -> Option<Held> {
        match id == self.member.id() {
            true => Some(Held::of(&self.vault)),
            false => self.ask(id, METHOD_KEY_VERSION).await,
        }
    }

    async fn ask<T: serde::de::DeserializeOwned>(&self, peer: MemberId, method: &str) -> Option<T> {
        let raw = self.member.call(peer, method, bytes::Bytes::new(), CALL_DEADLINE).await;
        serde_json::from_slice(&raw.ok()?).ok()
    }

    fn has(&self, version: &KeyVersion) -> bool {
        self.vault.version().is_some_and(|own| own.reaches(version))
    }

    async fn follow_chain(&self) {
        let (mut known, mut info) = (self.member.watch_known(), self.vault.info());
        let mut last_error = String::new();
        loop {
            let rotations = known.borrow_and_update().state().rotations();
            let is_behind = self.vault.version().is_some() && !self.has(&rotations.version);
            if is_behind && let Err(error) = self.catch_up(&rotations).await {
                let error = format!("{error:#}");
                if std::mem::replace(&mut last_error, error.clone()) != error {
                    tracing::error!(error, "failed to store the cluster's rotated keys");
                }
            }
            tokio::select! {
                changed = known.changed() => if changed.is_err() { return },
                _ = info.changed() => {}
                () = tokio::time::sleep(PAUSE), if is_behind => {}
            }
        }
    }

    async fn catch_up(&self, rotations: &Rotations) -> Result<()> {
        let target = rotations.version;
        self.vault
            .update(|keys| keys.advanced(target, self.made.lock().as_ref()))?;
        let is_newer = |theirs: KeyVersion, own: KeyVersion| {
            rotations.records(&theirs) && theirs.generation >= own.generation && !own.reaches(&theirs)
        };
        for peer in replicas(&self.member) {
            if self.has(&target) {
                break;
            }
            if self.vault.material().is_some() {
                let theirs: Option<Material> = self.ask(peer, METHOD_MATERIAL).await;
                self.vault
                    .update(|own| Ok(theirs.filter(|theirs| is_newer(theirs.info.version(), own.info.version()))))?;
            } else if let Some(theirs) = self.ask::<Info>(peer, METHOD_INFO).await
                && is_newer(theirs.version(), self.vault.version().unwrap_or_default())
            {
                self.vault.update_info(theirs);
            }
        }
        if self.has(&target) {
            self.made
                .lock()
                .take_if(|made| made.id().is_ok_and(|id| id == target.id));
            tracing::info!(generation = target.generation, phase = ?target.phase, "applied a step of a key rotation");
        }
        Ok(())
    }

    async fn follow_provider(&self) {
        loop {
            if let Err(error) = self.vault.follow_provider().await {
                tracing::warn!(error = %format!("{error:#}"), "failed to check the key provider; this member needs it to start");
            }
            tokio::time::sleep(PROVIDER_CHECK).await;
        }
    }
}
