//! A member's key store: its copy of the cluster's keys, and how it gets them from other members.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_authn::Issuer;
use engenho_keywrap::Provider;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use parking_lot::Mutex;
use revoada::Member;
use revoada_core::MemberId;
use revoada_core::rotation::KeyVersion;
use tokio::sync::watch;

use super::file::{KeyFile, Protection, read};
use super::{ISSUER, Info, METHOD_INFO, METHOD_MATERIAL, Material, Opened, SNAPSHOT_PASSPHRASE_FILE};
use crate::copy;

/// Deadline of one call.
const CALL_DEADLINE: Duration = Duration::from_secs(3);
/// Pause between attempts.
const PAUSE: Duration = Duration::from_millis(300);

/// This member's copy.
pub struct Vault {
    owner: MemberId,
    secret: PathBuf,
    public: PathBuf,
    /// Its lock is held for every change of the keys.
    file: Mutex<KeyFile>,
    opened: Mutex<Option<Arc<Opened>>>,
    /// The local API server's issuer, which follows the keys.
    issuer: Mutex<Weak<Issuer>>,
    info: watch::Sender<Option<Arc<Info>>>,
}

impl Vault {
    /// Reads what the member `owner` stored without a key provider. The checksummed copy of the keys takes precedence.
    /// Damaged keys count as missing, and their file stays.
    pub fn open(data_dir: &Path, owner: MemberId) -> Result<Self> {
        Self::with_file(data_dir, owner, KeyFile::open_clear(data_dir, owner)?)
    }

    /// The same for keys that may be wrapped. They are stored from now on as `protection` says.
    pub fn open_protected<'a>(
        data_dir: &'a Path,
        owner: MemberId,
        protection: &'a Protection,
    ) -> LocalBoxFuture<'a, Result<Self>> {
        Box::pin(async move { Self::with_file(data_dir, owner, KeyFile::open(data_dir, owner, protection).await?) })
    }

    fn with_file(data_dir: &Path, owner: MemberId, file: KeyFile) -> Result<Self> {
        let material = file
            .content()
            .and_then(|raw| serde_json::from_slice::<Material>(raw).ok());
        let vault = Self {
            owner,
            secret: file.path().to_owned(),
            public: data_dir.join("cluster-info.json"),
            file: Mutex::new(file),
            opened: Mutex::new(None),
            issuer: Mutex::default(),
            info: watch::Sender::new(None),
        };
        if let Some(material) = material.filter(|material| material.clone().open().is_ok()) {
            vault.keep(material)?;
        } else if let Some(info) = vault.read_info()? {
            vault.keep_info(info);
        }
        Ok(vault)
    }

    /// Returns `None` if the public part has to be fetched again. Only engenho 0.1.0 left it without a copy.
    fn read_info(&self) -> Result<Option<Info>> {
        if !copy::path(&self.public).exists() {
            return Ok(read(&self.public)?.and_then(|raw| serde_json::from_slice(&raw).ok()));
        }
        Ok(copy::read(&self.public, self.owner.as_bytes()).and_then(|raw| serde_json::from_slice(&raw).ok()))
    }

    /// Returns the path of the file with the keys.
    pub fn path(&self) -> &Path {
        &self.secret
    }

    /// The material, if this member has it.
    pub fn material(&self) -> Option<Arc<Opened>> {
        self.opened.lock().clone()
    }

    /// The public part, once known.
    pub fn info(&self) -> watch::Receiver<Option<Arc<Info>>> {
        self.info.subscribe()
    }

    /// Returns the version of the keys, or of their public part on a member without them.
    pub fn version(&self) -> Option<KeyVersion> {
        let of_keys = self.material().map(|opened| opened.stored.info.version());
        of_keys.or_else(|| self.info.borrow().as_ref().map(|info| info.version()))
    }

    /// Returns the provider that wraps the keys on this member's disk.
    pub fn provider(&self) -> Option<Provider> {
        self.file.lock().data_key().map(|key| key.provider().clone())
    }

    /// Wraps the keys again if the provider's key has changed.
    pub async fn follow_provider(&self) -> Result<()> {
        let Some(key) = self.file.lock().data_key().cloned() else {
            return Ok(());
        };
        if key.is_stale().await? {
            let key = engenho_keywrap::DataKey::generate(key.provider()).await?;
            self.file.lock().rewrap(key)?;
            tracing::info!("the key provider has a new key; the cluster's keys were wrapped again");
        }
        Ok(())
    }

    /// Returns an issuer of service account tokens that always has the current keys.
    pub(crate) fn issuer(&self) -> Option<Arc<Issuer>> {
        let mut shared = self.issuer.lock();
        let issuer = match shared.upgrade() {
            Some(issuer) => issuer,
            None => Arc::new(Issuer::new(self.material()?.token_keys.clone(), ISSUER)),
        };
        *shared = Arc::downgrade(&issuer);
        Some(issuer)
    }

    /// Stores and opens it.
    pub fn keep(&self, material: Material) -> Result<()> {
        self.store(&mut self.file.lock(), material)
    }

    /// Replaces the keys by what `change` makes of them, unless this member has none.
    pub(crate) fn update(&self, change: impl FnOnce(&Material) -> Result<Option<Material>>) -> Result<()> {
        let mut file = self.file.lock();
        match self
            .material()
            .map(|opened| change(&opened.stored))
            .transpose()?
            .flatten()
        {
            Some(material) => self.store(&mut file, material),
            None => Ok(()),
        }
    }

    /// Replaces the public part, unless this member has the keys.
    pub(crate) fn update_info(&self, info: Info) {
        let _file = self.file.lock();
        if self.material().is_none() {
            self.keep_info(info);
        }
    }

    fn store(&self, file: &mut KeyFile, material: Material) -> Result<()> {
        let raw = serde_json::to_vec(&material)?;
        let info = material.info.clone();
        let opened = material
            .open()
            .context("the cluster's shared material cannot be read")?;
        file.write(&raw)?;
        let token_keys = opened.token_keys.clone();
        *self.opened.lock() = Some(Arc::new(opened));
        if let Some(issuer) = self.issuer.lock().upgrade() {
            issuer.set_keys(token_keys);
        }
        self.keep_info(info);
        Ok(())
    }

    /// A failure to store it is only logged: it can be fetched or derived again.
    fn keep_info(&self, info: Info) {
        let raw = serde_json::to_vec(&info).map_err(std::io::Error::from);
        if let Err(error) = raw.and_then(|raw| copy::write(&self.public, self.owner.as_bytes(), &raw)) {
            tracing::error!(path = %self.public.display(), %error, "failed to store the cluster's public data");
        }
        self.info.send_if_modified(|current| {
            let changed = current.as_deref() != Some(&info);
            *current = Some(Arc::new(info));
            changed
        });
    }

    /// Deletes the secret part: this member is no replica any more.
    pub fn forget(&self) {
        let mut file = self.file.lock();
        if self.opened.lock().take().is_some() {
            let passphrase = self.secret.with_file_name(SNAPSHOT_PASSPHRASE_FILE);
            if let Err(error) = file.remove().and(copy::remove(&passphrase)) {
                tracing::error!(path = %self.secret.display(), %error, "the cluster's keys cannot be deleted from this member");
            }
            tracing::info!("this member keeps no replica any more: the cluster's keys were deleted here");
        }
    }

    /// What is sent to a member that asks; only replicas, and whoever is becoming one, get the secret part.
    pub fn answer(&self, member: &Member, peer: MemberId, method: &str) -> Result<Vec<u8>, String> {
        if method == METHOD_INFO {
            let info = self
                .info
                .borrow()
                .clone()
                .ok_or("this member does not know the cluster's authority yet")?;
            return serde_json::to_vec(&*info).map_err(|error| error.to_string());
        }
        let known = member.known();
        let becoming = known
            .state()
            .in_flight()
            .is_some_and(|transition| transition.spec.member == peer);
        if !known.config().contains(&peer) && !becoming {
            return Err("only replicas are given the cluster's keys".into());
        }
        let opened = self.material().ok_or("this member has no replica")?;
        serde_json::to_vec(&opened.stored).map_err(|error| error.to_string())
    }

    /// Fetches the material from any replica; returns when it is here or `wanted` says no.
    pub async fn fetch(&self, member: &Member, wanted: impl Fn() -> bool) -> Result<Option<Arc<Opened>>> {
        loop {
            if let Some(opened) = self.material() {
                return Ok(Some(opened));
            }
            if !wanted() {
                return Ok(None);
            }
            for peer in replicas(member) {
                match member
                    .call(peer, METHOD_MATERIAL, bytes::Bytes::new(), CALL_DEADLINE)
                    .await
                {
                    Ok(raw) => {
                        self.keep(serde_json::from_slice(&raw).context("the cluster's shared material is malformed")?)?;
                        break;
                    }
                    Err(error) => tracing::debug!(peer = %peer.short(), %error, "no shared material from this peer"),
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Learns the public part from any replica; returns when it is known or the member stops.
    pub fn fetch_info<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Option<Arc<Info>>> {
        Box::pin(async move {
            let stop = member.stop_token();
            loop {
                if let Some(info) = self.info.borrow().clone() {
                    return Some(info);
                }
                for peer in replicas(member) {
                    let answer = member.call(peer, METHOD_INFO, bytes::Bytes::new(), CALL_DEADLINE).await;
                    match answer
                        .map_err(|error| error.to_string())
                        .and_then(|raw| serde_json::from_slice(&raw).map_err(|error| error.to_string()))
                    {
                        Ok(info) => {
                            self.update_info(info);
                            break;
                        }
                        Err(error) => tracing::debug!(peer = %peer.short(), %error, "no cluster info from this peer"),
                    }
                }
                tokio::select! {
                    () = tokio::time::sleep(PAUSE) => {}
                    () = stop.cancelled() => return None,
                }
            }
        })
    }
}

/// Other replicas, live ones first.
pub fn replicas(member: &Member) -> Vec<MemberId> {
    let me = member.id();
    let everyone = member.watch_everyone().borrow().clone();
    let known = member.known();
    // A witness has no keys, and a modified one could answer with its own.
    let is_control = |id: &_| known.chain().class(id) == Some(revoada_core::Class::Control);
    let mut all: Vec<_> = known
        .replicas()
        .into_iter()
        .filter(|id| *id != me && is_control(id))
        .collect();
    all.sort_by_key(|id| !everyone.get(id).is_some_and(|heard| heard.liveness.is_alive()));
    all
}
