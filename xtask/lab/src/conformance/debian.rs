//! Debian packages for the stand-in images and the DNS resolver. They are unpacked, not installed.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};

const PACKAGES: &str =
    "apache2-bin bind9-dnsutils conntrack curl dnsmasq-base etcd-server iperf iproute2 netcat-openbsd nginx";

/// Returns Debian's shared library directory, relative to the root.
pub(crate) fn libraries() -> String {
    format!("lib/{}-linux-gnu", std::env::consts::ARCH)
}

/// Returns `LD_LIBRARY_PATH` for programs unpacked under `root`. Libraries already installed on the machine are not
/// downloaded.
pub(crate) fn library_path(root: &Path) -> OsString {
    let mut path = root.join("usr").join(libraries()).into_os_string();
    path.push(":");
    path.push(root.join(libraries()));
    path
}

/// Returns the folder that keeps downloads between runs.
pub(crate) fn tools() -> anyhow::Result<PathBuf> {
    std::env::var_os("ENGENHO_TOOLS")
        .map(PathBuf::from)
        .or_else(|| Some(std::env::home_dir()?.join(".cache/engenho-tools")))
        .context("no download directory; set HOME or ENGENHO_TOOLS")
}

/// Downloads and unpacks the e2e suite's packages unless that was done before. Returns the root of their files.
pub(crate) fn unpack() -> anyhow::Result<PathBuf> {
    let folder = tools()?.join("e2e-debian");
    let (archives, root, stamp) = (folder.join("archives"), folder.join("root"), folder.join("stamp"));
    if fs::read_to_string(&stamp).is_ok_and(|packages| packages == PACKAGES) {
        return Ok(root);
    }
    println!("downloading {PACKAGES}");
    download(PACKAGES, &archives, &root)?;
    fs::write(stamp, PACKAGES)?;
    Ok(root)
}

/// Unpacks the space-separated packages into `root`, with those of their dependencies that are not installed.
pub(crate) fn download(packages: &str, archives: &Path, root: &Path) -> anyhow::Result<()> {
    static IS_UPDATED: AtomicBool = AtomicBool::new(false);
    fs::create_dir_all(archives.join("partial"))?;
    if !IS_UPDATED.swap(true, Ordering::Relaxed) {
        run(Command::new("apt-get").args(["-qq", "update"]))?;
    }
    run(Command::new("apt-get")
        .args(["-qq", "-y", "-o", "Debug::NoLocking=1", "-o"])
        .arg(format!("Dir::Cache::archives={}", archives.display()))
        .args(["install", "--download-only", "--no-install-recommends", "--reinstall"])
        .args(packages.split(' ')))?;
    for entry in fs::read_dir(archives)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "deb") {
            run(Command::new("dpkg-deb").arg("--extract").arg(&path).arg(root))?;
        }
    }
    Ok(())
}

/// Runs a package manager, and shows its errors if it fails.
pub(crate) fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command
        .output()
        .with_context(|| format!("failed to run {command:?}; the images are made of its packages"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed: {errors}");
    Ok(())
}
