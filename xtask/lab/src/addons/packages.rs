//! Downloads of an add-on's packages. They are kept between runs, and nothing is installed on the machine.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::bail;

use super::description::{Addon, Origin};
use crate::conformance::debian;

/// The interpreter that goes into images with packages from PyPI.
pub(crate) const PYTHON: &str = "/usr/bin/python3";

/// The folder of each origin that an add-on has.
pub(crate) type Roots = BTreeMap<Origin, PathBuf>;

/// Returns a package manager that the add-on needs and the machine lacks.
pub(crate) fn missing_manager(addon: &Addon) -> Option<&'static str> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut managers = addon.packages.keys().filter_map(|origin| match origin {
        Origin::Debian => Some("apt-get"),
        Origin::Conda => Some("micromamba"),
        Origin::Pypi => Some(PYTHON),
        Origin::Npm => Some("npm"),
        Origin::Programs | Origin::Here => None,
    });
    managers.find(|manager| !std::env::split_paths(&path).any(|folder| folder.join(manager).is_file()))
}

/// Downloads the packages that no earlier run has.
pub(crate) fn fetch(addon: &Addon, programs: Option<&Path>) -> anyhow::Result<Roots> {
    let mut roots = Roots::from([(Origin::Here, addon.folder.clone())]);
    roots.extend(programs.map(|programs| (Origin::Programs, programs.to_owned())));
    for (origin, packages) in &addon.packages {
        let wanted = format!("{origin:?} {}", packages.join(" "));
        let folder = debian::tools()?
            .join("addons")
            .join(&blake3::hash(wanted.as_bytes()).to_hex()[..16]);
        let (root, stamp) = (folder.join("root"), folder.join("stamp"));
        if !stamp.exists() {
            println!("{}: downloading packages ({origin:?})", addon.name);
            if folder.exists() {
                fs::remove_dir_all(&folder)?;
            }
            fs::create_dir_all(&folder)?;
            download(*origin, packages, &root)?;
            fs::write(stamp, wanted)?;
        }
        roots.insert(*origin, root);
    }
    Ok(roots)
}

fn download(origin: Origin, packages: &[String], root: &Path) -> anyhow::Result<()> {
    let pip = format!("-m pip --python {PYTHON} install --quiet --no-deps --target");
    let (manager, arguments) = match origin {
        Origin::Debian => return debian::download(&packages.join(" "), &root.with_file_name("archives"), root),
        Origin::Conda => ("micromamba", "create --quiet --yes --channel conda-forge --prefix"),
        Origin::Pypi => ("python3", pip.as_str()),
        Origin::Npm => ("npm", "install --ignore-scripts --no-audit --no-fund --prefix"),
        Origin::Programs | Origin::Here => bail!("{origin:?} has no packages; use debian, conda, pypi or npm"),
    };
    debian::run(
        Command::new(manager)
            .args(arguments.split(' '))
            .arg(root)
            .args(packages),
    )
}
