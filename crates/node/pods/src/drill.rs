//! The rules of a member that runs a restore drill: it starts no pod that could reach the host, and pulls no image.

use std::fmt::Display;
use std::path::Path;

use engenho_client::Client;
use engenho_cri::{RuntimeError, v1};
use engenho_mounts::local_path::directory_of;
use engenho_volume_api::DRIVER;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, SecurityContext};

/// The file that marks a data directory as that of a drill.
pub const MARKER: &str = "drill";

/// The volume types whose data is the pod's own, or comes from the API.
const VOLUME_TYPES: [&str; 8] = [
    "configMap",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// The capabilities of the baseline Pod Security Standard, and those that act only in the pod's namespaces.
#[rustfmt::skip]
const CAPABILITIES: [&str; 17] = [
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "IPC_LOCK", "KILL", "MKNOD", "NET_ADMIN",
    "NET_BIND_SERVICE", "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT", "SYS_PTRACE",
];

/// Returns whether the member in `data_dir` runs a drill.
pub fn is_drill(data_dir: &Path) -> bool {
    data_dir.join(MARKER).exists()
}

/// Returns the names of a pod's claims.
pub fn claims_of(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(claim), _) => Some(claim.claim_name.clone()),
        (_, Some(_)) => Some(format!("{}-{}", pod.metadata.name.as_ref()?, volume.name)),
        _ => None,
    })
}

/// Returns the feature with which a pod could reach the host or other machines. `volumes` are those of its claims. The
/// host's network is no such feature, because a drill has its own.
pub fn host_access<'a>(pod: &Pod, mut volumes: impl Iterator<Item = &'a PersistentVolume>) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let has_claims = spec.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty());
    let shared = [
        (spec.host_pid == Some(true), "hostPID"),
        (spec.host_ipc == Some(true), "hostIPC"),
        (has_claims, "a device of a ResourceClaim"),
    ];
    if let Some((_, feature)) = shared.iter().find(|(is_used, _)| *is_used) {
        return Some((*feature).to_owned());
    }
    for volume in spec.volumes.iter().flatten() {
        let fields = serde_json::to_value(volume).unwrap_or_default();
        let mut types = fields.as_object().into_iter().flat_map(|fields| fields.keys());
        if let Some(other) = types.find(|key| *key != "name" && !VOLUME_TYPES.contains(&key.as_str())) {
            return Some(format!("a volume of type {other}"));
        }
    }
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut limits = containers
        .clone()
        .filter_map(|it| it.resources.as_ref()?.limits.as_ref())
        .flatten();
    if let Some((device, _)) = limits.find(|(name, _)| name.contains('/') || name.starts_with("hugepages-")) {
        return Some(format!("the resource {device}"));
    }
    let ephemeral = spec
        .ephemeral_containers
        .iter()
        .flatten()
        .map(|it| &it.security_context);
    let contexts = containers.map(|it| &it.security_context).chain(ephemeral);
    contexts
        .flatten()
        .find_map(privilege)
        .or_else(|| volumes.find_map(foreign_volume))
}

fn privilege(context: &SecurityContext) -> Option<String> {
    if context.privileged == Some(true) {
        return Some("a privileged container".to_owned());
    }
    if context.proc_mount.as_deref() == Some("Unmasked") {
        return Some("an unmasked /proc".to_owned());
    }
    let added = context.capabilities.as_ref()?.add.iter().flatten();
    let mut names = added.map(|name| name.to_ascii_uppercase());
    let other = names.find(|name| !CAPABILITIES.contains(&name.trim_start_matches("CAP_")))?;
    Some(format!("the capability {other}"))
}

fn foreign_volume(volume: &PersistentVolume) -> Option<String> {
    let spec = volume.spec.as_ref()?;
    match &spec.csi {
        Some(csi) if csi.driver == DRIVER => None,
        Some(csi) => Some(format!("a volume of the CSI driver {}", csi.driver)),
        None if directory_of(volume).is_some() => None,
        None if spec.nfs.is_some() => Some("an NFS volume".to_owned()),
        None => Some(format!(
            "the static volume {}",
            volume.metadata.name.as_deref().unwrap_or_default()
        )),
    }
}

/// Fails unless the API shows that the pod of a sandbox stays within the drill. Controllers in the drill can create any
/// pod, so this comes before each sandbox and each container.
pub(crate) async fn admit(client: &Client, sandbox: &v1::PodSandboxConfig) -> Result<(), RuntimeError> {
    fn refusal(reason: impl Display) -> RuntimeError {
        RuntimeError::Failed(format!("a restore drill does not run this pod: {reason}"))
    }
    let named = sandbox.metadata.clone().unwrap_or_default();
    let pods = client.namespaced::<Pod>(&named.namespace);
    let pod = pods.get(&named.name).await.map_err(refusal)?;
    if pod.metadata.uid.as_ref() != Some(&named.uid) {
        return Err(refusal("it was replaced"));
    }
    let claims = client.namespaced::<PersistentVolumeClaim>(&named.namespace);
    let mut volumes = Vec::new();
    for name in Vec::from_iter(claims_of(&pod)) {
        let claim = claims.get(&name).await.map_err(refusal)?;
        let bound = claim.spec.and_then(|spec| spec.volume_name);
        let bound = bound.ok_or_else(|| refusal("its claim is not bound"))?;
        volumes.push(client.all::<PersistentVolume>().get(&bound).await.map_err(refusal)?);
    }
    match host_access(&pod, volumes.iter()) {
        Some(feature) => Err(refusal(format!("it uses {feature}"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn access(mut spec: Value, container: Value, volume: Option<Value>) -> Option<String> {
        spec["containers"] = json!([{"name": "plain"}]);
        spec["initContainers"] = json!([container]);
        let pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        let volume = volume.map(|spec| serde_json::from_value(json!({"spec": spec})).unwrap());
        host_access(&pod, volume.iter())
    }

    #[test]
    fn only_pods_that_stay_in_their_namespaces_run() {
        let own = json!({"hostNetwork": true, "volumes": [{"name": "a", "emptyDir": {}}]});
        let modest = json!({"securityContext": {"capabilities": {"add": ["net_admin", "CAP_CHOWN"]}}});
        let sized = json!({"csi": {"driver": DRIVER, "volumeHandle": "a"}});
        assert_eq!(access(own, modest, Some(sized)), None);
        for spec in [
            json!({"hostPID": true}),
            json!({"hostIPC": true}),
            json!({"resourceClaims": [{"name": "gpu"}]}),
            json!({"volumes": [{"name": "a", "hostPath": {"path": "/srv"}}]}),
            json!({"volumes": [{"name": "a", "nfs": {"server": "nas", "path": "/"}}]}),
            json!({"volumes": [{"name": "a", "csi": {"driver": "other"}}]}),
            json!({"ephemeralContainers": [{"name": "a", "securityContext": {"privileged": true}}]}),
        ] {
            assert!(access(spec.clone(), json!({}), None).is_some(), "{spec}");
        }
        for container in [
            json!({"securityContext": {"privileged": true}}),
            json!({"securityContext": {"procMount": "Unmasked"}}),
            json!({"securityContext": {"capabilities": {"add": ["ALL"]}}}),
            json!({"securityContext": {"capabilities": {"add": ["SYS_ADMIN"]}}}),
            json!({"resources": {"limits": {"example.com/gpu": "1"}}}),
        ] {
            assert!(access(json!({}), container.clone(), None).is_some(), "{container}");
        }
        for volume in [
            json!({"hostPath": {"path": "/srv"}}),
            json!({"nfs": {"server": "nas", "path": "/"}}),
            json!({"csi": {"driver": "other", "volumeHandle": "a"}}),
        ] {
            assert!(access(json!({}), json!({}), Some(volume.clone())).is_some(), "{volume}");
        }
    }
}
