//! The container image, as an OCI archive that `docker load` reads too. It needs no container engine.

mod base;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Result;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{Arch, VERSION, read, write};

/// The image's name. `localhost` keeps an engine from looking for it in a registry.
const REPOSITORY: &str = "localhost/engenho";
const SECOND_NS: u64 = 1_000_000_000;

/// An entry of an archive.
#[derive(Clone)]
enum Entry {
    Directory(u32),
    File(u32, Vec<u8>),
    Link(String),
}

/// The entries of an archive by their relative paths. Parents are implied.
type Tree = BTreeMap<PathBuf, Entry>;

/// Writes the image into the directory `out`, and returns its file name. `usr` has the binary and its documents, and
/// the Debian system at `root` supplies the libraries and programs. `epoch` is the time of everything.
pub(super) fn build(usr: &Path, root: Option<&Path>, arch: Arch, epoch: u64, out: &Path) -> Result<Option<String>> {
    let given = root
        .map(Path::to_owned)
        .or_else(|| std::env::var_os("ENGENHO_IMAGE_ROOT").map(PathBuf::from));
    let is_host_fit = !arch.is_foreign() && Path::new("/etc/debian_version").exists();
    let Some(root) = given.or_else(|| is_host_fit.then(|| PathBuf::from("/"))) else {
        let name = arch.debian_name();
        eprintln!("warning: this release has NO container image; pass a Debian system for {name} as --image-root");
        return Ok(None);
    };
    let binary = usr.join("bin/engenho");
    let mut own = Tree::from([("usr/bin/engenho".into(), Entry::File(0o755, read(&binary)?))]);
    for document in fs::read_dir(usr.join("share/doc/engenho"))? {
        let document = document?;
        let path = Path::new("usr/share/doc/engenho").join(document.file_name());
        own.insert(path, Entry::File(0o644, read(&document.path())?));
    }
    let archive = archive(&[base::tree(&root, arch, &binary)?, own], arch, epoch)?;
    let name = format!("engenho-{VERSION}-{}-oci.tar", arch.name());
    write(&out.join(&name), &archive, 0o644)?;
    Ok(Some(name))
}

fn archive(layers: &[Tree], arch: Arch, epoch: u64) -> Result<Vec<u8>> {
    let (mut files, mut descriptors, mut diff_ids) = (Tree::new(), Vec::new(), Vec::new());
    for layer in layers {
        let plain = tar(layer, epoch)?;
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        gzip.write_all(&plain)?;
        diff_ids.push(digest(&plain));
        descriptors.push(add_blob(&mut files, "layer.v1.tar+gzip", gzip.finish()?));
    }
    let config = config(arch, epoch, &diff_ids)?.to_string();
    let config = add_blob(&mut files, "config.v1+json", config.into());
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config,
        "layers": descriptors,
    });
    let mut manifest = add_blob(&mut files, "manifest.v1+json", manifest.to_string().into());
    let name = format!("{REPOSITORY}:{VERSION}");
    manifest["platform"] = json!({"architecture": arch.debian_name(), "os": "linux"});
    manifest["annotations"] = json!({"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name});
    let index = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": [manifest],
    });
    // Docker reads only this file, unless it uses containerd's image store.
    let paths = Vec::from_iter(descriptors.iter().map(blob_path));
    let docker = json!([{"Config": blob_path(&config), "RepoTags": [name], "Layers": paths}]);
    let layout = json!({"imageLayoutVersion": "1.0.0"});
    for (name, content) in [("index.json", index), ("manifest.json", docker), ("oci-layout", layout)] {
        files.insert(name.into(), Entry::File(0o644, content.to_string().into()));
    }
    tar(&files, epoch)
}

fn config(arch: Arch, epoch: u64, diff_ids: &[String]) -> Result<Value> {
    let created = jiff::Timestamp::from_second(epoch.try_into()?)?.to_string();
    let history = vec![json!({"created": created, "created_by": "cargo xtask dist"}); diff_ids.len()];
    Ok(json!({
        "architecture": arch.debian_name(),
        "os": "linux",
        "created": created,
        "config": {
            "Entrypoint": ["engenho"],
            "Cmd": ["up"],
            "Env": [
                "PATH=/usr/sbin:/usr/bin",
                // A replaced binary would be lost with the container, and the data might be too new for the image's.
                "ENGENHO_NO_SELF_UPGRADE=true",
                // The default of `engenho kubeconfig --server`: the published port.
                "ENGENHO_SERVER=https://127.0.0.1:6443",
            ],
            "ExposedPorts": {"6443/tcp": {}},
            "Volumes": {"/var/lib/engenho": {}},
            "StopSignal": "SIGTERM",
            "Healthcheck": {
                "Test": ["CMD", "engenho", "status", "--ready"],
                "Interval": 5 * SECOND_NS,
                "Timeout": 10 * SECOND_NS,
                "StartPeriod": 60 * SECOND_NS,
                "Retries": 3,
            },
            "Labels": {
                "org.opencontainers.image.title": "engenho",
                "org.opencontainers.image.version": VERSION,
                "org.opencontainers.image.created": created,
            },
        },
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
        "history": history,
    }))
}

fn digest(content: &[u8]) -> String {
    format!("sha256:{}", data_encoding::HEXLOWER.encode(&Sha256::digest(content)))
}

/// Adds a blob, and returns its descriptor.
fn add_blob(files: &mut Tree, kind: &str, content: Vec<u8>) -> Value {
    let media_type = format!("application/vnd.oci.image.{kind}");
    let descriptor = json!({"mediaType": media_type, "digest": digest(&content), "size": content.len()});
    files.insert(blob_path(&descriptor).into(), Entry::File(0o644, content));
    descriptor
}

fn blob_path(descriptor: &Value) -> String {
    let digest = descriptor["digest"].as_str().unwrap_or_default();
    format!("blobs/{}", digest.replace(':', "/"))
}

/// Returns a tar archive in the order of the paths, in which root owns everything.
fn tar(tree: &Tree, epoch: u64) -> Result<Vec<u8>> {
    let implied = Entry::Directory(0o755);
    let parents = tree.keys().flat_map(|path| path.ancestors().skip(1));
    let mut entries = BTreeMap::from_iter(parents.map(|parent| (parent, &implied)));
    entries.remove(Path::new(""));
    entries.extend(tree.iter().map(|(path, entry)| (path.as_path(), entry)));
    let mut archive = tar::Builder::new(Vec::new());
    for (path, entry) in entries {
        let mut header = tar::Header::new_gnu();
        let (kind, mode, content) = match entry {
            Entry::Directory(mode) => (tar::EntryType::Directory, *mode, &[][..]),
            Entry::File(mode, content) => (tar::EntryType::Regular, *mode, &content[..]),
            Entry::Link(target) => {
                header.set_link_name(target)?;
                (tar::EntryType::Symlink, 0o777, &[][..])
            }
        };
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(epoch);
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, path, content)?;
    }
    Ok(archive.into_inner()?)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn unpack(archive: impl Read) -> BTreeMap<String, Vec<u8>> {
        let mut files = BTreeMap::new();
        for entry in tar::Archive::new(archive).entries().unwrap() {
            let (mut entry, mut content) = (entry.unwrap(), Vec::new());
            assert_eq!(entry.header().mtime().unwrap(), 7);
            entry.read_to_end(&mut content).unwrap();
            files.insert(entry.path().unwrap().display().to_string(), content);
        }
        files
    }

    #[test]
    fn both_indexes_lead_to_the_layer() {
        let layer = Tree::from([("a/b".into(), Entry::File(0o644, b"text".to_vec()))]);
        let files = unpack(&archive(&[layer], Arch::Arm64, 7).unwrap()[..]);
        let parse = |path: &str| serde_json::from_slice::<Value>(&files[path]).unwrap();
        let manifest = parse(&blob_path(&parse("index.json")["manifests"][0]));
        let path = blob_path(&manifest["layers"][0]);
        assert_eq!(parse("manifest.json")[0]["Layers"][0], path);
        assert_eq!(manifest["layers"][0]["digest"], digest(&files[&path]));

        let mut plain = Vec::new();
        let mut gzip = flate2::read::GzDecoder::new(&files[&path][..]);
        gzip.read_to_end(&mut plain).unwrap();
        let config = parse(&blob_path(&manifest["config"]));
        assert_eq!(config["rootfs"]["diff_ids"][0], digest(&plain));
        assert_eq!(unpack(&plain[..])["a/b"], b"text");
    }

    #[test]
    fn compose_file_names_this_version() {
        let compose = fs::read_to_string(xtask::workspace().join("packaging/compose.yaml")).unwrap();
        assert!(compose.contains(&format!("{REPOSITORY}:{VERSION}}}")));
    }
}
