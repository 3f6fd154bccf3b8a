//! Local-path volumes on this machine that have no data to lose.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

/// Annotation of the built-in provisioner's volumes, which is `pending` until a pod has started with the directory.
const DIRECTORY: &str = "engenho.io/local-path-directory";
/// Time for a look at all directories. One may be on a network file system that hangs.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Any other `local` volume may be a mount point, which looks empty without its disk.
fn is_empty(volume: &Value) -> bool {
    let spec = &volume["spec"];
    let path = spec["local"]["path"].as_str().or(spec["hostPath"]["path"].as_str());
    let (Some(path), Some(state)) = (path, volume["metadata"]["annotations"][DIRECTORY].as_str()) else {
        return false;
    };
    let path = Path::new(path);
    let is_provisioned = path.file_name().and_then(|name| name.to_str()) == volume["metadata"]["name"].as_str();
    is_provisioned
        && match path.read_dir() {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) => error.kind() == ErrorKind::NotFound && state == "pending",
        }
}

/// Returns the PersistentVolumes that are not known to be empty.
pub(super) async fn without_empty(all: Vec<Value>) -> Vec<Value> {
    let mut rest = all.clone();
    let looking = tokio::task::spawn_blocking(move || {
        rest.retain(|volume| !is_empty(volume));
        rest
    });
    match tokio::time::timeout(TIMEOUT, looking).await {
        Ok(Ok(rest)) => rest,
        _ => all,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_empty_or_unused_directory_of_the_provisioner_is_empty() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("empty")).unwrap();
        std::fs::create_dir_all(root.path().join("used/data")).unwrap();
        for (name, state, expected) in [
            ("empty", Some("created"), true),
            ("empty", None, false),
            ("used", Some("pending"), false),
            ("missing", Some("pending"), true),
            ("missing", Some("created"), false),
        ] {
            let metadata = json!({"name": name, "annotations": {DIRECTORY: state}});
            let volume = json!({"metadata": metadata, "spec": {"local": {"path": root.path().join(name)}}});
            assert_eq!(is_empty(&volume), expected, "{name} {state:?}");
        }
    }
}
