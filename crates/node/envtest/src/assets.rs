//! `engenho envtest`: the folder for `KUBEBUILDER_ASSETS`.
//!
//! In the cache, a folder is named after its content, so jobs with different binaries or versions never change each
//! other's. In `--bin-dir`, it has setup-envtest's name, because Kubebuilder's suites search for it there.

use std::fs::{DirBuilder, File, TryLockError};
use std::io::Read as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_cli::output::{CommandError, print, shell_quoted};
use engenho_features::KubernetesVersion;
use engenho_member::settings::{served, served_versions};
use foundation::{Wait, file, input};
use rustix::fs::Access;

use super::lifetime::PARENT;
use super::{apiserver, etcd, kubectl, variables};
use crate::EnvtestArgs;

/// The first lines of each script.
const HEADER: &str = "#!/bin/sh\n# Written by `engenho envtest`.\n";
/// Maximum wait for another job that writes the same folder.
const LOCK_DEADLINE: Duration = Duration::from_secs(60);

/// Writes the folder, and prints its path.
pub fn run(args: &EnvtestArgs) -> Result<(), CommandError> {
    let wanted = args.wanted_version()?;
    let version = choose_version(wanted)?;
    let defaults = variables::as_defaults()?;
    let binary = std::env::current_exe().context("failed to find this binary; check that /proc is mounted")?;
    let kubectl = kubectl::find().unwrap_or_default();
    let engenho = quoted(&binary)?;
    let scripts = [
        ("etcd", "", etcd::COMMAND.to_owned()),
        (
            "kube-apiserver",
            defaults.as_str(),
            format!("{} {version}", apiserver::COMMAND),
        ),
        ("kubectl", "", format!("{} {}", kubectl::COMMAND, quoted(&kubectl)?)),
    ]
    .map(|(name, defaults, command)| (name, script(&engenho, defaults, &command)));
    let hash = blake3::hash(format!("{}{}{}", scripts[0].1, scripts[1].1, scripts[2].1).as_bytes());
    let name = format!("{version}-{}", &hash.to_hex().as_str()[..12]);
    let written = match (&args.bin_dir, cache_dir()) {
        (Some(dir), _) => write(&dir.join(setup_envtest_folder(version)), &scripts),
        (None, cache) => {
            // Containers often run without a writable home directory.
            let cached = cache.and_then(|cache| write(&cache.join(&name), &scripts).ok());
            cached.map_or_else(|| write(&private_temporary_dir()?.join(&name), &scripts), Ok)
        }
    };
    let dir = written.map_err(|error| {
        CommandError::failed(
            format!("{error:#}"),
            "pass --bin-dir with a writable directory in which programs may run",
        )
    })?;
    match args.print.as_deref() {
        Some("env") => print(&format!("export KUBEBUILDER_ASSETS={}", quoted(&dir)?)),
        _ => print(&dir.to_string_lossy()),
    }
}

/// Returns the folder that setup-envtest would use, such as `k8s/1.34.5-linux-amd64`.
fn setup_envtest_folder(version: KubernetesVersion) -> String {
    let release = version.release().trim_start_matches('v');
    format!("k8s/{release}-linux-{}", engenho_host::machine_info::architecture())
}

/// Returns the served version for one of setup-envtest's forms: `1.34`, `1.34.x`, `v1.34.1`, `1.34.*!` or `latest`.
pub(super) fn choose_version(wanted: Option<&str>) -> Result<KubernetesVersion, CommandError> {
    let Some(wanted) = wanted else {
        return Ok(KubernetesVersion::DEFAULT);
    };
    let text = wanted.trim().trim_end_matches('!');
    let is_any = |part: &str| matches!(part, "x" | "X" | "*");
    let parts: Vec<&str> = text.trim_start_matches(['v', '~']).split('.').collect();
    let found = match parts[..] {
        // A preview must be named.
        ["latest"] => Some(KubernetesVersion::DEFAULT),
        ["1", minor] if is_any(minor) => Some(KubernetesVersion::DEFAULT),
        ["1", minor] => minor.parse().ok().and_then(served),
        ["1", minor, patch] if is_any(patch) || patch.parse::<u32>().is_ok() => minor.parse().ok().and_then(served),
        _ => None,
    };
    let version = found.ok_or_else(|| {
        CommandError::usage(
            format!("this engenho does not serve Kubernetes {wanted:?}"),
            format!("choose one of {}", served_versions()),
        )
    })?;
    if parts.get(2).is_some_and(|patch| !is_any(patch)) && version.release() != format!("v{}", parts.join(".")) {
        eprintln!("note: engenho serves Kubernetes {version} as {}", version.release());
    }
    Ok(version)
}

/// Returns a path as one word of the shell.
fn quoted(path: &Path) -> Result<String> {
    let text = path
        .to_str()
        .with_context(|| format!("the path {} is not UTF-8; move the file", path.display()))?;
    Ok(shell_quoted(text))
}

fn script(engenho: &str, defaults: &str, command: &str) -> String {
    format!(
        r#"{HEADER}engenho={engenho}
if [ ! -x "$engenho" ]; then
    printf 'error: %s was moved or removed\nhint: set KUBEBUILDER_ASSETS again, with `engenho envtest`\n' "$engenho" >&2
    exit 127
fi
export {PARENT}="$PPID"
{defaults}exec "$engenho" {command} "$@"
"#
    )
}

fn cache_dir() -> Option<PathBuf> {
    let variable = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")))?;
    // Under sudo, this may be another user's, who could replace the scripts and could not remove them.
    let owner = cache.ancestors().find_map(|dir| dir.metadata().ok())?.uid();
    (owner == rustix::process::geteuid().as_raw()).then(|| cache.join("engenho/envtest"))
}

fn private_temporary_dir() -> Result<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let dir = std::env::temp_dir().join(format!("engenho-envtest-{user}"));
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    let found = created.and_then(|()| dir.symlink_metadata());
    let found = found.with_context(|| format!("failed to create {}", dir.display()))?;
    ensure!(
        found.is_dir() && found.uid() == user && found.mode() & 0o022 == 0,
        "another user can write to {}",
        dir.display()
    );
    Ok(dir)
}

/// Returns whether `engenho envtest` wrote a file. A power cut can leave such a file empty.
pub(super) fn is_script(path: &Path) -> bool {
    let mut start = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEADER.len() as u64).read_to_end(&mut start));
    read.is_ok() && (start.is_empty() || start == HEADER.as_bytes())
}

/// Writes the scripts that are missing or differ, and returns the folder's absolute path.
fn write(dir: &Path, scripts: &[(&str, String)]) -> Result<PathBuf> {
    let failed = || format!("failed to write to {}", dir.display());
    DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(dir)
        .with_context(failed)?;
    // A script cannot be run while its writer has it open. File systems without locks go on without one.
    let lock = File::open(dir).with_context(failed)?;
    Wait::new("another `engenho envtest`", LOCK_DEADLINE)
        .block_until_true(|| !matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))?;
    for (name, _) in scripts {
        let path = dir.join(name);
        ensure!(
            !path.exists() || is_script(&path),
            "{} is not from engenho; remove its folder to replace it",
            path.display()
        );
    }
    for (name, content) in scripts {
        let path = dir.join(name);
        let can_run = || rustix::fs::access(&path, Access::EXEC_OK).is_ok();
        if !(can_run() && input::read(&path, input::MIB).is_ok_and(|found| found == content.as_bytes())) {
            file::replace_volatile(&path, content, 0o755).with_context(failed)?;
            ensure!(can_run(), "programs in {} may not run", dir.display());
        }
    }
    Ok(std::path::absolute(dir)?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn bin_dir_has_the_layout_of_setup_envtest_and_keeps_its_programs() {
        let bin = tempfile::tempdir().unwrap();
        let version = KubernetesVersion::DEFAULT;
        let folder = setup_envtest_folder(version);
        assert!(folder.starts_with(&format!("k8s/{version}.")) && folder.contains("-linux-"));
        let dir = bin.path().join(folder);
        let scripts = |command: &str| ["etcd", "kubectl"].map(|name| (name, script("engenho", "", command)));
        write(&dir, &scripts("first")).unwrap();
        write(&dir, &scripts("second")).unwrap();
        std::fs::write(dir.join("kubectl"), "\x7fELF").unwrap();
        let error = write(&dir, &scripts("third")).unwrap_err();
        assert!(error.to_string().contains("kubectl is not from engenho"), "{error}");
        assert!(std::fs::read_to_string(dir.join("etcd")).unwrap().contains("second"));
    }

    proptest! {
        #[test]
        fn only_a_served_minor_version_is_chosen(minor in 30_u32..40, start in "v?", end in r"(\.x|\.\*|\.x!)?") {
            let chosen = choose_version(Some(&format!("{start}1.{minor}{end}")));
            prop_assert_eq!(chosen.ok(), served(minor));
        }

        #[test]
        fn other_text_is_no_version(text in "[.!~vx*2-9é-]{0,8}") {
            prop_assert!(choose_version(Some(&text)).is_err());
        }
    }
}
