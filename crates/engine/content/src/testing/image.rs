//! Builder of small OCI images for tests.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tar::{Builder, EntryType, Header};

use crate::digest::Digest;
use crate::platform::Platform;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// Builds a test image. Methods that add files write to the topmost layer.
pub struct ImageBuilder {
    platform: Platform,
    config: BTreeMap<&'static str, Value>,
    env: Vec<String>,
    /// Tar archives of the finished layers, bottom first.
    layers: Vec<Vec<u8>>,
    open: Builder<Vec<u8>>,
    packing: Compression,
}

/// A built image: its blobs by digest, and the digest of its manifest.
#[derive(Debug, Clone)]
pub struct TestImage {
    /// Digest of the manifest or index.
    pub manifest: Digest,
    /// Media type of the manifest or index.
    pub media_type: &'static str,
    /// Manifest, config and layers.
    pub blobs: BTreeMap<Digest, Vec<u8>>,
    platform: Platform,
}

impl Default for ImageBuilder {
    fn default() -> ImageBuilder {
        ImageBuilder::new()
    }
}

impl ImageBuilder {
    /// Starts an image for the host platform, with one empty layer.
    pub fn new() -> ImageBuilder {
        ImageBuilder {
            platform: Platform::host(),
            config: BTreeMap::new(),
            env: vec!["PATH=/usr/sbin:/usr/bin:/sbin:/bin".to_owned()],
            layers: Vec::new(),
            open: Builder::new(Vec::new()),
            packing: Compression::fast(),
        }
    }

    /// Adds a static busybox, such as Debian's `busybox-static`, and a symlink for each of its applets.
    pub fn busybox(mut self, path: &Path) -> io::Result<ImageBuilder> {
        self = self.folder("tmp", 0o1777).folder("root", 0o700).folder("etc", 0o755);
        self = self.file("bin/busybox", 0o755, fs::read(path)?);
        let commands = Command::new(path).arg("--list").output()?;
        for command in String::from_utf8_lossy(&commands.stdout)
            .lines()
            .filter(|command| *command != "busybox")
        {
            self = self.symlink(&format!("bin/{command}"), "busybox");
        }
        self = self.file(
            "etc/passwd",
            0o644,
            "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n",
        );
        Ok(self.file("etc/group", 0o644, "root:x:0:\nnogroup:x:65534:\n"))
    }

    /// Adds a file.
    pub fn file(self, path: &str, mode: u32, content: impl AsRef<[u8]>) -> ImageBuilder {
        let content = content.as_ref();
        let mut header = header(EntryType::Regular, mode);
        header.set_size(content.len() as u64);
        self.tar(|archive| archive.append_data(&mut header, path, content))
    }

    /// Adds a directory.
    pub fn folder(self, path: &str, mode: u32) -> ImageBuilder {
        let mut header = header(EntryType::Directory, mode);
        self.tar(|archive| archive.append_data(&mut header, path, io::empty()))
    }

    /// Adds a symbolic link.
    pub fn symlink(self, path: &str, target: &str) -> ImageBuilder {
        let mut header = header(EntryType::Symlink, 0o777);
        self.tar(|archive| archive.append_link(&mut header, path, target))
    }

    /// Adds arbitrary entries to the layer's tar archive.
    ///
    /// # Panics
    ///
    /// Panics if `add` fails.
    pub fn tar(mut self, add: impl FnOnce(&mut Builder<Vec<u8>>) -> io::Result<()>) -> ImageBuilder {
        add(&mut self.open).expect("the test builds a valid archive");
        self
    }

    /// Starts a new layer on top.
    pub fn layer(mut self) -> ImageBuilder {
        self.close();
        self
    }

    /// Adds a layer from raw bytes, which need not be a valid tar archive.
    pub fn raw_layer(mut self, archive: Vec<u8>) -> ImageBuilder {
        self.close();
        self.layers.push(archive);
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: &str) -> ImageBuilder {
        self.env.push(format!("{name}={value}"));
        self
    }

    /// Sets `Entrypoint`.
    pub fn entrypoint(self, command: &[&str]) -> ImageBuilder {
        self.set("Entrypoint", json!(command))
    }

    /// Sets `Cmd`: the arguments of the entrypoint, or the command if there is no entrypoint.
    pub fn cmd(self, arguments: &[&str]) -> ImageBuilder {
        self.set("Cmd", json!(arguments))
    }

    /// Sets the user, as `USER` or `UID:GID`.
    pub fn user(self, user: &str) -> ImageBuilder {
        self.set("User", json!(user))
    }

    /// Sets the working directory.
    pub fn working_dir(self, path: &str) -> ImageBuilder {
        self.set("WorkingDir", json!(path))
    }

    /// Sets the architecture in the image config.
    pub fn architecture(mut self, architecture: &str) -> ImageBuilder {
        self.platform.architecture = architecture.to_owned();
        self
    }

    /// Sets the variant of the architecture in the image config.
    pub fn variant(mut self, variant: &str) -> ImageBuilder {
        self.platform.variant = variant.to_owned();
        self
    }

    fn set(mut self, key: &'static str, value: Value) -> ImageBuilder {
        self.config.insert(key, value);
        self
    }

    fn close(&mut self) {
        let archive = std::mem::replace(&mut self.open, Builder::new(Vec::new()));
        let archive = archive.into_inner().expect("writing to memory does not fail");
        // An empty tar archive is 1024 zero bytes.
        if archive.len() > 1024 {
            self.layers.push(archive);
        }
    }

    /// Compresses the layers, and generates the config and manifest.
    pub fn build(mut self) -> TestImage {
        self.close();
        let mut blobs = BTreeMap::new();
        let mut add = |media_type: &str, content: Vec<u8>| {
            let (digest, size) = (Digest::of(&content), content.len());
            blobs.insert(digest.clone(), content);
            (
                digest.clone(),
                json!({ "mediaType": media_type, "digest": digest, "size": size }),
            )
        };
        let diff_ids: Vec<Digest> = self.layers.iter().map(|layer| Digest::of(layer)).collect();
        let layers: Vec<Value> = self
            .layers
            .iter()
            .map(|layer| add(LAYER, gzip(layer, self.packing)).1)
            .collect();
        self.config.insert("Env", json!(self.env));
        let mut config = json!({
            "architecture": self.platform.architecture,
            "os": self.platform.os,
            "config": self.config,
            "rootfs": { "type": "layers", "diff_ids": diff_ids },
        });
        if !self.platform.variant.is_empty() {
            config["variant"] = json!(self.platform.variant);
        }
        let (_, config) = add(CONFIG, config.to_string().into_bytes());
        let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers });
        let (manifest, _) = add(MANIFEST, manifest.to_string().into_bytes());
        TestImage {
            manifest,
            media_type: MANIFEST,
            blobs,
            platform: self.platform,
        }
    }
}

impl TestImage {
    /// Returns an image with one incompressible layer of about `bytes` bytes. The content depends only on `seed`.
    pub fn noise(bytes: usize, seed: u8) -> TestImage {
        // The block is longer than gzip's window.
        let block: Vec<u8> = (0..4099_u32)
            .flat_map(|number| {
                Sha256::new()
                    .chain_update([seed])
                    .chain_update(number.to_le_bytes())
                    .finalize()
            })
            .collect();
        let mut content = block.repeat(bytes.div_ceil(block.len()));
        content.truncate(bytes);
        let builder = ImageBuilder {
            // Use stored blocks, as gzip does for random data. The fast level would produce a larger blob that is slow
            // to unpack.
            packing: Compression::none(),
            ..ImageBuilder::new()
        };
        builder.file("noise", 0o644, content).build()
    }

    /// Returns the largest blob.
    pub fn largest(&self) -> (&Digest, &Vec<u8>) {
        self.blobs
            .iter()
            .max_by_key(|(_, content)| content.len())
            .expect("an image has a manifest")
    }

    /// Returns a multi-platform index of `images`.
    pub fn index(images: &[TestImage]) -> TestImage {
        let entries: Vec<Value> = images.iter().map(|image| image.entry(None)).collect();
        let index = json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries })
            .to_string()
            .into_bytes();
        let mut blobs: BTreeMap<_, _> = images.iter().flat_map(|image| image.blobs.clone()).collect();
        let manifest = Digest::of(&index);
        blobs.insert(manifest.clone(), index);
        TestImage {
            manifest,
            media_type: INDEX,
            blobs,
            platform: Platform::host(),
        }
    }

    fn entry(&self, name: Option<&str>) -> Value {
        let size = self.blobs[&self.manifest].len();
        let mut entry = json!({ "mediaType": self.media_type, "digest": self.manifest, "size": size });
        if self.media_type == MANIFEST {
            entry["platform"] = json!({ "architecture": self.platform.architecture, "os": self.platform.os });
        }
        if let Some(name) = name {
            entry["annotations"] = json!({ "org.opencontainers.image.ref.name": name });
        }
        entry
    }

    /// Writes images with their names to a directory, as an OCI layout.
    pub fn write_layout(folder: &Path, images: &[(&TestImage, Option<&str>)]) -> io::Result<()> {
        fs::create_dir_all(folder.join("blobs/sha256"))?;
        let entries: Vec<Value> = images.iter().map(|(image, name)| image.entry(*name)).collect();
        fs::write(
            folder.join("oci-layout"),
            json!({ "imageLayoutVersion": "1.0.0" }).to_string(),
        )?;
        fs::write(
            folder.join("index.json"),
            json!({ "schemaVersion": 2, "manifests": entries }).to_string(),
        )?;
        for (digest, content) in images.iter().flat_map(|(image, _)| &image.blobs) {
            fs::write(folder.join("blobs/sha256").join(digest.hex()), content)?;
        }
        Ok(())
    }

    /// Writes the image in the legacy `docker save` format, with uncompressed layers.
    pub fn write_docker_archive(&self, file: &Path, names: &[&str]) -> io::Result<()> {
        let manifest: Value = serde_json::from_slice(&self.blobs[&self.manifest])?;
        let blob = |entry: &Value| -> io::Result<&Vec<u8>> {
            let digest = entry["digest"].as_str().and_then(|digest| digest.parse().ok());
            digest
                .and_then(|digest: Digest| self.blobs.get(&digest))
                .ok_or_else(|| io::ErrorKind::NotFound.into())
        };
        let mut archive = Builder::new(fs::File::create(file)?);
        let mut add = |path: &str, content: &[u8]| {
            let mut header = header(EntryType::Regular, 0o644);
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, path, content)
        };
        let mut layers = Vec::new();
        for (number, layer) in manifest["layers"].as_array().into_iter().flatten().enumerate() {
            let mut content = Vec::new();
            io::copy(&mut flate2::read::GzDecoder::new(&blob(layer)?[..]), &mut content)?;
            let path = format!("{number}/layer.tar");
            add(&path, &content)?;
            layers.push(path);
        }
        add("config.json", blob(&manifest["config"])?)?;
        let saved = json!([{ "Config": "config.json", "RepoTags": names, "Layers": layers }]);
        add("manifest.json", saved.to_string().as_bytes())?;
        archive.into_inner()?.flush()
    }
}

fn header(kind: EntryType, mode: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_mtime(1_700_000_000);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header
}

fn gzip(content: &[u8], packing: Compression) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), packing);
    encoder
        .write_all(content)
        .and_then(|()| encoder.finish())
        .expect("writing to memory does not fail")
}
