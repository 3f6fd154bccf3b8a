//! Tests of the local-path provisioner.

use engenho_volume_api::local_path::RANCHER;
use serde_json::{Value, json};

use super::*;
use crate::binder::testing::{claim, class};

fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&Node>,
) -> Result<PersistentVolume, ProvisionError> {
    provision(claim, class, node, &Surroundings::default()).map(|planned| planned.volume)
}

fn configured(namespace: &str, json: &Value, teardown: &str) -> Surroundings {
    let data = [
        ("config.json".into(), json.to_string()),
        ("teardown".into(), teardown.into()),
    ];
    Surroundings {
        config: Some(Config::parse(namespace, &BTreeMap::from(data))),
        volumes: Vec::new(),
    }
}

fn node() -> Node {
    let node = json!({"metadata": {"name": "n1", "labels": {"kubernetes.io/hostname": "host-1"}}});
    serde_json::from_value(node).expect("a node")
}

fn asking(more: &Value) -> PersistentVolumeClaim {
    let mut claim = claim(more);
    let annotations = claim.metadata.annotations.get_or_insert_default();
    annotations.insert(STORAGE_PROVISIONER.into(), PROVISIONER.into());
    annotations.insert(SELECTED_NODE.into(), "n1".into());
    claim
}

#[test]
fn a_volume_is_a_directory_on_the_node() {
    let class = class("fast", PROVISIONER, &json!({"reclaimPolicy": "Delete"}));
    let claim = asking(&json!({}));
    assert!(needs_provisioning(&claim));
    let volume = volume(&claim, &class, Some(&node())).expect("a volume");
    assert_eq!(
        serde_json::to_value(&volume).expect("JSON"),
        json!({
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": "pvc-c1", "annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER,
                "engenho.io/local-path-directory": "pending"}},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "5Gi"},
                "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": "n", "name": "c",
                    "uid": "c1", "resourceVersion": "1"},
                "local": {"path": "/var/lib/engenho/volumes/pvc-c1"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [
                    {"key": "kubernetes.io/hostname", "operator": "In", "values": ["host-1"]}]}]}},
                "persistentVolumeReclaimPolicy": "Delete",
                "storageClassName": "fast",
                "volumeMode": "Filesystem",
            },
        })
    );
}

#[test]
fn unsupported_claims_and_parameters_are_rejected() {
    let plain = json!({});
    let rooted = |path: &str| json!({"parameters": {"nodePath": path}});
    let cases = [
        (
            json!({"spec": {"volumeMode": "Block"}}),
            plain.clone(),
            "block volumes are not supported",
        ),
        (
            json!({"spec": {"selector": {"matchLabels": {"a": "b"}}}}),
            plain.clone(),
            "claim.Spec.Selector is not supported",
        ),
        (
            json!({"spec": {"accessModes": ["ReadWriteMany"]}}),
            plain.clone(),
            "only the access modes ReadWriteOnce and ReadWriteOncePod are supported",
        ),
        (
            json!({"spec": {"dataSource": {"kind": "PersistentVolumeClaim", "name": "other"}}}),
            plain.clone(),
            "data sources are not supported",
        ),
        (
            plain.clone(),
            json!({"mountOptions": ["ro"]}),
            "mount options are not supported",
        ),
        (
            plain.clone(),
            json!({"parameters": {"color": "red"}}),
            "unknown parameter \"color\" of the StorageClass",
        ),
        (
            plain.clone(),
            rooted("/data/../etc"),
            "parameter nodePath of the StorageClass must be an absolute, normalized directory path",
        ),
        (
            plain.clone(),
            rooted("/"),
            "parameter nodePath of the StorageClass must be an absolute, normalized directory path",
        ),
    ];
    for (claim, more, reason) in cases {
        let refusal = volume(&asking(&claim), &class("fast", PROVISIONER, &more), Some(&node())).expect_err(reason);
        assert_eq!(refusal, ProvisionError::of_claim(reason));
    }
    let made = volume(
        &asking(&plain),
        &class("fast", PROVISIONER, &rooted("/data/")),
        Some(&node()),
    );
    let path = made.ok().and_then(|volume| volume.spec?.local).map(|local| local.path);
    assert_eq!(path.as_deref(), Some("/data/pvc-c1"));
    let gone = volume(&asking(&plain), &class("fast", PROVISIONER, &plain), None);
    assert_eq!(gone, Err(ProvisionError::of_node("node \"n1\" not found")));
}

#[test]
fn local_path_class_is_default_only_if_no_default_exists() {
    let default = json!({"metadata": {"annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}});
    let other = class("other", "d.example.com", &default);
    let plain = class("plain", "d.example.com", &json!({}));
    assert!(is_default(&first_class([&plain].into_iter())));
    assert!(!is_default(&first_class([&plain, &other].into_iter())));
}

#[test]
fn volume_type_follows_the_claim_and_the_class() {
    let path = "/var/lib/engenho/volumes/pvc-c1";
    let local = json!([{"path": path}, null]);
    let host_path = json!([null, {"path": path, "type": "DirectoryOrCreate"}]);
    for (of_claim, of_class, expected) in [
        (None, None, Some(&local)),
        (None, Some("hostPath"), Some(&host_path)),
        (Some("hostpath"), Some("local"), Some(&host_path)),
        (Some("local"), Some("hostPath"), Some(&local)),
        (Some("nfs"), None, None),
    ] {
        let (mut claim, mut class) = (asking(&json!({})), class("fast", PROVISIONER, &json!({})));
        if let Some(asked) = of_claim {
            annotate(&mut claim.metadata, VOLUME_TYPE, asked);
        }
        if let Some(asked) = of_class {
            annotate(&mut class.metadata, DEFAULT_VOLUME_TYPE, asked);
        }
        let made = volume(&claim, &class, Some(&node())).ok();
        let sources = made
            .and_then(|made| made.spec)
            .map(|spec| json!([spec.local, spec.host_path]));
        assert_eq!(sources.as_ref(), expected, "{of_claim:?} {of_class:?}");
    }
}

#[test]
fn volumes_of_ranchers_provisioner_are_never_deleted() {
    for (by, expected) in [(PROVISIONER, true), (RANCHER, false)] {
        let volume = json!({"metadata": {"annotations": {PROVISIONED_BY: by}},
            "spec": {"persistentVolumeReclaimPolicy": "Delete"}, "status": {"phase": "Released"}});
        assert_eq!(needs_deletion(&serde_json::from_value(volume).unwrap()), expected);
    }
}

#[test]
fn data_that_no_node_may_delete_is_retained_with_a_warning() {
    let paths = json!({"nodePathMap": [{"node": "n1", "paths": ["/d"]}]});
    for (pattern, teardown, path, policy) in [
        ("{{ .PVC.Name }}/{{ .PVName }}", "", "/d/c/pvc-c1", "Delete"),
        ("{{ .PVC.Namespace }}/{{ .PVC.Name }}/", "", "/d/n/c", "Retain"),
        ("{{ .PVName }}", "true", "/d/pvc-c1", "Retain"),
    ] {
        let more = json!({"reclaimPolicy": "Delete", "parameters": {"pathPattern": pattern}});
        let (class, around) = (
            class("fast", RANCHER, &more),
            configured("kube-system", &paths, teardown),
        );
        let planned = provision(&asking(&json!({})), &class, Some(&node()), &around).unwrap();
        let spec = planned.volume.spec.unwrap();
        assert_eq!(spec.local.unwrap().path, path);
        assert_eq!(spec.persistent_volume_reclaim_policy.unwrap(), policy);
        assert_eq!(planned.warnings.is_empty(), policy == "Delete");
    }
}

#[test]
fn volume_never_gets_the_directory_of_other_data() {
    let paths = json!({"nodePathMap": [{"node": "n1", "paths": ["/d"]}]});
    let class = class(
        "fast",
        RANCHER,
        &json!({"parameters": {"pathPattern": "{{ .PVC.Namespace }}/{{ .PVC.Name }}"}}),
    );
    for (namespace, path, owner, is_provisioned) in [
        ("kube-system", "/d/n/c", "c", true),
        ("kube-system", "/d/n/c", "other", false),
        ("kube-system", "/d/n", "other", false),
        ("kube-system", "/d/n/c/x", "other", false),
        ("kube-system", "/d/n/cc", "other", true),
        ("local-path-storage", "/elsewhere", "other", false),
    ] {
        let other = json!({"metadata": {"annotations": {PROVISIONED_BY: PROVISIONER}},
            "spec": {"local": {"path": path}, "claimRef": {"namespace": "n", "name": owner}}});
        let mut around = configured(namespace, &paths, "");
        around.volumes.push(Arc::new(serde_json::from_value(other).unwrap()));
        let planned = provision(&asking(&json!({})), &class, Some(&node()), &around);
        assert_eq!(planned.is_ok(), is_provisioned, "{namespace} {path} {owner}");
    }
}

#[test]
fn volume_on_a_shared_file_system_needs_no_node() {
    let claim = claim(&json!({"spec": {"accessModes": ["ReadWriteMany"]}}));
    let around = configured("kube-system", &json!({"sharedFileSystemPath": "/nas"}), "");
    let planned = provision(&claim, &class("fast", RANCHER, &json!({})), None, &around).unwrap();
    assert_eq!(annotation(&planned.volume.metadata, SHARED), Some("true"));
    let spec = planned.volume.spec.unwrap();
    assert_eq!(
        (spec.host_path.unwrap().path.as_str(), spec.node_affinity),
        ("/nas/pvc-c1", None)
    );
}

#[test]
fn node_of_a_shared_volume_changes_only_when_all_running_pods_are_elsewhere() {
    let (running, ended) = ("Running", "Succeeded");
    for (current, pods, expected) in [
        (None, vec![], None),
        (None, vec![("n1", ended)], Some("n1")),
        (None, vec![("n1", ended), ("n2", running)], Some("n2")),
        (Some("n2"), vec![], Some("n2")),
        (Some("n2"), vec![("n1", ended)], Some("n2")),
        (Some("n2"), vec![("n1", running), ("n2", running)], Some("n2")),
        (Some("n2"), vec![("n2", ended), ("n1", running)], Some("n1")),
    ] {
        let mut volume = PersistentVolume::default();
        let users = Vec::from_iter(pods.iter().map(|(node, phase)| {
            let pod = json!({"spec": {"nodeName": node, "containers": []}, "status": {"phase": phase}});
            Arc::new(serde_json::from_value::<Pod>(pod).unwrap())
        }));
        assert_eq!(annotation(&mark_used(&volume, &users).metadata, SHARED_NODE), None);
        annotate(&mut volume.metadata, SHARED, "true");
        if let Some(node) = current {
            annotate(&mut volume.metadata, SHARED_NODE, node);
        }
        assert_eq!(
            shared_node(&mark_used(&volume, &users)),
            expected,
            "{current:?} {pods:?}"
        );
    }
}
