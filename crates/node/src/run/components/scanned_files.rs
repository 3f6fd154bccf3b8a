//! The files whose mode and owner the compliance scan checks.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use engenho_cli::setting_table::SETTINGS;
use engenho_host::identity::KEY_FILE;
use engenho_kensa::{FileFacts, FileRole};
use engenho_member::keys::SNAPSHOT_PASSPHRASE_FILE;

use super::Context;
use crate::cli::EffectiveConfig;

/// Returns a function that inspects the files as they are at the time of a scan.
pub(crate) fn inspector(cx: &Context<'_>, effective: &EffectiveConfig) -> impl Fn() -> Vec<FileFacts> + use<> {
    let mut fixed: Vec<(FileRole, PathBuf)> = vec![
        (FileRole::DataDir, cx.data_dir.path().to_owned()),
        (FileRole::Kubeconfig, cx.data_dir.join("admin.kubeconfig")),
        (FileRole::Keys, cx.data_dir.join("etcd/client.key")),
        (FileRole::Keys, cx.paths.kubelet.join("config.json")),
        (FileRole::Keys, "/etc/engenho/env".into()),
        (FileRole::Service, "/etc/systemd/system/engenho.service".into()),
        (FileRole::Service, "/usr/lib/systemd/system/engenho.service".into()),
        (FileRole::Service, "/etc/init.d/engenho".into()),
    ];
    fixed.extend(effective.file.clone().map(|path| (FileRole::Config, path)));
    for (role, key) in SETTINGS.iter().filter_map(|row| Some((row.scanned_as?, row.key))) {
        fixed.extend(effective.values(key).iter().map(|path| (role, PathBuf::from(path))));
    }
    for provider in effective.values("key-provider") {
        fixed.extend(
            provider
                .strip_prefix("file:")
                .map(|path| (FileRole::Keys, PathBuf::from(path))),
        );
    }
    let keys = [
        cx.data_dir.join(KEY_FILE),
        cx.key_store.path().to_owned(),
        cx.data_dir.join(SNAPSHOT_PASSPHRASE_FILE),
    ];
    let registries = effective.values("registries").first().map(PathBuf::from);
    move || {
        let mut secrets = Vec::from_iter(keys.iter().flat_map(|key| with_copies(key)));
        secrets.extend(registries.as_deref().map(registry_secrets).unwrap_or_default());
        let drop_ins = entries(Path::new("/etc/systemd/system/engenho.service.d"));
        let mut files = fixed.clone();
        files.extend(secrets.into_iter().map(|path| (FileRole::Keys, path)));
        files.extend(drop_ins.into_iter().map(|path| (FileRole::Service, path)));
        files.iter().filter_map(|(role, path)| inspect(*role, path)).collect()
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.sort();
    paths
}

/// Returns a file, and those whose names begin with its name, such as `FILE.previous`.
fn with_copies(file: &Path) -> Vec<PathBuf> {
    let mut paths = file.parent().map(entries).unwrap_or_default();
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    paths.retain(|path| name(path.as_path()).starts_with(&name(file)) && path.is_file());
    paths
}

/// Returns the client keys that a `--registries` file names, and the file itself if it has credentials.
fn registry_secrets(file: &Path) -> Vec<PathBuf> {
    let registries = engenho_settings::flags::registries(Some(file)).unwrap_or_default();
    let mut paths = Vec::from_iter(registries.values().filter_map(|options| options.key_file.clone()));
    if registries.values().any(|options| options.credentials.is_some()) {
        paths.push(file.to_owned());
    }
    paths
}

/// Devices and pipes are left out: a masked unit is a link to /dev/null.
fn inspect(role: FileRole, path: &Path) -> Option<FileFacts> {
    let file = path.metadata().ok().filter(|file| file.is_file() || file.is_dir())?;
    Some(FileFacts {
        role,
        path: path.display().to_string(),
        mode: file.mode() & 0o7777,
        uid: file.uid(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_a_passphrase_and_registry_credentials_are_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let files =
            ["snapshot.passphrase", "snapshot.passphrase.previous", "registries"].map(|name| dir.path().join(name));
        for file in &files {
            std::fs::write(file, "a: {skipVerify: true}").unwrap();
        }
        assert_eq!(with_copies(&files[0]), &files[..2]);
        assert!(registry_secrets(&files[2]).is_empty());
        std::fs::write(&files[2], "a: {credentials: {basic: {username: u, password: 1.10}}}").unwrap();
        assert_eq!(registry_secrets(&files[2]), &files[2..]);
    }
}
