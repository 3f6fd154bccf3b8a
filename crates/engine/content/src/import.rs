//! Takes images in from files: archives as `docker save` writes them, and
//! [OCI layouts](https://github.com/opencontainers/image-spec/blob/main/image-layout.md).

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oci_spec::image::{Descriptor, ImageIndex};
use rustix::fs::{AtFlags, CWD};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::blocking::blocking;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::images::Inner;
use crate::manifest::{self, CONFIG_BYTES_MAX, Layer, MANIFEST_BYTES_MAX, Manifest};
use crate::meter::Meter;
use crate::platform::Platform;
use crate::pull::{Draft, everything, nothing_for};
use crate::reference::{Reference, Version};
use crate::store::records::Image;
use crate::store::{Store, Work, files};
use crate::unpack::decode::Packing;
use crate::unpack::{self, Limits, names, tree};

/// Most indexes within each other.
const INDEXES_MAX: usize = 4;

/// The complete name, as containerd, BuildKit and Docker write it.
const NAME: &str = "io.containerd.image.name";
/// The specification's own: a complete name, or only a tag.
const REF_NAME: &str = "org.opencontainers.image.ref.name";

/// Takes in all images of a file or folder that suit this machine.
pub(crate) async fn import(inner: &Arc<Inner>, path: &Path, meter: Meter) -> Result<Vec<Arc<Image>>, ContentError> {
    let options = &inner.options;
    let limits = Limits {
        bytes_max: options.layer_bytes_max,
        members_max: options.layer_files_max,
        reserve_bytes: options.reserve_bytes,
    };
    let (store, path, here) = (inner.store.clone(), path.to_owned(), options.platform.clone());
    let (staged, work, meter) = blocking(move |stop| {
        let bundle = Bundle::open(&store, &path, limits, here, meter, stop)?;
        let staged = bundle.images()?;
        Ok((staged, bundle.work, bundle.meter))
    })
    .await
    .map_err(|error| match error {
        // It is not the disk of the archive that is full.
        ContentError::NoSpace { reason, .. } => ContentError::NoSpace {
            path: inner.store.dir().to_owned(),
            reason,
        },
        error => error,
    })?;
    let mut images = BTreeMap::new();
    for Staged { image, content, layers } in staged {
        let claim = inner.store.claim(everything(&image));
        let store = inner.store.clone();
        blocking(move |_| {
            for (digest, content) in &content {
                store.blobs.write(digest, content)?;
            }
            for file in &layers {
                if !store.blobs.has(&file.digest) {
                    store.blobs.adopt(&file.path, &file.digest)?;
                }
            }
            Ok(())
        })
        .await?;
        if let Err(error) = inner.unpack_all(&image, &meter).await {
            drop(claim);
            return Err(inner.give_up(&image, error).await);
        }
        let image = inner.keep(image).await?;
        images.insert(image.id.clone(), image);
    }
    blocking(move |_| {
        drop(work);
        Ok(())
    })
    .await?;
    Ok(images.into_values().collect())
}

/// An image whose layers lie ready in a folder of work.
struct Staged {
    image: Image,
    /// Manifests and configuration.
    content: Vec<(Digest, Vec<u8>)>,
    layers: Vec<Ready>,
}

/// A file that lies ready.
struct Ready {
    digest: Digest,
    path: PathBuf,
    size: u64,
    packing: Packing,
}

/// Files with images in them.
struct Bundle<'a> {
    /// For messages.
    name: String,
    root: OwnedFd,
    /// Whether the files are ours, and need not be copied.
    is_ours: bool,
    here: Platform,
    work: Work,
    meter: Meter,
    /// How many files lie ready there.
    staged: Cell<u32>,
    stop: &'a CancellationToken,
}

/// One entry of `manifest.json` in an archive of `docker save`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

/// The manifest of an image that came without one.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Written {
    schema_version: u32,
    media_type: &'static str,
    config: Part,
    layers: Vec<Part>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Part {
    media_type: &'static str,
    digest: Digest,
    size: u64,
}

impl<'a> Bundle<'a> {
    fn open(
        store: &Store,
        path: &Path,
        limits: Limits,
        here: Platform,
        meter: Meter,
        stop: &'a CancellationToken,
    ) -> Result<Bundle<'a>, ContentError> {
        let io = |error: io::Error| ContentError::io("cannot import", path, error);
        let work = store.work()?;
        let is_folder = fs::metadata(path).map_err(io)?.is_dir();
        let root = match is_folder {
            true => path.to_owned(),
            false => {
                let files = work.path.join("files");
                fs::create_dir(&files).map_err(io)?;
                unpack::extract(path, &meter, &files, limits, stop).map_err(io)?;
                files
            }
        };
        Ok(Bundle {
            name: path.display().to_string(),
            root: fs::File::open(root).map_err(io)?.into(),
            is_ours: !is_folder,
            here,
            work,
            meter,
            staged: Cell::new(0),
            stop,
        })
    }

    fn images(&self) -> Result<Vec<Staged>, ContentError> {
        if let Some(index) = self.read("index.json")? {
            let index =
                serde_json::from_slice(&index).map_err(|error| self.no_image(format!("index.json: {error}")))?;
            return self.layout(&index);
        }
        if let Some(saved) = self.read("manifest.json")? {
            let saved: Vec<Saved> =
                serde_json::from_slice(&saved).map_err(|error| self.no_image(format!("manifest.json: {error}")))?;
            return saved.into_iter().map(|saved| self.saved(saved)).collect();
        }
        Err(self.no_image(
            "it has neither the index.json of an OCI layout nor the manifest.json of `docker save`".to_owned(),
        ))
    }

    fn no_image(&self, reason: String) -> ContentError {
        ContentError::NoImage {
            name: self.name.clone(),
            reason,
        }
    }

    fn file(&self, path: &str) -> Result<fs::File, ContentError> {
        let clean = names::clean(path.as_bytes()).ok_or_else(|| self.no_image(format!("it refers to {path:?}")))?;
        tree::open_file_in(&self.root, &clean).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.no_image(format!("{path} is missing")),
            _ => ContentError::io("cannot read", &Path::new(&self.name).join(path), error),
        })
    }

    /// A short file, if there is one of that name.
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, ContentError> {
        match tree::open_file_in(&self.root, path.as_bytes()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            _ => self.short(path, MANIFEST_BYTES_MAX).map(Some),
        }
    }

    fn short(&self, path: &str, bytes_max: u64) -> Result<Vec<u8>, ContentError> {
        let mut content = Vec::new();
        self.file(path)?
            .take(bytes_max + 1)
            .read_to_end(&mut content)
            .map_err(|error| ContentError::io("cannot read", &Path::new(&self.name).join(path), error))?;
        match content.len() as u64 > bytes_max {
            true => Err(self.no_image(format!("{path} has more than {bytes_max} bytes"))),
            false => Ok(content),
        }
    }

    /// A document of an OCI layout, which has to be what its name says.
    fn document(&self, digest: &Digest, bytes_max: u64) -> Result<Vec<u8>, ContentError> {
        let path = format!("blobs/{}/{}", digest.algorithm(), digest.hex());
        let content = self.short(&path, bytes_max)?;
        match digest.names(&content) {
            true => Ok(content),
            false => Err(ContentError::WrongDigest {
                name: format!("{path} in {}", self.name),
                expected: digest.clone(),
                found: Digest::of(&content),
            }),
        }
    }

    /// Puts a file into the folder of work, ready for the store.
    fn stage(&self, path: &str, expected: Option<&Digest>) -> Result<Ready, ContentError> {
        let file = self.file(path)?;
        let staged = self.work.path.join(format!("staged-{}", self.staged.get()));
        self.staged.set(self.staged.get() + 1);
        let mut hasher = expected.map_or_else(|| Digest::of(b"").hasher(), Digest::hasher);
        let (mut size, mut packing) = (0, Packing::Plain);
        let copy = || -> io::Result<()> {
            let mut to = match self.is_ours {
                // The same file under one more name.
                true => {
                    let open = format!("/proc/self/fd/{}", file.as_raw_fd());
                    rustix::fs::linkat(CWD, open, CWD, &staged, AtFlags::SYMLINK_FOLLOW)?;
                    None
                }
                false => Some(files::create(&staged)?),
            };
            let (mut file, mut buffer) = (self.meter.reading(file)?, vec![0; 128 << 10]);
            loop {
                let read = file.read(&mut buffer)?;
                if read == 0 {
                    return Ok(());
                }
                if size == 0 {
                    packing = Packing::of(&buffer[..read]);
                }
                if self.stop.is_cancelled() {
                    return Err(io::Error::other("nobody waits for it any more"));
                }
                hasher.update(&buffer[..read]);
                if let Some(to) = &mut to {
                    to.write_all(&buffer[..read])?;
                }
                size += read as u64;
            }
        };
        copy().map_err(|error| ContentError::io("cannot import", &Path::new(&self.name).join(path), error))?;
        let found = hasher.finish();
        match expected {
            Some(expected) if *expected != found => Err(ContentError::WrongDigest {
                name: format!("{path} in {}", self.name),
                expected: expected.clone(),
                found,
            }),
            _ => Ok(Ready {
                digest: found,
                path: staged,
                size,
                packing,
            }),
        }
    }

    /// All images of an OCI layout. Of those that share a name, the one that suits best.
    fn layout(&self, index: &ImageIndex) -> Result<Vec<Staged>, ContentError> {
        let mut groups: BTreeMap<String, Vec<Descriptor>> = BTreeMap::new();
        for entry in index.manifests() {
            let group = match (name_of(entry), entry.platform()) {
                (Some(name), _) => name.to_string(),
                (None, Some(_)) => String::new(),
                // Nothing tells them apart: all are wanted.
                (None, None) => entry.digest().to_string(),
            };
            groups.entry(group).or_default().push(entry.clone());
        }
        let (mut staged, mut unsuitable) = (Vec::new(), None);
        for entries in groups.into_values() {
            let mut group = index.clone();
            group.set_manifests(entries);
            match self.described(&group) {
                Ok(image) => staged.push(image),
                Err(error @ ContentError::Platform { .. }) => unsuitable = Some(error),
                Err(error) => return Err(error),
            }
        }
        match (staged.is_empty(), unsuitable) {
            (false, _) => Ok(staged),
            (true, Some(error)) => Err(error),
            (true, None) => Err(self.no_image("its index.json is empty".to_owned())),
        }
    }

    /// Follows an index to the image that suits this machine.
    fn described(&self, index: &ImageIndex) -> Result<Staged, ContentError> {
        let mut index = index.clone();
        let mut content: Vec<(Digest, Vec<u8>)> = Vec::new();
        let mut name = None;
        for _ in 0..=INDEXES_MAX {
            let entry = manifest::choose(&index, &self.here)
                .map_err(|offered| nothing_for(&self.here, self.name.clone(), &offered))?;
            name = name.or_else(|| name_of(entry));
            let digest = manifest::digest_of(entry).map_err(|reason| self.no_image(reason))?;
            let document = self.document(&digest, MANIFEST_BYTES_MAX)?;
            let parsed = Manifest::parse(&document).map_err(|reason| self.no_image(reason))?;
            content.push((digest.clone(), document));
            match parsed {
                Manifest::Index(inner) => index = *inner,
                Manifest::Image(manifest) => {
                    let (id, _) = manifest::config_of(&manifest).map_err(|reason| self.no_image(reason))?;
                    let config = self.document(&id, CONFIG_BYTES_MAX)?;
                    let names: Vec<Reference> = name.into_iter().collect();
                    let image = self.image(&manifest, digest, &content, &config, &names, entry.platform().is_some())?;
                    content.push((id, config));
                    let stage = |layer: &Layer| {
                        let path = format!("blobs/{}/{}", layer.blob.algorithm(), layer.blob.hex());
                        self.stage(&path, Some(&layer.blob))
                    };
                    let layers: Result<Vec<Ready>, ContentError> = image.layers.iter().map(stage).collect();
                    return Ok(Staged {
                        layers: layers?,
                        image,
                        content,
                    });
                }
            }
        }
        Err(self.no_image(format!("it has more than {INDEXES_MAX} indexes within each other")))
    }

    /// One image of `docker save`.
    fn saved(&self, saved: Saved) -> Result<Staged, ContentError> {
        let config = self.short(&saved.config, CONFIG_BYTES_MAX)?;
        let id = Digest::of(&config);
        let layers: Result<Vec<Ready>, ContentError> = saved.layers.iter().map(|path| self.stage(path, None)).collect();
        let layers = layers?;
        let part = |media_type, digest: &Digest, size| Part {
            media_type,
            digest: digest.clone(),
            size,
        };
        let written = Written {
            schema_version: 2,
            media_type: "application/vnd.oci.image.manifest.v1+json",
            config: part("application/vnd.oci.image.config.v1+json", &id, config.len() as u64),
            layers: layers
                .iter()
                .map(|layer| part(layer.packing.layer_type(), &layer.digest, layer.size))
                .collect(),
        };
        let document = serde_json::to_vec(&written).map_err(|error| self.no_image(error.to_string()))?;
        let Manifest::Image(manifest) = Manifest::parse(&document).map_err(|reason| self.no_image(reason))? else {
            return Err(self.no_image("it has no layers".to_owned()));
        };
        let names: Result<Vec<Reference>, _> = saved.repo_tags.iter().flatten().map(|name| name.parse()).collect();
        let digest = Digest::of(&document);
        let mut content = vec![(digest.clone(), document)];
        let image = self.image(&manifest, digest, &content, &config, &names?, false)?;
        content.push((id, config));
        Ok(Staged { image, content, layers })
    }

    fn image(
        &self,
        manifest: &oci_spec::image::ImageManifest,
        digest: Digest,
        documents: &[(Digest, Vec<u8>)],
        config: &[u8],
        names: &[Reference],
        is_listed: bool,
    ) -> Result<Image, ContentError> {
        let first = documents
            .first()
            .map_or_else(|| digest.clone(), |(first, _)| first.clone());
        let draft = Draft {
            name: self.name.clone(),
            manifest,
            digest,
            documents: documents
                .iter()
                .map(|(digest, document)| (digest.clone(), document.len() as u64))
                .collect(),
            config,
            is_listed,
        };
        let mut image = draft.read(&self.here)?;
        let tagged = names.iter().filter(|name| matches!(name.version(), Version::Tag(_)));
        image.names = tagged.map(Reference::to_string).collect();
        image.digests = names
            .iter()
            .map(|name| name.at(&first).to_string())
            .collect::<BTreeSet<_>>();
        Ok(image)
    }
}

/// The complete name of an entry, if it has one.
fn name_of(entry: &Descriptor) -> Option<Reference> {
    let annotations = entry.annotations().as_ref()?;
    let whole = annotations.get(NAME).and_then(|name| name.parse().ok());
    let short = || {
        annotations
            .get(REF_NAME)
            .filter(|name| name.contains(['/', ':']))?
            .parse()
            .ok()
    };
    whole.or_else(short)
}
