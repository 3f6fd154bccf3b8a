//! Reader of `staticManifestsDir`: admission webhooks and policies in files.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

use super::file;

/// Maximum size of a directory's manifests, which the cluster stores as one file.
const BYTES_MAX: usize = 1 << 20;
/// Maximum number of keys and values in a directory's manifests, with aliases expanded.
const VALUES_MAX: usize = 500_000;

/// Returns the YAML and JSON files of a directory as one text, in the order of their names. A file stands for itself.
pub fn read_text(path: &Path) -> Result<String> {
    if !path.is_dir() {
        return file::read_text(path);
    }
    let is_manifest = |file: &PathBuf| {
        let extension = file.extension().unwrap_or_default();
        ["yaml", "yml", "json"]
            .iter()
            .any(|known| extension.eq_ignore_ascii_case(known))
            && !file.is_dir()
    };
    let entries = std::fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files: Vec<PathBuf> = entries.with_context(|| format!("failed to read {}", path.display()))?;
    files.retain(is_manifest);
    files.sort();
    let mut all = String::new();
    for file in files {
        let text = file::read_text(&file)?;
        documents(&text).with_context(|| file.display().to_string())?;
        all.extend(["---\n", &text, "\n"]);
        ensure!(
            all.len() <= BYTES_MAX,
            "the manifests in {} exceed 1 MiB",
            path.display()
        );
    }
    Ok(all)
}

/// Returns the documents of a text that are not empty.
pub(crate) fn documents(text: &str) -> Result<Vec<Value>> {
    let mut all = Vec::new();
    let mut values = 0;
    let mut aliased_bytes = 0;
    for (line, section) in engenho_yaml::file::split(text) {
        let decoded = engenho_yaml::file::decode(section.as_bytes());
        let (value, cost) = decoded.map_err(|error| anyhow!("invalid document at line {line}: {}", error.problem))?;
        values += cost.values;
        aliased_bytes += cost.aliased_bytes;
        ensure!(
            values <= VALUES_MAX && aliased_bytes <= BYTES_MAX,
            "the manifests are too large with their aliases expanded"
        );
        all.extend(Some(value).filter(|value| !value.is_null()));
    }
    Ok(all)
}
