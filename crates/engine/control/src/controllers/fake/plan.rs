//! Fake Node objects and the simulated lifecycle of their Pods.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use engenho_apimachinery::nodes::FAKE_LABEL;
use engenho_controller_runtime::times;
use engenho_features::{Features, declared};
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStatus, HostIP, Node, NodeAddress,
    NodeCondition, NodeSpec, NodeStatus, NodeSystemInfo, Pod, PodCondition, PodIP, PodStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const PREFIX: &str = "fake-";
/// Pod annotation: run time of the containers in milliseconds. Without it, a Pod whose restart policy is not `Always`
/// completes as soon as it is ready.
const RUN_FOR: &str = "fake.engenho.io/run-for-ms";
/// Pod annotation: exit code of the containers.
const EXIT_CODE: &str = "fake.engenho.io/exit-code";

/// The next action for a Pod.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    Nothing,
    Wait {
        ms: u64,
    },
    Status(Box<Pod>),
    /// Delete the terminating Pod: its containers have stopped.
    Gone,
}

/// Returns the name of the fake node with this number.
pub(super) fn name(number: u32) -> String {
    format!("{PREFIX}{number:05}")
}

/// Parses the number from a fake node's name.
pub(super) fn number(name: &str) -> Option<u32> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// Returns whether a Pod is bound to a fake node.
pub(super) fn is_ours(pod: &Pod) -> bool {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    node.and_then(number).is_some()
}

/// Builds a Node with 32 CPUs and 256 GiB of memory.
pub(super) fn node(number: u32, features: Features, now_unix_ms: u64) -> Node {
    let declared: Vec<String> = declared::of_node(features).into_iter().map(str::to_owned).collect();
    let name = name(number);
    let now = times::typed(now_unix_ms);
    let quantities = [
        ("cpu", "32"),
        ("memory", "256Gi"),
        ("pods", "110"),
        ("ephemeral-storage", "1Ti"),
    ];
    let capacity: BTreeMap<_, _> = quantities
        .iter()
        .map(|(name, amount)| ((*name).to_owned(), Quantity((*amount).to_owned())))
        .collect();
    let labels = [
        ("kubernetes.io/hostname", name.as_str()),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", "amd64"),
        (
            "topology.kubernetes.io/zone",
            ["zone-a", "zone-b", "zone-c"][(number % 3) as usize],
        ),
        (FAKE_LABEL, "true"),
    ];
    let condition = |kind: &str, status: &str, reason: &str| NodeCondition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some("simulated".to_owned()),
        last_heartbeat_time: Some(now.clone()),
        last_transition_time: Some(now.clone()),
    };
    let address = |kind: &str, address: String| NodeAddress {
        type_: kind.to_owned(),
        address,
    };
    Node {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            labels: Some(labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into()),
            ..ObjectMeta::default()
        },
        spec: Some(NodeSpec::default()),
        status: Some(NodeStatus {
            capacity: Some(capacity.clone()),
            allocatable: Some(capacity),
            declared_features: (!declared.is_empty()).then_some(declared),
            addresses: Some(vec![
                address("InternalIP", node_address(number)),
                address("Hostname", name),
            ]),
            conditions: Some(vec![
                condition("MemoryPressure", "False", "KubeletHasSufficientMemory"),
                condition("DiskPressure", "False", "KubeletHasNoDiskPressure"),
                condition("PIDPressure", "False", "KubeletHasSufficientPID"),
                condition("Ready", "True", "KubeletReady"),
            ]),
            node_info: Some(NodeSystemInfo {
                architecture: "amd64".to_owned(),
                operating_system: "linux".to_owned(),
                kubelet_version: "fake".to_owned(),
                ..NodeSystemInfo::default()
            }),
            ..NodeStatus::default()
        }),
    }
}

fn phase(pod: &Pod) -> &str {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    phase.unwrap_or_default()
}

/// Returns whether a Pod runs until it is deleted, so that [`step`] has nothing to do.
pub(super) fn is_settled(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none() && phase(pod) == "Running" && run_for_ms(pod).is_none()
}

/// Returns the next action for a Pod on a fake node.
pub(super) fn step(pod: &Pod, now_unix_ms: u64, ready_after_ms: u64) -> Step {
    if pod.metadata.deletion_timestamp.is_some() {
        return Step::Gone;
    }
    match phase(pod) {
        "" | "Pending" => {
            let due = condition_since(pod, "PodScheduled").saturating_add(ready_after_ms);
            if now_unix_ms < due {
                return Step::Wait { ms: due - now_unix_ms };
            }
            Step::Status(Box::new(running(pod, now_unix_ms)))
        }
        "Running" => {
            let Some(run_for_ms) = run_for_ms(pod) else {
                return Step::Nothing;
            };
            let due = condition_since(pod, "Ready").saturating_add(run_for_ms);
            if now_unix_ms < due {
                return Step::Wait { ms: due - now_unix_ms };
            }
            Step::Status(Box::new(ended(pod, now_unix_ms)))
        }
        _ => Step::Nothing,
    }
}

fn run_for_ms(pod: &Pod) -> Option<u64> {
    let run_for = annotation(pod, RUN_FOR).and_then(|text| text.parse().ok());
    let restarts = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    match restarts {
        Some("Never" | "OnFailure") => Some(run_for.unwrap_or(0)),
        _ => None,
    }
}

fn annotation<'p>(pod: &'p Pod, name: &str) -> Option<&'p str> {
    pod.metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

/// Returns a condition's last transition time, or the Pod's creation time if there is none.
fn condition_since(pod: &Pod, kind: &str) -> u64 {
    let conditions = pod
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();
    let condition = conditions.iter().find(|condition| condition.type_ == kind);
    let since = condition.and_then(|condition| condition.last_transition_time.as_ref());
    since
        .or(pod.metadata.creation_timestamp.as_ref())
        .map_or(0, times::unix_ms)
}

/// Returns a node's IP in the reserved 240.0.0.0/8, so that a client that dials it reaches no host on the Internet.
fn node_address(number: u32) -> String {
    Ipv4Addr::from(0xf000_0000 | (number & 0x00ff_ffff)).to_string()
}

/// Derives a pod IP in 100.64.0.0/10 from the Pod's UID. Collisions are possible but rare.
fn address(pod: &Pod) -> String {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let hash = uid.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    Ipv4Addr::from(0x6440_0000 | (hash & 0x003f_ffff)).to_string()
}

fn statuses(pod: &Pod, state: &ContainerState, ready: bool) -> Vec<ContainerStatus> {
    let containers = pod
        .spec
        .as_ref()
        .map(|spec| spec.containers.as_slice())
        .unwrap_or_default();
    let status = |name: &str, image: Option<&String>| ContainerStatus {
        name: name.to_owned(),
        image: image.cloned().unwrap_or_default(),
        image_id: format!("fake://{}", image.map_or("", String::as_str)),
        container_id: Some(format!(
            "fake://{}/{name}",
            pod.metadata.uid.as_deref().unwrap_or_default()
        )),
        ready,
        started: Some(ready),
        state: Some(state.clone()),
        ..ContainerStatus::default()
    };
    containers
        .iter()
        .map(|container| status(&container.name, container.image.as_ref()))
        .collect()
}

fn with_conditions(status: &mut PodStatus, kinds: &[(&str, &str, Option<&str>)], now_unix_ms: u64) {
    let conditions = status.conditions.get_or_insert_default();
    for (kind, value, reason) in kinds {
        conditions.retain(|condition| condition.type_ != *kind);
        conditions.push(PodCondition {
            type_: (*kind).to_owned(),
            status: (*value).to_owned(),
            reason: reason.map(str::to_owned),
            last_transition_time: Some(times::typed(now_unix_ms)),
            ..PodCondition::default()
        });
    }
}

fn running(pod: &Pod, now_unix_ms: u64) -> Pod {
    let mut pod = pod.clone();
    let now = times::typed(now_unix_ms);
    let state = ContainerState {
        running: Some(ContainerStateRunning {
            started_at: Some(now.clone()),
        }),
        ..ContainerState::default()
    };
    let (containers, address) = (statuses(&pod, &state, true), address(&pod));
    let node = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.node_name.as_deref())
        .and_then(number);
    let host = node_address(node.unwrap_or_default());
    let status = pod.status.get_or_insert_default();
    status.phase = Some("Running".to_owned());
    status.start_time = Some(now);
    status.host_ip = Some(host.clone());
    status.host_ips = Some(vec![HostIP { ip: host }]);
    status.pod_ip = Some(address.clone());
    status.pod_ips = Some(vec![PodIP { ip: address }]);
    status.container_statuses = Some(containers);
    let yes = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady"].map(|kind| (kind, "True", None));
    with_conditions(status, &yes, now_unix_ms);
    pod
}

fn ended(pod: &Pod, now_unix_ms: u64) -> Pod {
    let mut pod = pod.clone();
    let exit_code: i32 = annotation(&pod, EXIT_CODE)
        .and_then(|text| text.parse().ok())
        .unwrap_or(0);
    let state = ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code,
            reason: Some(if exit_code == 0 { "Completed" } else { "Error" }.to_owned()),
            finished_at: Some(times::typed(now_unix_ms)),
            ..ContainerStateTerminated::default()
        }),
        ..ContainerState::default()
    };
    let containers = statuses(&pod, &state, false);
    let status = pod.status.get_or_insert_default();
    status.phase = Some(if exit_code == 0 { "Succeeded" } else { "Failed" }.to_owned());
    status.container_statuses = Some(containers);
    let reason = (exit_code == 0).then_some("PodCompleted");
    with_conditions(
        status,
        &[("Ready", "False", reason), ("ContainersReady", "False", reason)],
        now_unix_ms,
    );
    pod
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(restarts: &str, annotations: serde_json::Value) -> Pod {
        serde_json::from_value(json!({
            "metadata": {"name": "p", "uid": "u", "creationTimestamp": "1970-01-01T00:00:10Z", "annotations": annotations},
            "spec": {"nodeName": "fake-00001", "restartPolicy": restarts, "containers": [{"name": "c", "image": "i"}]},
            "status": {"phase": "Pending"},
        }))
        .unwrap()
    }

    #[test]
    fn pod_becomes_ready_and_completes_with_annotated_exit_code() {
        let waiting = pod("Always", json!({}));
        assert!(is_ours(&waiting));
        assert_eq!(step(&waiting, 10_200, 1_000), Step::Wait { ms: 800 });
        let Step::Status(ready) = step(&waiting, 11_000, 1_000) else {
            panic!()
        };
        assert_eq!(step(&ready, 99_000, 1_000), Step::Nothing);
        let mut deleted = Pod::clone(&ready);
        deleted.metadata.deletion_timestamp = Some(times::typed(99_000));
        assert_eq!([&waiting, &*ready, &deleted].map(is_settled), [false, true, false]);

        let job = pod("Never", json!({EXIT_CODE: "3", RUN_FOR: "2000"}));
        let Step::Status(ready) = step(&job, 11_000, 0) else {
            panic!()
        };
        assert!(!is_settled(&ready));
        assert_eq!(step(&ready, 12_000, 0), Step::Wait { ms: 1_000 });
        let Step::Status(ended) = step(&ready, 13_000, 0) else {
            panic!()
        };
        assert_eq!(ended.status.as_ref().unwrap().phase.as_deref(), Some("Failed"));
        assert_eq!(step(&ended, 99_000, 0), Step::Nothing);
    }

    #[test]
    fn node_number_round_trips_through_name() {
        assert_eq!(number(&name(7)), Some(7));
        assert_eq!(number("n7"), None);
    }
}
