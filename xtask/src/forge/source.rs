//! Reader for the reference data directory. Tracks the files read, for the hash in each table's header.

use std::collections::BTreeMap;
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
    read: BTreeMap<String, blake3::Hash>,
}

impl Source {
    /// Creates a reader for `root`.
    pub(crate) fn new(root: &Path, kubernetes: KubernetesVersion) -> Source {
        Source {
            kubernetes,
            root: root.to_owned(),
            read: BTreeMap::new(),
        }
    }

    /// Reads a JSON document by its relative path.
    pub(crate) fn json(&mut self, path: &str) -> anyhow::Result<Value> {
        let bytes = fs::read(self.root.join(path)).with_context(|| format!("failed to read {path}"))?;
        self.read.insert(path.to_owned(), blake3::hash(&bytes));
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
    pub(crate) fn text(&mut self, path: &str) -> anyhow::Result<String> {
        let text = fs::read_to_string(self.root.join(path)).with_context(|| format!("failed to read {path}"))?;
        self.read.insert(path.to_owned(), blake3::hash(text.as_bytes()));
        Ok(text)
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

    /// Returns the number of files read.
    pub(crate) fn count(&self) -> usize {
        self.read.len()
    }

    /// Returns a hash of the names and contents of the files read.
    pub(crate) fn hash(&self) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new();
        for (path, hash) in &self.read {
            hasher.update(path.as_bytes()).update(&[0]).update(hash.as_bytes());
        }
        hasher.finalize()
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
