//! The context of a named cluster in a kubeconfig that other jobs and kubectl change too.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_cli::kubeconfig::merge_target;
use engenho_cli::kubeconfig_file::Document;
use engenho_cli::output::CommandError;
use engenho_cli::sudo::SudoUser;
use engenho_pki::{Kubeconfig, write_private};
use foundation::{Wait, input};
use serde_json::Value;

use super::store::sudo_ids;

const LOCK_DEADLINE: Duration = Duration::from_secs(15);

/// A kubeconfig, and the user and group with whose rights it is changed.
pub(super) type Shared = (PathBuf, Option<(u32, u32)>);

/// Returns the file that the user's kubectl would change.
pub(super) fn default_file() -> Result<Shared, CommandError> {
    let home = SudoUser::current().map_or_else(|| std::env::var_os("HOME"), SudoUser::home);
    let path = merge_target(std::env::var_os("KUBECONFIG"), home)?;
    Ok((std::path::absolute(&path).unwrap_or(path), sudo_ids()))
}

/// Adds the context, and makes it current.
pub(super) fn add(file: &Shared, access: &Kubeconfig) -> Result<()> {
    let access = access.clone();
    as_owner(file, move |path| {
        let mut builder = fs::DirBuilder::new();
        builder
            .recursive(true)
            .mode(0o700)
            .create(path.parent().unwrap_or(path))?;
        locked(path, || merge(path, &access))
    })
}

/// Does the same, but only if the file has an outdated context of this cluster.
pub(super) fn update(file: &Shared, access: &Kubeconfig) -> Result<()> {
    let access = access.clone();
    as_owner(file, move |path| {
        let parts = |one: &Kubeconfig| {
            (
                one.server.clone(),
                one.authority_pem.clone(),
                one.client.certificate_pem(),
            )
        };
        match read(path).and_then(|yaml| own_entries(&yaml, &access)) {
            Some(found) if parts(&found) != parts(&access) => locked(path, || merge(path, &access)),
            _ => Ok(()),
        }
    })
}

fn read(path: &Path) -> Option<Vec<u8>> {
    input::read(path, input::FILE_BYTES_MAX).ok()
}

fn merge(path: &Path, access: &Kubeconfig) -> Result<()> {
    // A merge alone refuses to replace the entries of another CA.
    let is_rotated =
        |yaml: &Vec<u8>| own_entries(yaml, access).is_some_and(|found| found.authority_pem != access.authority_pem);
    match read(path).filter(is_rotated).and_then(|yaml| without(&yaml, access)) {
        Some(rest) => write_private(path, access.merge(&rest)?.as_bytes())?,
        None => access.merge_file(path)?,
    }
    Ok(())
}

/// Returns the cluster's entries in a kubeconfig. Its CA or its port may have changed since they were written.
fn own_entries(yaml: &[u8], access: &Kubeconfig) -> Option<Kubeconfig> {
    let found = Document::parse(yaml).ok()?.access(Some(&access.context)).ok()?;
    (found.authority_pem == access.authority_pem || found.server == access.server).then_some(found)
}

/// Removes the context, unless the file has it for another cluster of that name.
pub(super) fn remove(file: &Shared, access: &Kubeconfig) -> Result<()> {
    let access = access.clone();
    as_owner(file, move |path| {
        let remaining = || without(&read(path)?, &access);
        if remaining().is_none() {
            return Ok(());
        }
        locked(path, || {
            Ok(remaining().map_or(Ok(()), |text| write_private(path, text.as_bytes()))?)
        })
    })
}

/// Returns a kubeconfig without the cluster's entries, or `None` if it does not have them.
fn without(yaml: &[u8], access: &Kubeconfig) -> Option<String> {
    let found = own_entries(yaml, access)?;
    // The merge refuses a file that could not be written back in full.
    let current = engenho_yaml::decode(yaml).ok()?.value["current-context"].clone();
    let merged = found.merge(&foundation::text::decode(yaml).ok()?).ok()?;
    let mut root = engenho_yaml::decode(merged.as_bytes()).ok()?.value;
    for section in ["clusters", "users", "contexts"] {
        root[section]
            .as_array_mut()?
            .retain(|entry| entry["name"] != access.context.as_str());
    }
    root["current-context"] = Value::from(
        current
            .as_str()
            .filter(|name| *name != access.context)
            .unwrap_or_default(),
    );
    Some(engenho_yaml::encode(&root))
}

fn as_owner((path, owner): &Shared, work: impl FnOnce(&Path) -> Result<()> + Send + 'static) -> Result<()> {
    let own = path.clone();
    let result = match *owner {
        Some((uid, gid)) => SudoUser { uid, gid }.run(move || work(&own))?,
        None => work(&own),
    };
    result.with_context(|| format!("failed to change {}", path.display()))
}

/// Runs `work` under the lock that kubectl takes: a file beside the kubeconfig.
fn locked(path: &Path, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let lock = path.with_added_extension("lock");
    let attempt = || match OpenOptions::new().write(true).create_new(true).open(&lock) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            Err("remove it if no program is changing the kubeconfig")
        }
        other => Ok(other),
    };
    Wait::new(lock.display().to_string(), LOCK_DEADLINE).block_until(attempt)??;
    let result = work();
    fs::remove_file(&lock)?;
    result
}

#[cfg(test)]
mod tests {
    use engenho_pki::{ClientSubject, ClusterCa};

    use super::*;

    fn access(name: &str) -> Kubeconfig {
        let now_ms = foundation::clock::now_ms();
        let ca = ClusterCa::generate(name, now_ms).unwrap();
        Kubeconfig {
            cluster: name.into(),
            user: name.into(),
            context: name.into(),
            server: "https://127.0.0.1:1".into(),
            authority_pem: ca.certificate_pem(),
            client: ca
                .issue_client(&ClientSubject::admin(), Duration::from_secs(3_600), now_ms)
                .unwrap(),
            namespace: None,
        }
    }

    #[test]
    fn concurrent_merges_are_kept_and_only_the_own_context_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let file = (dir.path().join(".kube/config"), None);
        let all = ["a", "b", "c", "d"].map(access);
        std::thread::scope(|scope| {
            for one in &all {
                let file = &file;
                scope.spawn(move || add(file, one).unwrap());
            }
        });
        add(&file, &all[2]).unwrap();
        remove(&file, &all[0]).unwrap();
        let mut namesake = access("b");
        namesake.server = "https://127.0.0.1:2".into();
        remove(&file, &namesake).unwrap();
        let document = Document::parse(&fs::read(&file.0).unwrap()).unwrap();
        let present = ["a", "b", "c", "d"].map(|name| document.access(Some(name)).is_ok());
        assert_eq!(present, [false, true, true, true]);
        assert_eq!(document.access(None).unwrap().context, "c");
    }

    #[test]
    fn context_is_updated_and_removed_after_rotations_of_the_ca() {
        let dir = tempfile::tempdir().unwrap();
        let file = (dir.path().join("config"), None);
        let authority = || Some(own_entries(&read(&file.0)?, &access("a"))?.authority_pem);
        add(&file, &access("a")).unwrap();
        let rotated = access("a");
        update(&file, &rotated).unwrap();
        assert_eq!(authority(), Some(rotated.authority_pem.clone()));
        remove(&file, &access("a")).unwrap();
        update(&file, &rotated).unwrap();
        assert_eq!(authority(), None);
    }
}
