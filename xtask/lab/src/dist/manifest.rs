//! A release's directory: its manifest, `SHA256SUMS` and signature.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use data_encoding::HEXLOWER;
use revoada_core::release::{MANIFEST_BYTES_MAX, MANIFEST_FILE, Manifest, ReleaseSigner, SIGNATURE_FILE};
use sha2::{Digest, Sha256};

use super::{Arch, read};

const SUMS_FILE: &str = "SHA256SUMS";
const KEY_BYTES_MAX: u64 = 64 * 1024;

/// A `file` line of a manifest.
struct Entry {
    architecture: String,
    name: String,
    sha256: [u8; 32],
}

fn entries(manifest: &Manifest) -> Vec<Entry> {
    let entry = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        ["file", architecture, _, name] => Some(Entry {
            architecture: architecture.to_owned(),
            name: name.to_owned(),
            sha256: manifest.file(name)?,
        }),
        _ => None,
    };
    manifest.to_string().lines().filter_map(entry).collect()
}

pub(super) fn sha256(content: &[u8]) -> [u8; 32] {
    Sha256::digest(content).into()
}

pub(super) fn read_key(path: &Path) -> Result<ReleaseSigner> {
    let failed = || format!("failed to read the private key {}", path.display());
    ReleaseSigner::from_pem(&foundation::input::read(path, KEY_BYTES_MAX).with_context(failed)?).with_context(failed)
}

fn read_manifest(release: &Path) -> Result<Manifest> {
    let path = release.join(MANIFEST_FILE);
    let failed = || format!("failed to read {}", path.display());
    let text = foundation::input::read(&path, MANIFEST_BYTES_MAX as u64).with_context(failed)?;
    Manifest::parse(&text).with_context(failed)
}

/// Returns the manifest of a release whose files all match it.
pub(super) fn read_checked(release: &Path) -> Result<Manifest> {
    let manifest = read_manifest(release)?;
    for entry in entries(&manifest) {
        let path = release.join(&entry.name);
        ensure!(
            sha256(&read(&path)?) == entry.sha256,
            "{} differs from its hash in {MANIFEST_FILE}; build the release again",
            path.display()
        );
    }
    Ok(manifest)
}

/// Signs the manifest of a release that has passed [`read_checked`].
pub(super) fn sign(release: &Path, manifest: &Manifest, signer: &ReleaseSigner) -> Result<()> {
    let signed = signer.sign(manifest)?;
    replace(&release.join(MANIFEST_FILE), signed.text().as_bytes())?;
    replace(&release.join(SIGNATURE_FILE), signed.signature())
}

/// Moves the files of `built` from `staged` to `out`. Other architectures stay in the manifest if they have the same
/// source.
pub(super) fn add_build(built: &Manifest, staged: &Path, out: &Path) -> Result<()> {
    let mut manifest = Manifest::new(built.version(), built.commit());
    if out.join(MANIFEST_FILE).exists() {
        let earlier = read_checked(out).ok().filter(|earlier| is_same_source(earlier, built));
        match earlier {
            Some(earlier) => extend(&mut manifest, &earlier),
            None => eprintln!(
                "warning: the earlier packages in {} have another commit or were changed; the manifest omits them",
                out.display()
            ),
        }
    }
    extend(&mut manifest, built);
    remove_signature(out)?;
    for entry in entries(built) {
        fs::rename(staged.join(&entry.name), out.join(&entry.name))?;
    }
    write_lists(&manifest, out)
}

/// Copies several builds of one commit to `out`, under one manifest.
pub(super) fn merge(builds: &[PathBuf], out: &Path) -> Result<()> {
    let manifests: Vec<_> = builds.iter().map(|build| read_checked(build)).collect::<Result<_>>()?;
    let first = manifests.first().context("there is no build to merge")?;
    let mut merged = Manifest::new(first.version(), first.commit());
    for (build, manifest) in builds.iter().zip(&manifests) {
        ensure!(
            is_same_source(manifest, first),
            "{} is version {} at commit `{}`, but {} is {} at `{}`; build both from one commit",
            build.display(),
            manifest.version(),
            manifest.commit(),
            builds[0].display(),
            first.version(),
            first.commit()
        );
        let differs = |entry: &Entry| merged.file(&entry.name).is_some_and(|known| known != entry.sha256);
        if let Some(entry) = entries(manifest).into_iter().find(differs) {
            bail!("two builds have a different {}; leave one of them out", entry.name);
        }
        extend(&mut merged, manifest);
    }
    fs::create_dir_all(out).with_context(|| format!("failed to create {}", out.display()))?;
    remove_signature(out)?;
    for (build, manifest) in builds.iter().zip(&manifests) {
        for entry in entries(manifest) {
            replace(&out.join(&entry.name), &read(&build.join(&entry.name))?)?;
        }
    }
    write_lists(&merged, out)
}

fn is_same_source(one: &Manifest, other: &Manifest) -> bool {
    (one.version(), one.commit()) == (other.version(), other.commit())
}

fn extend(manifest: &mut Manifest, other: &Manifest) {
    for architecture in [Arch::Amd64, Arch::Arm64].map(Arch::debian_name) {
        if let Some(sha256) = other.binary(architecture) {
            manifest.add_binary(architecture, sha256);
        }
    }
    for entry in entries(other) {
        manifest.add_file(&entry.architecture, &entry.name, entry.sha256);
    }
}

fn remove_signature(release: &Path) -> Result<()> {
    match fs::remove_file(release.join(SIGNATURE_FILE)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error).context("failed to remove the old signature"),
        _ => Ok(()),
    }
}

fn write_lists(manifest: &Manifest, release: &Path) -> Result<()> {
    let line = |entry: &Entry| format!("{}  {}\n", HEXLOWER.encode(&entry.sha256), entry.name);
    let sums: String = entries(manifest).iter().map(line).collect();
    replace(&release.join(SUMS_FILE), sums.as_bytes())?;
    replace(&release.join(MANIFEST_FILE), manifest.to_string().as_bytes())
}

fn replace(path: &Path, content: &[u8]) -> Result<()> {
    let mode = if path.ends_with(super::INSTALL_SCRIPT) {
        0o755
    } else {
        0o644
    };
    foundation::file::replace(path, content, mode).with_context(|| format!("failed to write {}", path.display()))
}
