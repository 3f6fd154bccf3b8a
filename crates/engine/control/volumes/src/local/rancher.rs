//! Detection of Rancher's and MicroK8s's provisioners, whose StorageClasses the built-in one serves in their absence.
//!
//! All name a volume after its claim's UID, so a claim never gets two. Each deletes only the volumes that are annotated
//! with its own name.

use engenho_controller_runtime::{Cache, Key};
use engenho_volume_api::local_path::{MICROK8S, RANCHER};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Container, PodSpec};
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding};

const PROGRAM: &str = "local-path-provisioner";

/// Returns the Deployment of a provisioner, even if it has no running pod.
pub(super) fn installed(cache: &Cache, provisioner: &str) -> Option<Key> {
    let is_provisioner: fn(&Container) -> bool = match provisioner {
        RANCHER => is_ranchers,
        MICROK8S => is_of_microk8s,
        _ => return None,
    };
    cache.all::<Deployment>().into_iter().find_map(|deployment| {
        let pod = &deployment.spec.template;
        let pod = pod
            .spec
            .as_ref()
            .filter(|pod| pod.containers.iter().any(is_provisioner))?;
        let key = Key::of(&*deployment);
        may_create_volumes(cache, &key.namespace, pod).then_some(key)
    })
}

fn is_of_microk8s(container: &Container) -> bool {
    let image = container.image.as_deref().unwrap_or_default();
    image.contains("hostpath-provisioner") && container.env.iter().flatten().any(|variable| variable.name == "PV_DIR")
}

/// Returns whether a container runs Rancher's provisioner under its default name.
fn is_ranchers(container: &Container) -> bool {
    let arguments = || container.command.iter().chain(&container.args).flatten();
    let words = arguments().flat_map(|argument| argument.split('='));
    let flag = words.skip_while(|word| *word != "--provisioner-name").nth(1);
    let variable = container
        .env
        .iter()
        .flatten()
        .find(|variable| variable.name == "PROVISIONER_NAME");
    let name = flag.or(variable.and_then(|variable| variable.value.as_deref()));
    let mut programs = container.image.iter().chain(arguments().take(1));
    programs.any(|program| program.contains(PROGRAM)) && name.is_none_or(|name| name == RANCHER)
}

/// Returns whether a pod's ServiceAccount may create PVs. Without this test, any namespace could stop provisioning.
fn may_create_volumes(cache: &Cache, namespace: &str, pod: &PodSpec) -> bool {
    let account = pod.service_account_name.as_deref().unwrap_or("default");
    let has = |list: &[String], wanted: &str| list.iter().any(|item| item == wanted || item == "*");
    let bindings = cache.all::<ClusterRoleBinding>().into_iter().filter(|binding| {
        binding.subjects.iter().flatten().any(|subject| {
            subject.kind == "ServiceAccount"
                && subject.name == account
                && subject.namespace.as_deref() == Some(namespace)
        })
    });
    let mut roles = bindings.filter_map(|binding| cache.get::<ClusterRole>(&Key::new("", &binding.role_ref.name)));
    roles.any(|role| {
        role.rules.iter().flatten().any(|rule| {
            has(&rule.verbs, "create")
                && has(rule.api_groups.as_deref().unwrap_or_default(), "")
                && has(rule.resources.as_deref().unwrap_or_default(), "persistentvolumes")
        })
    })
}
