//! File volumes: ConfigMap, Secret, downward API and projected volumes, kept in sync with their sources.

mod atomic;
mod budget;
mod certificates;
mod payload;
mod pem;
mod trust_bundles;

pub(crate) use budget::PodFiles;
pub(crate) use certificates::{Origin, PodCertificates};
pub(crate) use payload::FilesVolume;
pub(crate) use trust_bundles::TrustBundles;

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

use self::certificates::PodCertificate;
use self::payload::{Content, Source};
use self::trust_bundles::BundleWatch;
use crate::blocking::blocking;
use crate::fs_group;
use crate::kinds::empty_dir::{Medium, create_on_medium};
use crate::layout::{CONFIG_MAP, PodLayout};
use crate::plan::{Owners, memory_bytes};
use crate::tokens::Tokens;
use crate::watch_manager::{ObjectWatch, WatchManager};
use crate::{VolumeError, pods};

/// Time that a new volume waits for a missing source before the mount fails. A pod in a new namespace can arrive before
/// `kube-root-ca.crt` is published, or before this member's replica has it.
const MISSING_SOURCE_GRACE: Duration = Duration::from_secs(1);
/// The same for a volume with a pod certificate, which takes a signer's answer.
const CERTIFICATE_GRACE: Duration = Duration::from_secs(5);

/// Future that resolves at the next change of a source.
pub(crate) type Change = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Caches and settings that supply the contents of file volumes.
pub(crate) struct SourceCaches {
    pub client: engenho_client::Client,
    pub config_maps: WatchManager<ConfigMap>,
    pub secrets: WatchManager<Secret>,
    pub tokens: Arc<Tokens>,
    pub trust_bundles: TrustBundles,
    pub certificates: PodCertificates,
    pub allocatable: Amounts,
}

/// A file volume with watches on its sources.
pub(crate) struct WatchedVolume {
    name: String,
    volume: FilesVolume,
    sources: Vec<SourceWatch>,
    /// Deadline for a missing source to appear.
    grace_until: Instant,
    shared: Arc<PodFiles>,
}

enum SourceWatch {
    ConfigMap(Arc<ObjectWatch<ConfigMap>>),
    Secret(Arc<ObjectWatch<Secret>>),
    Token(ServiceAccountTokenProjection),
    TrustBundles(Arc<BundleWatch>),
    Certificate(Arc<PodCertificate>),
    Pod,
}

impl WatchedVolume {
    /// Starts watching the sources of a pod's volume.
    pub(crate) fn new(
        name: &str,
        volume: FilesVolume,
        pod: &Pod,
        origins: &SourceCaches,
        shared: Arc<PodFiles>,
    ) -> Self {
        let namespace = pods::namespace(pod);
        let sources = volume.sources.iter().map(|source| match source {
            Source::ConfigMap(selected) => SourceWatch::ConfigMap(origins.config_maps.hold(namespace, &selected.name)),
            Source::Secret(selected) => SourceWatch::Secret(origins.secrets.hold(namespace, &selected.name)),
            Source::Token(token) => SourceWatch::Token(token.clone()),
            Source::Downward(_) => SourceWatch::Pod,
            Source::TrustBundle(_) => SourceWatch::TrustBundles(origins.trust_bundles.hold()),
            Source::Certificate(source) => SourceWatch::Certificate(origins.certificates.hold(pod, source)),
        });
        let grace = match volume
            .sources
            .iter()
            .any(|source| matches!(source, Source::Certificate(_)))
        {
            true => CERTIFICATE_GRACE,
            false => MISSING_SOURCE_GRACE,
        };
        Self {
            name: name.to_owned(),
            sources: sources.collect(),
            volume,
            grace_until: Instant::now() + grace,
            shared,
        }
    }

    /// Waits briefly for required sources that do not exist yet.
    pub(crate) async fn wait_for_sources(&self) {
        let all = async {
            for pair in self.volume.sources.iter().zip(&self.sources) {
                match pair {
                    (Source::ConfigMap(source), SourceWatch::ConfigMap(held)) if !source.is_optional => {
                        held.exists().await
                    }
                    (Source::Secret(source), SourceWatch::Secret(held)) if !source.is_optional => held.exists().await,
                    (Source::TrustBundle(source), SourceWatch::TrustBundles(held)) if source.optional != Some(true) => {
                        held.exists(source).await
                    }
                    (_, SourceWatch::Certificate(held)) => held.answered().await,
                    _ => {}
                }
            }
        };
        // `write` reports a source that is still missing.
        let _ = timeout_at(self.grace_until, all).await;
    }

    /// Writes the volume's files, and returns the time of the next token refresh, if any.
    ///
    /// # Errors
    /// A source is missing, or a write failed. The existing files are unchanged.
    pub(crate) async fn write(
        &self,
        dir: &PodLayout,
        pod: &Pod,
        origins: &SourceCaches,
    ) -> Result<Option<Timestamp>, VolumeError> {
        let target = dir.volume(self.volume.plugin, &self.name);
        let looked_up = join_all(
            self.sources
                .iter()
                .map(|source| content(source, pod, origins, &self.shared, &target)),
        )
        .await;
        let replace_at = looked_up.iter().filter_map(|(_, replace_at)| *replace_at).min();
        let contents: Vec<Content> = looked_up.into_iter().map(|(content, _)| content).collect();
        let owners = Owners::of(pod);
        let (allocatable, has_group) = (&origins.allocatable, owners.group.is_some());
        let payload = self.shared.build(&self.name, |files| {
            self.volume
                .fill(files, pod, allocatable, &contents, owners.user, has_group)
        })?;
        let medium = match self.volume.plugin {
            CONFIG_MAP => Medium::Disk,
            _ => Medium::Memory(memory_bytes(pod, None, &origins.allocatable)),
        };
        let nested = pods::nested_mounts(pod, &self.name);
        let ownership = owners.ownership_always(true);
        blocking(move || {
            create_on_medium(&target, medium)?;
            atomic::write(&target, &payload, &mut |whole| match ownership {
                Some(ownership) => fs_group::apply_to_own(whole, ownership),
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

    /// Returns one future per source, which resolves at the source's first change after this call.
    pub(crate) fn changes(&self, origins: &SourceCaches) -> impl Iterator<Item = Change> {
        self.sources.iter().filter_map(|source| match source {
            SourceWatch::ConfigMap(held) => Some(change(held.changes())),
            SourceWatch::Secret(held) => Some(change(held.changes())),
            SourceWatch::Token(_) => Some(change(origins.tokens.signing_key.subscribe())),
            SourceWatch::TrustBundles(held) => Some(held.change()),
            SourceWatch::Certificate(held) => Some(held.change()),
            SourceWatch::Pod => None,
        })
    }
}

/// Returns a future that resolves at the next change of `value`, or never if its channel is closed.
pub(crate) fn change<T: Send + Sync + 'static>(mut value: watch::Receiver<T>) -> Change {
    value.mark_unchanged();
    Box::pin(async move {
        if value.changed().await.is_err() {
            std::future::pending().await
        }
    })
}

/// Returns a source's current content and, for a token, its refresh time.
async fn content(
    source: &SourceWatch,
    pod: &Pod,
    origins: &SourceCaches,
    shared: &PodFiles,
    volume: &Path,
) -> (Content, Option<Timestamp>) {
    let failed = |error: VolumeError| Content::Failed(error.to_string());
    match source {
        SourceWatch::ConfigMap(held) => (held.get().await.map_or_else(failed, Content::ConfigMap), None),
        SourceWatch::Secret(held) => {
            let secret = match held.get().await {
                Ok(Some(secret)) => shared.resolve(&origins.client, secret).await.map(Some),
                other => other,
            };
            (secret.map_or_else(failed, Content::Secret), None)
        }
        SourceWatch::Pod => (Content::Downward, None),
        SourceWatch::TrustBundles(held) => (held.get().await.map_or_else(failed, Content::TrustBundles), None),
        SourceWatch::Certificate(held) => (held.files(volume).await.map_or_else(failed, Content::Certificate), None),
        SourceWatch::Token(projection) => {
            let audience = projection.audience.as_deref().unwrap_or_default();
            match origins.tokens.get(pod, audience, projection.expiration_seconds).await {
                Ok(token) => (Content::Token(token.jwt), Some(token.replace_at)),
                Err(error) => (failed(error), None),
            }
        }
    }
}

/// Creates the mount point of a nested volume, unless the path exists.
fn make_mount_point(path: &Path) -> Result<(), VolumeError> {
    if path.exists() {
        return Ok(());
    }
    std::fs::create_dir_all(path).map_err(VolumeError::io("create", path))
}
