//! Installation of the CNI plugin for external runtimes: a conflist, and symlinks in the CNI binary directories.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use foundation::file;
use serde_json::{Value, json};

use super::{ENGENHO, LOOPBACK};
use crate::error::Error;
use crate::files;
use crate::options::CniInstall;

/// File name of the conflist. Runtimes use the first configuration in lexical order.
const CONFIGURATION: &str = "10-engenho.conflist";
/// Maximum size of an existing conflist that is compared, in bytes.
const CONFIGURATION_BYTES_MAX: u64 = 1 << 20;

/// Installs the conflist and the symlinks. Up-to-date files are not touched, because runtimes reload at each change.
/// Neither is a conflist to which others, such as Istio's or Linkerd's installer, have added plugins.
pub(crate) fn install(install: &CniInstall, state_dir: &Path, is_chained: bool) -> Result<(), Error> {
    for (at, dir) in install.bin_dirs.iter().enumerate() {
        if at == 0 {
            make_dir(dir)?;
        } else if !dir.is_dir() {
            continue;
        }
        link(&install.program, &dir.join(ENGENHO), true)?;
        // An existing `loopback` plugin is equivalent, so keep it.
        link(&install.program, &dir.join(LOOPBACK), false)?;
    }
    make_dir(&install.conf_dir)?;
    let path = install.conf_dir.join(CONFIGURATION);
    let own = json!({
        "type": ENGENHO,
        "stateDir": state_dir,
        "capabilities": {"portMappings": true, "bandwidth": true},
    });
    let mut configuration = json!({"cniVersion": "0.4.0", "name": "engenho", "plugins": [&own]});
    // Runtimes that understand `cniVersions` pick the latest that they support, which a chained plugin may refuse.
    if !is_chained {
        configuration["cniVersions"] = json!(["0.4.0", "1.0.0", "1.1.0"]);
    }
    let configuration = format!("{configuration:#}\n").into_bytes();
    match files::read(&path, CONFIGURATION_BYTES_MAX) {
        Ok(Some(present)) if present == configuration || extends(&present, &own) => Ok(()),
        _ => file::replace(&path, &configuration, file::PUBLIC).map_err(Error::file(&path)),
    }
}

/// Returns true if a conflist has the plugin `own` and others.
fn extends(conflist: &[u8], own: &Value) -> bool {
    let conflist: Value = serde_json::from_slice(conflist).unwrap_or_default();
    let plugins = conflist["plugins"].as_array();
    plugins.is_some_and(|plugins| plugins.len() > 1 && plugins.contains(own))
}

/// Removes the files that [`install`] created. Symlinks to other programs are kept.
pub(crate) fn uninstall(install: &CniInstall) -> Result<(), Error> {
    files::remove(&install.conf_dir.join(CONFIGURATION))?;
    for dir in &install.bin_dirs {
        for name in [ENGENHO, LOOPBACK] {
            let path = dir.join(name);
            if target(&path).is_some_and(|target| target == install.program) {
                files::remove(&path)?;
            }
        }
    }
    Ok(())
}

fn make_dir(dir: &Path) -> Result<(), Error> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o755);
    builder.create(dir).map_err(Error::file(dir))
}

/// Returns a symlink's target, or `None` if `path` is not a symlink.
fn target(path: &Path) -> Option<PathBuf> {
    fs::read_link(path).ok()
}

/// Makes `path` a symlink to `program`. An existing file or valid symlink is kept unless `replace` is set.
fn link(program: &Path, path: &Path, replace: bool) -> Result<(), Error> {
    if target(path).is_some_and(|target| target == program) || (path.exists() && !replace) {
        return Ok(());
    }
    let new = path.with_extension(format!("{}.new", std::process::id()));
    files::remove(&new)?;
    let made = symlink(program, &new).and_then(|()| file::rename(&new, path));
    made.map_err(|error| {
        let _ = fs::remove_file(&new);
        match error.kind() {
            ErrorKind::IsADirectory => Error::file(path)(std::io::Error::other("the path is a directory")),
            _ => Error::file(path)(error),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_plugins_are_kept_and_a_stale_conflist_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let locations = CniInstall {
            program: dir.path().join("engenho"),
            conf_dir: dir.path().to_owned(),
            bin_dirs: Vec::new(),
        };
        let path = dir.path().join(CONFIGURATION);
        let installed = |state_dir: &str| -> Value {
            install(&locations, Path::new(state_dir), false).unwrap();
            serde_json::from_slice(&fs::read(&path).unwrap()).unwrap()
        };
        let mut extended = installed("/run/x");
        extended["plugins"]
            .as_array_mut()
            .unwrap()
            .push(json!({"type": "istio-cni"}));
        fs::write(&path, extended.to_string()).unwrap();
        assert_eq!(installed("/run/x"), extended);
        assert_eq!(installed("/run/y")["plugins"][0]["stateDir"], "/run/y");
    }

    #[test]
    fn uninstall_removes_only_installed_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let install = CniInstall {
            program: path("engenho-1"),
            conf_dir: path("net.d"),
            bin_dirs: vec![path("bin/a"), path("bin/b"), path("bin/none")],
        };
        fs::create_dir_all(path("bin/b")).unwrap();
        fs::write(path("bin/b/loopback"), "of another").unwrap();
        symlink(path("gone"), path("bin/b/engenho")).unwrap();
        for _ in 0..2 {
            super::install(&install, Path::new("/run/x"), false).unwrap();
        }
        for link in ["bin/a/engenho", "bin/a/loopback", "bin/b/engenho"] {
            assert_eq!(target(&path(link)), Some(install.program.clone()), "{link}");
        }
        let configuration = fs::read(path("net.d/10-engenho.conflist")).unwrap();
        let configuration: Value = serde_json::from_slice(&configuration).unwrap();
        assert_eq!(configuration["plugins"][0]["stateDir"], "/run/x");
        assert!(!path("bin/none").exists());
        uninstall(&install).unwrap();
        uninstall(&install).unwrap();
        let left = |name: &str| fs::read_dir(path(name)).unwrap().count();
        assert_eq!((left("net.d"), left("bin/a"), left("bin/b")), (0, 0, 1));
        assert_eq!(fs::read_to_string(path("bin/b/loopback")).unwrap(), "of another");
    }
}
