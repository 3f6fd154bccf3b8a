//! The images in containerd's root directory. It is only read, and containerd may be running or stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use engenho_apimachinery::json::{items, text};
use engenho_content::{Carried, Digest, Reference, Version};
use foundation::input;
use serde_json::{Value, json};

use super::bolt::{self, Bucket, Meta};

/// The roots of k3s, RKE2, k0s, MicroK8s and containerd's own packages.
pub(crate) const ROOTS: [&str; 5] = [
    "/var/lib/rancher/k3s/agent/containerd",
    "/var/lib/rancher/rke2/agent/containerd",
    "/var/lib/k0s/containerd",
    "/var/snap/microk8s/common/var/lib/containerd",
    "/var/lib/containerd",
];
pub(crate) const DATABASE: &str = "io.containerd.metadata.v1.bolt/meta.db";
const BLOBS: &str = "io.containerd.content.v1.content/blobs";
const DATABASE_BYTES_MAX: u64 = 512 << 20;
const DOCUMENT_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of manifests and indexes of one image.
const DOCUMENTS_MAX: usize = 200;
/// Number of reads of a database that keeps changing.
const READS_MAX: usize = 50;
/// Go counts seconds from the year 1.
const GO_EPOCH_SECS: u64 = 62_135_596_800;

/// The target of a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub digest: Digest,
    /// The time of its pull, unless it was built or loaded on this machine.
    pub pulled_secs: Option<u64>,
}

pub(crate) struct Store {
    blobs: PathBuf,
    /// The images of Kubernetes.
    pub images: BTreeMap<Reference, Entry>,
}

impl Store {
    pub(crate) fn open(root: &Path) -> Result<Self> {
        let path = root.join(DATABASE);
        let images = snapshot(&path).and_then(|file| images(&file));
        let images = images.with_context(|| format!("failed to read containerd's metadata {}", path.display()))?;
        Ok(Self {
            blobs: root.join(BLOBS),
            images,
        })
    }

    /// Returns a store without names, for a directory of blobs in the layout of OCI.
    pub(crate) fn of_blobs(blobs: PathBuf) -> Self {
        Self {
            blobs,
            images: BTreeMap::new(),
        }
    }

    /// Returns an image. A digest is found under any name, and also as one platform of an index.
    pub(crate) fn find(&self, name: &Reference) -> Option<Entry> {
        let by_digest = || match name.version() {
            Version::Digest(digest) if self.blob(digest).is_file() => Some(Entry {
                digest: digest.clone(),
                pulled_secs: None,
            }),
            _ => None,
        };
        self.images.get(name).cloned().or_else(by_digest)
    }

    fn blob(&self, digest: &Digest) -> PathBuf {
        self.blobs.join(digest.algorithm()).join(digest.hex())
    }

    /// Returns the blobs of those platforms of an image that are complete, or `None` if none is.
    pub(crate) fn blobs(&self, top: &Digest) -> Result<Option<BTreeSet<Digest>>> {
        let digest_of = |descriptor: &Value| text(&descriptor["digest"]).parse::<Digest>().ok();
        let (mut blobs, mut pending, mut is_complete) = (BTreeSet::new(), vec![top.clone()], false);
        for _ in 0..DOCUMENTS_MAX {
            let Some(digest) = pending.pop() else { break };
            let path = self.blob(&digest);
            // A pull fetches only its own platform.
            if !path.exists() {
                continue;
            }
            let read = || {
                anyhow::Ok(serde_json::from_slice::<Value>(&input::read(
                    &path,
                    DOCUMENT_BYTES_MAX,
                )?)?)
            };
            let document = read().with_context(|| format!("failed to read the manifest {}", path.display()))?;
            // Attestations have the platform `unknown`.
            let platforms = items(&document["manifests"])
                .iter()
                .filter(|entry| entry["platform"]["os"] != "unknown");
            pending.extend(platforms.filter_map(digest_of));
            let parts = items(&document["layers"]).iter().chain([&document["config"]]);
            let present = parts.map(|part| digest_of(part).filter(|digest| self.blob(digest).is_file()));
            if let Some(parts) = present.collect::<Option<Vec<_>>>() {
                blobs.extend(parts);
                is_complete = true;
            }
            blobs.insert(digest);
        }
        Ok(is_complete.then_some(blobs))
    }

    /// Writes an OCI layout into a new directory. On the same file system, it takes no space.
    pub(crate) fn write_layout(
        &self,
        to: &Path,
        top: &Digest,
        blobs: &BTreeSet<Digest>,
        carried: &Carried,
    ) -> Result<()> {
        for digest in blobs {
            let (from, directory) = (self.blob(digest), to.join("blobs").join(digest.algorithm()));
            let link = directory.join(digest.hex());
            let linked = fs::create_dir_all(&directory)
                .and_then(|()| fs::hard_link(&from, &link).or_else(|_| fs::copy(&from, &link).map(drop)));
            linked.with_context(|| format!("failed to copy {} to {}", from.display(), to.display()))?;
        }
        // The member tells an index from a manifest by its fields.
        let entry = json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "digest": top,
            "size": fs::metadata(self.blob(top))?.len(),
            "annotations": carried.annotations(),
        });
        let index = json!({"schemaVersion": 2, "manifests": [entry]});
        fs::write(to.join("index.json"), index.to_string())
            .with_context(|| format!("failed to write to {}", to.display()))
    }
}

/// Reads a database between two of its commits.
fn snapshot(path: &Path) -> Result<Vec<u8>> {
    for _ in 0..READS_MAX {
        let (file, mut head) = (
            input::read(path, DATABASE_BYTES_MAX)?,
            Vec::with_capacity(bolt::HEAD_BYTES),
        );
        File::open(path)?.take(bolt::HEAD_BYTES as u64).read_to_end(&mut head)?;
        if Meta::of(&file)? == Meta::of(&head)? {
            return Ok(file);
        }
    }
    bail!("it keeps changing; stop containerd, or try again")
}

fn images(file: &[u8]) -> Result<BTreeMap<Reference, Entry>> {
    let namespace = Bucket::root(file)?.at(&["v1", "k8s.io"])?;
    let (names, blobs) = (namespace.at(&["images"])?, namespace.at(&["content", "blob"])?);
    let mut images = BTreeMap::new();
    // CRI also stores each image under its ID.
    for name in names.keys().filter(|name| name.parse::<Digest>().is_err()) {
        let image = names.at(&[name])?;
        let target = image.at(&["target"])?.value("digest").unwrap_or_default();
        let (Ok(reference), Ok(digest)) = (
            name.parse::<Reference>(),
            String::from_utf8_lossy(target).parse::<Digest>(),
        ) else {
            continue;
        };
        let labels = blobs.at(&[&digest.to_string(), "labels"])?;
        let is_pulled = labels
            .keys()
            .any(|label| label.starts_with("containerd.io/distribution.source."))
            || names.at(&[&reference.at(&digest).to_string()])?.keys().next().is_some();
        // A version byte precedes the seconds.
        let time = image
            .value("updatedat")
            .and_then(|time| time.get(1..)?.first_chunk().copied());
        let secs = time.map_or(0, u64::from_be_bytes).saturating_sub(GO_EPOCH_SECS);
        images.insert(
            reference,
            Entry {
                digest,
                pulled_secs: is_pulled.then_some(secs),
            },
        );
    }
    Ok(images)
}

#[cfg(test)]
mod tests {
    use engenho_content::testing::{ImageBuilder, TestImage};
    use engenho_content::{Images, ImagesOptions};

    use super::*;

    #[tokio::test]
    async fn index_with_one_platform_is_carried_unless_its_layers_are_discarded() {
        let (own, other) = (
            TestImage::noise(100_000, 1),
            ImageBuilder::new().architecture("s390x").build(),
        );
        let (manifest, layer, absent) = (own.manifest.clone(), own.largest().0.clone(), other.manifest.clone());
        let index = TestImage::index(&[other, own]);
        let (directory, top) = (tempfile::tempdir().unwrap(), &index.manifest);
        let root = directory.path().join("containerd");
        let time = String::from_iter([1].into_iter().chain((GO_EPOCH_SECS + 7).to_be_bytes()).map(char::from));
        let record = |digest: &Digest| json!({"target": {"digest": digest}, "updatedat": time});
        let labels = json!({"labels": {"containerd.io/distribution.source.x.test": "app"}});
        let database = bolt::tests::database(&json!({"v1": {"k8s.io": {
            "images": {"x.test/app:1": record(top), "x.test/own:1": record(&manifest), top.to_string(): record(top)},
            "content": {"blob": {top.to_string(): labels}},
        }}}));
        fs::create_dir_all(root.join(BLOBS).join("sha256")).unwrap();
        fs::create_dir_all(root.join(DATABASE).parent().unwrap()).unwrap();
        fs::write(root.join(DATABASE), database).unwrap();
        let store = Store::open(&root).unwrap();
        for (digest, content) in index.blobs.iter().filter(|(digest, _)| **digest != absent) {
            fs::write(store.blob(digest), content).unwrap();
        }
        assert_eq!(
            Vec::from_iter(store.images.values().map(|entry| entry.pulled_secs)),
            [Some(7), None]
        );

        let images = Images::open(ImagesOptions::new(directory.path().join("images"))).unwrap();
        for name in [
            "x.test/app:1".to_owned(),
            format!("x.test/app@{top}"),
            format!("y.test/a@{manifest}"),
        ] {
            let (carried, layout) = (Carried::new(name.parse().unwrap()), tempfile::tempdir().unwrap());
            let top = store.find(&carried.name).unwrap().digest;
            store
                .write_layout(layout.path(), &top, &store.blobs(&top).unwrap().unwrap(), &carried)
                .unwrap();
            images.import(layout.path()).await.unwrap();
            assert_eq!(images.find(&name).unwrap().manifest, manifest);
        }
        fs::remove_file(store.blob(&layer)).unwrap();
        assert_eq!(store.blobs(top).unwrap(), None);
    }
}
