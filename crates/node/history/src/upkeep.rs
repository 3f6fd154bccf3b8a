//! The task that fills gaps from peers, follows key rotations, reports a failed disk, and removes obsolete histories.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_member::keys::{KeyStore, replicas};
use foundation::Backoff;
use foundation::finding::{Finding, Findings};
use revoada::calls::{CallTable, Callers, Codec, Deferred, Incoming, Json, Raw};
use revoada::{Member, ReplicaPhase, mesh_call};
use revoada_core::MemberId;
use revoada_core::rotation::KeyVersion;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::log::{Gap, Log};
use crate::recorder::Recorder;
use crate::segment::{self, Content};
use crate::{DIRECTORY, History};

/// Timeout of one call, and of one step on the log.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for which the history holds up a key rotation.
const REENCRYPTION_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum wait for the removal of a history.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Delays between attempts to fill a gap.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(300));

/// Asks for the newest part of a gap that the peer has.
#[derive(Serialize, Deserialize)]
struct Fetch {
    epoch: u64,
    gap: Gap,
}

/// At most one segment, with uptimes relative to now.
struct Fetched(Option<Content>);

mesh_call!(Fetch as Json<1024> => Fetched as Raw, "history-fetch-1", Callers::Control);

impl Codec<Fetched> for Raw {
    fn to_payload(reply: &Fetched) -> Option<Vec<u8>> {
        Some(segment::encode(&reply.0))
    }

    fn from_payload(payload: &[u8]) -> Option<Fetched> {
        postcard::from_bytes(payload).ok().map(Fetched)
    }
}

/// Adds the handler of the call with which a replica fills its gaps.
pub fn register_calls(table: &mut CallTable, history: &Deferred<History>) {
    table.add_deferred(history, supply);
}

async fn supply(history: Arc<History>, incoming: Incoming, Fetch { epoch, gap }: Fetch) -> Result<Fetched, String> {
    let view = incoming.member.membership_view();
    if view.version().epoch != epoch || !view.replicas().contains(&incoming.peer) {
        return Err("the caller is no replica of this epoch".to_owned());
    }
    if !history.is_enabled() {
        return Ok(Fetched(None));
    }
    let recorder = history.recorder().ok_or("the replica is not open")?;
    let found = recorder.with_log(STEP_TIMEOUT, move |log, revision| match revision < gap.through {
        true => Err(io::Error::other("the replica is behind")),
        false => log.part_of(gap),
    });
    found.await.map(Fetched).map_err(|error| error.to_string())
}

/// The task's state for one open replica.
struct Upkeep<'a> {
    member: &'a Member,
    key_store: &'a KeyStore,
    history: &'a History,
    recorder: Arc<Recorder>,
    /// The gaps that no replica can fill.
    settled: BTreeSet<Gap>,
    /// The keys of the last re-encryption, and whether they were the cluster's current ones.
    encrypted_with: Option<(KeyVersion, bool)>,
}

/// Runs until the member stops.
pub(crate) async fn run(history: Arc<History>, member: Member, key_store: Arc<KeyStore>, findings: Arc<Findings>) {
    let mut recorders = history.recorders.subscribe();
    let stop = member.stop_token();
    loop {
        let recorder = recorders.borrow_and_update().clone();
        let is_stopping = stop.is_cancelled();
        let is_retired = member.is_removed() || !member.membership_view().config().contains(&member.id());
        remove_obsolete(&history, is_retired && recorder.is_none()).await;
        // A member that has left waits until its replica is closed.
        if is_stopping && (recorder.is_none() || !is_retired) {
            return;
        }
        let recorder = recorder.filter(|_| history.is_enabled() && !is_stopping);
        key_store.set_history_version(None);
        findings.clear("history");
        let work = async {
            let Some(recorder) = recorder else {
                return std::future::pending().await;
            };
            let upkeep = Upkeep {
                member: &member,
                key_store: &key_store,
                history: &history,
                recorder,
                settled: BTreeSet::new(),
                encrypted_with: None,
            };
            upkeep.run(&findings).await;
            std::future::pending().await
        };
        tokio::select! {
            () = work => {}
            _ = recorders.changed() => {}
            () = stop.cancelled(), if !is_stopping => {}
        }
    }
}

/// Removes the histories of earlier epochs, and with `is_retired` also the current one. The rest of a closed replica
/// stays on disk, but it has only the present state, while a history has deleted Secrets and follows no key rotation.
async fn remove_obsolete(history: &History, is_retired: bool) {
    let Some(own) = history.replica_dir.lock().clone() else {
        return;
    };
    let removal = tokio::task::spawn_blocking(move || {
        let epoch = |dir: &Path| dir.file_name()?.to_str()?.strip_prefix("epoch-")?.parse::<u64>().ok();
        for entry in std::fs::read_dir(own.parent().unwrap_or(&own))? {
            let dir = entry?.path();
            if (is_retired && dir == own) || epoch(&dir).is_some_and(|other| Some(other) < epoch(&own)) {
                match std::fs::remove_dir_all(dir.join(DIRECTORY)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    });
    if let Ok(Ok(Err(error))) = tokio::time::timeout(REMOVAL_TIMEOUT, removal).await {
        tracing::warn!(%error, "failed to remove the history of a closed replica");
    }
}

impl Upkeep<'_> {
    async fn run(mut self, findings: &Findings) {
        let shared = &self.history.shared;
        let (mut keys, mut phase) = (self.key_store.info(), self.member.watch_phase());
        let mut backoff = BACKOFF;
        // No version has this generation, so a rotation waits for the first re-encryption.
        self.key_store.set_history_version(Some(KeyVersion {
            generation: u32::MAX,
            ..KeyVersion::default()
        }));
        loop {
            keys.mark_unchanged();
            let failure = shared.failure.lock().clone();
            let finding = failure.map(|error| {
                let message = format!("failed to write the history of changes: {error}");
                Finding::warning(
                    "HistoryFailing",
                    message,
                    "check the data directory's disk and its free space",
                )
            });
            findings.set("history", finding);
            let is_ready = *phase.borrow_and_update() == ReplicaPhase::Ready;
            let is_encrypted = self.reencrypt(is_ready).await;
            let is_done = !is_ready || (self.fill_gaps().await && is_encrypted);
            let retry_at = Instant::now() + backoff.next_delay();
            if is_done {
                backoff.reset();
            }
            tokio::select! {
                () = shared.attention.notified() => {}
                changed = keys.changed() => if changed.is_err() { return },
                changed = phase.changed() => if changed.is_err() { return },
                () = tokio::time::sleep_until(retry_at), if !is_done => {}
            }
        }
    }

    /// Encrypts the history with the current key, unless it is. Returns false if that must be tried again.
    async fn reencrypt(&mut self, is_ready: bool) -> bool {
        let (shared, version) = (&self.history.shared, self.key_store.version());
        let (Some(version), Some(cipher), Some(_)) = (version, shared.cipher.get().cloned(), self.key_store.keys())
        else {
            return false;
        };
        let is_current = is_ready && version.reaches(&self.member.membership_view().state().rotations().version);
        let has_stale = shared.has_stale.swap(false, Ordering::Relaxed);
        if !has_stale && self.encrypted_with == Some((version, is_current)) {
            return true;
        }
        let work = self
            .recorder
            .with_log(REENCRYPTION_TIMEOUT, move |log, _| log.reencrypt(&cipher, is_current));
        let result = work.await;
        if self.recorder.is_closed() {
            return false;
        }
        // A failed disk must not keep an exposed key in use.
        self.key_store.set_history_version(Some(version));
        self.encrypted_with = result.is_ok().then_some((version, is_current));
        result
            .inspect_err(|error| tracing::warn!(%error, "failed to re-encrypt the history"))
            .is_ok()
    }

    /// Fetches what peers have of the gaps. Returns false if a peer that may have more was not available, or if the
    /// keys have changed.
    async fn fill_gaps(&mut self) -> bool {
        let mut is_done = true;
        let mut tried = BTreeSet::new();
        loop {
            let Ok(gaps) = self
                .recorder
                .with_log(STEP_TIMEOUT, |log, revision| Ok(log.gaps(revision)))
                .await
            else {
                return false;
            };
            self.settled.retain(|gap| gaps.contains(gap));
            let Some(gap) = gaps
                .into_iter()
                .find(|gap| !self.settled.contains(gap) && !tried.contains(gap))
            else {
                return is_done;
            };
            if self.encrypted_with.map(|(version, _)| version) != self.key_store.version() {
                return false;
            }
            match self.fill(gap).await {
                Some(true) => {}
                Some(false) => _ = self.settled.insert(gap),
                None => is_done = false,
            }
            tried.insert(gap);
        }
    }

    /// Returns whether a peer has supplied a part of the gap, or `None` if one could not tell.
    async fn fill(&self, gap: Gap) -> Option<bool> {
        let mut outcome = Some(false);
        if self.history.attribution_time_ms().is_none() {
            return outcome;
        }
        let states = self.member.watch_peer_states().borrow().clone();
        for peer in replicas(self.member) {
            if !states.get(&peer).is_some_and(|state| state.liveness.is_alive()) {
                outcome = None;
                continue;
            }
            match self.fetch(peer, gap).await {
                Ok(true) => return Some(true),
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(peer = %peer.short(), error, "failed to fetch history from a peer");
                    outcome = None;
                }
            }
        }
        outcome
    }

    async fn fetch(&self, peer: MemberId, gap: Gap) -> Result<bool, String> {
        let epoch = self.member.membership_view().version().epoch;
        let reply = self.member.request(peer, &Fetch { epoch, gap }, STEP_TIMEOUT).await;
        let (Fetched(Some(mut content)), Some(cipher)) = (
            reply.map_err(|error| error.to_string())?,
            self.history.shared.cipher.get().cloned(),
        ) else {
            return Ok(false);
        };
        let insert = move |log: &mut Log, revision| match cipher.refresh_segment(&mut content)? {
            Some(_) => log.insert(content, revision),
            None => Err(io::Error::other("the peer's history has a key that this member lacks")),
        };
        self.recorder
            .with_log(STEP_TIMEOUT, insert)
            .await
            .map_err(|error| error.to_string())
    }
}
