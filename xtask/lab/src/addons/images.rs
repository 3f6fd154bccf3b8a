//! Images made of an add-on's programs and their shared libraries.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::Context;
use engenho_harness::images::{BUSYBOX, ImageBuilder, TestImage};
use xtask::binary::existing;

use super::description::{Image, Origin};
use super::packages::{PYTHON, Roots};
use crate::conformance::debian;
use crate::conformance::images::Sources;
use crate::conformance::rootfs::Rootfs;

/// The libraries that wheels expect of the system, apart from those of Python itself.
const MANYLINUX: &str = "libstdc++.so.6 libpthread.so.0 librt.so.1 libdl.so.2 libutil.so.1 libresolv.so.2";

/// Builds an image.
pub(crate) fn build(image: &Image, roots: &Roots) -> anyhow::Result<TestImage> {
    let busybox = Path::new(BUSYBOX);
    let sources = Sources {
        programs: busybox.parent().unwrap_or(busybox),
        // Any folder without libraries does for an add-on without Debian packages.
        debian: roots.get(&Origin::Debian).unwrap_or(&roots[&Origin::Here]),
        stand_in: busybox,
    };
    let mut root = sources.bash()?;
    if image.files.values().any(|source| source.origin == Origin::Pypi) {
        add_python(&mut root)?;
    }
    for (path, source) in &image.files {
        let from = existing(&source.locate(roots)?)?;
        add(&mut root, &from, Path::new(path))?;
        // Wheels bring their own libraries.
        if source.origin != Origin::Pypi {
            add_libraries(&mut root, &from)?;
        }
    }
    if let Some(user) = &image.user {
        root.edit(|built| built.user(user));
    }
    let entrypoint: Vec<_> = image.entrypoint.iter().map(String::as_str).collect();
    let built = image
        .env
        .iter()
        .fold(root.image, |built, (name, value)| built.env(name, value));
    Ok(built.entrypoint(&entrypoint).build())
}

/// Adds a layer with this machine's Python.
fn add_python(root: &mut Rootfs) -> anyhow::Result<()> {
    let python = existing(Path::new(PYTHON))?;
    let standard_library = Path::new("/usr/lib").join(python.file_name().unwrap_or_default());
    add(root, &python, Path::new(PYTHON))?;
    add_libraries(root, &python)?;
    for entry in super::entries(&standard_library) {
        // This folder has only large static libraries.
        if !entry.to_string_lossy().contains("/config-") {
            add(root, &entry, &entry)?;
        }
    }
    add_libraries(root, &standard_library.join("lib-dynload"))?;
    for name in MANYLINUX.split(' ') {
        let path = format!("{}/{name}", debian::libraries());
        root.packaged(&path, &path)?;
    }
    root.edit(ImageBuilder::layer);
    Ok(())
}

/// Adds a file or a folder. Modification times are kept, because Python's bytecode is only valid with them.
fn add(root: &mut Rootfs, from: &Path, path: &Path) -> anyhow::Result<()> {
    let (path, mut added) = (path.strip_prefix("/").unwrap_or(path), Ok(()));
    root.edit(|image| {
        image.tar(|archive| {
            archive.follow_symlinks(false);
            added = match from.is_dir() {
                true => archive.append_dir_all(path, from),
                false => archive.append_path_with_name(from, path),
            };
            Ok(())
        })
    });
    added.with_context(|| format!("failed to add {} to an image", from.display()))
}

/// Adds the shared libraries of every program at or below a path.
fn add_libraries(root: &mut Rootfs, path: &Path) -> anyhow::Result<()> {
    let (kind, mut magic) = (path.symlink_metadata()?, [0; 4]);
    if kind.is_dir() {
        super::entries(path)
            .iter()
            .try_for_each(|entry| add_libraries(root, entry))
    } else if kind.is_file() && File::open(path)?.read_exact(&mut magic).is_ok() && magic == *b"\x7fELF" {
        root.libraries_of(path)
    } else {
        Ok(())
    }
}
