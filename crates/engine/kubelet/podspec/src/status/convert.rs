//! Conversion of CRI container statuses to API container states.

use engenho_cri::v1::{self, ContainerState as State};
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    PodSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use super::Observed;
use crate::pods;
use crate::record::ContainerRecord;
use crate::restart::RestartPolicy;

/// Exit code reported for a container that the runtime has lost.
pub(super) const LOST_CODE: i32 = 137;
const LOST_REASON: &str = "ContainerStatusUnknown";

/// One instance of a container; each restart creates a new one.
pub(super) struct ContainerRun<'a> {
    pub name: String,
    pub sandbox: &'a str,
    pub restart_count: i32,
    pub status: &'a v1::ContainerStatus,
}

impl<'a> ContainerRun<'a> {
    fn new((sandbox, status): (&'a str, &'a v1::ContainerStatus)) -> Self {
        let record = ContainerRecord::read(&status.labels, &status.annotations);
        let metadata = status.metadata.as_ref();
        let name = match record.name.as_str() {
            "" => metadata.map(|metadata| metadata.name.clone()).unwrap_or_default(),
            _ => record.name,
        };
        Self {
            name,
            sandbox,
            restart_count: i32::try_from(record.restart_count).unwrap_or(i32::MAX),
            status,
        }
    }

    pub(crate) fn state(&self) -> State {
        self.status.state()
    }

    /// Returns whether the instance may still have processes.
    pub(crate) fn may_run(&self) -> bool {
        matches!(self.state(), State::ContainerRunning | State::ContainerUnknown)
    }
}

/// Returns all container instances, the newest of each container first, even if the clock was set back.
pub(super) fn runs<'a>(observed: &Observed<'a>) -> Vec<ContainerRun<'a>> {
    let mut runs: Vec<ContainerRun<'a>> = observed.containers.iter().copied().map(ContainerRun::new).collect();
    runs.sort_by_key(|run| std::cmp::Reverse((run.restart_count, run.status.created_at)));
    runs
}

/// Converts a CRI timestamp to the API's whole seconds.
pub(super) fn time(nanoseconds: i64) -> Time {
    Time(Timestamp::from_second(nanoseconds.div_euclid(1_000_000_000)).unwrap_or(Timestamp::UNIX_EPOCH))
}

/// Truncates a time to whole seconds.
pub(super) fn seconds(time: Timestamp) -> Time {
    Time(Timestamp::from_second(time.as_second()).unwrap_or(time))
}

pub(super) fn now(observed: &Observed<'_>) -> Time {
    seconds(observed.now)
}

fn given(text: &str) -> Option<String> {
    Some(text).filter(|text| !text.is_empty()).map(str::to_owned)
}

pub(super) fn waiting(reason: &str, message: &str) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting {
            reason: given(reason),
            message: given(message),
        }),
        ..ContainerState::default()
    }
}

/// Returns the state of a container that the runtime has lost.
pub(super) fn lost(message: &str) -> ContainerState {
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code: LOST_CODE,
            reason: given(LOST_REASON),
            message: given(message),
            ..ContainerStateTerminated::default()
        }),
        ..ContainerState::default()
    }
}

/// Returns the API state of an instance. An instance in an unknown state counts as failed if it was running before.
pub(super) fn state(
    observed: &Observed<'_>,
    run: &ContainerRun<'_>,
    before: Option<&ContainerStatus>,
) -> ContainerState {
    let status = run.status;
    let did_run = || is_running(before.and_then(|before| before.state.as_ref()));
    match run.state() {
        State::ContainerRunning => ContainerState {
            running: Some(ContainerStateRunning {
                started_at: Some(time(status.started_at)),
            }),
            ..ContainerState::default()
        },
        State::ContainerExited => ContainerState {
            terminated: Some(ContainerStateTerminated {
                container_id: Some(id(observed, run)),
                exit_code: status.exit_code,
                finished_at: Some(time(status.finished_at)),
                started_at: Some(time(status.started_at)),
                message: termination_message(observed, status),
                reason: given(&status.reason),
                signal: None,
            }),
            ..ContainerState::default()
        },
        State::ContainerUnknown if did_run() => lost("The container could not be located when the pod was terminated"),
        State::ContainerCreated | State::ContainerUnknown => waiting("", ""),
    }
}

/// Returns the `containerID` of an instance. One that has been reported keeps its scheme, because clients take another
/// ID for a restart.
pub(super) fn id(observed: &Observed<'_>, run: &ContainerRun<'_>) -> String {
    let reported = observed.previous.into_iter().chain(&observed.pod.status);
    let lists = reported.flat_map(|status| {
        [
            &status.container_statuses,
            &status.init_container_statuses,
            &status.ephemeral_container_statuses,
        ]
    });
    let statuses = lists.flatten().flatten().filter(|status| status.name == run.name);
    let mut ids = statuses.flat_map(|status| {
        let last = status.last_state.as_ref().and_then(|state| state.terminated.as_ref());
        status
            .container_id
            .iter()
            .chain(last.and_then(|last| last.container_id.as_ref()))
    });
    let is_same = |id: &&String| {
        id.split_once("://")
            .is_some_and(|(scheme, id)| !scheme.is_empty() && id == run.status.id)
    };
    ids.find(is_same)
        .cloned()
        .unwrap_or_else(|| format!("{}://{}", observed.runtime, run.status.id))
}

/// Joins the runtime's message and the container's termination message. The size limit is divided among the pod's
/// containers.
fn termination_message(observed: &Observed<'_>, status: &v1::ContainerStatus) -> Option<String> {
    /// Maximum total size of a pod's termination messages.
    const BYTES_MAX: usize = 12 * 1024;
    let own = observed
        .messages
        .get(&status.id)
        .map(String::as_str)
        .unwrap_or_default();
    let parts: Vec<&str> = [status.message.as_str(), own]
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect();
    let mut message = parts.join(": ");
    let most = BYTES_MAX / count(pods::spec(observed.pod)).max(1);
    message.truncate(message.floor_char_boundary(most));
    given(&message)
}

fn count(spec: &PodSpec) -> usize {
    let ephemeral = spec.ephemeral_containers.iter().flatten().count();
    spec.containers.len() + spec.init_containers.iter().flatten().count() + ephemeral
}

/// Returns whether the state is `Running`.
pub(super) fn is_running(state: Option<&ContainerState>) -> bool {
    state.is_some_and(|state| state.running.is_some())
}

/// Returns the exit code if the state is `Terminated`.
pub(super) fn exit_code(state: Option<&ContainerState>) -> Option<i32> {
    state?.terminated.as_ref().map(|terminated| terminated.exit_code)
}

/// Returns a container's effective restart policy.
pub(super) fn restart_policy<'a>(observed: &Observed<'a>, container: &'a Container) -> RestartPolicy<'a> {
    RestartPolicy::of(observed.pod, container, observed.node.features)
}
