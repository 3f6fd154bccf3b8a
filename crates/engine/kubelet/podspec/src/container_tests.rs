//! Tests of CRI container config generation.

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::*;
use crate::context::IdRange;
use crate::env::{Sources, environment};
use crate::pods;
use crate::settings::NodeSettings;

fn made(
    spec: Value,
    sources: &Sources<'_>,
    change: impl FnOnce(&mut ContainerContext<'_>),
) -> Result<ContainerConfig, String> {
    let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "uid": "u"}, "spec": spec})).unwrap();
    let node = NodeSettings::new(engenho_features::Features::V1_34);
    let mut pod_context = PodContext::new(&pod, &node);
    pod_context.ids = Some(IdRange {
        first: 131_072,
        length: 65_536,
    });
    let container = &pods::spec(&pod).containers[0];
    let env = environment(&pod_context, container, &[], sources).map_err(|error| error.to_string())?;
    let mut context = ContainerContext::new(pod_context, container, "sha256:1");
    change(&mut context);
    container_config(&context, &env).map_err(|error| error.to_string())
}

#[test]
fn container_spec_maps_to_cri_config() {
    let container = json!({"name": "c", "image": "web:1", "command": ["sh", "-c"], "args": ["echo $(A) $(B)"],
        "env": [{"name": "A", "value": "1"}], "workingDir": "/srv", "tty": true, "stdin": true, "stdinOnce": true});
    let config = made(json!({"containers": [container]}), &Sources::default(), |context| {
        context.restart_count = 4;
        context.devices.cdi = vec!["x.org/gpu=0".to_owned()];
        context.devices.annotations = [("x".to_owned(), "y".to_owned())].into();
    })
    .unwrap();
    let image = config.image.unwrap();
    assert_eq!(
        (image.image.as_str(), image.user_specified_image.as_str()),
        ("sha256:1", "web:1")
    );
    assert_eq!(
        (config.command.join(" "), config.args.join(" ")),
        ("sh -c".to_owned(), "echo 1 $(B)".to_owned())
    );
    assert_eq!(
        (config.log_path.as_str(), config.metadata.unwrap().attempt),
        ("c/4.log", 4)
    );
    assert_eq!(
        (config.working_dir.as_str(), config.tty, config.stdin, config.stdin_once),
        ("/srv", true, true, true)
    );
    assert_eq!(
        (config.envs[0].key.as_str(), &config.envs[0].value[..]),
        ("A", &b"1"[..])
    );
    assert_eq!(config.cdi_devices[0].name, "x.org/gpu=0");
    assert_eq!(config.annotations["x"], "y");
    assert_eq!(config.annotations["io.kubernetes.container.restartCount"], "4");
    assert_eq!(config.labels["io.kubernetes.container.name"], "c");
}

#[test]
fn ephemeral_container_joins_target_pid_namespace() {
    let pid = |spec: Value| {
        let config = made(spec, &Sources::default(), |context| {
            context.target = Some("id-1".to_owned())
        })
        .unwrap();
        let options = config
            .linux
            .unwrap()
            .security_context
            .unwrap()
            .namespace_options
            .unwrap();
        (options.pid(), options.target_id)
    };
    let container = json!([{"name": "c"}]);
    assert_eq!(
        pid(json!({"containers": container})),
        (NamespaceMode::Target, "id-1".to_owned())
    );
    let shared = json!({"containers": container, "shareProcessNamespace": true});
    assert_eq!(pid(shared), (NamespaceMode::Pod, String::new()));
}

#[test]
fn mounts_get_the_user_namespace_id_mappings() {
    let container = json!([{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]);
    let config = made(
        json!({"containers": container, "hostUsers": false}),
        &Sources::default(),
        |context| {
            context.volumes.insert("v".to_owned(), PathBuf::from("/host/v").into());
        },
    );
    let mount = &config.unwrap().mounts[0];
    assert_eq!(
        (mount.uid_mappings[0].host_id, mount.gid_mappings[0].length),
        (131_072, 65_536)
    );
}

#[test]
fn non_utf8_argument_is_rejected() {
    let container = json!([{"name": "c", "args": ["$(RAW)"], "env": [{"name": "RAW", "valueFrom":
        {"secretKeyRef": {"name": "s", "key": "raw"}}}]}]);
    let secret = serde_json::from_value(json!({"data": {"raw": "//4="}})).unwrap();
    let sources = Sources {
        secrets: [("s".to_owned(), std::sync::Arc::new(secret))].into(),
        ..Sources::default()
    };
    let error = made(json!({"containers": container}), &sources, |_| {}).unwrap_err();
    assert_eq!(
        error,
        "command or argument \"$(RAW)\" is not valid UTF-8 once its variables are replaced"
    );
}
