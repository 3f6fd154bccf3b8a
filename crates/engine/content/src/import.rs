//! Image import from `docker save` archives and [OCI
//! layouts](https://github.com/opencontainers/image-spec/blob/main/image-layout.md).

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use foundation::input;
use futures_util::{StreamExt as _, stream};
use oci_spec::image::{Descriptor, ImageIndex};
use rustix::fs::{AtFlags, CWD};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::blocking::blocking;
use crate::carried::Carried;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::go_json;
use crate::images::{Images, Inner};
use crate::manifest::{self, CONFIG_BYTES_MAX, Layer, MANIFEST_BYTES_MAX, Manifest};
use crate::meter::ProgressMeter;
use crate::platform::Platform;
use crate::program;
use crate::pull::{UnvalidatedImage, content_digests, no_matching_platform};
use crate::reference::{Reference, Version};
use crate::signatures::layout::LayoutSignatures;
use crate::store::records::{Image, Origin};
use crate::store::{Store, WorkDir, files};
use crate::tags::Build;
use crate::unpack::decode::CompressionFormat;
use crate::unpack::{self, Limits, names, tree};

/// Maximum nesting depth of image indexes.
const INDEXES_MAX: usize = 4;
/// Number of tags that are looked up at a time among the members and in their registries.
const LOOKUPS_MAX: usize = 16;

/// Annotation with the fully qualified reference, as written by containerd, BuildKit and Docker.
const NAME: &str = "io.containerd.image.name";
/// The OCI annotation, which holds either a fully qualified reference or only a tag.
const REF_NAME: &str = "org.opencontainers.image.ref.name";

/// Imports all images in a file or directory that match this node's platform.
pub(crate) async fn import(
    inner: &Arc<Inner>,
    path: &Path,
    name: Option<Reference>,
    meter: ProgressMeter,
) -> Result<Vec<Arc<Image>>, ContentError> {
    let options = &inner.options;
    let limits = Limits {
        bytes_max: options.layer_bytes_max,
        entries_max: options.layer_files_max,
        reserve_bytes: options.reserve_bytes,
    };
    let (store, path, host) = (inner.store.clone(), path.to_owned(), options.platform.clone());
    let (staged, signatures, work, meter) = blocking(move |stop| {
        let unnamed = || ContentError::Invalid(format!("{} is no valid image name; pass --tag", path.display()));
        let name = match name {
            None if program::is_program(&path) => Some(program::default_name(&path).ok_or_else(unnamed)?),
            name => name,
        };
        let bundle = ImportSource::open(&store, &path, limits, host, meter, stop)?;
        let signatures = bundle.signatures();
        let mut staged = bundle.images(&signatures.documents)?;
        fs::File::open(store.dir())
            .and_then(|dir| tree::check_free_space(dir, limits.reserve_bytes))
            .map_err(|error| ContentError::io("failed to check free space in", store.dir(), error))?;
        match (name, &mut staged[..]) {
            (None, _) => {}
            (Some(name), [only]) => only.add_name(&name),
            (Some(name), all) => {
                let (path, count) = (path.display(), all.len());
                return Err(ContentError::Invalid(format!(
                    "{path} has {count} images, but only one can be named {name}"
                )));
            }
        }
        Ok((staged, signatures.by_subject, bundle.work, bundle.meter))
    })
    .await
    .map_err(|error| match error {
        // The full disk is the store's, not the archive's.
        ContentError::NoSpace { reason, .. } => ContentError::NoSpace {
            path: inner.store.dir().to_owned(),
            reason,
        },
        error => error,
    })?;
    for (subject, signatures) in signatures {
        Images(inner.clone()).keep_signatures(&subject, signatures).await?;
    }
    let mut lookups = Vec::new();
    for staged in &staged {
        let image = &staged.image;
        // An image that is stored already keeps its manifest.
        let build = Build::of(
            inner
                .store
                .records()
                .images
                .get(&image.id)
                .map_or(image, |stored| stored),
        );
        for name in &image.names {
            let (tag, build): (Reference, _) = (name.parse()?, build.clone());
            let top = staged.content.first().map(|(top, _)| top.clone());
            let pulled = top.zip(staged.pulled_secs);
            lookups.push(Box::pin(async move {
                match pulled {
                    Some((top, secs)) => (tag.to_string(), inner.carried_record(&tag, build, top, secs).await),
                    None => inner.import_record(tag, build).await,
                }
            }));
        }
    }
    let records: BTreeMap<_, _> = stream::iter(lookups).buffered(LOOKUPS_MAX).collect().await;
    let mut images = BTreeMap::<_, Arc<Image>>::new();
    for StagedImage {
        mut image,
        content,
        layers,
        pulled_secs,
    } in staged
    {
        let mut tags = Vec::from_iter(
            image
                .names
                .iter()
                .filter_map(|name| Some((name.clone(), records.get(name)?.clone()))),
        );
        tags.retain(|(_, record)| record.build.is(&image));
        if pulled_secs.is_some() {
            // The tag stays with a later build.
            image.names.retain(|name| tags.iter().any(|(tag, _)| tag == name));
        }
        let references = image.names.iter().chain(&image.digests);
        image.origins = references.map(|name| (name.clone(), Origin::Import)).collect();
        let claim = inner.store.claim(content_digests(&image));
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
        let checked = async {
            inner.verify_all(&image, &meter).await?;
            inner.unpack_all(&image, &meter).await
        };
        if let Err(error) = checked.await {
            drop(claim);
            return Err(inner.abandon(&image, error).await);
        }
        // The stored image may have names from earlier imports and pulls, which are not this import's result.
        let mut names = image.names.clone();
        names.extend(images.get(&image.id).into_iter().flat_map(|same| same.names.clone()));
        let mut image = inner.keep(image, tags).await?;
        if !names.is_disjoint(&image.names) {
            Arc::make_mut(&mut image).names.retain(|name| names.contains(name));
        }
        images.insert(image.id.clone(), image);
    }
    blocking(move |_| {
        drop(work);
        Ok(())
    })
    .await?;
    Ok(images.into_values().collect())
}

/// An image whose layers are staged in a work directory.
struct StagedImage {
    image: Image,
    /// Manifests, indexes and config.
    content: Vec<(Digest, Vec<u8>)>,
    layers: Vec<StagedFile>,
    /// See [`Carried::pulled_secs`].
    pulled_secs: Option<u64>,
}

impl StagedImage {
    fn add_name(&mut self, name: &Reference) {
        if let Version::Tag(_) = name.version() {
            self.image.names.insert(name.to_string());
        }
        self.image
            .digests
            .extend(self.content.first().map(|(top, _)| name.at(top).to_string()));
    }
}

/// A file in the work directory, ready to be moved into the blob store.
struct StagedFile {
    digest: Digest,
    path: PathBuf,
    size: u64,
    packing: CompressionFormat,
}

/// The directory or extracted archive that images are imported from.
struct ImportSource<'a> {
    /// The path, for error messages.
    name: String,
    root: OwnedFd,
    /// True for an extracted archive, whose files can be linked instead of copied.
    is_extracted: bool,
    host: Platform,
    work: WorkDir,
    meter: ProgressMeter,
    /// Number of files staged in `work`.
    staged: Cell<u32>,
    stop: &'a CancellationToken,
}

/// An entry of `manifest.json` in a `docker save` archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerSaveEntry {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

/// The manifest generated for an image that has none.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct GeneratedManifest {
    schema_version: u32,
    media_type: &'static str,
    config: GeneratedDescriptor,
    layers: Vec<GeneratedDescriptor>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct GeneratedDescriptor {
    media_type: &'static str,
    digest: Digest,
    size: u64,
}

impl<'a> ImportSource<'a> {
    fn open(
        store: &Store,
        path: &Path,
        limits: Limits,
        host: Platform,
        meter: ProgressMeter,
        stop: &'a CancellationToken,
    ) -> Result<ImportSource<'a>, ContentError> {
        let io = |error: io::Error| ContentError::io("failed to import", path, error);
        let work = store.work()?;
        let is_folder = fs::metadata(path).map_err(io)?.is_dir();
        let root = match is_folder {
            true => path.to_owned(),
            false => {
                let files = work.path.join("files");
                fs::create_dir(&files).map_err(io)?;
                match program::is_program(path) {
                    true => program::write_image(Some(path), &files).map_err(io)?,
                    false => unpack::extract(path, &meter, &files, limits, stop).map_err(io)?,
                }
                files
            }
        };
        Ok(ImportSource {
            name: path.display().to_string(),
            root: fs::File::open(root).map_err(io)?.into(),
            is_extracted: !is_folder,
            host,
            work,
            meter,
            staged: Cell::new(0),
            stop,
        })
    }

    fn images(&self, signatures: &BTreeSet<Digest>) -> Result<Vec<StagedImage>, ContentError> {
        if let Some(index) = self.read("index.json")? {
            let mut index: ImageIndex = go_json::decode(&index, &go_json::MANIFEST)
                .map_err(|error| self.invalid_image(format!("index.json: {error}")))?;
            let mut entries = index.manifests().clone();
            entries.retain(|entry| !manifest::digest_of(entry).is_ok_and(|digest| signatures.contains(&digest)));
            if entries.is_empty() && !signatures.is_empty() {
                return Ok(Vec::new());
            }
            return self.layout(index.set_manifests(entries));
        }
        if let Some(saved) = self.read("manifest.json")? {
            let saved: Vec<DockerSaveEntry> = go_json::decode(&saved, &go_json::DOCKER_SAVE)
                .map_err(|error| self.invalid_image(format!("manifest.json: {error}")))?;
            return saved.into_iter().map(|saved| self.saved(saved)).collect();
        }
        Err(self.invalid_image("found neither index.json (OCI layout) nor manifest.json (`docker save`)".to_owned()))
    }

    fn signatures(&self) -> LayoutSignatures {
        let listing = fs::read_dir(format!("/proc/self/fd/{}/blobs/sha256", self.root.as_raw_fd()));
        let names = listing.into_iter().flatten().flatten().map(|entry| entry.file_name());
        let blobs = names.filter_map(|name| format!("sha256:{}", name.to_str()?).parse().ok());
        LayoutSignatures::find(blobs, |digest, bytes_max| self.document(digest, bytes_max).ok())
    }

    fn invalid_image(&self, reason: String) -> ContentError {
        ContentError::InvalidImage {
            name: self.name.clone(),
            reason,
        }
    }

    fn file(&self, path: &str) -> Result<fs::File, ContentError> {
        let clean = names::clean(path.as_bytes())
            .ok_or_else(|| self.invalid_image(format!("path {path:?} is outside the archive")))?;
        tree::open_file_in(&self.root, &clean).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.invalid_image(format!("{path} is missing")),
            _ => ContentError::io("failed to read", &Path::new(&self.name).join(path), error),
        })
    }

    /// Reads a small file, or returns `None` if it does not exist.
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, ContentError> {
        match tree::open_file_in(&self.root, path.as_bytes()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            _ => self.short(path, MANIFEST_BYTES_MAX).map(Some),
        }
    }

    fn short(&self, path: &str, bytes_max: u64) -> Result<Vec<u8>, ContentError> {
        input::read_from(&mut self.file(path)?, bytes_max).map_err(|error| match error.kind() {
            io::ErrorKind::FileTooLarge => self.invalid_image(format!("{path} is larger than {bytes_max} bytes")),
            _ => ContentError::io("failed to read", &Path::new(&self.name).join(path), error),
        })
    }

    /// Reads a manifest, index or config from an OCI layout and verifies its digest.
    fn document(&self, digest: &Digest, bytes_max: u64) -> Result<Vec<u8>, ContentError> {
        let path = format!("blobs/{}/{}", digest.algorithm(), digest.hex());
        let content = self.short(&path, bytes_max)?;
        match digest.matches(&content) {
            true => Ok(content),
            false => Err(ContentError::DigestMismatch {
                name: format!("{path} in {}", self.name),
                expected: digest.clone(),
                found: Digest::of(&content),
            }),
        }
    }

    /// Hashes a file and stages it in the work directory.
    fn stage(&self, path: &str, expected: Option<&Digest>) -> Result<StagedFile, ContentError> {
        let file = self.file(path)?;
        let staged = self.work.path.join(format!("staged-{}", self.staged.get()));
        self.staged.set(self.staged.get() + 1);
        let mut hasher = expected.map_or_else(|| Digest::of(b"").hasher(), Digest::hasher);
        let (mut size, mut packing) = (0, CompressionFormat::Plain);
        let copy = || -> io::Result<()> {
            let mut to = match self.is_extracted {
                // Hard link the file instead of copying it.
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
                    packing = CompressionFormat::of(&buffer[..read]);
                }
                if self.stop.is_cancelled() {
                    return Err(io::Error::other("the operation was cancelled"));
                }
                hasher.update(&buffer[..read]);
                if let Some(to) = &mut to {
                    to.write_all(&buffer[..read])?;
                }
                size += read as u64;
            }
        };
        copy().map_err(|error| ContentError::io("failed to import", &Path::new(&self.name).join(path), error))?;
        let found = hasher.finish();
        match expected {
            Some(expected) if *expected != found => Err(ContentError::DigestMismatch {
                name: format!("{path} in {}", self.name),
                expected: expected.clone(),
                found,
            }),
            _ => Ok(StagedFile {
                digest: found,
                path: staged,
                size,
                packing,
            }),
        }
    }

    /// Stages all images of an OCI layout. Among entries with the same name, the best platform match is used.
    fn layout(&self, index: &ImageIndex) -> Result<Vec<StagedImage>, ContentError> {
        let mut groups: BTreeMap<String, Vec<Descriptor>> = BTreeMap::new();
        for entry in index.manifests() {
            let group = match (name_of(entry), entry.platform()) {
                (Some(name), _) => name.to_string(),
                (None, Some(_)) => String::new(),
                // Entries without name or platform are all imported.
                (None, None) => entry.digest().to_string(),
            };
            groups.entry(group).or_default().push(entry.clone());
        }
        let (mut staged, mut unsuitable) = (Vec::new(), None);
        for entries in groups.into_values() {
            let mut group = index.clone();
            group.set_manifests(entries);
            match self.stage_from_index(&group) {
                Ok(image) => staged.push(image),
                Err(error @ ContentError::Platform { .. }) => unsuitable = Some(error),
                Err(error) => return Err(error),
            }
        }
        match (staged.is_empty(), unsuitable) {
            (false, _) => Ok(staged),
            (true, Some(error)) => Err(error),
            (true, None) => Err(self.invalid_image("index.json lists no manifests".to_owned())),
        }
    }

    /// Resolves an index to the image for this node's platform, and stages that image.
    fn stage_from_index(&self, index: &ImageIndex) -> Result<StagedImage, ContentError> {
        let mut index = index.clone();
        let mut content: Vec<(Digest, Vec<u8>)> = Vec::new();
        let (mut name, mut carried) = (None, None);
        for _ in 0..=INDEXES_MAX {
            let entry = manifest::choose(&index, &self.host)
                .map_err(|offered| no_matching_platform(&self.host, self.name.clone(), &offered))?;
            if content.is_empty() {
                carried = Carried::of(entry);
            }
            name = name.or_else(|| name_of(entry));
            let digest = manifest::digest_of(entry).map_err(|reason| self.invalid_image(reason))?;
            let document = self.document(&digest, MANIFEST_BYTES_MAX)?;
            let parsed = Manifest::parse(&document).map_err(|reason| self.invalid_image(reason))?;
            content.push((digest.clone(), document));
            match parsed {
                Manifest::Index(inner) => index = *inner,
                Manifest::Image(manifest) => {
                    let (id, _) = manifest::config_of(&manifest).map_err(|reason| self.invalid_image(reason))?;
                    let config = self.document(&id, CONFIG_BYTES_MAX)?;
                    let names: Vec<Reference> = name.into_iter().collect();
                    let is_listed = entry.platform().is_some();
                    let mut image = self.image(&manifest, digest, &content, &config, &names, is_listed)?;
                    image.restricted = carried.is_some();
                    image.add_namespaces(carried.iter().flat_map(|carried| carried.namespaces.clone()));
                    content.push((id, config));
                    let stage = |layer: &Layer| {
                        let path = format!("blobs/{}/{}", layer.blob.algorithm(), layer.blob.hex());
                        self.stage(&path, Some(&layer.blob))
                    };
                    let layers: Result<Vec<StagedFile>, ContentError> = image.layers.iter().map(stage).collect();
                    return Ok(StagedImage {
                        layers: layers?,
                        image,
                        content,
                        pulled_secs: carried.and_then(|carried| carried.pulled_secs),
                    });
                }
            }
        }
        Err(self.invalid_image(format!("image indexes are nested more than {INDEXES_MAX} levels deep")))
    }

    /// Stages one image of a `docker save` archive.
    fn saved(&self, saved: DockerSaveEntry) -> Result<StagedImage, ContentError> {
        let config = self.short(&saved.config, CONFIG_BYTES_MAX)?;
        let id = Digest::of(&config);
        let layers: Result<Vec<StagedFile>, ContentError> =
            saved.layers.iter().map(|path| self.stage(path, None)).collect();
        let layers = layers?;
        let part = |media_type, digest: &Digest, size| GeneratedDescriptor {
            media_type,
            digest: digest.clone(),
            size,
        };
        let written = GeneratedManifest {
            schema_version: 2,
            media_type: "application/vnd.oci.image.manifest.v1+json",
            config: part("application/vnd.oci.image.config.v1+json", &id, config.len() as u64),
            layers: layers
                .iter()
                .map(|layer| part(layer.packing.layer_type(), &layer.digest, layer.size))
                .collect(),
        };
        let document = serde_json::to_vec(&written).map_err(|error| self.invalid_image(error.to_string()))?;
        let Manifest::Image(manifest) = Manifest::parse(&document).map_err(|reason| self.invalid_image(reason))? else {
            return Err(self.invalid_image("the manifest has no layers".to_owned()));
        };
        let names: Result<Vec<Reference>, _> = saved.repo_tags.iter().flatten().map(|name| name.parse()).collect();
        let digest = Digest::of(&document);
        let mut content = vec![(digest.clone(), document)];
        let image = self.image(&manifest, digest, &content, &config, &names?, false)?;
        content.push((id, config));
        Ok(StagedImage {
            image,
            content,
            layers,
            pulled_secs: None,
        })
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
        let draft = UnvalidatedImage {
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
        let mut image = draft.read(&self.host)?;
        let tagged = names.iter().filter(|name| matches!(name.version(), Version::Tag(_)));
        image.names = tagged.map(Reference::to_string).collect();
        image.digests = names
            .iter()
            .map(|name| name.at(&first).to_string())
            .collect::<BTreeSet<_>>();
        Ok(image)
    }
}

/// Returns the fully qualified reference in an index entry's annotations, if any.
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
    whole.or_else(short).or_else(|| Some(Carried::of(entry)?.name))
}
