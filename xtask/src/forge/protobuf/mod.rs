//! Generator of the message table of `engenho-protobuf`, from the Kubernetes protobuf definitions.
//!
//! The source directory is laid out by Go import path (`k8s.io/api/core/v1/...`). Each `generated.proto` provides
//! names, field numbers and types. The struct tags in the adjacent Go files provide the rest: the JSON name,
//! `omitempty`, whether absent differs from zero, and which structs are inlined.

mod golang;
mod table;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use engenho_features::KubernetesVersion;

use golang::Package;

/// File name of the table.
pub(super) const TABLE: &str = "messages.txt";
/// The modules with served types, below `k8s.io`.
const MODULES: [&str; 4] = ["api", "apiextensions-apiserver", "apimachinery", "kube-aggregator"];

/// Generates the table from the modules in `root`.
pub(super) fn table(root: &Path, kubernetes: KubernetesVersion) -> anyhow::Result<String> {
    let mut files = Vec::new();
    for module in MODULES {
        find(root, &root.join("k8s.io").join(module), &mut files)?;
    }
    files.sort();
    let mut compiler = protox::Compiler::new([root])?;
    compiler.include_imports(true);
    let mut packages = Vec::new();
    for file in files {
        compiler
            .open_file(&file)
            .with_context(|| format!("failed to read {}", file.display()))?;
        let package = Package::read(root, file.parent().unwrap_or(Path::new("")))?;
        packages.push((file, package));
    }
    let kinds = super::read_table(kubernetes, "kinds.txt")?;
    table::render(&compiler.file_descriptor_set(), &packages, &served_kinds(&kinds))
}

/// Returns the kinds of the resources in `kinds.txt`, by API version.
fn served_kinds(table: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut kinds: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut version = "";
    for line in table.lines().filter(|line| !line.starts_with(['#', ' '])) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["version", name] => version = name,
            [_, _, kind, ..] => kinds.entry(version).or_default().push(kind),
            _ => {}
        }
    }
    kinds
}

/// Collects the paths of all `generated.proto` files, relative to `root`.
fn find(root: &Path, folder: &Path, out: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    for entry in fs::read_dir(folder).with_context(|| format!("failed to list {}", folder.display()))? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            if !name.starts_with('.') && name != "vendor" && name != "testdata" {
                find(root, &path, out)?;
            }
        } else if name == "generated.proto" {
            out.push(path.strip_prefix(root)?.to_owned());
        }
    }
    Ok(())
}
