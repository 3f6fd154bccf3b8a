//! Reference data for tests: documents recorded from an upstream kube-apiserver, if available.

use std::path::PathBuf;

use serde_json::Value;

/// Loads a document by its path in the reference directory. If the directory is missing, reports a skip and returns
/// `None`, so that tests run only the checks that need no reference.
pub(crate) fn json(path: &str) -> Option<Value> {
    // Tests run in their package's directory.
    let root = PathBuf::from("../../../../shared/k8s-1.34");
    if !root.is_dir() {
        println!("skipped: there is no reference data at {}", root.join(path).display());
        return None;
    }
    let bytes = std::fs::read(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    Some(serde_json::from_slice(&bytes).unwrap_or_else(|error| panic!("{path}: {error}")))
}
