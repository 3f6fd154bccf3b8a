//! References from a static pod to API objects (`PreventStaticPodAPIReferences`).

use engenho_podspec::is_static;
use k8s_openapi::api::core::v1::{EnvFromSource, EnvVar, EnvVarSource, Pod, PodSpec, Volume, VolumeProjection};

/// Returns the first resource that a pod spec refers to, in upstream's order and with upstream's name.
pub(super) fn first(spec: &PodSpec) -> Option<&'static str> {
    let volumes = || spec.volumes.iter().flatten();
    let has_account = [&spec.service_account_name, &spec.service_account]
        .into_iter()
        .flatten()
        .any(|name| !name.is_empty());
    let has_secret = env(spec).any(|(whole, _)| whole.iter().any(|from| from.secret_ref.is_some()))
        || variables(spec).any(|from| from.secret_key_ref.is_some())
        || volumes().any(|volume| volume.secret.is_some() || has_credentials(volume))
        || volumes().flat_map(projections).any(|source| source.secret.is_some())
        || spec.image_pull_secrets.iter().flatten().any(|one| !one.name.is_empty());
    let has_config_map = env(spec).any(|(whole, _)| whole.iter().any(|from| from.config_map_ref.is_some()))
        || variables(spec).any(|from| from.config_map_key_ref.is_some())
        || volumes()
            .any(|volume| volume.config_map.is_some() || projections(volume).any(|one| one.config_map.is_some()));
    first_used(&[
        (has_account, "serviceaccounts"),
        (has_secret, "secrets"),
        (has_config_map, "configmaps"),
        (spec.resource_claims.iter().flatten().next().is_some(), "resourceclaims"),
    ])
    .or_else(|| volumes().find_map(of_volume))
}

/// Like [`first`], for a pod. Returns `None` if it is not static.
pub(crate) fn of_static_pod(pod: &Pod) -> Option<&'static str> {
    first(pod.spec.as_ref().filter(|_| is_static(pod))?)
}

fn of_volume(volume: &Volume) -> Option<&'static str> {
    let of_projection = |source: &VolumeProjection| {
        first_used(&[
            (
                source.service_account_token.is_some(),
                "serviceaccounts (via projected volumes)",
            ),
            (source.cluster_trust_bundle.is_some(), "clustertrustbundles"),
            (source.pod_certificate.is_some(), "podcertificates"),
        ])
    };
    first_used(&[
        (volume.csi.is_some(), "csidrivers (via CSI volumes)"),
        (volume.glusterfs.is_some(), "endpoints (via glusterFS volumes)"),
        (volume.persistent_volume_claim.is_some(), "persistentvolumeclaims"),
        (
            volume.ephemeral.is_some(),
            "persistentvolumeclaims (via ephemeral volumes)",
        ),
    ])
    .or_else(|| projections(volume).find_map(of_projection))
}

fn first_used(resources: &[(bool, &'static str)]) -> Option<&'static str> {
    resources
        .iter()
        .find_map(|&(is_used, resource)| is_used.then_some(resource))
}

/// Returns the `envFrom` and `env` of each container.
fn env(spec: &PodSpec) -> impl Iterator<Item = (&[EnvFromSource], &[EnvVar])> {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let ephemeral = spec.ephemeral_containers.iter().flatten();
    containers
        .map(|one| (&one.env_from, &one.env))
        .chain(ephemeral.map(|one| (&one.env_from, &one.env)))
        .map(|(whole, keys)| {
            (
                whole.as_deref().unwrap_or_default(),
                keys.as_deref().unwrap_or_default(),
            )
        })
}

fn variables(spec: &PodSpec) -> impl Iterator<Item = &EnvVarSource> {
    env(spec)
        .flat_map(|(_, keys)| keys)
        .filter_map(|variable| variable.value_from.as_ref())
}

fn projections(volume: &Volume) -> impl Iterator<Item = &VolumeProjection> {
    volume
        .projected
        .iter()
        .flat_map(|projected| projected.sources.iter().flatten())
}

/// Returns true if a volume's driver takes its credentials from a Secret.
fn has_credentials(volume: &Volume) -> bool {
    let references = [
        volume.cephfs.as_ref().map(|source| &source.secret_ref),
        volume.cinder.as_ref().map(|source| &source.secret_ref),
        volume.csi.as_ref().map(|source| &source.node_publish_secret_ref),
        volume.flex_volume.as_ref().map(|source| &source.secret_ref),
        volume.iscsi.as_ref().map(|source| &source.secret_ref),
        volume.rbd.as_ref().map(|source| &source.secret_ref),
        volume.storageos.as_ref().map(|source| &source.secret_ref),
    ];
    let required = volume.scale_io.iter().map(|source| &source.secret_ref);
    let mut references = references.into_iter().flatten().flatten().chain(required);
    references.any(|secret| !secret.name.is_empty())
        || volume.azure_file.iter().any(|source| !source.secret_name.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn api_references_have_upstreams_names() {
        let token = json!({"projected": {"sources": [{"downwardAPI": {}}, {"serviceAccountToken": {}}]}});
        let env = json!({"env": [{"valueFrom": {"configMapKeyRef": {"name": "a"}}}]});
        for (spec, expected) in [
            (json!({"volumes": [{"name": "secret", "hostPath": {}}]}), None),
            (json!({"initContainers": [env]}), Some("configmaps")),
            (
                json!({"volumes": [{"rbd": {"secretRef": {"name": "a"}}}]}),
                Some("secrets"),
            ),
            (json!({"volumes": [{"csi": {}}]}), Some("csidrivers (via CSI volumes)")),
            (
                json!({"volumes": [token]}),
                Some("serviceaccounts (via projected volumes)"),
            ),
        ] {
            let typed = serde_json::from_value(spec.clone()).unwrap();
            assert_eq!(first(&typed), expected, "{spec}");
        }
    }
}
