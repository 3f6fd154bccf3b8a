//! Tests of container mounts.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::*;
use crate::container::{ContainerContext, VolumePath};
use crate::context::PodContext;
use crate::env::{Sources, environment};
use crate::settings::NodeSettings;

const VOLUMES: [&str; 4] = ["data", "config", "disk", "image"];

fn pod(container: Value) -> Pod {
    let volumes = json!([{"name": "data", "emptyDir": {}}, {"name": "config", "configMap": {"name": "m"}},
        {"name": "disk", "persistentVolumeClaim": {"claimName": "c"}}, {"name": "image", "image": {"reference": "r:1"}}]);
    let mut container = container;
    container["name"] = "c".into();
    container["env"] = json!([{"name": "POD", "value": "p-0"}, {"name": "EMPTY", "value": ""}]);
    let spec = json!({"containers": [container], "volumes": volumes});
    serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).unwrap()
}

/// Returns one line per mount, with volumes at `/v/NAME` and subPaths at `/sub/INDEX`.
fn mounted(container: Value, change: impl FnOnce(&mut ContainerContext<'_>)) -> Result<Vec<String>, String> {
    let pod = pod(container);
    let node = NodeSettings::new(engenho_features::Features::V1_34);
    let pod_context = PodContext::new(&pod, &node);
    let container = &pods::spec(&pod).containers[0];
    let env = environment(&pod_context, container, &[], &Sources::default()).unwrap();
    let mut context = ContainerContext::new(pod_context, container, "image");
    let volume = |name: &str| (name.to_owned(), VolumePath::from(PathBuf::from(format!("/v/{name}"))));
    context.volumes = VOLUMES.into_iter().map(volume).collect();
    let sub_paths = sub_paths(container, &env).map_err(|error| error.to_string())?;
    let prepared = |sub: &SubPath| (sub.mount, PathBuf::from(format!("/sub/{}", sub.path)));
    context.sub_paths = sub_paths.iter().map(prepared).collect();
    change(&mut context);
    let mounts = mounts(&context, &env).map_err(|error| error.to_string())?;
    let line = |mount: &Mount| {
        let image = mount
            .image
            .as_ref()
            .map(|image| format!("{}/{}", image.image, mount.image_sub_path));
        let mode = if mount.readonly { "ro" } else { "rw" };
        let more = if mount.recursive_read_only { "+" } else { "" };
        let from = image.unwrap_or_else(|| mount.host_path.clone());
        format!("{from} {} {mode}{more} {}", mount.container_path, mount.propagation)
    };
    Ok(mounts.iter().map(line).collect())
}

#[test]
fn volumes_and_managed_files_are_mounted() {
    let mounts = json!([
        {"name": "data", "mountPath": "/data", "mountPropagation": "HostToContainer"},
        {"name": "data", "mountPath": "logs", "subPathExpr": "logs/$(POD)"},
        {"name": "config", "mountPath": "/etc/app", "subPath": "app.conf"},
        {"name": "disk", "mountPath": "/disk", "readOnly": true, "recursiveReadOnly": "IfPossible"},
        {"name": "image", "mountPath": "/image", "subPath": "lib"},
    ]);
    let container = json!({"volumeMounts": mounts, "terminationMessagePath": "/dev/termination-log"});
    let lines = mounted(container, |context| {
        context.hosts_file = Some("/pod/etc-hosts".into());
        context.termination_file = Some("/pod/last".into());
        context.recursive_read_only = true;
        context.image_volumes = [("image".to_owned(), "sha256:1".to_owned())].into();
    });
    assert_eq!(
        lines.unwrap(),
        [
            "/v/data /data rw 1",
            "/sub/logs/p-0 /logs rw 0",
            "/sub/app.conf /etc/app ro 0",
            "/v/disk /disk ro+ 0",
            "sha256:1/lib /image ro 0",
            "/pod/etc-hosts /etc/hosts rw 0",
            "/pod/last /dev/termination-log rw 0",
        ]
    );
    let own = json!({"volumeMounts": [{"name": "data", "mountPath": "/etc/hosts"}]});
    let lines = mounted(own, |context| context.hosts_file = Some("/pod/etc-hosts".into()));
    assert_eq!(lines.unwrap(), ["/v/data /etc/hosts rw 0"]);
}

#[test]
fn invalid_mounts_fail_with_upstream_messages() {
    let table = [
        (
            json!({"name": "none"}),
            "cannot find volume \"none\" to mount into container \"c\"",
        ),
        (
            json!({"subPath": "/a"}),
            "error SubPath `/a` must not be an absolute path",
        ),
        (
            json!({"subPath": "a/../b"}),
            "unable to provision SubPath `a/../b`: must not contain '..'",
        ),
        (
            json!({"subPathExpr": "$(B)$(EMPTY)$(A)"}),
            "missing value for A, B, EMPTY",
        ),
        (
            json!({"mountPropagation": "Up"}),
            "invalid MountPropagation mode: \"Up\"",
        ),
        (
            json!({"recursiveReadOnly": "Enabled"}),
            "failed to resolve recursive read-only mode: volume \"data\" requested recursive read-only mode, but it is \
             not read-only",
        ),
        (
            json!({"recursiveReadOnly": "Enabled", "readOnly": true}),
            "failed to resolve recursive read-only mode: volume \"data\" requested recursive read-only mode, but it is \
             not supported by the runtime",
        ),
    ];
    for (change, expected) in table {
        let mut mount = json!({"name": "data", "mountPath": "/data"});
        mount
            .as_object_mut()
            .unwrap()
            .extend(change.as_object().unwrap().clone());
        let error = mounted(json!({"volumeMounts": [mount]}), |_| {}).unwrap_err();
        assert_eq!(error, expected);
    }
}

#[test]
fn block_volumes_become_devices() {
    let pod = pod(json!({"volumeDevices": [{"name": "disk", "devicePath": "/dev/xvda"}]}));
    let node = NodeSettings::new(engenho_features::Features::V1_34);
    let container = &pods::spec(&pod).containers[0];
    let mut context = ContainerContext::new(PodContext::new(&pod, &node), container, "image");
    assert!(devices(&context).is_err());
    let path = VolumePath {
        path: "/dev/loop7".into(),
        is_read_only: true,
    };
    context.volumes.insert("disk".to_owned(), path);
    let made = &devices(&context).unwrap()[0];
    let made = (
        made.container_path.as_str(),
        made.host_path.as_str(),
        made.permissions.as_str(),
    );
    assert_eq!(made, ("/dev/xvda", "/dev/loop7", "r"));
}
