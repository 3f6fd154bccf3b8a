//! A registry of static files. It keeps images between runs, because building them takes minutes.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use engenho_harness::images::BUSYBOX;
use tokio::process::{Child, Command};
use xtask::binary::existing;

use super::description::Image;
use super::packages::Roots;
use super::{entries, images};
use crate::conformance::debian;

fn folder() -> anyhow::Result<PathBuf> {
    Ok(debian::tools()?.join("addons/registry"))
}

/// Builds and stores an image, unless its description, its files and the builder are unchanged.
pub(crate) fn store(reference: &str, image: &Image, roots: &Roots) -> anyhow::Result<()> {
    let (name, tag) = reference.split_once(':').context("want NAME:TAG")?;
    let mut inputs = blake3::Hasher::new();
    inputs
        .update(include_bytes!("images.rs"))
        .update(format!("{tag} {image:?}").as_bytes());
    for source in image.files.values() {
        hash_files(&mut inputs, &existing(&source.locate(roots)?)?)?;
    }
    let (inputs, repository) = (inputs.finalize().to_string(), folder()?.join("v2").join(name));
    let (stamp, blobs) = (repository.join("stamp"), repository.join("blobs"));
    if fs::read_to_string(&stamp).is_ok_and(|stored| stored == inputs) {
        return Ok(());
    }
    println!("building the image {reference}");
    let built = images::build(image, roots)?;
    if repository.exists() {
        fs::remove_dir_all(&repository)?;
    }
    fs::create_dir_all(&blobs)?;
    std::os::unix::fs::symlink("blobs", repository.join("manifests"))?;
    for (digest, content) in &built.blobs {
        fs::write(blobs.join(digest.to_string()), content)?;
    }
    fs::write(blobs.join(tag), &built.blobs[&built.manifest])?;
    Ok(fs::write(stamp, inputs)?)
}

/// Hashes the names, sizes, modes and modification times at and below a path.
fn hash_files(hasher: &mut blake3::Hasher, path: &Path) -> anyhow::Result<()> {
    let file = path.symlink_metadata()?;
    let facts = (path.file_name(), file.len(), file.permissions(), file.modified()?);
    hasher.update(format!("{facts:?}").as_bytes());
    if file.is_dir() {
        entries(path).iter().try_for_each(|entry| hash_files(hasher, entry))?;
    }
    Ok(())
}

/// Serves the stored images until the process is dropped.
pub(crate) fn serve(address: SocketAddr) -> anyhow::Result<Child> {
    Command::new(BUSYBOX)
        .args(["httpd", "-f", "-c", "/dev/null", "-p", &address.to_string(), "-h"])
        .arg(folder()?)
        .kill_on_drop(true)
        .spawn()
        .context("failed to start the registry")
}
