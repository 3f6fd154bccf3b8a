//! Backup hooks: the commands that a pod's annotations name, in Velero's format.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, Volume};
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

/// Annotation prefixes, of which the first with a command wins. Velero's oldest form has no phase.
const PRE: &[&str] = &[
    "pre.hook.backup.engenho.io",
    "pre.hook.backup.velero.io",
    "hook.backup.velero.io",
];
const POST: &[&str] = &["post.hook.backup.engenho.io", "post.hook.backup.velero.io"];

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Limit of one hook's timeout. The hooks of a claim's pods run concurrently.
const TIMEOUT_MAX: Duration = Duration::from_secs(30 * 60);
const COMMAND_BYTES_MAX: usize = 16 << 10;

/// A command to run in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Hook {
    pub pod: String,
    pub pod_uid: String,
    pub container: String,
    /// `None` if the container is not running.
    pub container_id: Option<String>,
    pub command: Vec<String>,
    pub timeout: Duration,
    /// False with `on-error: Continue`.
    pub is_required: bool,
    /// The pod's hostPath volumes, if the container has `CAP_SYS_ADMIN`. No other can freeze a file system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freezable: Option<Vec<PathBuf>>,
}

impl Hook {
    /// Returns whether the command names a program that freezes or thaws a file system, also inside a shell script.
    pub(crate) fn freezes(&self) -> bool {
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"_-.".contains(c);
        let mut words = self.command.iter().flat_map(|argument| argument.split(is_separator));
        words.any(|word| word == "fsfreeze" || word == "xfs_freeze")
    }

    /// Returns false if the hook's container mounts none of the local-path claims `directories`, or if the command
    /// names the path of another claim and none of theirs.
    pub(crate) fn may_reach(&self, pod: &Pod, directories: &[&str]) -> bool {
        let Some(spec) = &pod.spec else { return true };
        let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let container = containers.find(|container| container.name == self.container);
        let mut local = Vec::new();
        let mut others = Vec::new();
        for mount in container.iter().flat_map(|own| own.volume_mounts.iter().flatten()) {
            let volume = spec.volumes.iter().flatten().find(|volume| volume.name == mount.name);
            match volume.and_then(|volume| claim_of(pod, volume)) {
                Some(claim) if directories.contains(&claim.as_str()) => local.push(&mount.mount_path),
                Some(_) => others.push(&mount.mount_path),
                None => {}
            }
        }
        let is_separator = |c: char| c.is_whitespace() || ";&|()'\"=".contains(c);
        let words = self.command.iter().flat_map(|argument| argument.split(is_separator));
        let is_named = |path: &&String| words.clone().any(|word| Path::new(word).starts_with(path));
        !local.is_empty() && (local.iter().any(is_named) || !others.iter().any(is_named))
    }
}

/// The hooks of all pods that use a claim.
#[derive(Debug, Default)]
pub(crate) struct Hooks {
    pub pre: Vec<Hook>,
    pub post: Vec<Hook>,
}

impl Hooks {
    /// Returns the hooks of the running pods that use `claim`. `pods` are of the claim's namespace.
    pub(crate) fn of(pods: &[Pod], claim: &str) -> Result<Self> {
        let mut hooks = Self::default();
        for pod in pods
            .iter()
            .filter(|pod| uses(pod, claim) && running(pod).next().is_some())
        {
            let invalid = || format!("pod {} has an invalid backup hook", pod.name_any());
            hooks.pre.extend(parse(pod, PRE).with_context(invalid)?);
            hooks.post.extend(parse(pod, POST).with_context(invalid)?);
        }
        Ok(hooks)
    }
}

/// Returns [`Hook::freezable`] for a container.
fn freezable(pod: &Pod, container: &str) -> Option<Vec<PathBuf>> {
    let spec = pod.spec.as_ref()?;
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let context = containers
        .find(|own| own.name == container)?
        .security_context
        .as_ref()?;
    let mut added = context.capabilities.iter().flat_map(|all| all.add.iter().flatten());
    let is_admin = context.privileged == Some(true)
        || added.any(|name| ["SYS_ADMIN", "CAP_SYS_ADMIN", "ALL"].contains(&&*name.to_ascii_uppercase()));
    let host_paths = spec
        .volumes
        .iter()
        .flatten()
        .filter_map(|volume| volume.host_path.as_ref());
    is_admin.then(|| host_paths.map(|source| PathBuf::from(&source.path)).collect())
}

/// Returns whether an annotation configures a hook.
pub(crate) fn is_annotation(key: &str) -> bool {
    key.split_once('/')
        .is_some_and(|(prefix, _)| PRE.contains(&prefix) || POST.contains(&prefix))
}

/// Returns whether a pod has a claim of its namespace as a volume, also as an ephemeral one.
pub fn uses(pod: &Pod, claim: &str) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.any(|volume| claim_of(pod, volume).as_deref() == Some(claim))
}

/// Returns whether a running container of the pod can write to the claim.
pub(crate) fn writes(pod: &Pod, claim: &str) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let is_writable = |volume: &Volume| {
        let source = volume.persistent_volume_claim.as_ref();
        claim_of(pod, volume).as_deref() == Some(claim) && source.is_none_or(|source| source.read_only != Some(true))
    };
    let volumes = Vec::from_iter(spec.volumes.iter().flatten().filter(|volume| is_writable(volume)));
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    containers
        .filter(|container| running(pod).any(|status| status.name == container.name))
        .flat_map(|container| container.volume_mounts.iter().flatten())
        .any(|mount| mount.read_only != Some(true) && volumes.iter().any(|volume| volume.name == mount.name))
}

fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(source), _) => Some(source.claim_name.clone()),
        (None, Some(_)) => Some(format!("{}-{}", pod.name_any(), volume.name)),
        (None, None) => None,
    }
}

fn running(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod
        .status
        .iter()
        .flat_map(|status| status.container_statuses.iter().chain(&status.init_container_statuses));
    lists
        .flatten()
        .filter(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()))
}

/// Returns the runtime's ID of a running container.
pub(crate) fn container_id(pod: &Pod, container: &str) -> Option<String> {
    let id = running(pod)
        .find(|status| status.name == container)?
        .container_id
        .as_deref()?;
    Some(id.split_once("://").map_or(id, |(_, id)| id).to_owned())
}

fn parse(pod: &Pod, prefixes: &[&str]) -> Result<Option<Hook>> {
    let get = |prefix: &str, key: &str| {
        let value = pod.annotations().get(&format!("{prefix}/{key}"));
        value.map(|value| value.trim()).filter(|value| !value.is_empty())
    };
    let Some((prefix, command)) = prefixes
        .iter()
        .find_map(|&prefix| Some((prefix, get(prefix, "command")?)))
    else {
        return Ok(None);
    };
    let command = parse_command(command)
        .with_context(|| format!("{prefix}/command must be a program or a JSON array of strings, of at most 16 KiB"))?;
    let is_required = match get(prefix, "on-error") {
        None | Some("Fail") => true,
        Some("Continue") => false,
        Some(_) => bail!("{prefix}/on-error must be Fail or Continue"),
    };
    let timeout = match get(prefix, "timeout").map(engenho_apimachinery::duration::parse) {
        None | Some(Some(0)) => TIMEOUT_DEFAULT,
        Some(Some(ns @ 1..)) => Duration::from_nanos(ns.unsigned_abs()).clamp(Duration::from_secs(1), TIMEOUT_MAX),
        Some(_) => bail!("{prefix}/timeout must be a duration such as 90s or 5m"),
    };
    let containers = pod
        .spec
        .iter()
        .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let names: Vec<&str> = containers.map(|container| container.name.as_str()).collect();
    let container = get(prefix, "container").or(names.first().copied()).unwrap_or_default();
    ensure!(
        names.contains(&container),
        "{prefix}/container must name a container of the pod"
    );
    Ok(Some(Hook {
        pod: pod.name_any(),
        pod_uid: pod.uid().unwrap_or_default(),
        container: container.to_owned(),
        container_id: container_id(pod, container),
        command,
        timeout,
        is_required,
        freezable: freezable(pod, container),
    }))
}

fn parse_command(text: &str) -> Option<Vec<String>> {
    match text.starts_with('[') {
        _ if text.len() > COMMAND_BYTES_MAX => None,
        true => serde_json::from_str::<Vec<String>>(text)
            .ok()
            .filter(|words| !words.is_empty()),
        false => Some(vec![text.to_owned()]),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    pub(crate) fn pod(annotations: Value) -> Pod {
        let pod = json!({
            "metadata": {"name": "db", "uid": "p", "annotations": annotations},
            "spec": {
                "containers": [{"name": "main", "volumeMounts": [{"name": "v", "mountPath": "/data"}]}],
                "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}],
            },
            "status": {"containerStatuses": [{"name": "main", "containerID": "engenho://c1", "state": {"running": {}}}]},
        });
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn own_annotations_win_over_veleros_and_have_its_defaults() {
        let mut pods = [pod(json!({
            "pre.hook.backup.engenho.io/command": "ours",
            "pre.hook.backup.velero.io/command": "theirs",
            "post.hook.backup.velero.io/command": r#"["a", "b"]"#,
            "post.hook.backup.velero.io/on-error": "Continue",
            "post.hook.backup.velero.io/timeout": "100h",
        }))];
        let Hooks { pre, post } = Hooks::of(&pods, "data").unwrap();
        assert_eq!(pre[0].command, ["ours"]);
        assert_eq!(pre[0].container_id.as_deref(), Some("c1"));
        assert_eq!((pre[0].timeout, pre[0].is_required), (TIMEOUT_DEFAULT, true));
        assert_eq!(post[0].command, ["a", "b"]);
        assert_eq!((post[0].timeout, post[0].is_required), (TIMEOUT_MAX, false));
        assert!(Hooks::of(&pods, "other").unwrap().pre.is_empty());
        pods[0].status = None;
        assert!(Hooks::of(&pods, "data").unwrap().pre.is_empty());
    }

    #[test]
    fn hook_of_a_pod_with_a_local_path_claim_must_name_only_the_other_claim() {
        let volume = |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let mount = |name: &str| json!({"name": name, "mountPath": format!("/{name}")});
        for (script, may_reach) in [
            ("fsfreeze -f /data", false),
            ("fsfreeze -f '/data/db'; ls /logs2", false),
            ("fsfreeze -f /data;fsfreeze -f /logs/", true),
            ("fsfreeze -f $DIR", true),
        ] {
            let mut pod = pod(json!({"pre.hook.backup.engenho.io/command": json!(["sh", "-c", script]).to_string()}));
            let spec = json!({
                "containers": [{"name": "main", "volumeMounts": [mount("data"), mount("logs")]}],
                "volumes": [volume("data"), volume("logs")],
            });
            pod.spec = serde_json::from_value(spec).unwrap();
            let hook = parse(&pod, PRE).unwrap().unwrap();
            assert_eq!(hook.may_reach(&pod, &["logs"]), may_reach, "{script}");
            assert!(!hook.may_reach(&pod, &["other"]));
        }
    }

    #[test]
    fn only_a_running_container_with_a_writable_mount_is_a_writer() {
        assert!(writes(&pod(json!({})), "data"));
        assert!(!writes(&pod(json!({})), "other"));
        for (pointer, key, value) in [
            ("/spec/containers/0/volumeMounts/0", "readOnly", json!(true)),
            ("/spec/volumes/0/persistentVolumeClaim", "readOnly", json!(true)),
            ("/status/containerStatuses/0", "state", json!({"waiting": {}})),
        ] {
            let mut pod = json!(pod(json!({})));
            pod.pointer_mut(pointer).unwrap()[key] = value;
            let pod = serde_json::from_value(pod).unwrap();
            assert!(!writes(&pod, "data"), "{pointer}");
        }
    }

    #[test]
    fn only_a_container_with_sys_admin_can_freeze() {
        for (context, can_freeze) in [
            (json!(null), false),
            (
                json!({"privileged": false, "capabilities": {"add": ["NET_ADMIN"]}}),
                false,
            ),
            (json!({"capabilities": {"add": ["SYS_ADMIN"]}}), true),
            (json!({"privileged": true}), true),
        ] {
            let mut pod = pod(json!({"pre.hook.backup.engenho.io/command": "script"}));
            pod.spec.as_mut().unwrap().containers[0].security_context = serde_json::from_value(context).unwrap();
            assert_eq!(parse(&pod, PRE).unwrap().unwrap().freezable.is_some(), can_freeze);
        }
    }

    #[test]
    fn invalid_hook_annotation_is_named() {
        for (key, value) in [
            ("command", "['a']"),
            ("command", "[]"),
            ("timeout", "-1s"),
            ("on-error", "x"),
            ("container", "x"),
        ] {
            let key = format!("post.hook.backup.velero.io/{key}");
            let mut annotations = json!({"post.hook.backup.velero.io/command": "a"});
            annotations[&key] = json!(value);
            let error = Hooks::of(&[pod(annotations)], "data").unwrap_err();
            assert!(format!("{error:#}").contains(&key), "{error:#}");
        }
    }

    proptest::proptest! {
        #[test]
        fn json_commands_round_trip(words in proptest::collection::vec(".{0,20}", 1..5)) {
            let parsed = parse_command(&json!(words).to_string());
            assert_eq!(parsed, Some(words));
        }
    }
}
