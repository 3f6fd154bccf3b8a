//! Reader for the reference data directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use engenho_features::KubernetesVersion;
use serde_json::Value;

/// Reads documents under one directory.
pub(crate) struct Source {
    /// The version that the documents describe.
    pub kubernetes: KubernetesVersion,
    root: PathBuf,
}

impl Source {
    /// Creates a reader for `root`.
    pub(crate) fn new(root: &Path, kubernetes: KubernetesVersion) -> Source {
        Source {
            kubernetes,
            root: root.to_owned(),
        }
    }

    /// Reads a JSON document by its relative path.
    pub(crate) fn json(&self, path: &str) -> anyhow::Result<Value> {
        let bytes = fs::read(self.root.join(path)).with_context(|| format!("failed to read {path}"))?;
        serde_json::from_slice(&bytes).with_context(|| format!("failed to parse {path}"))
    }

    /// Returns the sorted names, without `.json`, of the JSON files in `folder` that start with `prefix`.
    pub(crate) fn names(&self, folder: &str, prefix: &str) -> anyhow::Result<Vec<String>> {
        let path = self.root.join(folder);
        let mut names = Vec::new();
        for entry in fs::read_dir(&path).with_context(|| format!("failed to list {}", path.display()))? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            if let Some(stem) = name.strip_suffix(".json").filter(|stem| stem.starts_with(prefix)) {
                names.push(stem.to_owned());
            }
        }
        if names.is_empty() {
            bail!("no {prefix}*.json in {}", path.display());
        }
        names.sort();
        Ok(names)
    }

    /// Reads a text file by its relative path.
    pub(crate) fn text(&self, path: &str) -> anyhow::Result<String> {
        fs::read_to_string(self.root.join(path)).with_context(|| format!("failed to read {path}"))
    }

    /// Returns the sorted names of the files in `folder` that end in `suffix`.
    pub(crate) fn files(&self, folder: &str, suffix: &str) -> anyhow::Result<Vec<String>> {
        let path = self.root.join(folder);
        let entries = fs::read_dir(&path).with_context(|| format!("failed to list {}", path.display()))?;
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let mut names = names.collect::<anyhow::Result<Vec<_>>>()?;
        names.retain(|name| name.ends_with(suffix));
        names.sort();
        Ok(names)
    }
}

/// Returns a string member of a JSON object.
pub(crate) fn text<'v>(value: &'v Value, member: &str) -> anyhow::Result<&'v str> {
    value
        .get(member)
        .and_then(Value::as_str)
        .with_context(|| format!("`{member}` isn't a string in {}", short(value)))
}

/// Returns an array member of a JSON object.
pub(crate) fn list<'v>(value: &'v Value, member: &str) -> anyhow::Result<&'v [Value]> {
    let found = value.get(member).and_then(Value::as_array).map(Vec::as_slice);
    found.with_context(|| format!("`{member}` isn't a list in {}", short(value)))
}

/// Returns the strings in an array member, or nothing if the member is absent.
pub(crate) fn texts<'v>(value: &'v Value, member: &str) -> Vec<&'v str> {
    let items = value.get(member).and_then(Value::as_array);
    items.into_iter().flatten().filter_map(Value::as_str).collect()
}

fn short(value: &Value) -> String {
    value.to_string().chars().take(200).collect()
}
