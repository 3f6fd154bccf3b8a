//! Rules for StorageClasses, CSI volumes and snapshots. Local volumes are left to the caller's rule.

use engenho_apimachinery::json::{at, fields, text};
pub(crate) use engenho_volume_api::local_path::MICROK8S;
use engenho_volume_api::local_path::{self, CONFIG_MAP, CONFIG_NAMESPACES, Config, DEFAULT_ROOT, PATTERN};
use serde_json::Value;

use super::Plan;
use crate::decision::Edit;
use crate::distribution::Distribution;
use crate::object::*;

const OWN_PROVISIONER: &str = "install Rancher's local-path-provisioner if you need it";
const UNSUPPORTED_TYPES: &str = "fc flexVolume rbd cephfs glusterfs awsElasticBlockStore azureDisk azureFile \
    cinder gcePersistentDisk vsphereVolume portworxVolume flocker quobyte scaleIO storageos photonPersistentDisk";
/// CSI drivers that usually keep their data on the cluster's own machines.
const IN_CLUSTER_DRIVERS: &str = "driver.longhorn.io rook-ceph.* *.openebs.io io.openebs.* topolvm.* \
    linstor.csi.linbit.com hostpath.csi.k8s.io";

pub(crate) fn class(plan: &Plan, edit: &mut Edit<'_>) {
    let provisioner = text(at(edit.object, "provisioner")).to_owned();
    if plan.replaces_provisioner(&provisioner) {
        check_parameters(edit, &provisioner);
    } else if provisioner.starts_with("kubernetes.io/") && provisioner != "kubernetes.io/no-provisioner" {
        edit.warn(
            "in-tree-provisioner",
            &format!("the in-tree provisioner {provisioner} does not exist here"),
            "create the class again with the name of its CSI driver",
        );
    }
}

/// Reports the parameters that the built-in provisioner treats differently. They are immutable, so they stay.
fn check_parameters(edit: &mut Edit<'_>, provisioner: &str) {
    let parameters = at(edit.object, "parameters").clone();
    for (key, value) in fields(&parameters) {
        let value = text(value);
        if !local_path::is_known_parameter(provisioner, key) {
            let problem = format!("the built-in provisioner ignores the StorageClass parameter {key}");
            edit.warn("class-parameter", &problem, "check that new volumes can do without it");
        } else if key == "pvDir" {
            note_if_doomed(edit, value);
        } else if key != PATTERN {
            if local_path::is_doomed(value) {
                let problem = format!("a class creates volumes in {value}, which the source's uninstaller deletes");
                edit.warn("local-path-root", &problem, "create it again with another `nodePath`");
            }
        } else if let Err(problem) = local_path::check_pattern(value) {
            edit.warn(
                "class-parameter",
                &problem,
                "create the class again, or its new claims stay pending",
            );
        } else if at(edit.object, "reclaimPolicy") != "Retain" && !ends_with_volume_name(value) {
            edit.warn(
                "path-pattern-retained",
                "with this pathPattern, data outlives its claim, and a new claim of that name finds it",
                "remove such directories yourself, or create the class again with /{{ .PVName }} at the pattern's end",
            );
        }
    }
}

fn ends_with_volume_name(pattern: &str) -> bool {
    pattern.replace(' ', "").trim_end_matches('/').rsplit('/').next() == Some("{{.PVName}}")
}

fn note_if_doomed(edit: &mut Edit<'_>, path: &str) {
    if local_path::is_doomed(path) {
        edit.note(
            "local-path-root",
            &format!(
                "new local volumes are created in {DEFAULT_ROOT}, because the source's uninstaller deletes {path}"
            ),
            "if that is a disk of its own, mount it elsewhere and configure that path",
        );
    }
}

/// Returns whether an object is the ConfigMap that the built-in local-path provisioner reads.
pub(crate) fn is_config(edit: &Edit<'_>) -> bool {
    edit.resource.group_kind() == ("", "ConfigMap")
        && name(edit.object) == CONFIG_MAP
        && CONFIG_NAMESPACES.contains(&namespace(edit.object))
}

/// Reports the parts of `local-path-config` that have another effect here.
pub(crate) fn check_config(plan: &Plan, edit: &mut Edit<'_>) {
    if !is_config(edit) || !plan.replaces_provisioner(RANCHER_LOCAL_PATH) {
        return;
    }
    let data = fields(at(edit.object, "data")).map(|(key, value)| (key.clone(), text(value).to_owned()));
    let config = Config::parse(namespace(edit.object), &data.collect());
    if let Some(problem) = config.error() {
        edit.warn(
            "local-path-config",
            &problem,
            "correct it, or new local-path claims stay pending",
        );
    }
    for key in config.ignored() {
        let effect = match *key {
            "teardown" => "get the reclaim policy Retain",
            _ => "are plain directories",
        };
        let problem = format!("your {key} in {config} does not run, so new volumes {effect}");
        edit.warn("local-path-script", &problem, OWN_PROVISIONER);
    }
    for node in config.nodes() {
        if let Some(new) = plan.target_node(node).filter(|new| *new != node) {
            let problem = format!("{config} has paths for node {node}, which is called {new} here");
            edit.warn("local-path-config", &problem, "change the name in its nodePathMap");
        }
    }
    for path in config.paths() {
        note_if_doomed(edit, path);
        if !local_path::is_doomed(path) && path.ends_with("/storage") && plan.distribution() == Distribution::K3s {
            let problem = format!("new local volumes are created in {path}");
            let remedy = "if that is in k3s's `--data-dir`, which its uninstaller deletes, change the path";
            edit.warn("local-path-root", &problem, remedy);
        }
    }
}

pub(crate) fn unsupported_type(source: &Value) -> Option<&'static str> {
    UNSUPPORTED_TYPES.split(' ').find(|field| source[field].is_object())
}

pub(crate) fn check_type(edit: &mut Edit<'_>, unsupported: Option<&str>) {
    if let Some(field) = unsupported {
        let problem = format!("volumes of the type {field} do not mount here");
        edit.warn(
            "volume-type",
            &problem,
            "use a PersistentVolume with a CSI driver for that storage",
        );
    }
}

/// Returns whether each of the source's Nodes has a member of its name on the same running machine.
fn keeps_machines(plan: &Plan) -> bool {
    let ours = plan.target.iter().flat_map(|target| &target.nodes);
    let is_kept = |old: &Value| {
        let boot = text(at(old, "status.nodeInfo.bootID"));
        let is_same = |new: &Value| name(new) == name(old) && at(new, "status.nodeInfo.bootID") == boot;
        !boot.is_empty() && ours.clone().any(is_same)
    };
    !plan.survey.nodes.is_empty() && plan.survey.nodes.iter().all(is_kept)
}

pub(crate) fn volume(plan: &Plan, edit: &mut Edit<'_>) {
    check_type(edit, unsupported_type(at(edit.object, "spec")));
    if at(edit.object, "spec.nfs").is_object() {
        edit.note(
            "nfs",
            "NFS volumes need mount.nfs on each node",
            "install it, and allow the new nodes on the NFS server",
        );
    }
    if at(edit.object, "spec.iscsi").is_object() {
        edit.note(
            "iscsi",
            "iSCSI volumes need iscsiadm and iscsid on each node",
            "install open-iscsi, and allow the new nodes' initiator names on the target",
        );
    }
    match text(at(edit.object, "spec.csi.driver")).to_owned().as_str() {
        "" => {}
        OUR_DRIVER => edit.warn(
            "volume-data",
            "the data of sized and replicated volumes is not copied, so their pods wait",
            "run `engenho volume backup` in the source; here, create the claim again and run `engenho volume restore`",
        ),
        driver if is_in(IN_CLUSTER_DRIVERS, driver) && keeps_machines(plan) => edit.note(
            "volume-data",
            &format!("the data of the CSI driver {driver} needs no copy, because all machines are members under their names"),
            "back it up with the driver's tools, and stop all of the source's pods before `engenho import finish`",
        ),
        driver if is_in(IN_CLUSTER_DRIVERS, driver) => edit.warn(
            "volume-data",
            &format!("the CSI driver {driver} keeps its data on the source's machines, and that data is not copied"),
            "back it up with the driver's tools; it needs no copy if all those machines join under their names, and otherwise \
             you must restore it here",
        ),
        driver => edit.warn(
            "csi-volume",
            &format!("both clusters refer to the same volumes of the CSI driver {driver}"),
            "stop their pods in the source so that they detach, and delete no claim there, which can delete the data",
        ),
    }
}

pub(crate) fn snapshot(edit: &mut Edit<'_>) {
    if at(edit.object, "spec.driver") == OUR_DRIVER {
        edit.warn(
            "snapshot-data",
            "the data of snapshots of sized and replicated volumes is not copied",
            "restore those that you need to claims in the source, and back these up",
        );
    } else if at(edit.object, "spec.deletionPolicy") == "Delete" {
        edit.note(
            "csi-snapshot",
            "both clusters refer to the same snapshots",
            "delete no VolumeSnapshot in the source",
        );
    }
}
