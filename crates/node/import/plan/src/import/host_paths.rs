//! Findings on the host paths of pods that belong to the source's runtime, network or control plane. The
//! kubelet itself serves those in the usual directories of other kubelets.

use std::path::Path;

use engenho_apimachinery::distributions::in_kubelet_root;
use engenho_apimachinery::json::{items, text, texts};
use serde_json::Value;

use crate::decision::Edit;
use crate::object::{containers, is_in};
use crate::software::{self, Software};

/// The paths of one part of the source. Each includes everything below it.
struct Part {
    paths: &'static str,
    /// It follows "PATH belongs to".
    owner: &'static str,
    remedy: &'static str,
}

const RUNTIME: Part = Part {
    paths: "/run/k3s /run/k0s /run/containerd /run/crio /run/docker.sock /run/dockershim.sock /run/cri-dockerd.sock \
        /var/snap/microk8s/common/run",
    owner: "the source's container runtime",
    remedy: "point a CRI client at /run/engenho/cri.sock; for containerd's or Docker's own API, install that, and run \
        the members with `--runtime cri:SOCKET`",
};
const NETWORK: Part = Part {
    paths: "/etc/cni /opt/cni /var/lib/rancher/k3s/agent/etc/cni /var/lib/rancher/k3s/data \
        /var/snap/microk8s/current/args/cni-network /var/snap/microk8s/current/opt/cni",
    owner: "the source's CNI plugins, which the built-in pod network does not run",
    remedy: "install a pod network, run the members with `--cni /etc/cni/net.d`, and use that and /opt/cni/bin",
};
/// A kubelet's directory that the user chose, which shows in the mounts of its plugins.
const KUBELET: Part = Part {
    paths: "",
    owner: "the source's kubelet",
    remedy: "change the kubelet's directory to /var/lib/kubelet, also in arguments; in a chart, remove that setting",
};
/// The first match counts.
const PARTS: [Part; 6] = [
    RUNTIME,
    NETWORK,
    Part {
        paths: "/var/lib/containerd /var/lib/rancher/k3s/agent/containerd /var/lib/rancher/rke2/agent/containerd \
            /var/lib/k0s/containerd /var/snap/microk8s/common/var/lib/containerd /etc/containerd /etc/k0s/containerd.d \
            /var/lib/rancher/k3s/agent/etc/containerd",
        owner: "the source's containerd, whose images and settings the embedded runtime does not use",
        remedy: "remove the mount, or install containerd and run the members with `--runtime cri:SOCKET`",
    },
    Part {
        paths: "/var/lib/rancher/k3s/storage /var/snap/microk8s/common/default-storage",
        owner: "the source's volumes; new and moved volumes are not there",
        remedy: "mount the claim instead, or use /var/lib/engenho/volumes",
    },
    Part {
        paths: "/etc/rancher /etc/kubernetes /etc/k0s /var/lib/etcd /var/lib/rancher/k3s/server /var/lib/k0s/pki \
            /var/lib/rancher/rke2/server /var/snap/microk8s/current/credentials /var/snap/microk8s/current/certs",
        owner: "the source's control plane, whose credentials and data mean nothing here",
        remedy: "use a ServiceAccount for the API, and `engenho snapshot` for backups",
    },
    Part {
        paths: "/var/lib/rancher /var/lib/k0s /var/snap/microk8s",
        owner: "the source, whose uninstaller deletes it",
        remedy: "move your own data elsewhere and change the path, or remove the mount",
    },
];
/// Host paths that every node has.
const SYSTEM_PATHS: &str = "/ /proc* /sys* /dev* /run* /etc* /lib* /usr* /boot* /var/log* /var/lib/kubelet*";

/// Returns a path without the link `/var/run`.
fn resolved(path: &str) -> &str {
    path.strip_prefix("/var")
        .filter(|rest| Path::new(rest).starts_with("/run"))
        .unwrap_or(path)
}

impl Part {
    fn has(&self, path: &str) -> bool {
        let path = Path::new(resolved(path));
        self.paths.split_ascii_whitespace().any(|own| path.starts_with(own))
    }

    fn warn(&self, edit: &mut Edit<'_>, path: &str) {
        let problem = format!("the host path {path} belongs to {}", self.owner);
        edit.warn("host-path", &problem, self.remedy);
    }
}

pub(crate) fn check_pod_spec(edit: &mut Edit<'_>, spec: &Value) {
    let paths = items(&spec["volumes"])
        .iter()
        .map(|volume| text(&volume["hostPath"]["path"]));
    let paths = Vec::from_iter(paths.filter(|path| !path.is_empty()));
    // A pod network has a finding of its own.
    let is_network = software::of(spec)
        .iter()
        .any(|software| matches!(software, Software::Calico | Software::PodNetwork));
    for path in &paths {
        match PARTS.iter().find(|part| part.has(path)) {
            _ if in_kubelet_root(Path::new(path)).is_some() => {}
            None if is_in("*/plugins_registry */plugins_registry/", path) && !is_in(SYSTEM_PATHS, path) => {
                KUBELET.warn(edit, path)
            }
            Some(_) if is_network && is_in("/etc/cni* /opt/cni*", path) => {}
            Some(part) => part.warn(edit, path),
            None if is_in(SYSTEM_PATHS, resolved(path)) => {}
            None => edit.note(
                "host-path",
                "the data of a hostPath in a pod spec is not copied",
                "copy it yourself if these pods move to another machine",
            ),
        }
    }
    // A pod may mount a directory above the socket, and name the socket in its settings.
    if paths.iter().any(|path| is_in("/ /run /run/ /var", resolved(path))) {
        for container in containers(spec) {
            let variables = items(&container["env"]).iter().map(|variable| text(&variable["value"]));
            for word in texts(&container["command"])
                .chain(texts(&container["args"]))
                .chain(variables)
            {
                let socket = word.find("/run/").map(|start| &word[start..]);
                if let Some(socket) = socket.filter(|socket| socket.ends_with(".sock") && RUNTIME.has(socket)) {
                    RUNTIME.warn(edit, socket);
                }
            }
        }
    }
}
