//! Order in which `RestartAllContainers` removes a pod's containers.

use engenho_cri::v1::ContainerState;
use k8s_openapi::api::core::v1::PodSpec;

use super::SyncInput;

/// Returns the IDs of all instances of the init and regular containers. An instance that triggers the restart comes
/// last, so that a kubelet that is interrupted finds the trigger again, even without a checkpoint.
pub(super) fn removals(view: &SyncInput<'_>, spec: &PodSpec) -> Vec<String> {
    let (mut others, mut triggers) = (Vec::new(), Vec::new());
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        let mut runs = view
            .runtime
            .containers
            .iter()
            .filter(|run| run.name() == container.name);
        let Some(newest) = runs.next() else { continue };
        others.extend(runs.map(|run| run.status.id.clone()));
        let has_exited = newest.state() == ContainerState::ContainerExited;
        match has_exited && view.policy(container).restarts_all(newest.status.exit_code) {
            true => triggers.push(newest.status.id.clone()),
            false => others.push(newest.status.id.clone()),
        }
    }
    others.append(&mut triggers);
    others
}
