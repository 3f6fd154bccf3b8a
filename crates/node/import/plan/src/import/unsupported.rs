//! Software that depends on the source's distribution or machines, and cannot simply run here.

use engenho_apimachinery::json::{at, items, text};

use crate::decision::{Edit, Reason, reason};
use crate::object::{containers, is_finished, is_in, pod_spec};
use crate::software::repository;

const UPGRADE: Reason = reason(
    "source-upgrade",
    "it would upgrade the source's distribution on these machines",
);
const UPGRADE_REMEDY: &str =
    "remove it from the files that you or Flux or Argo CD apply, before `engenho import finish`; use `engenho upgrade`";
/// The images with which a Plan of system-upgrade-controller upgrades a distribution.
const UPGRADERS: &str = "*k3s-upgrade *rke2-upgrade */talosctl */tnu */talos-node-updater *siderolabs/installer";

/// A finding's code, problem and remedy.
type Advice = (&'static str, &'static str, &'static str);

const TALOS_API: Advice = (
    "talos-api",
    "this workload uses the Talos API, which does not exist here",
    "remove it, also from your files; `engenho upgrade` and `engenho snapshot` upgrade and back up the cluster",
);
const CONTAINERD: Advice = (
    "needs-containerd",
    "this workload reads or configures containerd, which the embedded runtime does not use",
    "remove it, or run its nodes with containerd and `--runtime cri:SOCKET`",
);

/// The ends of image repositories.
const IMAGES: &[(&str, Advice)] = &[
    (
        "*/talosctl */talos-backup */tuppr */talos-cloud-controller-manager",
        TALOS_API,
    ),
    (
        "*/spegel */eraser-manager */kata-deploy *nvidia/gpu-operator *nvidia/k8s/container-toolkit",
        CONTAINERD,
    ),
    (
        "*rancher/rancher-agent",
        (
            "rancher-agent",
            "Rancher's agent would present this cluster as the source, and Rancher cannot upgrade it",
            "delete the agent here before `engenho import finish`, and register this cluster as a generic one",
        ),
    ),
];

/// Returns the reason to skip an object that would upgrade the source's distribution, and with it drain or reboot machines.
pub(crate) fn skip(edit: &mut Edit<'_>) -> Option<Reason> {
    let is_upgrade = match edit.resource.group_kind() {
        ("upgrade.cattle.io", "Plan") => ["spec.prepare.image", "spec.upgrade.image"]
            .iter()
            .any(|path| is_in(UPGRADERS, repository(text(at(edit.object, path))))),
        (_, "TalosUpgrade" | "KubernetesUpgrade") => edit.resource.group == "tuppr.home-operations.com",
        // A Plan's unfinished run would start again.
        ("batch", "Job") => {
            let spec = at(edit.object, "spec.template.spec");
            !crate::object::label(edit.object, "upgrade.cattle.io/plan").is_empty()
                && containers(spec).any(|container| is_in(UPGRADERS, repository(text(&container["image"]))))
        }
        _ => false,
    };
    is_upgrade.then(|| {
        let problem = "an upgrade of the source's distribution is not copied; applied again, it would drain or reboot these machines";
        edit.warn(UPGRADE.code, problem, UPGRADE_REMEDY);
        UPGRADE
    })
}

/// Reports an object of such software.
pub(crate) fn report(edit: &mut Edit<'_>) {
    let mut found = Vec::from_iter(of_kind(edit.resource.group_kind()));
    let spec = pod_spec(edit.resource, edit.object);
    for container in containers(spec).filter(|_| !is_finished(edit.object)) {
        let image = repository(text(&container["image"]));
        found.extend(IMAGES.iter().find(|(images, _)| is_in(images, image)).map(|row| row.1));
        let mut mounts = items(&container["volumeMounts"]).iter();
        if mounts.any(|mount| text(&mount["mountPath"]).starts_with("/var/run/secrets/talos.dev")) {
            found.push(TALOS_API);
        }
    }
    for (code, problem, remedy) in found {
        edit.warn(code, problem, remedy);
    }
}

fn of_kind(group_kind: (&str, &str)) -> Option<Advice> {
    Some(match group_kind {
        ("upgrade.cattle.io", "Plan") => (
            "upgrade-plan",
            "this Plan runs again on every Node that it selects, as root, and may drain or reboot it",
            "delete it here and from your files before `engenho import finish`, unless that is what you want",
        ),
        ("ceph.rook.io", "CephCluster") => (
            "rook",
            "Ceph's data stays on the source's disks and in its dataDirHostPath, and Rook has not been tested here",
            "keep the machines, their names and those directories, and stop all of the source's pods before `engenho import \
             finish`; otherwise delete the CephCluster's operator here, and restore the volumes from backups",
        ),
        ("longhorn.io", "Node") => (
            "longhorn",
            "Longhorn's replicas stay on the disks of the source's machines",
            "keep these machines with their names and disks, and stop all of the source's pods before `engenho import finish`",
        ),
        _ => return None,
    })
}
