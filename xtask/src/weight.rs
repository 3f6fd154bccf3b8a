//! `cargo xtask weight`: the machine code that each of our crates generates, compared with its record.
//!
//! Compile time follows this figure, which does not depend on the machine's speed. It includes the generic functions
//! that a crate instantiates, also those that the linker later drops.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use serde::Deserialize;

use crate::record::Record;

const RECORD: Record = Record {
    path: "xtask/weight.txt",
    command: "cargo xtask weight --record",
};
/// A crate may exceed its record by the larger of these.
const GROWTH_PERCENT_MAX: u64 = 3;
const GROWTH_BYTES_MAX: u64 = 32 << 10;
/// Limit for the sum, so that small growth in many crates is noticed too.
const TOTAL_GROWTH_PERCENT_MAX: u64 = 1;

/// Bytes by crate name.
type Sizes = BTreeMap<String, u64>;

/// Arguments of `weight`.
#[derive(clap::Args)]
pub struct Args {
    /// Measure the release build with all features, which has no record, instead of the dev build of .ci/run
    #[arg(long)]
    release: bool,
    /// Replace the record with the measured sizes
    #[arg(long, conflicts_with = "release")]
    record: bool,
}

/// Builds the binary, prints each crate's size, and fails on growth that is not recorded.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let root = crate::workspace();
    let mut sizes = Sizes::new();
    for (name, library) in build(&root, args.release)? {
        let symbols = output(
            Command::new("nm")
                .args(["--portability", "--defined-only", "--quiet"])
                .arg(&library),
        )?;
        let bytes = code_bytes(&symbols);
        // A crate of only types, constants or re-exports has none.
        if bytes > 0 {
            sizes.insert(name, bytes);
        }
    }
    ensure!(!sizes.is_empty(), "found no machine code in the crates' libraries");
    let mut largest_first = Vec::from_iter(&sizes);
    largest_first.sort_by_key(|(_, bytes)| std::cmp::Reverse(**bytes));
    for (name, bytes) in largest_first {
        println!("{bytes:>10} {name}");
    }
    let total: u64 = sizes.values().sum();
    println!("{total:>10} in all, {:.1} MiB", total as f64 / f64::from(1 << 20));
    if args.release {
        return Ok(());
    }
    if args.record {
        return RECORD.write(&sizes);
    }
    let grown = growth(&RECORD.read()?, &sizes);
    if !grown.is_empty() {
        bail!(
            "{}\nremove the growth, or run `cargo xtask weight --record` and explain it in the commit",
            grown.join("\n")
        );
    }
    Ok(())
}

/// The fields of Cargo's message `compiler-artifact`, which its other messages lack.
#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    target: Target,
    filenames: Vec<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

/// Builds the binary, and returns the name and library of each crate under `crates/`.
fn build(root: &Path, release: bool) -> anyhow::Result<Vec<(String, PathBuf)>> {
    let mut cargo = Command::new("cargo");
    cargo.args(["build", "--message-format=json-render-diagnostics"]);
    // `cargo run` sets these for xtask. ring's build script watches them, so they would rebuild most of the tree.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    if release {
        cargo.args(["--release", "-p", "engenho", "--features", "engenho/wasi,engenho/tlisp"]);
    } else {
        // As in .ci/run, so that its build is reused.
        cargo.args(["--workspace", "--bin", "engenho", "--examples"]);
        cargo.env("RUSTC_WRAPPER", root.join(".ci/lint-once"));
        cargo.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    }
    let messages = output(cargo.current_dir(root))?;
    let artifacts = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Artifact>(line).ok());
    let ours = artifacts.filter(|artifact| artifact.manifest_path.starts_with(root.join("crates")));
    let libraries = ours.filter_map(|artifact| {
        let mut files = artifact.filenames.into_iter();
        let library = files.find(|file| file.extension().is_some_and(|of| of == "rlib"))?;
        Some((artifact.target.name.replace('_', "-"), library))
    });
    Ok(libraries.collect())
}

fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("failed to run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// Sums the functions in nm's POSIX output. One that several codegen units contain counts once.
fn code_bytes(symbols: &str) -> u64 {
    let mut functions = BTreeMap::new();
    for line in symbols.lines() {
        if let [name, "t" | "T" | "W", _, size] = Vec::from_iter(line.split_whitespace())[..]
            && let Ok(size) = u64::from_str_radix(size, 16)
        {
            functions.insert(name, size);
        }
    }
    functions.values().sum()
}

/// Describes each size that exceeds its record by more than is allowed. A crate without a record had size 0.
fn growth(record: &Sizes, sizes: &Sizes) -> Vec<String> {
    let mut grown = Vec::new();
    for (name, &bytes) in sizes {
        let before = record.get(name).copied().unwrap_or(0);
        if bytes > before + GROWTH_BYTES_MAX.max(before * GROWTH_PERCENT_MAX / 100) {
            grown.push(format!("{name} grew from {before} to {bytes} bytes"));
        }
    }
    let before: u64 = record.values().sum();
    let bytes: u64 = sizes.values().sum();
    if bytes > before + before * TOTAL_GROWTH_PERCENT_MAX / 100 {
        grown.push(format!("the total grew from {before} to {bytes} bytes"));
    }
    grown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(rows: &[(&str, u64)]) -> Sizes {
        rows.iter().map(|(name, bytes)| ((*name).to_owned(), *bytes)).collect()
    }

    #[test]
    fn only_functions_are_counted_and_each_once() {
        let symbols =
            "lib.rlib[a.o]:\nf T 0 10\ng t 0 1\ntable R 0 100\nlabel t 0 \nlib.rlib[b.o]:\ng t 0 1\nh W 0 a0\n";
        assert_eq!(code_bytes(symbols), 0x10 + 1 + 0xa0);
    }

    #[test]
    fn growth_of_a_crate_is_reported_although_the_total_fell() {
        let record = sizes(&[("a", 10_000_000), ("b", 10_000_000)]);
        assert!(growth(&record, &sizes(&[("a", 10_300_000), ("b", 1)])).is_empty());
        assert_eq!(
            growth(&record, &sizes(&[("a", 10_300_001), ("new", 40_000)])),
            [
                "a grew from 10000000 to 10300001 bytes",
                "new grew from 0 to 40000 bytes"
            ]
        );
    }

    #[test]
    fn small_growth_in_many_crates_is_reported() {
        let record = sizes(&[("a", 10_000_000), ("b", 10_000_000)]);
        assert_eq!(
            growth(&record, &sizes(&[("a", 10_200_000), ("b", 10_200_000)])),
            ["the total grew from 20000000 to 20400000 bytes"]
        );
    }
}
