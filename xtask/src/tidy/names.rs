//! Rule: a crate's name matches its folder.
//!
//! The crate in the folder `log` is called `log`, `engenho-log`, or `PARENT-log`, where `PARENT` is the nearest
//! enclosing crate. The binary `engenho` in `crates/node` and packages outside the workspace are exempt.

use std::collections::BTreeMap;
use std::path::Path;

use super::manifest::{OUTSIDE, package_name};
use super::{File, Violation};

/// Folder and name of the product binary.
const BINARY: (&str, &str) = ("crates/node", "engenho");

/// Checks the name of every crate in the workspace.
pub(super) fn check(files: &[File]) -> Vec<Violation> {
    let crates: BTreeMap<&Path, (&str, usize)> = files
        .iter()
        .filter(|file| file.path.ends_with("Cargo.toml") && !file.path.starts_with(OUTSIDE))
        .filter_map(|file| Some((file.path.parent()?, package_name(file)?)))
        .collect();
    let mut found = Vec::new();
    for (&path, &(name, line)) in &crates {
        if path == Path::new(BINARY.0) && name == BINARY.1 {
            continue;
        }
        let folder = path.file_name().unwrap_or_default().to_string_lossy();
        let mut allowed = vec![folder.to_string(), format!("engenho-{folder}")];
        let parent = path.ancestors().skip(1).find_map(|ancestor| crates.get(ancestor));
        allowed.extend(parent.map(|(parent, _)| format!("{parent}-{folder}")));
        allowed.dedup();
        if !allowed.iter().any(|candidate| candidate == name) {
            found.push(Violation {
                path: path.join("Cargo.toml"),
                line,
                message: format!(
                    "crate `{name}` does not match its folder; rename the folder, or call the crate {}",
                    allowed.join(" or ")
                ),
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(crates: &[(&str, &str)]) -> Vec<String> {
        let manifest = |(folder, name): &(&str, &str)| File {
            path: Path::new(folder).join("Cargo.toml"),
            text: format!("[package]\nname = \"{name}\"\n[[bin]]\nname = \"other\"\n"),
        };
        let files: Vec<File> = crates.iter().map(manifest).collect();
        check(&files).iter().map(Violation::to_string).collect()
    }

    #[test]
    fn folder_name_passes_bare_or_with_product_or_parent_prefix() {
        let found = violations(&[
            ("crates/revoada", "revoada"),
            ("crates/revoada/log", "revoada-log"),
            ("crates/engine/store", "engenho-store"),
            ("crates/engine/store/etcd", "engenho-etcd"),
            ("crates/engine/store/etcd/wire", "engenho-etcd-wire"),
        ]);
        assert_eq!(found, Vec::<String>::new());
    }

    #[test]
    fn mismatch_is_reported_with_the_allowed_names() {
        let found = violations(&[("sim", "sim"), ("sim/plan", "sim-faults")]);
        let expected = "sim/plan/Cargo.toml:2: crate `sim-faults` does not match its folder; rename the folder, \
                        or call the crate plan or engenho-plan or sim-plan";
        assert_eq!(found, [expected]);
    }

    #[test]
    fn only_the_nearest_enclosing_crate_is_a_valid_prefix() {
        let found = violations(&[("a", "a"), ("a/b", "a-b"), ("a/b/c", "a-c"), ("d", "a-d")]);
        assert_eq!(found.len(), 2, "{found:?}");
    }

    #[test]
    fn binary_and_packages_outside_the_workspace_are_exempt() {
        let found = violations(&[
            ("crates/node", "engenho"),
            ("crates/node/tests/clients/rust", "engenho-client-kube"),
        ]);
        assert_eq!(found, Vec::<String>::new());
        assert_eq!(violations(&[("crates/other", "engenho")]).len(), 1);
        assert_eq!(violations(&[("crates/node", "daemon")]).len(), 1);
    }
}
