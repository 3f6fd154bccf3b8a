//! The demo's image and Kubernetes objects.
//!
//! The pods run this executable from a read-only hostPath volume, because an unoptimised build is too large to import
//! quickly. The image has only the shared libraries that it needs.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_content::{Digest, Platform};
use serde_json::{Value, json};

use super::super::os::shared_libraries;
use super::server;

pub(crate) const NAMESPACE: &str = "/api/v1/namespaces/engenho-demo";
pub(crate) const DAEMON_SET: &str = "/apis/apps/v1/namespaces/engenho-demo/daemonsets/hello";
const NOBODY: u32 = 65534;

/// Writes the image into `dir` in the format of `docker save`, and returns its name.
pub(crate) fn write_image(dir: &Path) -> Result<String> {
    let libraries = shared_libraries();
    let mut layer = tar::Builder::new(Vec::new());
    layer.mode(tar::HeaderMode::Deterministic);
    for library in &libraries {
        layer
            .append_path_with_name(library, name_in_layer(library))
            .with_context(|| format!("failed to read {}", library.display()))?;
    }
    let layer = layer.into_inner()?;
    let directories = libraries
        .iter()
        .map(|path| Path::new("/").join(name_in_layer(path)).with_file_name(""));
    let search_path = format!("LD_LIBRARY_PATH={}", std::env::join_paths(directories)?.display());
    let digest = Digest::of(&layer);
    let config = json!({
        "architecture": Platform::host().architecture, "os": "linux", "config": {"Env": [search_path]},
        "rootfs": {"type": "layers", "diff_ids": [digest]},
    });
    let name = format!("localhost/engenho/demo:{:.12}", digest.hex());
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]);
    fs::write(dir.join("layer.tar"), layer)?;
    fs::write(dir.join("config.json"), config.to_string())?;
    fs::write(dir.join("manifest.json"), manifest.to_string())?;
    Ok(name)
}

fn name_in_layer(path: &Path) -> PathBuf {
    path.iter().filter(|part| *part != "/" && *part != "..").collect()
}

/// Returns a DaemonSet with a pod on each of these members, and none on simulated nodes.
pub(crate) fn daemon_set(image: &str, executable: &Path, members: &[&str]) -> Result<Value> {
    let file = fs::metadata(executable).with_context(|| format!("failed to read {}", executable.display()))?;
    // After a build with a strict umask, only the owner can run the file.
    let user = if file.mode() & 0o001 == 0 { file.uid() } else { NOBODY };
    let field = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let container = json!({
        "name": "hello", "image": image, "imagePullPolicy": "Never", "command": ["/engenho", server::COMMAND],
        "env": [
            field("POD", "metadata.name"), field("NODE", "spec.nodeName"),
            {"name": server::GREETING, "value": "hello from pod $(POD) on $(NODE)"},
        ],
        "readinessProbe": {"httpGet": {"port": server::PORT}, "periodSeconds": 1, "timeoutSeconds": 5},
        "volumeMounts": [{"name": "program", "mountPath": "/engenho", "readOnly": true}],
        "securityContext": {
            "runAsUser": user, "runAsGroup": NOBODY, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
        },
    });
    let terms = json!([{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": members}]}]);
    let pod = json!({
        "containers": [container], "automountServiceAccountToken": false,
        "volumes": [{"name": "program", "hostPath": {"path": executable.to_string_lossy(), "type": "File"}}],
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}},
    });
    Ok(json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet",
        "spec": {
            "selector": {"matchLabels": {"app": "hello"}},
            "template": {"metadata": {"labels": {"app": "hello"}}, "spec": pod},
        },
    }))
}

/// Returns the NodePort Service in front of the pods.
pub(crate) fn service() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "spec": {"type": "NodePort", "selector": {"app": "hello"}, "ports": [{"port": 80, "targetPort": server::PORT}]},
    })
}
