//! `cargo xtask forge`: generates the API catalog's tables from Kubernetes reference data.
//!
//! The tables contain only facts (names, types, verbs, defaults), never upstream's descriptions. Each starts with the
//! BLAKE3 hash of its source files, which identifies the data it describes.

mod boot;
mod columns;
mod gates;
mod go_types;
mod kinds;
mod live;
mod schemas;
mod source;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use engenho_features::KubernetesVersion;

use source::Source;

/// Arguments of `forge`.
#[derive(clap::Args)]
pub struct Args {
    /// Directory with the reference data (openapi/, discovery/, tables/, boot/)
    #[arg(long)]
    from: Option<PathBuf>,
    /// Generate only zeros.txt, from this directory of Go sources (api/, apimachinery/, kube-aggregator/ and
    /// apiextensions-apiserver/ of one release)
    #[arg(long, conflicts_with = "from")]
    go_types: Option<PathBuf>,
    /// Start this kube-apiserver binary and read the reference data from it
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "go_types"])]
    kube_apiserver: Option<PathBuf>,
    /// Generate only the feature gate table, from upstream's versioned_feature_list.yaml; repeat for each version
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "go_types", "kube_apiserver"])]
    feature_list: Vec<PathBuf>,
    /// Kubernetes version of --from or --go-types, as MAJOR.MINOR
    #[arg(long, value_name = "VERSION", conflicts_with_all = ["kube_apiserver", "feature_list"])]
    kubernetes_version: Option<KubernetesVersion>,
    /// etcd binary for kube-apiserver
    #[arg(long, value_name = "FILE", default_value = "etcd")]
    etcd: PathBuf,
    /// Do not write; fail if a committed table is out of date
    #[arg(long)]
    check: bool,
}

/// Generates the body of a table.
type TableGenerator = fn(&mut Source) -> anyhow::Result<String>;

/// The tables generated from an API server's responses.
const SERVED: [(&str, TableGenerator); 4] = [
    ("kinds.txt", kinds::table),
    ("schemas.txt", schemas::table),
    ("columns.txt", columns::table),
    ("boot.txt", boot::table),
];

/// Writes or checks the tables that the selected source provides.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    if !args.feature_list.is_empty() {
        return gates::run(&args.feature_list, args.check);
    }
    if let Some(kube_apiserver) = &args.kube_apiserver {
        let folder = tempfile::tempdir()?;
        let download = live::download(kube_apiserver, &args.etcd, folder.path());
        let kubernetes = tokio::runtime::Runtime::new()?.block_on(download)?;
        return tables(kubernetes, folder.path(), &SERVED, args.check);
    }
    let kubernetes = args
        .kubernetes_version
        .context("no Kubernetes version; pass --kubernetes-version, or a server with --kube-apiserver")?;
    if let Some(from) = &args.go_types {
        return tables(kubernetes, from, &[("zeros.txt", go_types::table)], args.check);
    }
    let default = crate::workspace().join(format!("../shared/k8s-{kubernetes}"));
    let from = args.from.unwrap_or(default);
    if !from.is_dir() {
        if args.check {
            println!("skipped: there is no reference data at {}", from.display());
            return Ok(());
        }
        bail!(
            "no reference data at {}; pass its directory with --from, or a server with --kube-apiserver",
            from.display()
        );
    }
    tables(kubernetes, &from, &SERVED, args.check)
}

fn data_folder(kubernetes: KubernetesVersion) -> PathBuf {
    crate::workspace().join(format!("crates/engine/catalog/data/{kubernetes}"))
}

/// Reads a table of the catalog from disk, so that xtask need not be rebuilt between two generators.
pub(crate) fn read_table(kubernetes: KubernetesVersion, file: &str) -> anyhow::Result<String> {
    let path = data_folder(kubernetes).join(file);
    let table = fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
    ensure!(
        is_of_version(&table, kubernetes),
        "{file} of {kubernetes} is not generated yet; run `cargo xtask forge --kube-apiserver FILE` first"
    );
    Ok(table)
}

fn is_of_version(table: &str, kubernetes: KubernetesVersion) -> bool {
    table.starts_with(&format!("# Kubernetes {kubernetes},"))
}

fn tables(
    kubernetes: KubernetesVersion,
    from: &Path,
    made: &[(&str, TableGenerator)],
    check: bool,
) -> anyhow::Result<()> {
    let data = data_folder(kubernetes);
    let mut stale = Vec::new();
    for (file, make) in made {
        let mut source = Source::new(from, kubernetes);
        let body = make(&mut source).with_context(|| format!("failed to generate {file}"))?;
        let table = format!(
            "# Kubernetes {kubernetes}, facts only. \
             Written by `cargo xtask forge`: edit the generator, not this file.\n\
             # BLAKE3 of the {} source files: {}\n{body}",
            source.count(),
            source.hash(),
        );
        let path = data.join(file);
        let current = fs::read_to_string(&path).unwrap_or_default();
        // Ignore the hash, because a live server's responses have different uids and times on every start.
        if is_of_version(&current, kubernetes) && facts(&current).eq(facts(&table)) {
            println!(
                "forge: {kubernetes}/{file} is current ({} KiB)",
                table.len().div_ceil(1024)
            );
        } else if check {
            println!(
                "forge: {kubernetes}/{file} differs: {}",
                first_difference(&current, &table)
            );
            stale.push(*file);
        } else {
            fs::write(&path, &table).with_context(|| format!("failed to write {}", path.display()))?;
            println!("forge: wrote {kubernetes}/{file} ({} KiB)", table.len().div_ceil(1024));
        }
    }
    if !stale.is_empty() {
        bail!(
            "{} differ from the reference data: run `cargo xtask forge` and commit the result",
            stale.join(", ")
        );
    }
    Ok(())
}

/// Returns the lines after the header, with their indices.
fn facts(table: &str) -> impl Iterator<Item = (usize, &str)> {
    table.lines().enumerate().skip_while(|(_, line)| line.starts_with('#'))
}

/// Describes the first line that differs.
fn first_difference(current: &str, wanted: &str) -> String {
    let mut have = facts(current).map(|(_, line)| line);
    for (number, line) in facts(wanted) {
        match have.next() {
            Some(same) if same == line => {}
            Some(other) => return format!("line {} is `{}`, not `{}`", number + 1, short(other), short(line)),
            None => return format!("the file ends before line {}", number + 1),
        }
    }
    format!("the file has {} extra lines", have.count())
}

fn short(line: &str) -> String {
    line.chars().take(100).collect()
}
