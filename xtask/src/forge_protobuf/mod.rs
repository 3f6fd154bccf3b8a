//! `cargo xtask forge-protobuf`: generates the message table of `engenho-protobuf` from the Kubernetes protobuf
//! definitions.
//!
//! The source directory is laid out by Go import path (`k8s.io/api/core/v1/...`). Each `generated.proto` provides
//! names, field numbers and types. The struct tags in the adjacent Go files provide the rest: the JSON name,
//! `omitempty`, whether absent differs from zero, and which structs are inlined.

mod golang;
mod table;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use engenho_features::KubernetesVersion;

use golang::Package;

/// Arguments of `forge-protobuf`.
#[derive(clap::Args)]
pub struct Args {
    /// Directory with `k8s.io/api`, `k8s.io/apimachinery`, `k8s.io/apiextensions-apiserver` and
    /// `k8s.io/kube-aggregator`
    #[arg(long)]
    from: PathBuf,
    /// Kubernetes version of the sources, as MAJOR.MINOR
    #[arg(long, value_name = "VERSION")]
    kubernetes_version: KubernetesVersion,
    /// Do not write; fail if the committed table is out of date
    #[arg(long)]
    check: bool,
}

/// Writes or checks the table.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    let kubernetes = args.kubernetes_version;
    let kinds = crate::forge::read_table(kubernetes, "kinds.txt")?;
    let api_versions: Vec<&str> = kinds.lines().filter_map(|line| line.strip_prefix("version ")).collect();
    let mut files = Vec::new();
    find(&args.from, &args.from, &mut files)?;
    files.sort();
    if files.is_empty() {
        bail!(
            "no generated.proto under {}; pass a directory that contains k8s.io/api and the other modules",
            args.from.display()
        );
    }
    let mut compiler = protox::Compiler::new([&args.from])?;
    compiler.include_imports(true);
    let mut packages = Vec::new();
    let mut hasher = blake3::Hasher::new();
    let mut sources = 0;
    for file in &files {
        compiler
            .open_file(file)
            .with_context(|| format!("failed to read {}", file.display()))?;
        let folder = file.parent().unwrap_or(Path::new(""));
        let package = Package::read(&args.from, folder)?;
        for (path, hash) in &package.sources {
            hasher.update(path.as_bytes()).update(&[0]).update(hash.as_bytes());
        }
        sources += package.sources.len();
        packages.push((file.clone(), package));
    }
    let body = table::render(&compiler.file_descriptor_set(), &packages, &api_versions)?;
    let table = format!(
        "# Kubernetes {kubernetes}, facts only. \
         Written by `cargo xtask forge-protobuf`: edit the generator, not this file.\n\
         # BLAKE3 of the {sources} source files: {}\n{body}",
        hasher.finalize(),
    );
    let path = crate::workspace().join(format!(
        "crates/engine/apiserver/protobuf/data/{kubernetes}/messages.txt"
    ));
    let current = fs::read_to_string(&path).unwrap_or_default();
    if current == table {
        println!(
            "forge-protobuf: messages.txt is current ({} KiB)",
            table.len().div_ceil(1024)
        );
    } else if args.check {
        bail!("messages.txt differs from its sources: run `cargo xtask forge-protobuf` and commit the result");
    } else {
        fs::write(&path, &table).with_context(|| format!("failed to write {}", path.display()))?;
        println!(
            "forge-protobuf: wrote messages.txt ({} KiB)",
            table.len().div_ceil(1024)
        );
    }
    Ok(())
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
