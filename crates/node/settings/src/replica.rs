//! Reads and writes of the settings on a replica, and the mesh calls that reach one.
//!
//! They use the store directly, so no setting that breaks the API server can prevent its own removal.

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_apiserver::storage::Storage;
use engenho_apiserver::{EncryptionError, EncryptionPolicy, Encryptor, object};
use engenho_catalog::{Catalog, KubernetesVersion};
use engenho_member::api::{Stores, member_name};
use engenho_member::keys::{KeyStore, replicas};
use engenho_member::os::OsEntropy;
use engenho_pki::SecretEncryptor;
use engenho_store::{Compare, KeyRange, Op, StoreClient, Txn, WriteError};
use foundation::failure::{Failure, FailureKind};
use futures_util::future::{BoxFuture, select_ok};
use revoada::calls::{Callers, Json};
use revoada::{Member, ReplicaPhase, mesh_call};
use revoada_core::MemberId;
use revoada_core::consensus::{ProposeError, ReadError};
use revoada_core::env::Entropy;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::document::Document;
use super::merge::Base;
use super::record::{Author, Edits, Record, Stamp};
use super::wire::Written;
use super::{backup, failed, failure, keys, level, restart};

/// The calls with which any member follows the settings.
#[derive(Serialize, Deserialize)]
pub(super) struct FollowCall(Call);

mesh_call!(FollowCall as Json => Result<serde_json::Value, Failure> as Json, "settings-follow", Callers::All);

/// The calls with which a control member reads and writes them all.
#[derive(Serialize, Deserialize)]
pub(super) struct AdminCall(Call);

mesh_call!(AdminCall as Json => Result<serde_json::Value, Failure> as Json, "settings-admin", Callers::Control);

/// Keys below the store's root. They have no further slash, so that no CRD can make them objects of the API.
const RECORD_KEY: &str = "config.engenho.io/settings";
const TURN_KEY: &str = "config.engenho.io/restart";

const RECORD_BYTES_MAX: usize = 2 << 20;
const READ_DEADLINE: Duration = Duration::from_secs(3);
const WRITE_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum time that a poll waits for a change.
const POLL_WAIT: Duration = Duration::from_secs(20);
/// Number of attempts of a write that races with others.
const ATTEMPTS_MAX: usize = 5;
/// Time after which the turn of a member that has not come back may pass to the next, in milliseconds.
const TURN_MS_MAX: u64 = 120_000;

#[derive(Clone, Serialize, Deserialize)]
enum Call {
    /// Returns the caller's part of the record. With a digest, it waits for another one, or returns null.
    Fetch {
        known: Option<String>,
    },
    /// Asks for the turn to restart. Returns null, or the reason to wait.
    TakeTurn,
    EndTurn,
    /// Returns the record, and the member that is restarting.
    Read,
    Write {
        edits: Edits,
        author: Author,
        user: String,
        dry_run: bool,
    },
    /// Returns the generated passphrase of `backup`, and first stores one if there is none.
    GeneratePassphrase,
}

impl Call {
    fn is_admin(&self) -> bool {
        match self {
            Self::Fetch { .. } | Self::TakeTurn | Self::EndTurn => false,
            Self::Read | Self::Write { .. } | Self::GeneratePassphrase => true,
        }
    }

    fn deadline(&self) -> Duration {
        let work = match self {
            Self::Fetch { known: Some(_) } => POLL_WAIT,
            Self::Fetch { known: None } | Self::Read => Duration::ZERO,
            Self::TakeTurn | Self::EndTurn | Self::Write { .. } | Self::GeneratePassphrase => WRITE_DEADLINE,
        };
        work + READ_DEADLINE + Duration::from_secs(1)
    }
}

/// The stored object. Key rotation re-encrypts it like any other.
#[derive(Deserialize)]
struct Object {
    spec: Record,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Turn {
    member: MemberId,
    since_ms: u64,
    /// The revision of the settings that the member restarted for.
    revision: u64,
}

impl Turn {
    /// Returns whether the others must wait. The settings may be why the member is missing, so they do until those change.
    fn holds(&self, now_ms: u64, revision: u64, is_missing: bool) -> bool {
        now_ms.abs_diff(self.since_ms) < TURN_MS_MAX || is_missing && revision == self.revision
    }
}

struct CurrentKeys(Arc<KeyStore>);

impl CurrentKeys {
    fn cipher(&self) -> SecretEncryptor {
        let keys = self.0.keys().map(|keys| Arc::clone(&keys.sealing_keys));
        SecretEncryptor::new(keys.unwrap_or_default(), Arc::new(|out: &mut [u8]| OsEntropy.fill(out)))
    }
}

impl Encryptor for CurrentKeys {
    fn seal(&self, key: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let sealed = self.cipher().encrypt(key, plaintext);
        sealed.map_err(|error| EncryptionError::NoKey {
            reason: error.to_string(),
        })
    }

    fn open(&self, key: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let opened = self.cipher().decrypt(key, ciphertext);
        opened.map_err(|error| EncryptionError::Damaged {
            reason: error.to_string(),
        })
    }
}

fn store_key(name: &str) -> String {
    storage_key::cluster_scoped(storage_key::ROOT, name)
}

fn digest(record: &Record) -> String {
    let json = serde_json::to_vec(record).unwrap_or_default();
    blake3::hash(&json).to_hex().to_string()
}

fn no_quorum(error: impl std::fmt::Display) -> Failure {
    failure(FailureKind::NoQuorum, error.to_string())
}

/// Returns the operation that stores the record.
fn put(storage: &Storage, record: &Record) -> Result<Op, Failure> {
    let object = json!({"metadata": {}, "spec": record});
    let encoded = object::encode(&object, "Settings", "config.engenho.io/v1");
    if encoded.bytes.len() > RECORD_BYTES_MAX {
        let message = format!("the cluster's settings would exceed {RECORD_BYTES_MAX} bytes: use smaller files");
        return Err(failure(FailureKind::Usage, message));
    }
    let secrets = Catalog::for_version(KubernetesVersion::DEFAULT).resource("", "v1", "secrets");
    let secrets = secrets.ok_or_else(|| failed("the catalog has no Secrets"))?;
    storage.put(secrets, &store_key(RECORD_KEY), &encoded).map_err(failed)
}

/// Access to the replicas, starting with this member's own.
pub(crate) struct Replicas {
    pub member: Member,
    pub stores: Arc<Stores>,
    pub key_store: Arc<KeyStore>,
    pub base: Base,
}

/// The client.
impl Replicas {
    /// Returns this member's part of the record. With `known`, waits for a while, and returns `None` if nothing changes.
    pub(crate) async fn fetch(&self, known: Option<&Record>) -> Result<Option<Record>, Failure> {
        self.call(Call::Fetch {
            known: known.map(digest),
        })
        .await
    }

    /// Returns the reason that this member must not restart yet, or `None` if it is its turn.
    pub(crate) async fn take_turn(&self) -> Result<Option<String>, Failure> {
        self.call(Call::TakeTurn).await
    }

    pub(crate) async fn end_turn(&self) -> Result<(), Failure> {
        self.call(Call::EndTurn).await
    }

    /// Returns the whole record, and the member that is restarting.
    pub(crate) async fn read(&self) -> Result<(Record, Option<MemberId>), Failure> {
        self.call(Call::Read).await
    }

    pub(crate) async fn write(&self, edits: Edits, user: &str, dry_run: bool) -> Result<Written, Failure> {
        // Below the level, a replica may not know the call.
        self.require_level()?;
        let user = user.to_owned();
        self.call(Call::Write {
            edits,
            author: Author::Command,
            user,
            dry_run,
        })
        .await
    }

    /// Returns the generated passphrase of `backup`, once it is stored.
    pub(crate) async fn generate_passphrase(&self) -> Result<Document, Failure> {
        self.call(Call::GeneratePassphrase).await
    }

    pub(crate) fn require_level(&self) -> Result<(), Failure> {
        let Some(obstacle) = self.member.base_level_obstacle() else {
            return Ok(());
        };
        let message = format!("stored settings need a higher format level: {obstacle}");
        Err(failure(FailureKind::Refused, message))
    }

    async fn call<T: DeserializeOwned>(&self, call: Call) -> Result<T, Failure> {
        serde_json::from_value(self.call_any(&call).await?).map_err(|_| failed("a replica sent a malformed answer"))
    }

    /// Every call is idempotent, so another replica may repeat it.
    fn call_any<'a>(&'a self, call: &'a Call) -> BoxFuture<'a, Result<serde_json::Value, Failure>> {
        Box::pin(async move {
            let mut targets = replicas(&self.member);
            if self.key_store.keys().is_some() && self.stores.current().is_some() {
                let is_ready = *self.member.watch_phase().borrow() == ReplicaPhase::Ready;
                targets.insert(if is_ready { 0 } else { targets.len() }, self.member.id());
            }
            let unreachable = no_quorum("no replica with a quorum is reachable");
            if targets.is_empty() {
                return Err(unreachable);
            }
            let calls = Vec::from_iter(targets.into_iter().map(|target| self.call_one(target, call)));
            // A start waits for these, and does not know yet which replicas are dead.
            if matches!(call, Call::Fetch { known: None } | Call::Read) {
                return select_ok(calls).await.map(|(answer, _)| answer).or(Err(unreachable));
            }
            let mut first = None;
            for answer in calls {
                match answer.await {
                    Err(error) if matches!(error.kind, FailureKind::Failed | FailureKind::NoQuorum) => {
                        first.get_or_insert(error);
                    }
                    decided => return decided,
                }
            }
            Err(first.unwrap_or(unreachable))
        })
    }

    fn call_one<'a>(&'a self, target: MemberId, call: &'a Call) -> BoxFuture<'a, Result<serde_json::Value, Failure>> {
        Box::pin(async move {
            if target == self.member.id() {
                return self.serve(target, call).await;
            }
            let answer = match call.is_admin() {
                true => {
                    self.member
                        .request(target, &AdminCall(call.clone()), call.deadline())
                        .await
                }
                false => {
                    self.member
                        .request(target, &FollowCall(call.clone()), call.deadline())
                        .await
                }
            };
            answer.map_err(failed)?
        })
    }
}

/// The server.
impl Replicas {
    /// Serves a member of any class, which must not get the calls of control members in this way.
    pub(super) async fn serve_follower(
        &self,
        peer: MemberId,
        FollowCall(call): FollowCall,
    ) -> Result<serde_json::Value, Failure> {
        if call.is_admin() {
            return Err(failure(
                FailureKind::Refused,
                "only a control member reads or writes all settings",
            ));
        }
        self.serve(peer, &call).await
    }

    pub(super) async fn serve_admin(
        &self,
        peer: MemberId,
        AdminCall(call): AdminCall,
    ) -> Result<serde_json::Value, Failure> {
        self.serve(peer, &call).await
    }

    async fn serve(&self, peer: MemberId, call: &Call) -> Result<serde_json::Value, Failure> {
        let storage = self.storage().await?;
        Ok(match call {
            Call::Fetch { known } => json!(self.poll(&storage, peer, known.as_deref()).await?),
            Call::TakeTurn => json!(self.grant_turn(&storage, peer).await?),
            Call::EndTurn => {
                if let (Some(turn), revision) = load_turn(&storage)
                    && turn.member == peer
                {
                    commit(&storage, TURN_KEY, revision, Op::delete(store_key(TURN_KEY))).await?;
                }
                json!(null)
            }
            Call::Read => {
                let (record, _) = self.load(&storage)?;
                let holder = self.holder(load_turn(&storage).0, &record);
                json!((record, holder))
            }
            Call::Write {
                edits,
                author: Author::Command,
                user,
                dry_run,
            } => json!(self.store(peer, edits, user, *dry_run).await?),
            Call::GeneratePassphrase => {
                let (mut record, revision) = self.load(&storage)?;
                if record.generated_passphrase.is_none() {
                    record.generated_passphrase = Some(backup::generate());
                    if !commit(&storage, RECORD_KEY, revision, put(&storage, &record)?).await? {
                        return Err(failed("the settings have changed meanwhile: try again"));
                    }
                }
                json!(record.generated_passphrase)
            }
            // The first member sends these while it runs engenho 0.4.0.
            Call::Write { .. } => {
                let message = "a flag does not change the cluster's settings: run `engenho config set`";
                return Err(failure(FailureKind::Refused, message));
            }
        })
    }

    /// Returns the local replica, once it has all committed writes.
    async fn storage(&self) -> Result<Storage, Failure> {
        let store = self.stores.current().filter(|_| self.key_store.keys().is_some());
        let store = store.ok_or_else(|| failed("the member has no replica"))?;
        let storage = Storage::new(
            StoreClient::new(store, self.member.consensus()),
            EncryptionPolicy::secrets(Arc::new(CurrentKeys(Arc::clone(&self.key_store)))),
            READ_DEADLINE,
            Arc::new(MemberId::short),
        );
        storage.linearize().await.map_err(|error| match error {
            ReadError::NoQuorum { .. } => no_quorum(error),
            ReadError::Timeout { .. } => failed(error),
        })?;
        Ok(storage)
    }

    /// Returns the record, and the revision of its key.
    fn load(&self, storage: &Storage) -> Result<(Record, u64), Failure> {
        let mut record = Record::default();
        let mut revision = 0;
        if let Some(stored) = storage.get(&store_key(RECORD_KEY)).map_err(failed)? {
            let object = serde_json::from_slice::<Object>(&stored.bytes);
            let object = object.map_err(|_| failed("the cluster's stored settings are malformed"))?;
            (record, revision) = (object.spec, stored.revision);
        }
        let view = self.member.membership_view();
        record.enter_epoch(view.version().epoch);
        record.keep_exceptions(|id| view.chain().class(id).is_some());
        Ok((record, revision))
    }

    async fn poll(&self, storage: &Storage, peer: MemberId, known: Option<&str>) -> Result<Option<Record>, Failure> {
        let changed = || {
            let class = self.member.membership_view().chain().class(&peer);
            let part = self
                .load(storage)?
                .0
                .for_member(peer, class.ok_or_else(|| failed("not a member"))?);
            Ok::<_, Failure>(Some(part).filter(|part| known != Some(digest(part).as_str())))
        };
        let store = &storage.client().store;
        let watch = store.watch(KeyRange::key(store_key(RECORD_KEY)), store.revision());
        if let Some(part) = changed()? {
            return Ok(Some(part));
        }
        let mut watch = watch.map_err(failed)?;
        let stop = self.member.stop_token();
        let mut phase = self.member.watch_phase();
        tokio::select! {
            _ = watch.next() => {}
            () = tokio::time::sleep(POLL_WAIT) => {}
            _ = phase.changed() => return Err(failed("the replica has changed its state")),
            () = stop.cancelled() => return Err(failed("the member is stopping")),
        }
        changed()
    }

    /// Returns the member whose turn it is.
    fn holder(&self, turn: Option<Turn>, record: &Record) -> Option<MemberId> {
        let turn = turn?;
        self.member.membership_view().chain().class(&turn.member)?;
        let peers = self.member.watch_peer_states().borrow().clone();
        let peer = peers.get(&turn.member);
        let is_back = peer.is_some_and(|peer| peer.liveness.is_alive() && peer.heartbeat.api_ready);
        turn.holds(self.member.clock().unix_ms(), record.revision, !is_back)
            .then_some(turn.member)
    }

    async fn grant_turn(&self, storage: &Storage, peer: MemberId) -> Result<Option<String>, Failure> {
        let (turn, revision) = load_turn(storage);
        let (record, _) = self.load(storage)?;
        let holder = self.holder(turn, &record);
        if let Some(other) = holder.filter(|holder| *holder != peer) {
            let name = member_name(&self.member, &other);
            return Ok(Some(format!("{name} has not finished its restart")));
        }
        if let Some(reason) = restart::obstacle(&self.member, &self.stores, peer).await {
            return Ok(Some(reason));
        }
        if holder.is_some() {
            return Ok(None);
        }
        let turn = Turn {
            member: peer,
            since_ms: self.member.clock().unix_ms(),
            revision: record.revision,
        };
        let put = Op::put(store_key(TURN_KEY), serde_json::to_vec(&turn).map_err(failed)?);
        let is_granted = commit(storage, TURN_KEY, revision, put).await?;
        Ok((!is_granted).then(|| "another member is restarting".to_owned()))
    }

    fn stamp(&self, member: MemberId, user: &str) -> Stamp {
        Stamp {
            revision: 0,
            time_ms: self.member.clock().unix_ms(),
            user: user.to_owned(),
            member: member_name(&self.member, &member),
        }
    }

    /// Lets `change` put the values of flags into the local replica's record, unless that is complete.
    pub(crate) async fn complete(
        &self,
        user: &str,
        change: impl FnOnce(&mut Record, Stamp) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let storage = self.storage().await?;
        let (mut record, revision) = self.load(&storage)?;
        if record.complete {
            return Ok(());
        }
        change(&mut record, self.stamp(self.member.id(), user))?;
        record.ensure_passphrase();
        if !commit(&storage, RECORD_KEY, revision, put(&storage, &record)?).await? {
            return Err(failed("the settings have changed meanwhile"));
        }
        let keys = Vec::from_iter(record.entries.keys().cloned()).join(", ");
        tracing::info!(keys, user, "stored the cluster's settings");
        Ok(())
    }

    async fn store(&self, peer: MemberId, edits: &Edits, user: &str, dry_run: bool) -> Result<Written, Failure> {
        self.require_level()?;
        for _ in 0..ATTEMPTS_MAX {
            let storage = self.storage().await?;
            let (before, revision) = self.load(&storage)?;
            let mut after = before.clone();
            let changed = after.edit(edits, Author::Command, peer, self.stamp(peer, user));
            after.ensure_passphrase();
            let written = Written {
                revision: if dry_run { before.revision } else { after.revision },
                keys: edits.keys().cloned().collect(),
                changed,
            };
            let put = put(&storage, &after)?;
            let base = self.base.clone();
            let edits = edits.clone();
            let checking = tokio::task::spawn_blocking(move || validate(&base, &edits, &before, &after));
            checking.await.map_err(failed)??;
            if dry_run || written.changed.is_empty() {
                return Ok(written);
            }
            if commit(&storage, RECORD_KEY, revision, put).await? {
                let keys = written.changed.join(", ");
                tracing::info!(
                    keys,
                    user,
                    revision = written.revision,
                    "changed the cluster's settings"
                );
                return Ok(written);
            }
        }
        Err(failed("other writes keep changing the cluster's settings: try again"))
    }
}

/// Returns the latest turn that was not ended, and the revision of its key.
fn load_turn(storage: &Storage) -> (Option<Turn>, u64) {
    let stored = storage.client().store.get(store_key(TURN_KEY).as_bytes());
    stored.map_or((None, 0), |stored| {
        (serde_json::from_slice(&stored.value).ok(), stored.mod_revision)
    })
}

/// Runs `op` if the key is still at `revision`, and returns whether it was.
async fn commit(storage: &Storage, name: &str, revision: u64, op: Op) -> Result<bool, Failure> {
    let txn = Txn {
        compares: vec![Compare::mod_revision(store_key(name), revision)],
        success: vec![op],
        ..Txn::default()
    };
    match storage.client().txn(txn, None, WRITE_DEADLINE).await {
        Ok(response) => Ok(response.succeeded),
        Err(error @ WriteError::Propose(ProposeError::NoQuorum { .. })) => Err(no_quorum(error)),
        Err(error) => Err(failed(error)),
    }
}

/// Checks the settings that result from `edits`. Removals from settings that are invalid already are always allowed.
fn validate(base: &Base, edits: &Edits, before: &Record, after: &Record) -> Result<(), Failure> {
    let invalid = |message: String| failure(FailureKind::Usage, message);
    for (name, value) in edits {
        if value.is_some() || !before.entries.contains_key(name) {
            let key = keys::require(name)?;
            let checked = value.as_ref().map_or(Ok(()), |value| value.check(key));
            checked.map_err(|error| invalid(format!("invalid {name}: {error:#}")))?;
        }
    }
    if let Some(message) = level::obstacle(edits, after).or_else(|| backup::obstacle(edits, before, after)) {
        return Err(failure(FailureKind::Refused, message));
    }
    match base.validate(&after.values()) {
        Err(_) if edits.values().all(Option::is_none) && base.validate(&before.values()).is_err() => Ok(()),
        result => result.map_err(|error| invalid(format!("the settings would be invalid: {error:#}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_stays_away_keeps_its_turn_until_the_settings_change() {
        let stored = json!({"member": "01".repeat(32), "sinceMs": 5, "revision": 2});
        let turn: Turn = serde_json::from_value(stored).unwrap();
        let late_ms = turn.since_ms + TURN_MS_MAX;
        assert!(turn.holds(late_ms - 1, 3, false));
        assert!(turn.holds(late_ms, 2, true));
        assert!(!turn.holds(late_ms, 3, true));
        assert!(!turn.holds(late_ms, 2, false));
    }
}
