//! Volumes of files that follow ConfigMaps, Secrets, the pod itself, and tokens that are replaced.

mod atomic;
mod payload;

pub(crate) use payload::FilesVolume;

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::quantity::amounts::Amounts;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, ServiceAccountTokenProjection};
use k8s_openapi::jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::payload::{Content, Source};
use crate::blocking::blocking;
use crate::kinds::empty_dir::{Medium, lay};
use crate::layout::{CONFIG_MAP, PodLayout};
use crate::plan::{Owners, memory_bytes};
use crate::tokens::Tokens;
use crate::tree::apply_ownership;
use crate::watched::{Held, Watched};
use crate::{VolumeError, pods};

/// Time that a new volume waits for a missing source before the mount fails. A pod in a new namespace can arrive before
/// `kube-root-ca.crt` is published, or before this member's replica has it.
const MISSING_SOURCE_GRACE: Duration = Duration::from_secs(1);

/// Ends with the next change of something.
pub(crate) type Change = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Where the files of volumes come from.
pub(crate) struct Origins {
    pub config_maps: Watched<ConfigMap>,
    pub secrets: Watched<Secret>,
    pub tokens: Arc<Tokens>,
    pub allocatable: Amounts,
}

/// A volume whose sources are watched.
pub(crate) struct Followed {
    name: String,
    volume: FilesVolume,
    sources: Vec<Watching>,
    /// Until then a missing source is waited for.
    grace_until: Instant,
}

enum Watching {
    ConfigMap(Arc<Held<ConfigMap>>),
    Secret(Arc<Held<Secret>>),
    Token(ServiceAccountTokenProjection),
    Pod,
}

impl Followed {
    /// Begins to watch the sources of a volume of a pod.
    pub fn new(name: &str, volume: FilesVolume, pod: &Pod, origins: &Origins) -> Self {
        let namespace = pods::namespace(pod);
        let sources = volume.sources.iter().map(|source| match source {
            Source::ConfigMap(selected) => Watching::ConfigMap(origins.config_maps.hold(namespace, &selected.name)),
            Source::Secret(selected) => Watching::Secret(origins.secrets.hold(namespace, &selected.name)),
            Source::Token(token) => Watching::Token(token.clone()),
            Source::Downward(_) => Watching::Pod,
        });
        Self {
            name: name.to_owned(),
            sources: sources.collect(),
            volume,
            grace_until: Instant::now() + MISSING_SOURCE_GRACE,
        }
    }

    /// Waits briefly for required ConfigMaps and Secrets that do not exist yet.
    pub async fn wait_for_sources(&self) {
        let all = async {
            for pair in self.volume.sources.iter().zip(&self.sources) {
                match pair {
                    (Source::ConfigMap(source), Watching::ConfigMap(held)) if !source.is_optional => {
                        held.exists().await
                    }
                    (Source::Secret(source), Watching::Secret(held)) if !source.is_optional => held.exists().await,
                    _ => {}
                }
            }
        };
        // `write` reports a source that is still missing.
        let _ = timeout_at(self.grace_until, all).await;
    }

    /// Brings the files up to date. Answers when that is to be done again though no source changes.
    ///
    /// # Errors
    /// A source is missing, or the kernel refuses. The files stay as they were.
    pub async fn write(&self, dir: &PodLayout, pod: &Pod, origins: &Origins) -> Result<Option<Timestamp>, VolumeError> {
        let looked_up = join_all(self.sources.iter().map(|source| content(source, pod, &origins.tokens))).await;
        let replace_at = looked_up.iter().filter_map(|(_, replace_at)| *replace_at).min();
        let contents: Vec<Content> = looked_up.into_iter().map(|(content, _)| content).collect();
        let owners = Owners::of(pod);
        let payload = self.volume.payload(
            pod,
            &origins.allocatable,
            &contents,
            owners.user,
            owners.group.is_some(),
        )?;
        let medium = match self.volume.plugin {
            CONFIG_MAP => Medium::Disk,
            _ => Medium::Memory(memory_bytes(pod, None, &origins.allocatable)),
        };
        let target = dir.volume(self.volume.plugin, &self.name);
        let nested = pods::nested_mounts(pod, &self.name);
        let ownership = owners.ownership_always(true);
        blocking(move || {
            lay(&target, medium)?;
            atomic::write(&target, &payload, &mut |whole| match ownership {
                Some(ownership) => apply_ownership(whole, ownership),
                None => Ok(()),
            })?;
            for below in nested {
                make_mount_point(&target.join(below))?;
            }
            Ok(())
        })
        .await?;
        Ok(replace_at)
    }

    /// One for each source: it ends with the source's next change after this call.
    pub fn changes(&self, origins: &Origins) -> impl Iterator<Item = Change> {
        self.sources.iter().filter_map(|source| match source {
            Watching::ConfigMap(held) => Some(change(held.changes())),
            Watching::Secret(held) => Some(change(held.changes())),
            Watching::Token(_) => Some(change(origins.tokens.signing_key.subscribe())),
            Watching::Pod => None,
        })
    }
}

/// Ends with the next change of a value, or never.
pub(crate) fn change<T: Send + Sync + 'static>(mut value: watch::Receiver<T>) -> Change {
    value.mark_unchanged();
    Box::pin(async move {
        if value.changed().await.is_err() {
            std::future::pending().await
        }
    })
}

/// What a source holds now, and when that ends by itself.
async fn content(source: &Watching, pod: &Pod, tokens: &Tokens) -> (Content, Option<Timestamp>) {
    let failed = |error: VolumeError| Content::Failed(error.to_string());
    match source {
        Watching::ConfigMap(held) => (held.get().await.map_or_else(failed, Content::ConfigMap), None),
        Watching::Secret(held) => (held.get().await.map_or_else(failed, Content::Secret), None),
        Watching::Pod => (Content::Downward, None),
        Watching::Token(projection) => {
            let audience = projection.audience.as_deref().unwrap_or_default();
            match tokens.get(pod, audience, projection.expiration_seconds).await {
                Ok(token) => (Content::Token(token.status.token), Some(token.replace_at)),
                Err(error) => (failed(error), None),
            }
        }
    }
}

/// Makes a directory for another volume, unless there's something to mount it on.
fn make_mount_point(path: &Path) -> Result<(), VolumeError> {
    if path.exists() {
        return Ok(());
    }
    std::fs::create_dir_all(path).map_err(VolumeError::io("create", path))
}
