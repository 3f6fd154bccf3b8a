//! Defaults of pod volumes, and of the volume sources shared with PersistentVolumes.

use serde_json::{Map, Value};

use crate::fields::{Fields, is_missing, items, object, object_or_insert, set_if_empty, set_if_missing, text};
use crate::pod::field_references;
use crate::resources;

/// All volume sources of a pod.
const SOURCES: [&str; 30] = [
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cephfs",
    "cinder",
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "gitRepo",
    "glusterfs",
    "hostPath",
    "image",
    "iscsi",
    "nfs",
    "persistentVolumeClaim",
    "photonPersistentDisk",
    "portworxVolume",
    "projected",
    "quobyte",
    "rbd",
    "scaleIO",
    "secret",
    "storageos",
    "vsphereVolume",
];

/// Volume sources that have a `defaultMode`.
const WITH_MODE: [&str; 4] = ["configMap", "downwardAPI", "projected", "secret"];
/// Default `defaultMode`.
const FILE_MODE: i64 = 0o644;
/// Default lifetime of a projected service account token.
const TOKEN_SECONDS: i64 = 3600;

/// Source, field and default of string fields for which empty means unset.
const TEXTS: [(&str, &str, &str); 6] = [
    ("iscsi", "iscsiInterface", "default"),
    ("rbd", "keyring", "/etc/ceph/keyring"),
    ("rbd", "pool", "rbd"),
    ("rbd", "user", "admin"),
    ("scaleIO", "fsType", "xfs"),
    ("scaleIO", "storageMode", "ThinProvisioned"),
];

/// Source, field and default of optional string fields, for which an empty string is kept.
const OPTIONAL_TEXTS: [(&str, &str, &str); 4] = [
    ("azureDisk", "cachingMode", "ReadWrite"),
    ("azureDisk", "fsType", "ext4"),
    ("azureDisk", "kind", "Shared"),
    ("hostPath", "type", ""),
];

/// Applies the defaults of a pod volume.
pub(crate) fn volume(volume: &mut Fields) {
    if SOURCES.iter().all(|source| is_missing(volume, source)) {
        volume.insert("emptyDir".to_owned(), Map::new().into());
    }
    shared_sources(volume);
    if let Some(image) = object(volume, "image") {
        let policy = crate::image::pull_policy(text(image, "reference"));
        set_if_empty(image, "pullPolicy", policy);
    }
    for source in WITH_MODE {
        if let Some(source) = object(volume, source) {
            set_if_missing(source, "defaultMode", FILE_MODE);
        }
    }
    if let Some(files) = object(volume, "downwardAPI") {
        items(files, "items").for_each(field_references);
    }
    for source in object(volume, "projected")
        .into_iter()
        .flat_map(|p| items(p, "sources"))
    {
        if let Some(files) = object(source, "downwardAPI") {
            items(files, "items").for_each(field_references);
        }
        if let Some(token) = object(source, "serviceAccountToken") {
            set_if_missing(token, "expirationSeconds", TOKEN_SECONDS);
        }
    }
    if let Some(claim) = object(volume, "ephemeral").and_then(|e| object(e, "volumeClaimTemplate"))
        && let Some(spec) = object_or_insert(claim, "spec")
    {
        claim_spec(spec);
    }
}

/// Applies the defaults of the sources that pods and PersistentVolumes share.
pub(crate) fn shared_sources(owner: &mut Fields) {
    for (source, field, value) in TEXTS {
        if let Some(source) = object(owner, source) {
            set_if_empty(source, field, value);
        }
    }
    for (source, field, value) in OPTIONAL_TEXTS {
        if let Some(source) = object(owner, source) {
            set_if_missing(source, field, value);
        }
    }
    if let Some(disk) = object(owner, "azureDisk") {
        set_if_missing(disk, "readOnly", Value::Bool(false));
    }
}

/// Applies the defaults of a PersistentVolumeClaim spec.
pub(crate) fn claim_spec(spec: &mut Fields) {
    set_if_missing(spec, "volumeMode", "Filesystem");
    resources::round_requirements(spec);
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::{Value, json};

    fn volume(volume: Value) -> Value {
        let mut pod = json!({"spec": {"volumes": [volume]}});
        V1_34.apply("", "v1", "pods", &mut pod);
        pod["spec"]["volumes"][0].take()
    }

    #[test]
    fn volume_source_defaults_are_applied() {
        let table = [
            (json!({"name": "v"}), json!({"name": "v", "emptyDir": {}})),
            (json!({"configMap": null}), json!({"configMap": null, "emptyDir": {}})),
            (json!({"nfs": {}}), json!({"nfs": {}})),
            (
                json!({"hostPath": {"path": "/"}}),
                json!({"hostPath": {"path": "/", "type": ""}}),
            ),
            (json!({"secret": {}}), json!({"secret": {"defaultMode": 420}})),
            (
                json!({"configMap": {"defaultMode": 0}}),
                json!({"configMap": {"defaultMode": 0}}),
            ),
            (
                json!({"iscsi": {"iscsiInterface": ""}}),
                json!({"iscsi": {"iscsiInterface": "default"}}),
            ),
            (
                json!({"rbd": {"user": "u"}}),
                json!({"rbd": {"user": "u", "pool": "rbd", "keyring": "/etc/ceph/keyring"}}),
            ),
            (
                json!({"azureDisk": {"fsType": ""}}),
                json!({"azureDisk": {"fsType": "", "kind": "Shared", "cachingMode": "ReadWrite", "readOnly": false}}),
            ),
            (
                json!({"scaleIO": {}}),
                json!({"scaleIO": {"fsType": "xfs", "storageMode": "ThinProvisioned"}}),
            ),
            (
                json!({"ephemeral": {"volumeClaimTemplate": {"spec": {"resources": {"requests": {"storage": "1024Mi"}}}}}}),
                json!({"ephemeral": {"volumeClaimTemplate": {"spec": {
                    "resources": {"requests": {"storage": "1Gi"}}, "volumeMode": "Filesystem",
                }}}}),
            ),
            (json!({"secret": "x"}), json!({"secret": "x"})),
        ];
        for (given, expected) in table {
            assert_eq!(volume(given.clone()), expected, "{given}");
        }
    }

    #[test]
    fn projected_source_defaults_are_applied() {
        let given = json!({"projected": {"sources": [
            {"serviceAccountToken": {"path": "t"}},
            {"downwardAPI": {"items": [{"fieldRef": {"fieldPath": "p"}}, {"resourceFieldRef": {}}]}},
        ]}});
        let expected = json!({"projected": {"defaultMode": 420, "sources": [
            {"serviceAccountToken": {"path": "t", "expirationSeconds": 3600}},
            {"downwardAPI": {"items": [
                {"fieldRef": {"fieldPath": "p", "apiVersion": "v1"}}, {"resourceFieldRef": {"divisor": "0"}},
            ]}},
        ]}});
        assert_eq!(volume(given), expected);
    }
}
