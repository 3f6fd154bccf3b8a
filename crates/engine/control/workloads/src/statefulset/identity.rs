//! Names, ordinals and labels of the Pods of a StatefulSet.

use engenho_controller_runtime::controller_reference;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume};

use super::storage::claim_name;
use crate::pods;

/// Label with the Pod's own name, so that a Service can select a single one.
const NAME: &str = "statefulset.kubernetes.io/pod-name";
const INDEX: &str = "apps.kubernetes.io/pod-index";
/// Label with the name of a Pod's ControllerRevision.
pub(super) const REVISION: &str = "controller-revision-hash";

pub(super) fn name(set: &StatefulSet) -> &str {
    set.metadata.name.as_deref().unwrap_or_default()
}

/// Parses a Pod's ordinal. Returns `None` if the Pod is not named after the StatefulSet.
pub(super) fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let (parent, ordinal) = pod.metadata.name.as_deref()?.rsplit_once('-')?;
    let is_number = !ordinal.is_empty() && ordinal.bytes().all(|digit| digit.is_ascii_digit());
    (parent == name(set) && is_number)
        .then(|| ordinal.parse().ok())
        .flatten()
}

/// Returns the first ordinal.
pub(super) fn start(spec: &StatefulSetSpec) -> i32 {
    spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0)
}

/// Returns a Pod's revision name, or "".
pub(super) fn revision(pod: &Pod) -> &str {
    let labels = pod.metadata.labels.as_ref();
    labels
        .and_then(|labels| labels.get(REVISION))
        .map(String::as_str)
        .unwrap_or_default()
}

/// Builds the Pod with this ordinal.
pub(super) fn new_pod(set: &StatefulSet, template: &PodTemplateSpec, revision: &str, ordinal: i32) -> Pod {
    let namespace = set.metadata.namespace.as_deref().unwrap_or_default();
    let mut pod = pods::of_template(template, namespace, controller_reference(set));
    let pod_name = format!("{}-{ordinal}", name(set));
    pod.metadata.name = Some(pod_name.clone());
    let service = set.spec.service_name.clone();
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(pod_name);
    spec.subdomain = service.filter(|service| !service.is_empty());
    label(&mut pod, ordinal);
    pod.metadata
        .labels
        .get_or_insert_default()
        .insert(REVISION.to_owned(), revision.to_owned());
    mount(set, &mut pod, ordinal);
    pod
}

fn label(pod: &mut Pod, ordinal: i32) {
    let name = pod.metadata.name.clone().unwrap_or_default();
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(NAME.to_owned(), name);
    labels.insert(INDEX.to_owned(), ordinal.to_string());
}

/// Adds a volume for each claim template, replacing a template volume of the same name.
fn mount(set: &StatefulSet, pod: &mut Pod, ordinal: i32) {
    let templates = set.spec.volume_claim_templates.as_deref().unwrap_or_default();
    if templates.is_empty() {
        return;
    }
    let volume = |template: &k8s_openapi::api::core::v1::PersistentVolumeClaim| Volume {
        name: template.metadata.name.clone().unwrap_or_default(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: claim_name(set, template, ordinal),
            read_only: None,
        }),
        ..Volume::default()
    };
    let mut volumes: Vec<Volume> = templates.iter().map(volume).collect();
    let spec = pod.spec.get_or_insert_default();
    let others = spec.volumes.take().unwrap_or_default();
    let is_free = |other: &Volume| !volumes.iter().any(|volume| volume.name == other.name);
    let others: Vec<Volume> = others.into_iter().filter(is_free).collect();
    volumes.extend(others);
    spec.volumes = Some(volumes);
}

/// Returns the Pod with its identity labels restored, or `None` if its name label is correct.
pub(super) fn relabeled(pod: &Pod, ordinal: i32) -> Option<Pod> {
    let own_name = pod.metadata.labels.as_ref().and_then(|labels| labels.get(NAME));
    if own_name == pod.metadata.name.as_ref() {
        return None;
    }
    let mut pod = pod.clone();
    label(&mut pod, ordinal);
    Some(pod)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ordinal_is_parsed_from_the_pod_name() {
        let set: StatefulSet = serde_json::from_value(json!({"metadata": {"name": "db-1"}})).unwrap();
        for (name, expected) in [
            ("db-1-0", Some(0)),
            ("db-1-12", Some(12)),
            ("db-1", None),
            ("db-1-x", None),
            ("db-1-+1", None),
            ("db-10-1", None),
        ] {
            let pod: Pod = serde_json::from_value(json!({"metadata": {"name": name}})).unwrap();
            assert_eq!(ordinal(&set, &pod), expected, "{name}");
        }
    }

    #[test]
    fn a_new_pod_has_its_name_host_and_volumes() {
        let set: StatefulSet = serde_json::from_value(json!({
            "metadata": {"name": "db", "namespace": "ns", "uid": "u"},
            "spec": {"serviceName": "dbs", "selector": {}, "template": {},
                "volumeClaimTemplates": [{"metadata": {"name": "data"}}]},
        }))
        .unwrap();
        let template: PodTemplateSpec = serde_json::from_value(json!({"spec": {"containers": [],
            "volumes": [{"name": "data", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}]}}))
        .unwrap();
        let pod = new_pod(&set, &template, "db-abc", 2);
        let spec = pod.spec.as_ref().unwrap();
        assert_eq!(
            (spec.hostname.as_deref(), spec.subdomain.as_deref()),
            (Some("db-2"), Some("dbs"))
        );
        let volumes = serde_json::to_value(&spec.volumes).unwrap();
        let expected = json!([
            {"name": "data", "persistentVolumeClaim": {"claimName": "data-db-2"}},
            {"name": "tmp", "emptyDir": {}},
        ]);
        assert_eq!(volumes, expected);
        assert_eq!(revision(&pod), "db-abc");
        assert_eq!(pod.metadata.labels.as_ref().unwrap()[INDEX], "2");
        assert_eq!(relabeled(&pod, 2), None);
    }
}
