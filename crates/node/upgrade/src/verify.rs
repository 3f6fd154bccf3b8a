//! Verification of binaries against the cluster's release keys. Nothing here runs a binary or uses the network.

use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use foundation::input;
use revoada::{MEMBER_FILE, MemberTrust};
use revoada_core::release::{Approval, MANIFEST_BYTES_MAX, MANIFEST_FILE, ReleaseHistory, ReleaseKey, SignedManifest};
use revoada_log::OsDisk;
use sha2::{Digest, Sha256};

use super::binary;

/// Number of directories in which a manifest is looked for. A tarball unpacks its binary as `NAME/bin/engenho`.
const SEARCHED_DIRS: usize = 3;

/// Directory in which the install script and `engenho install` keep the manifest of `PREFIX/bin/engenho`.
const INSTALLED_DIR: &str = "share/doc/engenho";

/// Returns the nearest manifest in or above a binary's directory, or the one that was installed with it.
pub fn find_manifest(binary: &Path) -> Option<PathBuf> {
    let dir = std::path::absolute(binary).ok()?.parent()?.canonicalize().ok()?;
    let mut dirs = Vec::from_iter(dir.ancestors().take(SEARCHED_DIRS).map(Path::to_owned));
    // The installed manifest is within the binary's prefix, and so nearer than the directory above that.
    if let Some(prefix) = dir.parent() {
        dirs.insert(2, prefix.join(INSTALLED_DIR));
    }
    let mut paths = dirs.iter().map(|dir| dir.join(MANIFEST_FILE));
    paths.find(|path| path.is_file())
}

/// Reads a manifest and its signature, `PATH.sig`, and verifies that one of `keys` has signed it.
fn read_manifest(path: &Path, keys: &[ReleaseKey]) -> Result<SignedManifest> {
    let read = |path: &Path| {
        input::read(path, MANIFEST_BYTES_MAX as u64).map_err(|error| {
            let advice = match error.kind() {
                ErrorKind::NotFound => "put the release's MANIFEST and MANIFEST.sig in one directory",
                _ => "give the release's MANIFEST",
            };
            anyhow!("failed to read {} ({error}): {advice}", path.display())
        })
    };
    let (text, signature) = (read(path)?, read(&path.with_added_extension("sig"))?);
    SignedManifest::verify(&text, &signature, keys).map_err(|error| {
        anyhow!(
            "the manifest {} is refused, because {error}: check its source, and the keys in `engenho upgrade keys list`",
            path.display()
        )
    })
}

/// Verifies the manifest at `given`, or else the one that belongs to `binaries`.
pub(super) fn manifest_of(binaries: &[PathBuf], given: Option<&Path>, keys: &[ReleaseKey]) -> Result<SignedManifest> {
    let found = || binaries.iter().find_map(|binary| find_manifest(binary));
    let Some(path) = given.map(Path::to_owned).or_else(found) else {
        bail!(
            "the cluster has a release key, and the binary has no signed manifest: put MANIFEST and MANIFEST.sig beside \
             it, or pass --manifest; --rollback returns to the unsigned binary that the members ran before"
        );
    };
    read_manifest(&path, keys)
}

fn sha256(path: &Path) -> std::io::Result<[u8; 32]> {
    let (mut file, mut hasher, mut buffer) = (std::fs::File::open(path)?, Sha256::new(), vec![0; 1 << 16]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher.finalize().into()),
            length => hasher.update(&buffer[..length]),
        }
    }
}

/// Checks that an approval covers the file at `path`, which is for `architecture`. Errors refer to it as `name`.
pub(super) async fn check(approval: &Approval, path: &Path, name: &str, architecture: &str) -> Result<()> {
    let Some(signed) = approval.signed() else {
        // The members of another architecture compare with their own previous binary.
        let is_foreign = architecture != engenho_host::machine_info::architecture();
        ensure!(
            is_foreign || has_run(path).await?,
            "{name} is not the binary that this member runs or ran before its last upgrade: give that one, or a signed \
             one without --rollback"
        );
        return Ok(());
    };
    let path = path.to_owned();
    let sha256 = tokio::task::spawn_blocking(move || sha256(&path)).await??;
    let checked = signed.manifest().check_binary(architecture, sha256);
    checked.map_err(|error| anyhow!("{name} is refused, because {error}: use a binary and its own manifest"))
}

/// Returns whether the file equals the running binary, or the one that the last upgrade replaced.
async fn has_run(path: &Path) -> Result<bool> {
    let hash = binary::hash(path).await?;
    for own in [
        binary::previous_path(&binary::installed_path()?),
        binary::RUNNING.into(),
    ] {
        if binary::hash(&own).await.is_ok_and(|own| own == hash) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Verifies a binary against the release keys of the member in `data_dir`, which need not run. The manifest is one of an
/// earlier upgrade, or lies beside the binary.
///
/// Returns the signer's fingerprint, or `None` if there is no member or no release key.
pub fn check_binary(data_dir: &Path, binary: &Path) -> Result<Option<String>> {
    let stored = MemberTrust::load(&OsDisk, &data_dir.join(MEMBER_FILE)).context("failed to read the release keys")?;
    let history = ReleaseHistory::of(stored.as_ref().map_or(&[], |(view, _)| view.state().blocks()));
    if history.keys().is_empty() {
        return Ok(None);
    }
    let (name, architecture) = (binary.display(), binary::architecture(binary)?);
    let sha256 = sha256(binary).with_context(|| format!("failed to read {name}"))?;
    let approvals = history.upgrades().iter().rev().map(|upgrade| &upgrade.approval);
    let mut recorded = approvals
        .filter(|approval| history.trusts(approval))
        .filter_map(Approval::signed);
    if let Some(signed) = recorded.find(|signed| signed.manifest().binary(architecture) == Some(sha256)) {
        return Ok(Some(signed.signer().to_string()));
    }
    let Some(path) = find_manifest(binary) else {
        bail!(
            "the cluster has a release key, and {name} has no signed manifest: put MANIFEST and MANIFEST.sig beside it"
        );
    };
    let signed = read_manifest(&path, history.keys())?;
    match signed.manifest().check_binary(architecture, sha256) {
        Ok(()) => Ok(Some(signed.signer().to_string())),
        Err(error) => bail!("{name} is refused, because {error}: use a binary and its own manifest"),
    }
}
