//! `cargo xtask forge`: generates the API catalog's tables from Kubernetes reference data.
//!
//! The tables contain only facts (names, types, verbs, defaults), never upstream's descriptions.

mod boot;
mod checkout;
mod columns;
mod gates;
mod go_types;
mod kinds;
mod live;
mod protobuf;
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
    /// Checkout of kubernetes/kubernetes at the release
    #[arg(long, value_name = "DIR", conflicts_with = "from")]
    source: Option<PathBuf>,
    /// Start this kube-apiserver binary and read the reference data from it
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "source"])]
    kube_apiserver: Option<PathBuf>,
    /// Generate only the feature gate table, from upstream's versioned_feature_list.yaml; repeat for each version
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "source", "kube_apiserver"])]
    feature_list: Vec<PathBuf>,
    /// Kubernetes version of --from or --source, as MAJOR.MINOR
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
type TableGenerator = fn(&Source) -> anyhow::Result<String>;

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
        return from_server(kubernetes, folder.path(), args.check);
    }
    let kubernetes = args
        .kubernetes_version
        .context("no Kubernetes version; pass --kubernetes-version, or a server with --kube-apiserver")?;
    if let Some(root) = &args.source {
        let mut output = Output::new(kubernetes, if args.check { Mode::Check } else { Mode::Write });
        checkout::run(root, &mut output)?;
        return output.finish();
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
    from_server(kubernetes, &from, args.check)
}

fn table_path(kubernetes: KubernetesVersion, file: &str) -> PathBuf {
    let package = if file == protobuf::TABLE {
        "apiserver/protobuf"
    } else {
        "catalog"
    };
    crate::workspace().join(format!("crates/engine/{package}/data/{kubernetes}/{file}"))
}

/// Reads a table of the catalog from disk, so that xtask need not be rebuilt between two generators.
pub(crate) fn read_table(kubernetes: KubernetesVersion, file: &str) -> anyhow::Result<String> {
    let path = table_path(kubernetes, file);
    let table = fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
    ensure!(
        is_of_version(&table, kubernetes),
        "{file} of {kubernetes} is not generated yet; run `cargo xtask forge --source DIR` without --check"
    );
    Ok(table)
}

fn is_of_version(table: &str, kubernetes: KubernetesVersion) -> bool {
    table.starts_with(&format!("# Kubernetes {kubernetes},"))
}

/// Generates the oldest version's tables from a server's responses. Those of a later version are only compared, because
/// they also have what is behind a gate.
fn from_server(kubernetes: KubernetesVersion, responses: &Path, check: bool) -> anyhow::Result<()> {
    let mode = match (kubernetes == KubernetesVersion::KNOWN[0], check) {
        (true, true) => Mode::Check,
        (true, false) => Mode::Write,
        (false, true) => Mode::CheckContained,
        (false, false) => bail!("a server can only check the tables of {kubernetes}; pass --check, or use --source"),
    };
    let mut output = Output::new(kubernetes, mode);
    for (file, make) in SERVED {
        let body = make(&Source::new(responses, kubernetes)).with_context(|| format!("failed to generate {file}"))?;
        output.put(file, &body)?;
    }
    output.finish()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Write,
    Check,
    /// Checks that a committed table has the generated lines in their order. It may have more.
    CheckContained,
}

/// Writer or checker of one version's tables.
struct Output {
    kubernetes: KubernetesVersion,
    mode: Mode,
    stale: Vec<&'static str>,
}

impl Output {
    fn new(kubernetes: KubernetesVersion, mode: Mode) -> Self {
        Self {
            kubernetes,
            mode,
            stale: Vec::new(),
        }
    }

    fn put(&mut self, file: &'static str, body: &str) -> anyhow::Result<()> {
        let kubernetes = self.kubernetes;
        let table = format!(
            "# Kubernetes {kubernetes}, facts only. \
             Written by `cargo xtask forge`: edit the generator, not this file.\n{body}"
        );
        let path = table_path(kubernetes, file);
        let current = fs::read_to_string(&path).unwrap_or_default();
        let difference = match self.mode {
            Mode::CheckContained => first_missing(&current, &table),
            Mode::Write | Mode::Check => first_difference(&current, &table),
        };
        let size_kib = table.len().div_ceil(1024);
        if difference.is_none() && current.lines().next() == table.lines().next() {
            println!("forge: {kubernetes}/{file} is current ({size_kib} KiB)");
        } else if self.mode == Mode::Write {
            fs::write(&path, &table).with_context(|| format!("failed to write {}", path.display()))?;
            println!("forge: wrote {kubernetes}/{file} ({size_kib} KiB)");
        } else {
            let difference = difference.as_deref().unwrap_or("its header differs");
            println!("forge: {kubernetes}/{file} differs: {difference}");
            self.stale.push(file);
        }
        Ok(())
    }

    fn finish(self) -> anyhow::Result<()> {
        ensure!(
            self.stale.is_empty(),
            "{} differ from the reference data: run `cargo xtask forge` and commit the result",
            self.stale.join(", ")
        );
        Ok(())
    }
}

/// Returns the lines after the header, with their indices.
fn facts(table: &str) -> impl Iterator<Item = (usize, &str)> {
    table.lines().enumerate().skip_while(|(_, line)| line.starts_with('#'))
}

/// Describes the first wanted line that the current table lacks.
fn first_missing(current: &str, wanted: &str) -> Option<String> {
    let mut have = facts(current);
    let (_, missing) = facts(wanted).find(|(_, line)| !have.any(|(_, same)| same == *line))?;
    Some(format!("it lacks `{}`", short(missing)))
}

/// Describes the first line that differs.
fn first_difference(current: &str, wanted: &str) -> Option<String> {
    let mut have = facts(current).map(|(_, line)| line);
    for (number, line) in facts(wanted) {
        match have.next() {
            Some(same) if same == line => {}
            Some(other) => {
                return Some(format!(
                    "line {} is `{}`, not `{}`",
                    number + 1,
                    short(other),
                    short(line)
                ));
            }
            None => return Some(format!("the file ends before line {}", number + 1)),
        }
    }
    let extra = have.count();
    (extra > 0).then(|| format!("the file has {extra} extra lines"))
}

fn short(line: &str) -> String {
    line.chars().take(100).collect()
}
