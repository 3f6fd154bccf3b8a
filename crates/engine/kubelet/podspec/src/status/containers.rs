//! ContainerStatus generation for init, regular and ephemeral containers.

use std::collections::BTreeMap;

use engenho_cri::v1::{self, ContainerState as State};
use k8s_openapi::api::core::v1::{
    Container, ContainerStatus, ContainerUser, LinuxContainerUser, VolumeMount, VolumeMountStatus,
};

use super::convert::{self, ContainerRun, exit_code, is_running, lost, restart_policy, waiting};
use super::{Observed, resources, restart_all};
use crate::mounts::recursive_read_only;
use crate::pods;

/// The three lists of containers that a pod has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Init,
    Regular,
    Ephemeral,
}

/// Returns the statuses of one container list: in spec order for init containers, and sorted by name otherwise.
pub(super) fn statuses(observed: &Observed<'_>, runs: &[ContainerRun<'_>], kind: Kind) -> Vec<ContainerStatus> {
    let spec = pods::spec(observed.pod);
    let ephemeral: Vec<Container>;
    let containers: &[Container] = match kind {
        Kind::Init => spec.init_containers.as_deref().unwrap_or_default(),
        Kind::Regular => &spec.containers,
        Kind::Ephemeral => {
            ephemeral = spec
                .ephemeral_containers
                .iter()
                .flatten()
                .map(pods::as_container)
                .collect();
            &ephemeral
        }
    };
    let previous = observed.previous.or(observed.pod.status.as_ref());
    let previous = previous.and_then(|previous| match kind {
        Kind::Init => previous.init_container_statuses.as_ref(),
        Kind::Regular => previous.container_statuses.as_ref(),
        Kind::Ephemeral => previous.ephemeral_container_statuses.as_ref(),
    });
    let previous: BTreeMap<&str, &ContainerStatus> = previous
        .into_iter()
        .flatten()
        .map(|status| (status.name.as_str(), status))
        .collect();
    let one = |container: &Container| {
        let before = previous.get(container.name.as_str()).copied();
        let runs: Vec<&ContainerRun<'_>> = runs.iter().filter(|run| run.name == container.name).collect();
        let mut status = status(observed, container, &runs, before);
        explain(observed, container, &runs, kind, &mut status);
        probe(observed, container, kind, &mut status);
        status
    };
    let mut all: Vec<ContainerStatus> = containers.iter().map(one).collect();
    if kind != Kind::Init {
        all.sort_by(|one, other| one.name.cmp(&other.name));
    }
    all
}

fn status(
    observed: &Observed<'_>,
    container: &Container,
    runs: &[&ContainerRun<'_>],
    before: Option<&ContainerStatus>,
) -> ContainerStatus {
    let Some(newest) = runs.first() else {
        return without_runs(observed, container, before);
    };
    let mut status = ContainerStatus {
        name: container.name.clone(),
        restart_count: newest.restart_count,
        image: image(newest.status),
        image_id: newest.status.image_ref.clone(),
        container_id: Some(convert::id(observed, newest)),
        state: Some(convert::state(observed, newest, before)),
        volume_mounts: volume_mounts(observed, container),
        user: user(newest.status),
        ..ContainerStatus::default()
    };
    if newest.state() == State::ContainerUnknown && exit_code(status.state.as_ref()).is_some() {
        // The runtime's restart count does not include an instance that it lost.
        status.restart_count = before.map_or(0, |before| before.restart_count).saturating_add(1);
    }
    let has_last_state = |before: &&ContainerStatus| match before.container_id {
        Some(_) => before.container_id == status.container_id,
        None => restart_all::was_removed_for_restart(before),
    };
    status.last_state = match runs.get(1) {
        Some(older) => Some(convert::state(observed, older, None)),
        // The previous instance may have been garbage collected.
        None => before
            .filter(has_last_state)
            .and_then(|before| before.last_state.clone()),
    };
    resources::fill(observed, container, newest, before, &mut status);
    status
}

/// Returns the status of a container that the runtime has no instance of: not yet started, or removed.
fn without_runs(observed: &Observed<'_>, container: &Container, before: Option<&ContainerStatus>) -> ContainerStatus {
    if let Some(before) = before
        && before.container_id.is_some()
        && restart_all::was_in_progress(observed)
    {
        return restart_all::removed(before);
    }
    let ended = |before: &&ContainerStatus| exit_code(before.state.as_ref()).is_some();
    if let Some(before) = before.filter(ended) {
        return before.clone();
    }
    let has_init = !pods::spec(observed.pod)
        .init_containers
        .as_deref()
        .unwrap_or_default()
        .is_empty();
    let reason = if has_init {
        "PodInitializing"
    } else {
        "ContainerCreating"
    };
    let mut status = ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        restart_count: before.map_or(0, |before| before.restart_count),
        last_state: before.and_then(|before| before.last_state.clone()),
        state: Some(waiting(reason, "")),
        volume_mounts: volume_mounts(observed, container),
        ..ContainerStatus::default()
    };
    let did_run = is_running(before.and_then(|before| before.state.as_ref()));
    if did_run && exit_code(status.last_state.as_ref()).is_none() {
        // Without a last state the pod would go back to `Pending`.
        status.last_state = Some(lost(
            "The container could not be located when the pod was deleted.  The container used to be Running",
        ));
        if observed.pod.metadata.deletion_timestamp.is_none() {
            status.restart_count = status.restart_count.saturating_add(1);
        }
    }
    status
}

/// Returns the runtime's image name, or the pod's if the runtime reports only an ID.
fn image(status: &v1::ContainerStatus) -> String {
    let Some(image) = &status.image else {
        return String::new();
    };
    let is_id = image.image.is_empty() || image.image.starts_with("sha256:");
    match is_id && !image.user_specified_image.is_empty() {
        true => image.user_specified_image.clone(),
        false => image.image.clone(),
    }
}

fn user(status: &v1::ContainerStatus) -> Option<ContainerUser> {
    let linux = status.user.as_ref()?.linux.as_ref();
    Some(ContainerUser {
        linux: linux.map(|user| LinuxContainerUser {
            uid: user.uid,
            gid: user.gid,
            supplemental_groups: Some(user.supplemental_groups.clone()).filter(|groups| !groups.is_empty()),
        }),
    })
}

fn volume_mounts(observed: &Observed<'_>, container: &Container) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref().filter(|mounts| !mounts.is_empty())?;
    let status = |mount: &VolumeMount| {
        let is_recursive = recursive_read_only(mount, observed.recursive_read_only).unwrap_or(false);
        let mode = if is_recursive { "Enabled" } else { "Disabled" };
        let is_read_only = mount.read_only == Some(true);
        VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            read_only: is_read_only.then_some(true),
            recursive_read_only: is_read_only.then(|| mode.to_owned()),
            ..VolumeMountStatus::default()
        }
    };
    Some(mounts.iter().map(status).collect())
}

/// Sets the `Waiting` state of a container that failed to start, moving its terminated state to `lastState`.
fn explain(
    observed: &Observed<'_>,
    container: &Container,
    runs: &[&ContainerRun<'_>],
    kind: Kind,
    status: &mut ContainerStatus,
) {
    let Some(failure) = observed.failures.get(&container.name) else {
        return;
    };
    let newest = runs.first();
    let is_done = |run: &&&ContainerRun<'_>| run.state() == State::ContainerExited && run.status.exit_code == 0;
    if (kind == Kind::Init && newest.filter(is_done).is_some()) || !starts(observed, container, newest.copied()) {
        return;
    }
    let state = waiting(&failure.reason, &failure.message);
    let before = status.state.replace(state);
    if exit_code(before.as_ref()).is_some() {
        status.last_state = before;
    }
}

/// Returns whether a container should be started or restarted.
fn starts(observed: &Observed<'_>, container: &Container, newest: Option<&ContainerRun<'_>>) -> bool {
    if observed.pod.metadata.deletion_timestamp.is_some() {
        return false;
    }
    let Some(newest) = newest else { return true };
    match newest.state() {
        State::ContainerRunning => false,
        State::ContainerCreated | State::ContainerUnknown => true,
        State::ContainerExited if pods::is_sidecar(container) => true,
        State::ContainerExited => restart_policy(observed, container).restarts(newest.status.exit_code),
    }
}

/// Sets `started` and `ready` from the probe results.
fn probe(observed: &Observed<'_>, container: &Container, kind: Kind, status: &mut ContainerStatus) {
    let id = status
        .container_id
        .as_deref()
        .and_then(|id| id.split_once("://"))
        .map_or("", |(_, id)| id);
    let said = |results: &BTreeMap<String, bool>| results.get(id) == Some(&true);
    let runs = is_running(status.state.as_ref());
    let started = runs && (container.startup_probe.is_none() || said(observed.started));
    let ready = started && (container.readiness_probe.is_none() || said(observed.ready));
    if kind == Kind::Ephemeral {
        return;
    }
    status.started = Some(started);
    status.ready = match kind == Kind::Init && !pods::is_sidecar(container) {
        // A non-sidecar init container is ready once it has succeeded.
        true => exit_code(status.state.as_ref()) == Some(0),
        false => ready,
    };
}
