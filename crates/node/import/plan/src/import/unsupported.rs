//! Software that depends on the source's distribution or machines, and cannot simply run here.

use engenho_apimachinery::distributions::{is_upgrade_job, is_upgrade_plan, repository};
use engenho_apimachinery::json::{items, text};

use crate::decision::{Edit, Reason, reason};
use crate::object::{containers, is_finished, is_in, pod_spec};

const UPGRADE: Reason = reason(
    "source-upgrade",
    "it would upgrade the source's distribution on these machines",
);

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
    ("*/kata-deploy *nvidia/gpu-operator", CONTAINERD),
    (
        "*/spegel */eraser-manager",
        (
            CONTAINERD.0,
            CONTAINERD.1,
            "remove it: members share their images and remove unused ones by themselves",
        ),
    ),
    (
        "*nvidia/k8s/container-toolkit",
        (
            CONTAINERD.0,
            CONTAINERD.1,
            "remove it, and install the NVIDIA Container Toolkit on the hosts",
        ),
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
        ("upgrade.cattle.io", "Plan") => is_upgrade_plan(edit.object),
        ("batch", "Job") => is_upgrade_job(edit.object),
        ("tuppr.home-operations.com", "TalosUpgrade" | "KubernetesUpgrade") => {
            let problem = "an upgrade of Talos is not copied, and fails here if it is applied again";
            edit.warn(
                UPGRADE.code,
                problem,
                "remove it from your files, and use `engenho upgrade`",
            );
            return Some(UPGRADE);
        }
        _ => false,
    };
    is_upgrade.then(|| {
        let problem =
            "`engenho upgrade` replaces the source's upgrade Plans, which do nothing here if they are applied again";
        edit.note(UPGRADE.code, problem, "remove them from your files when you like");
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
