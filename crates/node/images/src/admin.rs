//! Admin API handlers of `engenho image` and `engenho binary`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_admin::images::{BinaryRow, BlobPeers, ImageEvent, ImagePeers, ImageRequest, ImageRow, ImageUpdate};
use engenho_content::{ContentError, Image, Progress, TagSource};
use engenho_cri::{Runtime as PodRuntime, v1};
use engenho_member::announce::NodeAnnouncement;
use engenho_member::api::member_name;
use engenho_peers::{Binary, Exchange};
use foundation::failure::{Failure, FailureKind};
use foundation::task;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use revoada_core::Hash32;
use tokio::sync::watch;

use super::{ImageService, others_with_images};

/// Minimum interval between progress events.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure {
        kind: FailureKind::Failed,
        message: format!("{error:#}"),
    }
}

/// Converts a store error, and adds a remedy for invalid images and a full disk.
fn refused(error: ContentError) -> Failure {
    let advice = match error {
        ContentError::InvalidImage { .. } | ContentError::DigestMismatch { .. } | ContentError::Layer { .. } => {
            "check that the image is complete, or copy or build it again"
        }
        ContentError::NoSpace { .. } => "free some disk space, for example with `engenho image rm`",
        _ => return failed(error),
    };
    failed(format!("{error}; {advice}"))
}

/// Returns the external CRI runtime, which has its own image store.
fn external_runtime(content: &ImageService) -> Option<Arc<dyn PodRuntime>> {
    (content.running_runtime)().filter(|_| content.is_mirror())
}

async fn exchange(content: &ImageService) -> Result<&Arc<Exchange>, Failure> {
    let exchange = content.open().await.map_err(failed)?.exchange.as_ref();
    exchange.ok_or_else(|| {
        failed("image sharing is off because this member is a witness or has --content off: run this on another member")
    })
}

/// Lists the binaries that members run, ordered by member name.
pub fn binaries(content: &ImageService) -> BoxFuture<'_, Result<Vec<BinaryRow>, Failure>> {
    Box::pin(async move {
        let all = exchange(content).await?.binaries().await.map_err(failed)?;
        let row = |(
            id,
            Binary {
                hash,
                bytes,
                version,
                platform,
            },
        )| {
            BinaryRow {
                member: member_name(&content.member, &id),
                version,
                platform,
                bytes,
                hash: Hash32(hash),
            }
        };
        let mut rows: Vec<BinaryRow> = all.into_iter().map(row).collect();
        rows.sort_by(|one, other| one.member.cmp(&other.member));
        Ok(rows)
    })
}

/// Returns the members that have an image, and this member's transfer statistics.
pub fn peers<'a>(content: &'a ImageService, name: &'a str) -> BoxFuture<'a, Result<ImagePeers, Failure>> {
    Box::pin(async move {
        let (open, exchange) = (content.open().await.map_err(failed)?, exchange(content).await?);
        let holders = exchange.blob_holders(name).await.unwrap_or_default();
        let name = |id| member_name(&content.member, &id);
        let blobs = holders.into_iter().map(|blob| BlobPeers {
            digest: blob.digest.to_string(),
            bytes: blob.bytes,
            members: blob.members.into_iter().map(|(id, bytes)| (name(id), bytes)).collect(),
        });
        let traffic = open.images.traffic();
        Ok(ImagePeers {
            blobs: blobs.collect(),
            bytes_from_peers: traffic.peers.load(Ordering::Relaxed),
            bytes_from_registries: traffic.registries.load(Ordering::Relaxed),
            bytes_local: traffic.local.load(Ordering::Relaxed),
            bytes_sent: exchange.stats().sent_bytes,
            verification_failures: traffic.wrong.load(Ordering::Relaxed),
            distrusted: exchange.distrusted().into_iter().map(name).collect(),
        })
    })
}

/// Lists the images in the store and in the external runtime.
pub fn list(content: &ImageService) -> BoxFuture<'_, Result<Vec<ImageRow>, Failure>> {
    Box::pin(async move {
        let own = |image: Arc<Image>| ImageRow {
            id: image.id.to_string(),
            tags: image.names.iter().cloned().collect(),
            digests: image.digests.iter().cloned().collect(),
            bytes: image.size,
            pinned: image.pinned,
        };
        let mut rows: Vec<ImageRow> = content
            .images()
            .await
            .map_err(failed)?
            .list()
            .into_iter()
            .map(own)
            .collect();
        if let Some(runtime) = external_runtime(content) {
            for image in runtime.list_images().await.map_err(failed)? {
                rows.retain(|row| row.id != image.id);
                rows.push(ImageRow {
                    id: image.id,
                    tags: image.repo_tags,
                    digests: image.repo_digests,
                    bytes: image.size,
                    pinned: image.pinned,
                });
            }
        }
        rows.sort_by(|one, other| (&one.tags, &one.id).cmp(&(&other.tags, &other.id)));
        Ok(rows)
    })
}

/// Runs an image operation and streams its progress. Dropping the stream cancels the operation.
pub fn work(content: Arc<ImageService>, request: ImageRequest) -> BoxStream<'static, ImageUpdate> {
    let (tell, progress) = watch::channel(Progress::default());
    let working = async move {
        let mut warnings = Vec::new();
        let done = perform(content, request, tell, &mut warnings).await;
        let last = ImageUpdate::Event(done.map_or_else(ImageEvent::Failed, ImageEvent::Done));
        warnings.into_iter().map(ImageUpdate::warning).chain([last]).collect()
    };
    stream::unfold(Some((working.boxed(), progress)), next)
        .flat_map(stream::iter)
        .boxed()
}

type Operation = BoxFuture<'static, Vec<ImageUpdate>>;
type StreamState = Option<(Operation, watch::Receiver<Progress>)>;

async fn next(state: StreamState) -> Option<(Vec<ImageUpdate>, StreamState)> {
    let (mut working, mut progress) = state?;
    let news = async {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        // The sender is dropped just before the operation finishes.
        if progress.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        *progress.borrow_and_update()
    };
    let done = tokio::select! {
        biased;
        done = &mut working => done,
        now = news => {
            let told = ImageEvent::Progress { bytes: now.bytes, bytes_done: now.bytes_done };
            return Some((vec![ImageUpdate::Event(told)], Some((working, progress))));
        }
    };
    Some((done, None))
}

async fn perform(
    content: Arc<ImageService>,
    request: ImageRequest,
    tell: watch::Sender<Progress>,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, Failure> {
    let spec = |image: String| v1::ImageSpec {
        image,
        ..v1::ImageSpec::default()
    };
    let images = content.images().await.map_err(failed)?;
    match (request, external_runtime(&content)) {
        (ImageRequest::Binary(hash), _) => {
            let to = content.paths.images.with_file_name(format!("engenho-{}", hash.short()));
            let report = |bytes, bytes_done| {
                tell.send_modify(|progress| (progress.bytes, progress.bytes_done) = (bytes, bytes_done))
            };
            let fetched = exchange(&content).await?.fetch_binary(hash.0, &to, &report).await;
            fetched.map_err(|error| {
                failed(format!(
                    "failed to fetch the binary {}: {error}; see `engenho binary list`",
                    hash.short()
                ))
            })?;
            Ok(vec![to.display().to_string()])
        }
        (ImageRequest::Import(path), _) => import(&content, &path, None, tell, warnings).await,
        (ImageRequest::ImportAs(path, name), _) => {
            import(&content, &path, Some(name.parse().map_err(failed)?), tell, warnings).await
        }
        (ImageRequest::Pull(name), None) => {
            let observer = images.observe_tag(&name);
            let image = images.pull(&name, None, Some(tell)).await.map_err(refused)?;
            images.mark_requested(image.id.clone()).await.map_err(refused)?;
            warnings.extend(pull_warning(&name, observer.source()));
            Ok(vec![name])
        }
        (ImageRequest::Pull(name), Some(runtime)) => {
            let observer = images.observe_tag(&name);
            // CRI reports no pull progress, so track the same pull in this store. The runtime waits for it unless it
            // bypasses the mirror.
            let own = images.pull(&name, None, Some(tell)).then(|_| std::future::pending());
            let pulled = tokio::select! {
                pulled = runtime.pull_image(spec(name.clone()), None, None) => pulled,
                never = own => never,
            };
            pulled.map_err(failed)?;
            if let Some(image) = images.find(&name) {
                images.mark_requested(image.id.clone()).await.map_err(refused)?;
            }
            warnings.extend(pull_warning(&name, observer.source()));
            Ok(vec![name])
        }
        (ImageRequest::Remove(name), runtime) => {
            let open = content.open().await.map_err(failed)?;
            let was_here = content.remove(open, &name, warnings).await.map_err(failed)?;
            if let Some(runtime) = runtime
                && let Some(found) = runtime.image_status(&spec(name.clone())).await.map_err(failed)?
            {
                runtime.remove_image(&spec(found.id)).await.map_err(failed)?;
            } else if !was_here {
                return Err(failed(format!("image {name} not found: see `engenho image list`")));
            }
            Ok(vec![name])
        }
    }
}

async fn import(
    content: &ImageService,
    path: &std::path::Path,
    name: Option<engenho_content::Reference>,
    tell: watch::Sender<Progress>,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, Failure> {
    let given = name.as_ref().map(ToString::to_string);
    let taken = content
        .images()
        .await
        .map_err(failed)?
        .import_as(path, name, tell)
        .await
        .map_err(refused)?;
    for image in &taken {
        for tag in &image.names {
            warnings.extend(announce(content, tag).await);
        }
    }
    if let Ok(exchange) = exchange(content).await {
        for image in &taken {
            let preparing = task::isolated("image sharing preparation", exchange.clone().prepare(image.clone()));
            preparing.spawn_on(&content.threads).await.map_err(failed)?;
        }
    }
    let name = |image: &Arc<Image>| {
        let name = given.as_ref().and_then(|given| image.names.get(given));
        name.or(image.names.first())
            .cloned()
            .unwrap_or_else(|| image.id.to_string())
    };
    Ok(taken.iter().map(name).collect())
}

fn pull_warning(name: &str, source: TagSource) -> Option<String> {
    match source {
        TagSource::Fallback(reason) | TagSource::Unconfirmed(reason) => {
            Some(format!("{name} may be outdated: {reason}"))
        }
        TagSource::Import => Some(format!(
            "{name} is the latest import; to use a registry's build, run `engenho image rm --force {name}` on each member that has it first"
        )),
        TagSource::UncheckedImport(error) => Some(format!(
            "{name} is the latest import; the registry did not answer ({error})"
        )),
        _ => None,
    }
}

/// Tells the other members of an imported tag. Returns a warning that names those that may keep an earlier build.
async fn announce(content: &ImageService, tag: &str) -> Option<String> {
    let open = content.opened()?;
    let mut others = others_with_images(&content.member);
    if let Some(exchange) = &open.exchange {
        let informed = exchange.announce(tag).await;
        others.retain(|id| !informed.contains(id));
        if !open.images.is_tag_replaced(tag) {
            // No member that could be asked has an earlier build.
            let peer_states = content.member.watch_peer_states().borrow().clone();
            others.retain(|id| {
                peer_states.get(id).is_some_and(|peer| {
                    peer.liveness.is_alive() && NodeAnnouncement::of(&peer.announcement).content.is_empty()
                })
            });
        }
    }
    let mut names: Vec<String> = others.iter().map(|id| member_name(&content.member, id)).collect();
    names.sort();
    (!names.is_empty()).then(|| {
        format!(
            "{} may keep an earlier build of {tag}: a member that is down follows when it returns; import the image on \
             the others too",
            names.join(", ")
        )
    })
}
