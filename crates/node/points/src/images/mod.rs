//! The collection of imported images from all members.

mod plan;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use engenho_content::Digest;
use engenho_images::{ImageService, ImportedImage};
use engenho_member::api::member_name;
use foundation::input::{self, MIB};
use futures_util::future::join_all;
use revoada::calls::{CallTable, Callers, Deferred, Json, Raw};
use revoada::{Member, mesh_call};
use revoada_core::{Class, MemberId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use self::plan::{Held, Offer};
pub(crate) use self::plan::{Wanted, carried_forward};
use crate::RecoveryPoints;

const CHUNK_BYTES: u64 = 2 * MIB;
const LIST_BYTES_MAX: usize = 8 << 20;
const LIST_DEADLINE: Duration = Duration::from_secs(10);
const CHUNK_DEADLINE: Duration = Duration::from_secs(60);
const MANIFEST_BYTES_MAX: u64 = 4 * MIB;

/// Lists a member's imported images.
#[derive(Serialize, Deserialize)]
struct ListImported;

/// The reply to [`ListImported`].
#[derive(Serialize, Deserialize)]
struct Imported {
    held: Vec<Held>,
    /// The IDs of the images that were removed from the cluster on that member.
    removed: Vec<Digest>,
}

mesh_call!(ListImported as Json => Imported as Json<LIST_BYTES_MAX>, "points-images", Callers::Control);

/// Reads the chunk of a blob that begins at an offset.
#[derive(Serialize, Deserialize)]
struct ReadBlob(Digest, u64);

mesh_call!(ReadBlob as Json => Vec<u8> as Raw, "points-blob", Callers::Control);

pub(crate) fn register_calls(table: &mut CallTable, points: &Deferred<RecoveryPoints>) {
    table.add_deferred(points, |points, _, _: ListImported| async move {
        points.collector.own().await.map_err(|error| format!("{error:#}"))
    });
    table.add_deferred(points, |points, _, request: ReadBlob| async move {
        points
            .collector
            .read(request)
            .await
            .map_err(|error| format!("{error:#}"))
    });
}

/// The imported images of the cluster.
#[derive(Default)]
pub(crate) struct Census {
    pub wanted: Vec<Wanted>,
    /// The images that only unreachable members have.
    pub unreachable: Vec<ImportedImage>,
    /// The names of the unreachable members whose images are not known.
    pub unknown: Vec<String>,
    /// The IDs of the images that were removed on purpose.
    pub removed: BTreeSet<String>,
    /// True if every member has answered.
    pub is_complete: bool,
}

/// Reads the images of this member and of the others.
pub(crate) struct Collector {
    pub member: Member,
    pub service: Arc<ImageService>,
}

impl Collector {
    async fn own(&self) -> Result<Imported> {
        let images = self.service.images().await?;
        let inventory = images.inventory();
        let held = inventory.images.into_iter().filter_map(|(id, entry)| {
            let image = images.find(&id.to_string())?;
            Some(Held {
                id,
                manifest: image.manifest.clone(),
                references: entry.references,
                platform: images.platform().to_string(),
                namespaces: (!image.is_open()).then(|| image.namespaces.clone()),
                blobs: image.blobs().map(|(digest, bytes)| (digest.clone(), bytes)).collect(),
                is_imported: entry.is_imported,
                is_vouched: entry.is_vouched,
            })
        });
        Ok(Imported {
            held: held.collect(),
            removed: inventory.tombstones.into_iter().map(|(id, _)| id).collect(),
        })
    }

    async fn read(&self, ReadBlob(digest, offset): ReadBlob) -> Result<Vec<u8>> {
        let images = self.service.images().await?;
        let read = move || {
            ensure!(images.is_public(&digest), "the member has no shared blob {digest}");
            let mut chunk = Vec::new();
            let (file, _) = images.open_blob(&digest, offset)?;
            file.take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            Ok(chunk)
        };
        spawn_blocking(read).await?
    }

    async fn list(&self, member: MemberId) -> Option<Imported> {
        if member == self.member.id() {
            return self.own().await.ok();
        }
        self.member.request(member, &ListImported, LIST_DEADLINE).await.ok()
    }

    /// Asks all members. For one that does not answer, its last announced inventory counts.
    pub(crate) async fn census(&self) -> Census {
        let view = self.member.membership_view();
        let mut members = view.members();
        members.retain(|id| view.chain().class(id) != Some(Class::Witness));
        let lists = join_all(members.iter().map(|id| self.list(*id))).await;
        let (mut offers, mut silent) = (Vec::new(), BTreeSet::new());
        let mut removed = BTreeSet::new();
        for (member, list) in members.into_iter().zip(lists) {
            let is_control = view.chain().class(&member) == Some(Class::Control);
            removed.extend(list.iter().flat_map(|list| &list.removed).map(Digest::to_string));
            match list {
                Some(list) => offers.extend(list.held.into_iter().map(|held| Offer {
                    member,
                    is_control,
                    held,
                })),
                None => drop(silent.insert(member)),
            }
        }
        let own = self.service.opened().map(|open| &open.images);
        let wanted = plan::merge(offers, |tag, id| own.is_some_and(|own| own.is_vouched(tag, id)));
        let known = self.service.imported_images();
        let named = BTreeSet::from_iter(wanted.iter().flat_map(|image| {
            let references = image.held.references.iter();
            references.map(|reference| (reference, &image.held.platform))
        }));
        let mut unreachable = known.images;
        unreachable.retain(|image| {
            let is_named = |reference| named.contains(&(reference, &image.platform));
            !image.holders.is_disjoint(&silent) && !image.references.iter().any(is_named)
        });
        let unknown = silent.intersection(&known.unknown);
        Census {
            unknown: unknown.map(|id| member_name(&self.member, id)).collect(),
            unreachable,
            wanted,
            removed,
            is_complete: silent.is_empty(),
        }
    }

    /// Gives an image the signatures that this member and the others have for it.
    pub(crate) async fn add_signatures(&self, image: &mut Wanted) -> Result<()> {
        let images = self.service.images().await?;
        for subject in image.subjects() {
            let (mut all, of_peers) = tokio::join!(images.signatures(&subject), images.peer_signatures(&subject));
            all.extend(of_peers);
            all.sort_by_cached_key(|signature| json!(signature).to_string());
            all.dedup();
            image.signatures.extend((!all.is_empty()).then_some((subject, all)));
        }
        Ok(())
    }

    /// Writes the OCI layout of an image into a new directory.
    pub(crate) async fn export(&self, image: &Wanted, dir: &Path) -> Result<()> {
        let (held, target) = (image.held.clone(), dir.to_owned());
        spawn_blocking(move || require_room(&held, &target)).await??;
        let mut holders = image.holders.clone();
        holders.sort_by_key(|holder| *holder != self.member.id());
        for (digest, bytes) in &image.held.blobs {
            let mut result = Err(anyhow!("no member has it"));
            for holder in &holders {
                let copied = self.copy(*holder, digest, *bytes, blob_path(dir, digest)).await;
                result =
                    copied.with_context(|| format!("failed to read it from {}", member_name(&self.member, holder)));
                if result.is_ok() {
                    break;
                }
            }
            result?;
        }
        let image = image.clone();
        let target = dir.to_owned();
        spawn_blocking(move || write_index(&image, &target)).await?
    }

    async fn copy(&self, holder: MemberId, digest: &Digest, bytes: u64, path: PathBuf) -> Result<()> {
        let create = move || {
            path.parent().map(fs::create_dir_all).transpose()?;
            File::create(path)
        };
        let mut sink = (spawn_blocking(create).await??, digest.hasher());
        for offset in (0..bytes).step_by(CHUNK_BYTES as usize) {
            let request = ReadBlob(digest.clone(), offset);
            let chunk = match holder == self.member.id() {
                true => self.read(request).await?,
                false => self.member.request(holder, &request, CHUNK_DEADLINE).await?,
            };
            ensure!(
                chunk.len() as u64 == CHUNK_BYTES.min(bytes - offset),
                "the blob {digest} has the wrong size: import the image again"
            );
            let write = move || {
                sink.1.update(&chunk);
                sink.0.write_all(&chunk).map(|()| sink)
            };
            sink = spawn_blocking(write).await??;
        }
        ensure!(
            sink.1.finish() == *digest,
            "the blob {digest} is damaged: import the image again"
        );
        Ok(())
    }
}

fn blob_path(dir: &Path, digest: &Digest) -> PathBuf {
    dir.join("blobs").join(digest.algorithm()).join(digest.hex())
}

/// The data directory also has the store, which must not run out of space.
fn require_room(held: &Held, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    let disk = rustix::fs::statvfs(dir)?;
    let bytes = held.blobs.values().fold(0_u64, |sum, bytes| sum.saturating_add(*bytes));
    ensure!(
        bytes <= disk.f_bavail.saturating_mul(disk.f_frsize) / 2,
        "its temporary copy of {} would take over half of the free space in the leader's data directory: free some",
        foundation::human::bytes(bytes)
    );
    Ok(())
}

fn media_type(document: &Value) -> &str {
    document["mediaType"]
        .as_str()
        .unwrap_or(match document.get("manifests") {
            Some(_) => "application/vnd.oci.image.index.v1+json",
            None => "application/vnd.oci.image.manifest.v1+json",
        })
}

/// Completes a layout that has the image's blobs: adds its signatures and its index.
fn write_index(image: &Wanted, dir: &Path) -> Result<()> {
    let held = &image.held;
    let read = |digest: &Digest| -> Result<(Value, usize)> {
        let raw = input::read(blob_path(dir, digest), MANIFEST_BYTES_MAX)?;
        Ok((serde_json::from_slice(&raw)?, raw.len()))
    };
    // Only the ID is vouched for, so another member's manifest must lead to it.
    ensure!(
        read(&held.manifest)?.0["config"]["digest"] == held.id.to_string(),
        "its manifest is that of another image: import the image again"
    );
    for (subject, signatures) in &image.signatures {
        let (document, size) = read(subject)?;
        for signature in signatures {
            for blob in signature.to_blobs(subject, media_type(&document), size) {
                let path = blob_path(dir, &Digest::of(&blob));
                path.parent().map(fs::create_dir_all).transpose()?;
                fs::write(path, blob)?;
            }
        }
    }
    let mut manifests = Vec::new();
    for (digest, annotations) in image.entries() {
        let (document, size) = read(&digest)?;
        let media_type = media_type(&document);
        manifests.push(json!({"mediaType": media_type, "digest": digest, "size": size, "annotations": annotations}));
    }
    let index = json!({"schemaVersion": 2, "manifests": manifests});
    fs::write(dir.join("index.json"), index.to_string())?;
    Ok(fs::write(dir.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?)
}
