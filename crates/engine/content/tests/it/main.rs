//! Integration tests of the image store: pulls from an in-process registry, imports and overlayfs mounts.

#![allow(clippy::disallowed_methods)]

mod distribution;
mod gc;
mod import_export;
mod malicious_layers;
mod mounting;
mod privileges;
mod pulling;
mod redirects;
mod registries;

use std::path::{Path, PathBuf};

use engenho_content::testing::{ImageBuilder, TestImage};
use engenho_content::{Images, ImagesOptions};

/// Returns true if this process can chown files and create overlayfs whiteouts. Prints a skip notice otherwise.
fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        println!("skipped: unpacking images needs root");
    }
    is_root
}

/// Opens a store in a temporary directory, which must outlive the store.
fn store() -> (tempfile::TempDir, Images) {
    let dir = tempfile::tempdir().unwrap();
    let images = Images::open(options(dir.path())).unwrap();
    (dir, images)
}

fn options(dir: &Path) -> ImagesOptions {
    ImagesOptions {
        reserve_bytes: 0,
        ..ImagesOptions::new(dir)
    }
}

/// Returns an image of two layers with one file each. The lower layer is incompressible.
fn two_layers(size: usize) -> TestImage {
    let mut state = 1_u64;
    let noise = std::iter::repeat_with(|| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    });
    ImageBuilder::new()
        .file("below", 0o644, noise.take(size).collect::<Vec<u8>>())
        .layer()
        .file("above", 0o600, "above")
        .entrypoint(&["/bin/sh"])
        .user("1000:1000")
        .build()
}

/// Lists a subdirectory of the store.
fn entries(dir: &Path, folder: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.join(folder)).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}
