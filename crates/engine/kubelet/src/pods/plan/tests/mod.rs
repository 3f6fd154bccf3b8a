//! Table tests of pod sync plans.

mod histories;

use engenho_cri::v1;
use engenho_features::KubernetesVersion;
use engenho_podspec::POD_UID;
use serde_json::{Value, json};

use super::*;
use crate::backoff::INITIAL_MS;
use crate::pods::containers;

/// An owned `SyncInput`.
#[derive(Debug, Clone)]
struct World {
    pod: Pod,
    features: Features,
    is_restarting_all: bool,
    runtime: RuntimeStatus,
    is_mounted: bool,
    is_stopped: bool,
    holds_resources: bool,
    termination: Option<Termination>,
    started_ms: Option<u64>,
    health: BTreeMap<String, Health>,
    changed: BTreeSet<String>,
    resized: BTreeMap<String, Change>,
    is_cgroup_stale: bool,
    backoff: Backoff,
    retry_at_ms: BTreeMap<String, u64>,
    now_ms: u64,
}

impl World {
    /// Builds a pod and its runtime status, oldest entry first: `sandbox#0 ready`, `web#1 running`, or `web#0 exited 1
    /// @5` (exit code, exit time in seconds).
    fn new(spec: Value, runtime: &[&str]) -> Self {
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec});
        let mut world = Self {
            pod: serde_json::from_value(pod).unwrap(),
            features: Features::V1_34,
            is_restarting_all: false,
            runtime: RuntimeStatus::default(),
            is_mounted: true,
            is_stopped: false,
            holds_resources: true,
            termination: None,
            started_ms: None,
            health: BTreeMap::new(),
            changed: BTreeSet::new(),
            resized: BTreeMap::new(),
            is_cgroup_stale: false,
            backoff: Backoff::default(),
            retry_at_ms: BTreeMap::new(),
            now_ms: 100_000,
        };
        for text in runtime {
            world.add(text);
        }
        world
    }

    fn add(&mut self, text: &str) {
        let words: Vec<&str> = text.split(' ').collect();
        let (name, attempt) = words[0].split_once('#').unwrap();
        let attempt: u32 = attempt.parse().unwrap();
        let created_at = i64::try_from(self.runtime.sandboxes.len() + self.runtime.containers.len()).unwrap() + 1;
        if name == "sandbox" {
            let state = match words[1] {
                "ready" => v1::PodSandboxState::SandboxReady,
                _ => v1::PodSandboxState::SandboxNotready,
            };
            self.runtime.sandboxes.insert(
                0,
                v1::PodSandboxStatus {
                    id: words[0].to_owned(),
                    metadata: Some(v1::PodSandboxMetadata {
                        attempt,
                        ..v1::PodSandboxMetadata::default()
                    }),
                    state: state as i32,
                    created_at,
                    network: Some(v1::PodSandboxNetworkStatus {
                        ip: "10.0.0.1".to_owned(),
                        ..v1::PodSandboxNetworkStatus::default()
                    }),
                    ..v1::PodSandboxStatus::default()
                },
            );
            return;
        }
        let state = match words[1] {
            "created" => ContainerState::ContainerCreated,
            "running" => ContainerState::ContainerRunning,
            "exited" => ContainerState::ContainerExited,
            _ => ContainerState::ContainerUnknown,
        };
        let finished = words.get(3).and_then(|word| word.strip_prefix('@'));
        let finished: i64 = finished.map_or(0, |seconds| seconds.parse().unwrap());
        let run = ContainerInstance {
            sandbox: self.runtime.sandboxes[0].id.clone(),
            status: v1::ContainerStatus {
                id: words[0].to_owned(),
                metadata: Some(v1::ContainerMetadata {
                    name: name.to_owned(),
                    attempt,
                }),
                state: state as i32,
                created_at,
                exit_code: words.get(2).map_or(0, |code| code.parse().unwrap()),
                finished_at: finished * 1_000_000_000,
                labels: [(POD_UID.to_owned(), "u".to_owned())].into(),
                ..v1::ContainerStatus::default()
            },
        };
        self.runtime.containers.insert(0, run);
    }

    fn plan(&self) -> Vec<Action> {
        plan(&SyncInput {
            pod: &self.pod,
            features: self.features,
            is_restarting_all: self.is_restarting_all,
            runtime: &self.runtime,
            is_mounted: self.is_mounted,
            is_stopped: self.is_stopped,
            holds_resources: self.holds_resources,
            termination: self.termination.as_ref(),
            started_ms: self.started_ms,
            health: &self.health,
            changed: &self.changed,
            resized: &self.resized,
            is_cgroup_stale: self.is_cgroup_stale,
            backoff: &self.backoff,
            retry_at_ms: &self.retry_at_ms,
            now_ms: self.now_ms,
        })
    }

    fn name(&self, part: ContainerIndex) -> String {
        containers::at(&self.pod, part).unwrap().container.name.clone()
    }

    /// Returns the plan as short strings.
    fn actions(&self) -> Vec<String> {
        let seconds = |ms: u64| ms / 1000;
        let actions = |action: &Action| match action {
            Action::Mount => "mount".to_owned(),
            Action::Sandbox { attempt, is_change } => {
                format!("sandbox#{attempt}{}", if *is_change { " again" } else { "" })
            }
            Action::Kill { id, message, .. } => format!("kill {id}: {message}"),
            Action::Start { part, attempt, .. } => format!("start {}#{}", self.name(*part), attempt.unwrap_or(0)),
            Action::Resize => "resize".to_owned(),
            Action::RestartAll(ids) => format!("remove {}", ids.join(" ")),
            Action::BackOff { part, until_ms } => format!("back off {} until {}", self.name(*part), seconds(*until_ms)),
            Action::Wait { until_ms } => format!("wait until {}", seconds(*until_ms)),
            Action::Terminate(termination) => match &termination.failure {
                Some(failure) => format!("end: {}", failure.reason),
                None => "end".to_owned(),
            },
            Action::Stop => "stop".to_owned(),
            Action::Release => "release".to_owned(),
            Action::Finish => "finish".to_owned(),
        };
        self.plan().iter().map(actions).collect()
    }
}

fn pod(policy: &str, inits: &[&str], mains: &[&str]) -> Value {
    let container = |name: &&str| match name.strip_suffix('*') {
        // A sidecar.
        Some(name) => json!({"name": name, "restartPolicy": "Always"}),
        None => json!({"name": name}),
    };
    let inits: Vec<Value> = inits.iter().map(container).collect();
    let mains: Vec<Value> = mains.iter().map(container).collect();
    json!({"restartPolicy": policy, "initContainers": inits, "containers": mains})
}

/// Restart policy, init containers (`*` marks a sidecar), containers, runtime status, and expected plan.
type Row = (
    &'static str,
    &'static [&'static str],
    &'static [&'static str],
    &'static [&'static str],
    &'static [&'static str],
);

fn check(rows: &[Row]) {
    for (number, (policy, inits, mains, runtime, expected)) in rows.iter().enumerate() {
        let world = World::new(pod(policy, inits, mains), runtime);
        assert_eq!(
            world.actions(),
            *expected,
            "row {number}: {policy} {inits:?} {mains:?} {runtime:?}"
        );
    }
}

const READY: &str = "sandbox#0 ready";

#[test]
fn containers_restart_according_to_the_restart_policy() {
    check(&[
        ("Always", &[], &["a", "b"], &[], &["sandbox#0"]),
        ("Always", &[], &["a", "b"], &[READY], &["start a#0", "start b#0"]),
        ("Always", &[], &["a", "b"], &[READY, "a#0 running"], &["start b#0"]),
        ("Always", &[], &["a"], &[READY, "a#0 running"], &[]),
        ("Always", &[], &["a"], &[READY, "a#0 exited 0 @1"], &["start a#1"]),
        ("Always", &[], &["a"], &[READY, "a#3 exited 7 @1"], &["start a#4"]),
        ("OnFailure", &[], &["a"], &[READY, "a#0 exited 7 @1"], &["start a#1"]),
        ("OnFailure", &[], &["a"], &[READY, "a#0 exited 0 @1"], &["end"]),
        (
            "OnFailure",
            &[],
            &["a", "b"],
            &[READY, "a#0 exited 0 @1", "b#0 running"],
            &[],
        ),
        ("Never", &[], &["a"], &[READY, "a#0 exited 7 @1"], &["end"]),
        (
            "Never",
            &[],
            &["a", "b"],
            &[READY, "a#0 exited 7 @1", "b#0 running"],
            &[],
        ),
        (
            "Never",
            &[],
            &["a", "b"],
            &[READY, "a#0 exited 0 @1", "b#0 exited 0 @1"],
            &["end"],
        ),
        // The container was created but failed to start.
        ("Never", &[], &["a"], &[READY, "a#0 created"], &["start a#1"]),
        (
            "Always",
            &[],
            &["a"],
            &[READY, "a#0 unknown"],
            &[
                "kill a#0: Container is in \"unknown\" state, try killing it before restart",
                "start a#1",
            ],
        ),
    ]);
}

#[test]
fn init_containers_run_in_sequence() {
    check(&[
        ("Always", &["i", "j"], &["a"], &[READY], &["start i#0"]),
        ("Always", &["i", "j"], &["a"], &[READY, "i#0 running"], &[]),
        (
            "Always",
            &["i", "j"],
            &["a"],
            &[READY, "i#0 exited 0 @1"],
            &["start j#0"],
        ),
        (
            "Always",
            &["i", "j"],
            &["a"],
            &[READY, "i#0 exited 1 @1"],
            &["start i#1"],
        ),
        ("Never", &["i", "j"], &["a"], &[READY, "i#0 exited 1 @1"], &["end"]),
        (
            "Always",
            &["i", "j"],
            &["a"],
            &[READY, "i#0 exited 0 @1", "j#0 running"],
            &[],
        ),
        (
            "Always",
            &["i", "j"],
            &["a"],
            &[READY, "i#0 exited 0 @1", "j#0 exited 0 @1"],
            &["start a#0"],
        ),
        // Old instances may have been garbage collected.
        (
            "Always",
            &["i", "j"],
            &["a"],
            &[READY, "j#0 exited 0 @1"],
            &["start a#0"],
        ),
        ("Always", &["i", "j"], &["a"], &[READY, "a#0 running"], &[]),
        (
            "Always",
            &["i", "j"],
            &["a"],
            &[READY, "a#0 exited 1 @1"],
            &["start a#1"],
        ),
        ("OnFailure", &["i"], &["a"], &[READY, "i#0 created"], &["start i#1"]),
        (
            "OnFailure",
            &["i"],
            &["a"],
            &[READY, "i#0 unknown"],
            &[
                "kill i#0: Init container is in \"unknown\" state, try killing it before restart",
                "start i#1",
            ],
        ),
    ]);
}

#[test]
fn sidecars_keep_running_and_always_restart() {
    check(&[
        ("Always", &["s*", "i"], &["a"], &[READY], &["start s#0"]),
        ("Always", &["s*", "i"], &["a"], &[READY, "s#0 running"], &["start i#0"]),
        (
            "Always",
            &["s*", "i"],
            &["a"],
            &[READY, "s#0 running", "i#0 running"],
            &[],
        ),
        (
            "Always",
            &["s*", "i"],
            &["a"],
            &[READY, "s#0 exited 1 @1", "i#0 running"],
            &["start s#1"],
        ),
        (
            "Always",
            &["s*", "i"],
            &["a"],
            &[READY, "s#0 running", "i#0 exited 0 @1"],
            &["start a#0"],
        ),
        (
            "Always",
            &["i", "s*"],
            &["a"],
            &[READY, "i#0 exited 0 @1", "s#0 running"],
            &["start a#0"],
        ),
        ("Always", &["s*", "t*"], &["a"], &[READY, "s#0 running"], &["start t#0"]),
        // Sidecars restart regardless of the pod's restart policy.
        (
            "Never",
            &["s*"],
            &["a"],
            &[READY, "s#0 exited 0 @1", "a#0 running"],
            &["start s#1"],
        ),
        (
            "Never",
            &["s*", "t*"],
            &["a"],
            &[READY, "t#0 running", "a#0 running"],
            &["start s#0"],
        ),
        // Sidecars do not keep a pod alive.
        (
            "Never",
            &["s*"],
            &["a"],
            &[READY, "s#0 running", "a#0 exited 0 @1"],
            &["end"],
        ),
        (
            "Never",
            &["s*"],
            &["a"],
            &[READY, "s#0 exited 1 @1", "a#0 exited 0 @1"],
            &["end"],
        ),
    ]);
}

#[test]
fn lost_sandbox_is_recreated() {
    const LOST: &str = "sandbox#0 gone";
    check(&[
        (
            "Always",
            &["i"],
            &["a"],
            &[LOST, "i#0 exited 0 @1", "a#0 exited 137 @1"],
            &["sandbox#1 again"],
        ),
        (
            "Always",
            &["i"],
            &["a"],
            &[LOST, "i#0 exited 0 @1", "a#0 exited 137 @1", "sandbox#1 ready"],
            &["start i#1"],
        ),
        (
            "Always",
            &[],
            &["a"],
            &[LOST, "a#4 exited 137 @1", "sandbox#1 ready"],
            &["start a#5"],
        ),
        ("OnFailure", &[], &["a"], &[LOST, "a#0 exited 0 @1"], &["end"]),
        (
            "OnFailure",
            &[],
            &["a", "b"],
            &[LOST, "a#0 exited 0 @1", "b#0 exited 1 @1"],
            &["sandbox#1 again"],
        ),
        (
            "OnFailure",
            &[],
            &["a", "b"],
            &[LOST, "a#0 exited 0 @1", "b#0 exited 1 @1", "sandbox#1 ready"],
            &["start b#1"],
        ),
        ("Never", &[], &["a"], &[LOST, "a#0 exited 0 @1"], &["end"]),
        // No container has run in the sandbox yet.
        ("Never", &[], &["a"], &[LOST], &["sandbox#1 again"]),
    ]);
}

#[test]
fn volumes_mount_first_and_failed_steps_wait_for_their_retry() {
    let mut world = World::new(pod("Always", &[], &["a", "b"]), &[]);
    world.is_mounted = false;
    assert_eq!(world.actions(), ["mount"]);
    world.retry_at_ms = BTreeMap::from([(MOUNT.to_owned(), 101_000), (SANDBOX.to_owned(), 102_000)]);
    assert_eq!(world.actions(), ["wait until 101"]);
    world.is_mounted = true;
    assert_eq!(world.actions(), ["wait until 102"]);
    world.add(READY);
    world.retry_at_ms.insert("a".to_owned(), 110_000);
    assert_eq!(world.actions(), ["wait until 110", "start b#0"]);
    world.now_ms = 110_000;
    assert_eq!(world.actions(), ["start a#0", "start b#0"]);
}

#[test]
fn waiting_init_container_blocks_later_containers() {
    let mut world = World::new(pod("Always", &["i"], &["a"]), &[READY]);
    world.retry_at_ms.insert("i".to_owned(), 110_000);
    assert_eq!(world.actions(), ["wait until 110"]);
    let mut world = World::new(
        pod("Always", &["s*", "i"], &["a"]),
        &[READY, "s#0 exited 1 @99", "i#0 exited 0 @99"],
    );
    world.backoff.next("s", 90_000, 90_000);
    // The sidecar backs off while the rest of the pod proceeds.
    assert_eq!(world.actions(), ["back off s until 109", "start a#0"]);
}

#[test]
fn restart_back_off_grows() {
    let mut world = World::new(pod("Always", &[], &["a"]), &[READY, "a#0 exited 1 @99"]);
    assert_eq!(world.actions(), ["start a#1"]);
    world.backoff.next("a", 99_000, 99_000);
    assert_eq!(world.actions(), ["back off a until 109"]);
    world.now_ms = 109_000;
    assert_eq!(world.actions(), ["start a#1"]);
    world.backoff.next("a", 99_000, 109_000);
    world.runtime.containers.clear();
    world.add("a#1 exited 1 @110");
    assert_eq!(world.actions(), ["back off a until 130"]);
}

#[test]
fn failed_probe_kills_the_container_and_the_restart_policy_applies() {
    let health = |startup, liveness| Health {
        startup,
        liveness,
        readiness: None,
    };
    let failed = Some(ProbeResult::Failure);
    let actions = |policy, health| {
        let mut world = World::new(pod(policy, &[], &["a"]), &[READY, "a#0 running"]);
        world.health.insert("a#0".to_owned(), health);
        world.actions()
    };
    let expected = [
        "kill a#0: Container a failed liveness probe, will be restarted",
        "start a#1",
    ];
    assert_eq!(actions("Always", health(None, failed)), expected);
    let expected = [
        "kill a#0: Container a failed startup probe, will be restarted",
        "start a#1",
    ];
    assert_eq!(actions("OnFailure", health(failed, None)), expected);
    // With nothing to restart, the pod terminates, which also kills the container.
    assert_eq!(actions("Never", health(None, failed)), ["end"]);
    assert_eq!(actions("Always", health(Some(ProbeResult::Success), None)), [""; 0]);
}

#[test]
fn sidecar_blocks_later_containers_until_its_startup_probe_succeeds() {
    let mut spec = pod("Always", &["s*"], &["a"]);
    spec["initContainers"][0]["startupProbe"] = json!({"tcpSocket": {"port": 1}});
    let mut world = World::new(spec, &[READY, "s#0 running"]);
    assert_eq!(world.actions(), [""; 0]);
    let mut plan_with = |startup| {
        world.health.insert(
            "s#0".to_owned(),
            Health {
                startup,
                ..Health::default()
            },
        );
        world.actions()
    };
    assert_eq!(plan_with(Some(ProbeResult::Success)), ["start a#0"]);
    assert_eq!(
        plan_with(Some(ProbeResult::Failure)),
        ["kill s#0: Init container s failed startup probe", "start s#1"]
    );
}

#[test]
fn spec_change_restarts_a_container_under_any_restart_policy() {
    let mut world = World::new(pod("Never", &[], &["a", "b"]), &[READY, "a#0 running", "b#0 running"]);
    world.changed.insert("a#0".to_owned());
    assert_eq!(
        world.actions(),
        [
            "kill a#0: Container a definition changed, will be restarted",
            "start a#1"
        ]
    );
}

#[test]
fn resize_is_in_place_or_restarts_the_container() {
    let mut world = World::new(pod("Always", &["s*"], &["a"]), &[READY, "s#0 running", "a#0 running"]);
    world.resized = BTreeMap::from([("a".to_owned(), Change::Update)]);
    assert_eq!(world.actions(), ["resize"]);
    world.resized = BTreeMap::from([("a".to_owned(), Change::Restart), ("s".to_owned(), Change::Update)]);
    let expected = [
        "kill a#0: Container a resize requires restart, will be restarted",
        "resize",
        "start a#1",
    ];
    assert_eq!(world.actions(), expected);
}

#[test]
fn pod_cgroup_is_resized_before_any_container_starts() {
    let mut world = World::new(
        pod("Always", &["s*"], &["a"]),
        &[READY, "s#0 running", "a#0 exited 1 @1"],
    );
    world.is_cgroup_stale = true;
    assert_eq!(world.actions(), ["resize", "start a#1"]);
    world.resized = BTreeMap::from([("s".to_owned(), Change::Restart)]);
    let kill = "kill s#0: Init container s resize requires restart";
    assert_eq!(world.actions(), [kill, "resize", "start s#1", "start a#1"]);
    // A failed resize does not block restarts.
    world.retry_at_ms.insert(RESIZE.to_owned(), 200_000);
    assert_eq!(world.actions(), [kill, "wait until 200", "start s#1", "start a#1"]);
}

#[test]
fn ephemeral_containers_run_once_and_need_no_initialization() {
    let mut spec = pod("Always", &["i"], &["a"]);
    spec["ephemeralContainers"] = json!([{"name": "debug"}]);
    let world = World::new(spec.clone(), &[READY, "i#0 running"]);
    assert_eq!(world.actions(), ["start debug#0"]);
    let world = World::new(spec, &[READY, "i#0 running", "debug#0 exited 1 @1"]);
    assert_eq!(world.actions(), [""; 0]);
}

#[test]
fn active_deadline_terminates_the_pod() {
    let mut spec = pod("Always", &[], &["a"]);
    spec["activeDeadlineSeconds"] = json!(10);
    let mut world = World::new(spec, &[READY, "a#0 running"]);
    assert_eq!(world.actions(), [""; 0]);
    world.started_ms = Some(90_001);
    assert_eq!(world.actions(), [""; 0]);
    assert_eq!(deadline_ms(&world.pod, world.started_ms), Some(100_001));
    world.now_ms = 100_001;
    assert_eq!(world.actions(), ["end: DeadlineExceeded"]);
}

#[test]
fn termination_stops_then_releases_then_finishes() {
    let mut world = World::new(pod("Always", &[], &["a"]), &[READY, "a#0 running"]);
    world.termination = Some(Termination::default());
    assert_eq!(world.actions(), ["stop"]);
    world.runtime = RuntimeStatus::default();
    world.add("sandbox#0 gone");
    world.add("a#0 exited 0 @1");
    // A sandbox that died by itself still has its network.
    assert_eq!(world.actions(), ["stop"]);
    world.is_stopped = true;
    assert_eq!(world.actions(), ["release"]);
    world.holds_resources = false;
    assert_eq!(world.actions(), ["finish"]);
}

fn with_rule(action: &str) -> Value {
    let rules = json!([{"action": action, "exitCodes": {"operator": "In", "values": [42]}}]);
    json!({"name": "a", "restartPolicy": "Never", "restartPolicyRules": rules})
}

#[test]
fn restart_rules_apply_to_init_and_regular_containers() {
    let regular = json!({"containers": [with_rule("Restart")]});
    let init = json!({"initContainers": [with_rule("Restart")], "containers": [{"name": "b"}]});
    for spec in [regular, init] {
        let mut world = World::new(spec, &["sandbox#0 ready", "a#0 exited 1"]);
        assert_eq!(world.actions(), ["start a#1"]);
        world.features = Features::for_version(KubernetesVersion::V1_36);
        assert_eq!(world.plan(), [Action::Terminate(Termination::default())]);
        world.add("a#1 exited 42");
        assert_eq!(world.actions(), ["start a#2"]);
    }
}

#[test]
fn restart_of_all_containers_removes_the_trigger_last() {
    let containers = json!([with_rule("RestartAllContainers"), {"name": "b"}]);
    let spec = json!({"initContainers": [{"name": "i"}], "containers": containers});
    let mut world = World::new(
        spec,
        &["sandbox#0 ready", "i#0 exited 0", "a#0 exited 42", "b#0 running"],
    );
    world.features = Features::for_version(KubernetesVersion::V1_36);
    world.is_restarting_all = true;
    assert_eq!(world.actions(), ["remove b#0 i#0 a#0"]);
}

#[test]
fn pod_starts_once_after_a_boot_with_an_old_date() {
    let history = ["sandbox#0 stopped", "a#0 exited 1 @9000", "sandbox#1 ready"];
    let mut world = World::new(pod("Always", &[], &["a"]), &history);
    world.runtime.sandboxes[0].created_at = 0;
    world.runtime.sort();
    assert_eq!(world.actions(), ["start a#1"]);
    world.add("a#1 running");
    world.runtime.containers[0].status.created_at = 0;
    world.runtime.sort();
    assert_eq!(world.plan(), []);
    assert_eq!(world.runtime.last("a").unwrap().attempt(), 1);
}
