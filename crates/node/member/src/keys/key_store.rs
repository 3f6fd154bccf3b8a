//! The key store: a member's copy of the cluster's keys, and their transfer between members.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_authn::Issuer;
use engenho_keywrap::{DataKey, Envelope, Provider};
use foundation::file::may_hang;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use parking_lot::{Mutex, MutexGuard};
use revoada::Member;
use revoada::calls::{CallError, CallTable};
use revoada_core::MemberId;
use revoada_core::rotation::KeyVersion;
use tokio::sync::watch;

use super::file::{KEY_FILE, KeyFile, Protection, read};
use super::passphrases::WrappedPassphrases;
use super::{ClusterInfo, ClusterKeys, FetchClusterInfo, FetchKeys, LoadedKeys};
use crate::copy;

/// Timeout of one RPC.
const CALL_DEADLINE: Duration = Duration::from_secs(3);
/// Delay between attempts.
const PAUSE: Duration = Duration::from_millis(300);

/// This member's copy of the cluster's keys, or only of their public part.
pub struct KeyStore {
    owner: MemberId,
    secret: PathBuf,
    public: PathBuf,
    /// This lock is held during every change of the keys.
    file: Mutex<KeyFile>,
    opened: Mutex<Option<Arc<LoadedKeys>>>,
    /// The local API server's token issuer, updated when the keys change.
    issuer: Mutex<Weak<Issuer>>,
    info: watch::Sender<Option<Arc<ClusterInfo>>>,
    /// False once the passphrase files are known to be absent on a member without the keys.
    may_have_passphrases: AtomicBool,
    /// See [`Self::set_history_version`].
    history_version: Mutex<Option<KeyVersion>>,
    /// See [`Self::set_kubeconfig_bundle`].
    kubeconfig_bundle: Mutex<Option<String>>,
}

impl KeyStore {
    /// Opens the plaintext key store of the member `owner`. The checksummed copy of the key file takes precedence.
    /// Damaged keys count as missing, and their file is kept.
    pub fn open(data_dir: &Path, owner: MemberId) -> Result<Self> {
        Self::with_file(data_dir, owner, KeyFile::open_clear(data_dir, owner)?)
    }

    /// Like [`Self::open`], for keys that may be wrapped by a key provider. From now on they are stored according to
    /// `protection`.
    pub fn open_protected<'a>(
        data_dir: &'a Path,
        owner: MemberId,
        protection: &'a Protection,
    ) -> LocalBoxFuture<'a, Result<Self>> {
        Box::pin(async move { Self::with_file(data_dir, owner, KeyFile::open(data_dir, owner, protection).await?) })
    }

    fn with_file(data_dir: &Path, owner: MemberId, file: KeyFile) -> Result<Self> {
        let keys = file
            .content()
            .and_then(|raw| serde_json::from_slice::<ClusterKeys>(raw).ok());
        let key_store = Self {
            owner,
            secret: file.path().to_owned(),
            public: data_dir.join("cluster-info.json"),
            file: Mutex::new(file),
            opened: Mutex::new(None),
            issuer: Mutex::default(),
            info: watch::Sender::new(None),
            may_have_passphrases: AtomicBool::new(true),
            history_version: Mutex::default(),
            kubeconfig_bundle: Mutex::default(),
        };
        if let Some(keys) = keys.filter(|keys| keys.clone().open().is_ok()) {
            key_store.save(keys)?;
        } else if let Some(info) = key_store.read_info()? {
            key_store.save_info(info);
        }
        Ok(key_store)
    }

    /// Reads the public part, or returns `None` if it has to be fetched again. Only engenho 0.1.0 stored it without a
    /// checksummed copy.
    fn read_info(&self) -> Result<Option<ClusterInfo>> {
        if !copy::path(&self.public).exists() {
            return Ok(read(&self.public)?.and_then(|raw| serde_json::from_slice(&raw).ok()));
        }
        Ok(copy::read(&self.public, self.owner.as_bytes()).and_then(|raw| serde_json::from_slice(&raw).ok()))
    }

    /// Locks the key file. Another holder of the lock may be waiting for a hung disk.
    fn file(&self) -> MutexGuard<'_, KeyFile> {
        self.file.try_lock().unwrap_or_else(|| may_hang(|| self.file.lock()))
    }

    /// Returns the path of the key file.
    pub fn path(&self) -> &Path {
        &self.secret
    }

    /// Returns the cluster's keys, if this member has them.
    pub fn keys(&self) -> Option<Arc<LoadedKeys>> {
        self.opened.lock().clone()
    }

    /// Records the version of the keys that the replica's history is encrypted with, or `None` if there is no history.
    /// A rotation waits while it is not the current one.
    pub fn set_history_version(&self, version: Option<KeyVersion>) {
        *self.history_version.lock() = version;
    }

    /// Returns whether the history may still need an earlier key.
    pub(crate) fn is_reencrypting(&self) -> bool {
        let version = *self.history_version.lock();
        version.is_some() && version != self.version()
    }

    /// Records the trust bundle in this member's admin kubeconfig, or `None` if there is no such file. It is empty if the
    /// bundle's first CA did not sign the certificate.
    pub(crate) fn set_kubeconfig_bundle(&self, bundle: Option<String>) {
        *self.kubeconfig_bundle.lock() = bundle;
    }

    /// Returns whether the admin kubeconfig has yet to follow a step of a CA rotation.
    pub(crate) fn is_kubeconfig_outdated(&self) -> bool {
        let info = self.info.borrow().clone();
        let bundle = self.kubeconfig_bundle.lock();
        (bundle.as_ref().zip(info)).is_some_and(|(bundle, info)| *bundle != info.authority_certificate_pem)
    }

    /// Subscribes to the public part, which is `None` until it is known.
    pub fn info(&self) -> watch::Receiver<Option<Arc<ClusterInfo>>> {
        self.info.subscribe()
    }

    /// Returns the version of the keys, or of their public part on a member without them.
    pub fn version(&self) -> Option<KeyVersion> {
        let of_keys = self.keys().map(|opened| opened.stored.info.version());
        of_keys.or_else(|| self.info.borrow().as_ref().map(|info| info.version()))
    }

    /// Returns the provider that wraps the keys on this member's disk.
    pub fn provider(&self) -> Option<Provider> {
        self.file().data_key().map(|key| key.provider().clone())
    }

    /// Returns how the keys in `data_dir` are protected, without unwrapping them; `None` if it has no readable key file.
    pub fn stored_protection(data_dir: &Path) -> Option<Protection> {
        let raw = read(&data_dir.join(KEY_FILE)).ok()??;
        Some(Envelope::parse(&raw).map_or(Protection::None, |envelope| {
            Protection::Wrapped(envelope.provider().clone())
        }))
    }

    /// Returns the wrapped snapshot passphrases in `data_dir`, newest first. It needs neither the keys nor a member.
    pub fn read_wrapped_passphrases(data_dir: &Path) -> LocalBoxFuture<'_, Result<Vec<String>>> {
        Box::pin(async move {
            let mut file = WrappedPassphrases::unopened(data_dir);
            file.try_open(&Protection::Unchanged).await?;
            Ok(file.all().to_vec())
        })
    }

    /// Wraps the keys with `data_key` from now on.
    pub fn wrap_with(&self, data_key: DataKey) -> Result<()> {
        may_hang(|| self.file().rewrap(data_key))
    }

    /// Returns the snapshot passphrases that the key provider wraps, newest first.
    pub fn wrapped_passphrases(&self) -> Vec<String> {
        self.file().passphrases().to_vec()
    }

    /// Adds snapshot passphrases, newest first, to the wrapped ones. Does nothing without a key provider.
    pub fn wrap_passphrases(&self, passphrases: &[String]) -> Result<()> {
        may_hang(|| self.file().add_passphrases(passphrases))
    }

    /// Rewraps the keys if the key provider's key has changed.
    pub async fn follow_provider(&self) -> Result<()> {
        let Some(key) = self.file().data_key().cloned() else {
            return Ok(());
        };
        if key.is_stale().await? {
            let key = DataKey::generate(key.provider()).await?;
            may_hang(|| self.file().rewrap(key))?;
            tracing::info!("rewrapped the cluster's keys with the key provider's new key");
        }
        Ok(())
    }

    /// Returns an issuer of service account tokens that always has the current keys.
    pub(crate) fn issuer(&self, url: &str) -> Option<Arc<Issuer>> {
        let mut shared = self.issuer.lock();
        let issuer = match shared.upgrade() {
            Some(issuer) => issuer,
            None => Arc::new(Issuer::new(self.keys()?.token_keys.clone(), url)),
        };
        *shared = Arc::downgrade(&issuer);
        Some(issuer)
    }

    /// Validates the keys, writes them to disk and starts using them.
    pub fn save(&self, keys: ClusterKeys) -> Result<()> {
        self.store(&mut self.file(), keys)
    }

    /// Replaces the keys with the result of `change`. Does nothing if this member has no keys.
    pub(crate) fn update(&self, change: impl FnOnce(&ClusterKeys) -> Result<Option<ClusterKeys>>) -> Result<()> {
        let mut file = self.file();
        match self.keys().map(|opened| change(&opened.stored)).transpose()?.flatten() {
            Some(keys) => self.store(&mut file, keys),
            None => Ok(()),
        }
    }

    /// Replaces the public part, unless this member has the keys.
    pub(crate) fn update_info(&self, info: ClusterInfo) {
        let _file = self.file();
        if self.keys().is_none() {
            self.save_info(info);
        }
    }

    fn store(&self, file: &mut KeyFile, keys: ClusterKeys) -> Result<()> {
        let raw = serde_json::to_vec(&keys)?;
        let info = keys.info.clone();
        let opened = keys.open().context("failed to parse the cluster's keys")?;
        may_hang(|| file.write(&raw))?;
        let token_keys = opened.token_keys.clone();
        *self.opened.lock() = Some(Arc::new(opened));
        if let Some(issuer) = self.issuer.lock().upgrade() {
            issuer.set_keys(token_keys);
        }
        self.save_info(info);
        Ok(())
    }

    /// Stores and publishes the public part. A failed write is only logged, because the data can be fetched or derived
    /// again.
    fn save_info(&self, info: ClusterInfo) {
        let raw = serde_json::to_vec(&info).map_err(std::io::Error::from);
        if let Err(error) = raw.and_then(|raw| may_hang(|| copy::write(&self.public, self.owner.as_bytes(), &raw))) {
            tracing::error!(
                path = %self.public.display(),
                %error,
                "failed to store the cluster's CA certificates and CIDRs"
            );
        }
        self.info.send_if_modified(|current| {
            let changed = current.as_deref() != Some(&info);
            *current = Some(Arc::new(info));
            changed
        });
    }

    /// Deletes the keys of a member that is not a replica.
    ///
    /// If a restore has discarded the rotation that made these keys, no replica can derive the passphrases of this
    /// member's latest snapshots. The passphrase files then stay while it is a control member.
    pub fn release_keys(&self, member: &Member) {
        let (view, is_control) = (
            member.membership_view(),
            member.class() == Some(revoada_core::Class::Control),
        );
        let is_superseded = |keys: Arc<LoadedKeys>| !view.state().rotations().records(&keys.stored.info.version());
        self.delete(!(is_control && view.version().epoch > 1 && self.keys().is_some_and(is_superseded)));
        if is_control {
            self.may_have_passphrases.store(true, Ordering::Relaxed);
        } else if self.may_have_passphrases.swap(false, Ordering::Relaxed)
            && let Err(error) = may_hang(|| self.file().remove_passphrases())
        {
            tracing::error!(%error, "failed to delete the snapshot passphrases from this member");
        }
    }

    fn delete(&self, with_passphrases: bool) {
        let mut file = self.file();
        if self.opened.lock().take().is_some() {
            let passphrases = with_passphrases.then(|| may_hang(|| file.remove_passphrases()));
            if let Err(error) = may_hang(|| file.remove()).and(passphrases.unwrap_or(Ok(()))) {
                tracing::error!(
                    path = %self.secret.display(),
                    %error,
                    "failed to delete the cluster's keys from this member"
                );
            }
            tracing::info!("deleted the cluster's keys because this member is no longer a replica");
        }
    }

    /// Adds the handlers of the calls that fetch the keys and their public part.
    pub fn register_calls(self: &Arc<Self>, table: &mut CallTable) {
        table.add(self, |key_store, incoming, _: FetchKeys| async move {
            key_store.keys_for(&incoming.member, incoming.peer)
        });
        table.add(self, |key_store, _, _: FetchClusterInfo| async move {
            let info = key_store.info.borrow().as_deref().cloned();
            info.ok_or_else(|| "this member has not received the cluster's CA yet".to_owned())
        });
    }

    /// Only replicas, and the member in the current role transition, receive the keys.
    fn keys_for(&self, member: &Member, peer: MemberId) -> Result<ClusterKeys, String> {
        let view = member.membership_view();
        let becoming = view
            .state()
            .in_flight()
            .is_some_and(|transition| transition.spec.member == peer);
        if !view.config().contains(&peer) && !becoming {
            return Err("only replicas may fetch the cluster's keys".into());
        }
        let opened = self.keys().ok_or("this member does not have the cluster's keys")?;
        Ok(opened.stored.clone())
    }

    /// Fetches the keys from a replica, and retries until they arrive. Returns `None` once `wanted` returns false.
    pub async fn fetch(&self, member: &Member, wanted: impl Fn() -> bool) -> Result<Option<Arc<LoadedKeys>>> {
        loop {
            if let Some(opened) = self.keys() {
                return Ok(Some(opened));
            }
            if !wanted() {
                return Ok(None);
            }
            for peer in replicas(member) {
                match member.request(peer, &FetchKeys, CALL_DEADLINE).await {
                    Ok(keys) => {
                        self.save(keys)?;
                        break;
                    }
                    Err(error @ CallError::MalformedReply(_)) => {
                        return Err(error).context("failed to decode the cluster's keys received from a replica");
                    }
                    Err(error) => tracing::debug!(peer = %peer.short(), %error, "failed to fetch the cluster's keys"),
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Fetches the public part from a replica, and retries until it arrives. Returns `None` if the member stops first.
    pub fn fetch_info<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Option<Arc<ClusterInfo>>> {
        Box::pin(async move {
            let stop = member.stop_token();
            let mut known = self.info();
            loop {
                if let Some(info) = self.info.borrow().clone() {
                    return Some(info);
                }
                for peer in replicas(member) {
                    match member.request(peer, &FetchClusterInfo, CALL_DEADLINE).await {
                        Ok(info) => {
                            self.update_info(info);
                            break;
                        }
                        Err(error) => {
                            tracing::debug!(
                                peer = %peer.short(),
                                %error,
                                "failed to fetch the cluster's CA certificates and CIDRs"
                            )
                        }
                    }
                }
                tokio::select! {
                    () = tokio::time::sleep(PAUSE) => {}
                    _ = known.wait_for(Option::is_some) => {}
                    () = stop.cancelled() => return None,
                }
            }
        })
    }
}

/// Returns the other replicas that are control members, live ones first.
pub fn replicas(member: &Member) -> Vec<MemberId> {
    let me = member.id();
    let peer_states = member.watch_peer_states().borrow().clone();
    let view = member.membership_view();
    // Exclude witnesses: they have no keys, and a malicious one could respond with its own.
    let is_control = |id: &_| view.chain().class(id) == Some(revoada_core::Class::Control);
    let mut all: Vec<_> = view
        .replicas()
        .into_iter()
        .filter(|id| *id != me && is_control(id))
        .collect();
    all.sort_by_key(|id| {
        !peer_states
            .get(id)
            .is_some_and(|peer_state| peer_state.liveness.is_alive())
    });
    all
}
