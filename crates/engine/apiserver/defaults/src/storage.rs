//! Defaults of PersistentVolumes, PersistentVolumeClaims and the kinds in `storage.k8s.io`.

use serde_json::Value;

use crate::fields::{
    Fields, is_missing, object, object_or_insert, set_if_empty, set_if_empty_or_missing, set_if_missing,
};
use crate::resources;
use crate::volumes;

/// Applies the defaults of a PersistentVolume.
pub(crate) fn persistent_volume(volume: &mut Fields) {
    if let Some(status) = object_or_insert(volume, "status") {
        set_if_empty(status, "phase", "Pending");
    }
    if let Some(spec) = object_or_insert(volume, "spec") {
        set_if_empty(spec, "persistentVolumeReclaimPolicy", "Retain");
        set_if_missing(spec, "volumeMode", "Filesystem");
        volume_sources(spec);
    }
}

fn volume_sources(spec: &mut Fields) {
    resources::round(spec, &["capacity"]);
    volumes::shared_sources(spec);
}

/// Applies the defaults of a PersistentVolumeClaim or claim template.
pub(crate) fn claim(claim: &mut Fields) {
    if let Some(status) = object_or_insert(claim, "status") {
        set_if_empty(status, "phase", "Pending");
        resources::round(status, &["capacity", "allocatedResources"]);
    }
    if let Some(spec) = object_or_insert(claim, "spec") {
        volumes::claim_spec(spec);
    }
}

/// Copies `dataSource` to `dataSourceRef` or the reverse, whichever is missing. A `dataSourceRef` with a namespace is
/// not copied.
pub(crate) fn data_sources(claim: &mut Fields) {
    let Some(spec) = object(claim, "spec") else { return };
    const FIELDS: [&str; 3] = ["apiGroup", "kind", "name"];
    let copied = |source: &Fields| -> Fields {
        let named = FIELDS.iter().filter_map(|field| source.get_key_value(*field));
        named.map(|(field, value)| (field.clone(), value.clone())).collect()
    };
    let (old, new) = ("dataSource", "dataSourceRef");
    if is_missing(spec, new)
        && let Some(source) = spec.get(old).and_then(Value::as_object).map(copied)
    {
        spec.insert(new.to_owned(), source.into());
    } else if is_missing(spec, old)
        && let Some(source) = spec.get(new).and_then(Value::as_object)
        && (is_missing(source, "namespace") || source.get("namespace").is_some_and(|n| n == ""))
    {
        let source = copied(source);
        spec.insert(old.to_owned(), source.into());
    }
}

/// Applies the defaults of a StorageClass.
pub(crate) fn storage_class(class: &mut Fields) {
    set_if_missing(class, "reclaimPolicy", "Delete");
    set_if_missing(class, "volumeBindingMode", "Immediate");
}

/// Applies the defaults of a CSIDriver.
pub(crate) fn csi_driver(driver: &mut Fields) {
    const SWITCHES: [(&str, bool); 5] = [
        ("attachRequired", true),
        ("podInfoOnMount", false),
        ("requiresRepublish", false),
        ("seLinuxMount", false),
        ("storageCapacity", false),
    ];
    if let Some(spec) = object_or_insert(driver, "spec") {
        for (field, value) in SWITCHES {
            set_if_missing(spec, field, value);
        }
        set_if_missing(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
        set_if_empty_or_missing(spec, "volumeLifecycleModes", vec!["Persistent"]);
    }
}

/// Defaults the `preventPodSchedulingIfMissing` of a CSIDriver.
pub(crate) fn driver_requirement(driver: &mut Fields) {
    if let Some(spec) = object(driver, "spec") {
        set_if_missing(spec, "preventPodSchedulingIfMissing", false);
    }
}

/// Applies the volume source defaults to the `inlineVolumeSpec` of a VolumeAttachment.
pub(crate) fn volume_attachment(attachment: &mut Fields) {
    if let Some(spec) = object(attachment, "spec")
        .and_then(|spec| object(spec, "source"))
        .and_then(|source| object(source, "inlineVolumeSpec"))
    {
        volume_sources(spec);
    }
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::{Value, json};

    fn applied(group: &str, plural: &str, mut object: Value) -> Value {
        V1_34.apply(group, "v1", plural, &mut object);
        object
    }

    #[test]
    fn persistent_volume_defaults_are_applied() {
        let spec = json!({"capacity": {"storage": "1024Mi"}, "hostPath": {"path": "/"}});
        let object = applied("", "persistentvolumes", json!({"spec": spec}));
        let expected = json!({
            "spec": {
                "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/", "type": ""},
                "persistentVolumeReclaimPolicy": "Retain", "volumeMode": "Filesystem",
            },
            "status": {"phase": "Pending"},
        });
        assert_eq!(object, expected);
    }

    #[test]
    fn claim_phase_defaults_to_pending() {
        let object = applied("", "persistentvolumeclaims", json!({"spec": {"volumeMode": "Block"}}));
        assert_eq!(
            object,
            json!({"spec": {"volumeMode": "Block"}, "status": {"phase": "Pending"}})
        );
    }

    #[test]
    fn data_source_and_data_source_ref_are_synced() {
        let finished = |mut object: Value| {
            V1_34.finish("", "persistentvolumeclaims", &mut object);
            object
        };
        let source = json!({"apiGroup": "g", "kind": "K", "name": "n"});
        for field in ["dataSource", "dataSourceRef"] {
            let object = finished(json!({"spec": {field: source}}));
            assert_eq!(
                (&object["spec"]["dataSource"], &object["spec"]["dataSourceRef"]),
                (&source, &source)
            );
        }
        let elsewhere = json!({"kind": "K", "name": "n", "namespace": "other"});
        let object = finished(json!({"spec": {"dataSourceRef": elsewhere}}));
        assert!(object["spec"].get("dataSource").is_none());
    }

    #[test]
    fn storage_class_and_csi_driver_defaults_are_applied() {
        let class = applied("storage.k8s.io", "storageclasses", json!({"provisioner": "p"}));
        let expected = json!({"provisioner": "p", "reclaimPolicy": "Delete", "volumeBindingMode": "Immediate"});
        assert_eq!(class, expected);
        let driver = applied(
            "storage.k8s.io",
            "csidrivers",
            json!({"spec": {"attachRequired": false}}),
        );
        let expected = json!({
            "attachRequired": false, "podInfoOnMount": false, "requiresRepublish": false, "seLinuxMount": false,
            "storageCapacity": false, "fsGroupPolicy": "ReadWriteOnceWithFSType", "volumeLifecycleModes": ["Persistent"],
        });
        assert_eq!(driver["spec"], expected);
    }

    #[test]
    fn inline_volume_spec_is_defaulted() {
        let source = json!({"inlineVolumeSpec": {"rbd": {"image": "i"}}});
        let object = applied(
            "storage.k8s.io",
            "volumeattachments",
            json!({"spec": {"source": source}}),
        );
        assert_eq!(object["spec"]["source"]["inlineVolumeSpec"]["rbd"]["pool"], "rbd");
    }
}
