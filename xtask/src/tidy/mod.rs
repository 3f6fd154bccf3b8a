//! `cargo xtask tidy`: repository rules that rustc and clippy do not enforce.
//!
//! [`source`] checks source files, [`manifest`] checks manifests and direct dependencies, [`graph`] checks the levels of
//! the crates, [`names`] checks crate names, [`cycles`] checks imports between modules, [`fields`] checks JSON field
//! names, [`layers`] checks the use of the shared layers, [`dumps`] checks messages, and [`spawns`] checks clippy's
//! configuration. Each violation is printed as `file:line`, so that an editor can jump to it.

mod cycles;
mod dumps;
mod fields;
mod graph;
mod layers;
mod manifest;
mod names;
mod source;
mod spawns;

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// Arguments of `tidy`.
#[derive(clap::Args)]
pub struct Args {}

/// A rule violation.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Violation {
    /// Path relative to the workspace root.
    path: PathBuf,
    /// Line number, starting at 1.
    line: usize,
    message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path.display(), self.line, self.message)
    }
}

/// A file in the workspace.
struct File {
    path: PathBuf,
    text: String,
}

/// Prints each violation with file and line; fails if there is any.
pub(crate) fn run(_args: Args) -> anyhow::Result<()> {
    let root = crate::workspace();
    let mut files = Vec::new();
    for folder in ["crates", "examples", "sim", "xtask"] {
        collect(&root, Path::new(folder), &mut files)?;
    }
    collect_file(&root, Path::new("Cargo.toml"), &mut files)?;
    collect_file(&root, Path::new(spawns::CONFIG), &mut files)?;
    files.sort_by(|a, b| a.path.cmp(&b.path));
    let mut violations = source::check(&files);
    violations.extend(manifest::check(&files));
    violations.extend(graph::check(&files));
    violations.extend(names::check(&files));
    violations.extend(cycles::check(&files));
    violations.extend(spawns::check(&files));
    violations.extend(layers::check(&files));
    violations.extend(dumps::check(&files));
    violations.extend(fields::check(&files)?);
    violations.sort();
    for violation in &violations {
        println!("{violation}");
    }
    match violations.len() {
        0 => {
            println!("tidy: {} files, no violations", files.len());
            Ok(())
        }
        count => bail!("tidy: {count} violations in {} files", files.len()),
    }
}

/// Reads every source file, manifest, clippy configuration and definition of kinds under `folder`.
fn collect(root: &Path, folder: &Path, files: &mut Vec<File>) -> anyhow::Result<()> {
    let listed = fs::read_dir(root.join(folder)).with_context(|| format!("failed to list {}", folder.display()))?;
    for entry in listed {
        let entry = entry?;
        let path = folder.join(entry.file_name());
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if entry.file_type()?.is_dir() {
            if name != "target" && name != "node_modules" && !name.starts_with('.') {
                collect(root, &path, files)?;
            }
        } else if name == "Cargo.toml"
            || name == spawns::CONFIG
            || fields::DEFINITIONS.contains(&&*name)
            || name.ends_with(".rs")
        {
            collect_file(root, &path, files)?;
        }
    }
    Ok(())
}

fn collect_file(root: &Path, path: &Path, files: &mut Vec<File>) -> anyhow::Result<()> {
    let text = fs::read_to_string(root.join(path)).with_context(|| format!("failed to read {}", path.display()))?;
    files.push(File {
        path: path.to_owned(),
        text,
    });
    Ok(())
}
