//! Changes to imported PersistentVolumes and claims, and their findings.

use std::collections::BTreeSet;
use std::path::Path;

use engenho_apimachinery::json::{at, items, items_mut, text, texts};
use engenho_apimachinery::names::dns_subdomain;
use engenho_host::uninstallers::deleter_of;
use engenho_import_plan::{Decision, Finding, ORIGINALS, Reason, Report, Severity, rewrite_immutable};
use engenho_mounts::local_path::{ADOPTED, DEFAULT_ROOT, MOVED_TO, PROVISIONERS};
use serde_json::{Value, json};

use crate::flags::is_plain;
use crate::machines::{HOSTNAME, Machine};
use crate::placement::{Facts, Placement, path_of, source_field, terms};
use crate::record::{ANNOTATION, Method, Record, claim, name};

/// PV annotation of a volume that its source would never have deleted, although it had the policy `Delete`. It gets no
/// provisioner here either, because applying its file brings that policy back.
const UNDELETABLE: &str = "engenho.io/import-undeletable";
const POLICY: &str = "persistentVolumeReclaimPolicy";
pub(crate) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const DIRECTORY: &str = "engenho.io/local-path-directory";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const PROVISIONER_FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
/// The folder beside the source's volumes into which they are taken over.
const BESIDE: &str = "engenho";
/// A host name that no Node has.
const NO_NODE: &str = "not_imported";

/// The placement of a source's local volumes.
#[derive(Debug)]
pub struct Volumes {
    pub(crate) facts: Facts,
    /// The PVs whose directory is, contains or lies in that of another.
    pub(crate) overlapping: BTreeSet<String>,
}

impl Volumes {
    /// Adapts a local PersistentVolume or an unbound claim to the target. Other objects stay as they are.
    pub fn decide(&self, object: &mut Value, report: &mut Report) -> Decision {
        let change = match (text(&object["apiVersion"]), text(&object["kind"])) {
            ("v1", "PersistentVolume") => {
                let before = object.clone();
                let change = self.volume(object, report);
                check_file(&before, object, report);
                change
            }
            ("v1", "PersistentVolumeClaim") if text(&object["spec"]["volumeName"]).is_empty() => {
                remove_annotation(object, SELECTED_NODE).map(|_| ("claim-unscheduled", "its node is selected again"))
            }
            ("apps/v1", "StatefulSet") => {
                check_retention(object, report);
                None
            }
            _ => None,
        };
        change.map_or(Decision::Copy, |(code, text)| {
            Decision::Change(vec![Reason { code, text }])
        })
    }

    /// Returns the code and text of the change.
    fn volume(&self, volume: &mut Value, report: &mut Report) -> Option<(&'static str, &'static str)> {
        let path = path_of(volume)?.to_owned();
        let shown = claim(volume).unwrap_or_else(|| name(volume).to_owned());
        let mut add = |finding| report.add_for(finding, &shown);
        if !dns_subdomain(name(volume)).is_empty() || !is_plain(&path) {
            let problem = "a local volume has an invalid name, or a path that is not absolute";
            add(Finding::new(
                Severity::Blocker,
                "volume-invalid",
                problem,
                "replace the PersistentVolume in the source",
            ));
            return None;
        }
        let (nodes, finding) = match self.facts.place(volume, &path) {
            Placement::Directory {
                mut record,
                node,
                is_guess,
                has_roamed,
            } => {
                let overlaps = self.overlapping.contains(name(volume));
                if record.method == Method::Adopt && !overlaps && can_source_delete(volume, &path) {
                    (record.method, record.is_moving) = (Method::Copy, true);
                    // A directory that the source deletes only with its claim stays on the disk that was chosen for it.
                    if self.facts.flags.volume_root.is_none()
                        && record.destination.starts_with(DEFAULT_ROOT)
                        && deleter_of(&path).is_none()
                    {
                        record.destination = path.with_file_name(BESIDE).join(name(volume));
                    }
                }
                findings(&record, is_guess, overlaps)
                    .into_iter()
                    .chain(has_roamed.then(|| roaming_warning(&record)))
                    .for_each(add);
                retain(volume);
                pin(volume, &[node]);
                apply(volume, &record);
                return Some(match record.method {
                    Method::Adopt => ("volume-adopted", "adopted in place, with the policy Retain"),
                    Method::Copy if record.is_takeover() => ("volume-adopted", "taken over, with the policy Retain"),
                    Method::Copy => (
                        "volume-copied",
                        "copied into a local-path volume, with the policy Retain",
                    ),
                });
            }
            Placement::Nowhere => {
                let remedy = "run the import on a member that runs pods, or pass --volume-node OLD=NODE";
                add(Finding::new(
                    Severity::Blocker,
                    "volume-without-node",
                    "no node is chosen for a volume's copy",
                    remedy,
                ));
                return None;
            }
            Placement::Special(nodes) => (
                nodes,
                Finding::new(
                    Severity::Warning,
                    "volume-not-copied",
                    "a device, file or system directory is not copied, and works only where a member runs on its machine",
                    "stop its pods in the source before you finish; if you attach it to another machine, pass --same-machine VOLUME=NODE",
                ),
            ),
            Placement::Shared(nodes) => (
                nodes,
                Finding::new(
                    Severity::Warning,
                    "volume-shared",
                    "a directory is not tied to one node, so it is not copied, and works only where a member runs on one of its machines",
                    "pass --same-machine VOLUME=NODE to adopt it on one node, or --volume-node VOLUME=NODE to copy it",
                ),
            ),
        };
        // A socket or system directory without an affinity means that of whichever node runs the pod.
        let is_directory = finding.code == "volume-shared";
        if is_directory || !terms(volume).is_empty() || volume["spec"]["hostPath"]["type"] == "FileOrCreate" {
            pin(volume, &nodes);
        }
        // The data may be on a machine that has no member, and the others must not start with an empty directory.
        if is_directory
            && volume["spec"]["hostPath"]["type"] == "DirectoryOrCreate"
            && !self.facts.has_all_twins(volume)
        {
            rewrite_immutable(volume, "spec.hostPath.type", "Directory".into());
        }
        retain(volume);
        add(finding);
        Some(("volume-kept", "left on its machines, with the policy Retain"))
    }
}

/// Returns whether the source's uninstaller, or the deletion of its claim there, would erase a volume's directory.
fn can_source_delete(volume: &Value, path: &Path) -> bool {
    let is_provisioned = volume["metadata"]["annotations"][PROVISIONED_BY].is_string();
    deleter_of(path).is_some() || (is_provisioned && volume["spec"][POLICY] == "Delete")
}

/// Reports a volume whose immutable fields now differ from those in the user's file.
fn check_file(before: &Value, after: &Value, report: &mut Report) {
    let fields = ["spec.hostPath", "spec.local", "spec.nodeAffinity"];
    let differs = |field: &&str| !at(before, field).is_null() && at(before, field) != at(after, field);
    let changed = Vec::from_iter(fields.into_iter().filter(differs));
    if !changed.is_empty() && (is_from_file(before) || before["metadata"]["annotations"][PROVISIONED_BY].is_null()) {
        let problem = format!(
            "a PersistentVolume gets another {}; its file still applies, but Argo CD shows a difference",
            changed.join(" and ")
        );
        let remedy =
            "update the file from `kubectl get pv -o yaml`, at the latest before you create the volume from it again";
        report.add_for(
            Finding::new(Severity::Warning, "volume-differs-from-file", problem, remedy),
            name(after),
        );
    }
}

/// Returns whether kubectl, Helm or a server-side apply manages a PV.
pub(crate) fn is_from_file(volume: &Value) -> bool {
    let metadata = &volume["metadata"];
    let marks = [
        "kubectl.kubernetes.io/last-applied-configuration",
        "meta.helm.sh/release-name",
    ];
    marks.iter().any(|mark| metadata["annotations"][*mark].is_string())
        || items(&metadata["managedFields"])
            .iter()
            .any(|entry| entry["operation"] == "Apply")
}

/// Warns of a StatefulSet that loses its data if it is stopped in the usual way.
fn check_retention(set: &Value, report: &mut Report) {
    let spec = &set["spec"];
    if spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete"
        && !items(&spec["volumeClaimTemplates"]).is_empty()
    {
        let problem = "scaling a StatefulSet to 0 deletes its claims, and in the source also their data";
        let remedy = "set its persistentVolumeClaimRetentionPolicy.whenScaled to Retain before you stop it";
        let shown = format!("{}/{}", text(&set["metadata"]["namespace"]), name(set));
        report.add_for(
            Finding::new(Severity::Warning, "volume-deleted-when-scaled", problem, remedy),
            &shown,
        );
    }
}

fn roaming_warning(record: &Record) -> Finding {
    let problem = format!(
        "a volume's pods have moved to node {} since the previous pass, so the directory there is imported instead",
        record.origin.node
    );
    let remedy = "if the data is on the earlier node, run the pods there and import again";
    Finding::new(Severity::Warning, "volume-node-changed", problem, remedy)
}

fn findings(record: &Record, is_guess: bool, overlaps: bool) -> Vec<Finding> {
    let (old, new) = (&record.origin.node, &record.node);
    let old = if old.is_empty() { "(unknown)" } else { old };
    let mut found = vec![match record.method {
        Method::Adopt => Finding::new(
            Severity::Note,
            "volume-adopted",
            format!("volumes of node {old} are adopted in place on {new}, so both clusters have the same directories"),
            "stop the source before you finish",
        ),
        Method::Copy if record.is_takeover() => Finding::new(
            Severity::Note,
            "volume-adopted",
            format!(
                "volumes of node {old} that the source could delete are taken over on {new}, and leave symbolic links"
            ),
            format!("stop the source, then run `engenho import volumes` on {new}"),
        ),
        Method::Copy => Finding::new(
            Severity::Note,
            "volume-copied",
            format!("volumes of node {old} are copied to {new}"),
            format!(
                "stop their workloads in the source, then run `engenho import volumes` on {new}; if both are one machine, --same-machine OLD={new} adopts them"
            ),
        ),
    }];
    found.extend(uninstaller_warning(record));
    if is_guess {
        let problem = format!(
            "node {old} reports no machine ID, and is taken for this machine because its volumes' directories are here"
        );
        let remedy = format!("if they are only copies, pass --volume-node OLD={new} and --volumes-from");
        found.push(Finding::new(
            Severity::Warning,
            "volume-machine-guessed",
            problem,
            remedy,
        ));
    }
    if overlaps && record.method == Method::Copy {
        let problem = "volumes that share files in the source become separate copies";
        let remedy = "copy the directory to the same path yourself, and pass --same-machine VOLUME=NODE for each";
        found.push(Finding::new(Severity::Warning, "volume-overlaps", problem, remedy));
    }
    found
}

/// Returns the warning for an adopted directory that the source's removal would delete.
pub(crate) fn uninstaller_warning(record: &Record) -> Option<Finding> {
    let path = Some(&record.origin.path).filter(|_| record.method == Method::Adopt)?;
    let program = deleter_of(path)?;
    Some(Finding::new(
        Severity::Warning,
        "volume-uninstaller",
        format!(
            "{program} deletes the adopted volumes in {}",
            path.parent().unwrap_or(Path::new("/")).display()
        ),
        format!(
            "import with --copy-volumes, or run `engenho import volumes --move` on {} after the import; uninstall only with `engenho import uninstall-source`",
            record.node
        ),
    ))
}

/// Makes a PV a local-path volume whose directory no kubelet creates. Its type stays, because `fsGroup` depends on it.
pub(crate) fn apply(volume: &mut Value, record: &Record) {
    let path = json!(record.directory());
    forget_import(volume);
    remove_annotation(volume, PROVISIONED_BY);
    disown(volume, "/f:metadata/f:annotations", PROVISIONED_BY);
    let annotations = &mut volume["metadata"]["annotations"];
    annotations[ANNOTATION] = record.encode().into();
    annotations[DIRECTORY] = "created".into();
    // A copy has this too, because the user's file may name the source's provisioner again.
    annotations[ADOPTED] = path.clone();
    if record.method == Method::Adopt {
        return;
    }
    if annotations[UNDELETABLE].is_null() {
        annotations[PROVISIONED_BY] = PROVISIONERS[0].into();
    }
    if source_field(volume) == Some("hostPath") {
        rewrite_immutable(volume, "spec.hostPath.path", path);
        rewrite_immutable(volume, "spec.hostPath.type", "Directory".into());
    } else {
        rewrite_immutable(volume, "spec.local.path", path);
    }
}

/// Takes a changed field from its managers, with which the user's next server-side apply would conflict.
fn disown(volume: &mut Value, parent: &str, field: &str) {
    for entry in items_mut(&mut volume["metadata"], "managedFields") {
        if let Some(Value::Object(owned)) = entry.pointer_mut(&format!("/fieldsV1{parent}")) {
            owned.remove(&format!("f:{field}"));
        }
    }
}

/// Takes a PV away from its provisioner, and from any earlier import.
fn retain(volume: &mut Value) {
    forget_import(volume);
    remove_annotation(volume, MOVED_TO);
    if volume["spec"][POLICY] == "Delete" && volume["metadata"]["annotations"][PROVISIONED_BY].is_null() {
        volume["metadata"]["annotations"][UNDELETABLE] = "true".into();
    }
    if volume["spec"][POLICY] != "Retain" {
        volume["spec"][POLICY] = "Retain".into();
        disown(volume, "/f:spec", POLICY);
    }
    if let Some(Value::Array(finalizers)) = volume.pointer_mut("/metadata/finalizers") {
        finalizers.retain(|finalizer| finalizer != PROVISIONER_FINALIZER);
    }
}

fn pin(volume: &mut Value, nodes: &[&Machine]) {
    let mut names: BTreeSet<&str> = nodes.iter().map(|node| node.hostname()).collect();
    if names.is_empty() {
        names.insert(NO_NODE);
    }
    if named_hosts(volume).is_some_and(|named| named == names) {
        return;
    }
    let term = json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": names}]});
    rewrite_immutable(
        volume,
        "spec.nodeAffinity",
        json!({"required": {"nodeSelectorTerms": [term]}}),
    );
}

/// Returns the hosts of a node affinity that consists of lists of host names.
fn named_hosts(volume: &Value) -> Option<BTreeSet<&str>> {
    let mut names = BTreeSet::new();
    for term in terms(volume) {
        match (items(&term["matchExpressions"]), items(&term["matchFields"])) {
            ([one], []) if one["key"] == HOSTNAME && one["operator"] == "In" => names.extend(texts(&one["values"])),
            _ => return None,
        }
    }
    Some(names)
}

/// Removes the annotations of an import from a PersistentVolume.
pub fn prepare_export(object: &mut Value) {
    forget_import(object);
    remove_annotation(object, ORIGINALS);
    remove_annotation(object, UNDELETABLE);
}

fn forget_import(object: &mut Value) {
    remove_annotation(object, ANNOTATION);
    remove_annotation(object, ADOPTED);
}

fn remove_annotation(object: &mut Value, key: &str) -> Option<Value> {
    object
        .pointer_mut("/metadata/annotations")?
        .as_object_mut()?
        .remove(key)
}
