use engenho_cri::v1::{
    ContainerResources, ContainerState, ImageSpec, LinuxContainerResources, PodSandboxMetadata,
    PodSandboxNetworkStatus, PodSandboxState,
};
use engenho_features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use super::*;
use crate::admit::AdmissionError;
use crate::pods;
use crate::record;

/// Test fixture with all inputs of `pod_status`.
struct Fixture {
    pod: Pod,
    node: NodeSettings,
    sandboxes: Vec<PodSandboxStatus>,
    containers: Vec<(String, ContainerStatus)>,
    messages: BTreeMap<String, String>,
    failures: BTreeMap<String, Waiting>,
    started: BTreeMap<String, bool>,
    ready: BTreeMap<String, bool>,
    given: ResourceAllocation,
    previous: Option<PodStatus>,
    failure: Option<Failure>,
    is_finished: bool,
    now_s: i64,
}

impl Fixture {
    fn new(spec: Value) -> Self {
        let metadata = json!({"name": "p", "namespace": "ns", "uid": "u", "generation": 3});
        let sandbox = PodSandboxStatus {
            id: "s0".to_owned(),
            metadata: Some(PodSandboxMetadata::default()),
            state: PodSandboxState::SandboxReady as i32,
            network: Some(PodSandboxNetworkStatus {
                ip: "10.1.0.5".to_owned(),
                additional_ips: Vec::new(),
            }),
            ..PodSandboxStatus::default()
        };
        Self {
            pod: serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap(),
            node: NodeSettings {
                addresses: vec!["192.0.2.1".parse().unwrap()],
                ..NodeSettings::new(Features::V1_34)
            },
            sandboxes: vec![sandbox],
            containers: Vec::new(),
            messages: BTreeMap::new(),
            failures: BTreeMap::new(),
            started: BTreeMap::new(),
            ready: BTreeMap::new(),
            given: ResourceAllocation::new(),
            previous: None,
            failure: None,
            is_finished: false,
            now_s: 100,
        }
    }

    fn spec_of(&self, name: &str) -> k8s_openapi::api::core::v1::Container {
        let spec = pods::spec(&self.pod);
        let mut all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        all.find(|container| container.name == name).unwrap().clone()
    }

    /// Adds a container instance with the ID `NAME-RESTARTS`, newer than the existing ones.
    fn run(&mut self, name: &str, restarts: u32, state: ContainerState, exit_code: i32) -> &mut Self {
        let container = self.spec_of(name);
        let at = 10 + i64::try_from(self.containers.len()).unwrap();
        let status = ContainerStatus {
            id: format!("{name}-{restarts}"),
            state: state as i32,
            created_at: at * 1_000_000_000,
            started_at: at * 1_000_000_000 + 5,
            finished_at: (at + 1) * 1_000_000_000,
            exit_code,
            image: Some(ImageSpec {
                image: format!("{name}:1"),
                ..ImageSpec::default()
            }),
            image_ref: "sha256:1".to_owned(),
            reason: if exit_code == 0 { "Completed" } else { "Error" }.to_owned(),
            labels: record::container_labels(&self.pod, &container),
            annotations: record::container_annotations(&self.pod, &container, restarts),
            ..ContainerStatus::default()
        };
        self.containers.push(("s0".to_owned(), status));
        self
    }

    fn runs(&mut self, name: &str) -> &mut Self {
        self.run(name, 0, ContainerState::ContainerRunning, 0)
    }

    fn ended(&mut self, name: &str, exit_code: i32) -> &mut Self {
        self.run(name, 0, ContainerState::ContainerExited, exit_code)
    }

    fn waits(&mut self, name: &str, reason: &str) -> &mut Self {
        let waiting = Waiting {
            reason: reason.to_owned(),
            message: "why".to_owned(),
        };
        self.failures.insert(name.to_owned(), waiting);
        self
    }

    fn status(&self) -> PodStatus {
        pod_status(&Observed {
            pod: &self.pod,
            node: &self.node,
            runtime: "test",
            sandboxes: &self.sandboxes,
            containers: self
                .containers
                .iter()
                .map(|(sandbox, status)| (sandbox.as_str(), status))
                .collect(),
            messages: &self.messages,
            failures: &self.failures,
            started: &self.started,
            ready: &self.ready,
            given: &self.given,
            recursive_read_only: false,
            previous: self.previous.as_ref(),
            failure: self.failure.as_ref(),
            resize: &[],
            is_finished: self.is_finished,
            now: Timestamp::from_second(self.now_s).unwrap(),
        })
    }

    fn phase(&self) -> String {
        self.status().phase.unwrap()
    }
}

/// Formats a condition as `STATUS reason message`.
fn condition(status: &PodStatus, name: &str) -> String {
    let found = status
        .conditions
        .iter()
        .flatten()
        .find(|one| one.type_ == name)
        .unwrap();
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let line = format!("{} {} {}", found.status, text(&found.reason), text(&found.message));
    line.trim_end().to_owned()
}

fn one(restart_policy: &str) -> Fixture {
    Fixture::new(json!({"containers": [{"name": "a"}], "restartPolicy": restart_policy}))
}

#[test]
fn reported_container_id_keeps_its_scheme() {
    let mut fixture = one("Always");
    let reported = json!({"containerStatuses": [{"name": "a", "containerID": "old://a-0"}]});
    fixture.pod.status = serde_json::from_value(reported).unwrap();
    let container = |fixture: &Fixture| json!(fixture.status())["containerStatuses"][0].clone();
    assert_eq!(container(fixture.ended("a", 1))["containerID"], "old://a-0");
    fixture.run("a", 1, ContainerState::ContainerRunning, 0);
    for _ in 0..2 {
        let status = container(&fixture);
        assert_eq!(status["containerID"], "test://a-1");
        assert_eq!(status["lastState"]["terminated"]["containerID"], "old://a-0");
        fixture.pod.status = Some(fixture.status());
    }
}

#[test]
fn running_pod_has_the_full_status() {
    let status = one("Always").runs("a").status();
    let value = serde_json::to_value(&status).unwrap();
    let conditions = value["conditions"].as_array().unwrap();
    let names: Vec<&str> = conditions.iter().map(|one| one["type"].as_str().unwrap()).collect();
    assert_eq!(
        names,
        [
            "PodReadyToStartContainers",
            "Initialized",
            "Ready",
            "ContainersReady",
            "PodScheduled"
        ]
    );
    assert!(
        conditions
            .iter()
            .all(|one| one["status"] == "True" && one["observedGeneration"] == 3)
    );
    assert_eq!(conditions[0]["lastTransitionTime"], "1970-01-01T00:01:40Z");
    let mut rest = value.clone();
    rest.as_object_mut().unwrap().remove("conditions");
    assert_eq!(
        rest,
        json!({
            "phase": "Running", "qosClass": "BestEffort", "observedGeneration": 3,
            "hostIP": "192.0.2.1", "hostIPs": [{"ip": "192.0.2.1"}],
            "podIP": "10.1.0.5", "podIPs": [{"ip": "10.1.0.5"}], "startTime": "1970-01-01T00:01:40Z",
            "containerStatuses": [{
                "name": "a", "ready": true, "started": true, "restartCount": 0, "image": "a:1", "imageID": "sha256:1",
                "containerID": "test://a-0", "state": {"running": {"startedAt": "1970-01-01T00:00:10Z"}}, "resources": {},
            }],
        })
    );
}

#[test]
fn phase_follows_exit_codes_and_restart_policy() {
    assert_eq!(one("Always").phase(), "Pending");
    assert_eq!(one("Always").ended("a", 0).phase(), "Running");
    assert_eq!(one("OnFailure").ended("a", 0).phase(), "Succeeded");
    assert_eq!(one("OnFailure").ended("a", 1).phase(), "Running");
    assert_eq!(one("Never").ended("a", 1).phase(), "Failed");
    let two =
        |policy: &str| Fixture::new(json!({"containers": [{"name": "a"}, {"name": "b"}], "restartPolicy": policy}));
    assert_eq!(two("Never").ended("a", 1).runs("b").phase(), "Running");
    assert_eq!(two("Never").ended("a", 1).ended("b", 0).phase(), "Failed");
    assert_eq!(two("Always").runs("a").waits("b", "ErrImagePull").phase(), "Pending");
    let mut deleted = one("Always");
    deleted.ended("a", 0).is_finished = true;
    assert_eq!(deleted.phase(), "Succeeded");
}

#[test]
fn init_containers_go_first() {
    let sidecar = json!({"name": "s", "restartPolicy": "Always", "startupProbe": {"exec": {"command": ["x"]}}});
    let spec =
        json!({"containers": [{"name": "a"}], "initContainers": [{"name": "i"}, sidecar], "restartPolicy": "Never"});
    let mut fixture = Fixture::new(spec.clone());
    fixture.runs("i");
    let status = fixture.status();
    assert_eq!(status.phase.as_deref(), Some("Pending"));
    let waiting = status.container_statuses.as_ref().unwrap()[0]
        .state
        .clone()
        .unwrap()
        .waiting
        .unwrap();
    assert_eq!(waiting.reason.as_deref(), Some("PodInitializing"));
    assert_eq!(
        condition(&status, "Initialized"),
        "False ContainersNotInitialized containers with incomplete status: [i s]"
    );
    let mut fixture = Fixture::new(spec.clone());
    fixture.ended("i", 0).runs("s");
    assert_eq!(
        condition(&fixture.status(), "Initialized"),
        "False ContainersNotInitialized containers with incomplete status: [s]"
    );
    fixture.started.insert("s-0".to_owned(), true);
    assert_eq!(
        (condition(&fixture.status(), "Initialized"), fixture.phase()),
        ("True".to_owned(), "Pending".to_owned())
    );
    fixture.runs("a");
    assert_eq!(
        (condition(&fixture.status(), "Ready"), fixture.phase()),
        ("True".to_owned(), "Running".to_owned())
    );
    let names: Vec<String> = fixture
        .status()
        .init_container_statuses
        .unwrap()
        .into_iter()
        .map(|status| status.name)
        .collect();
    assert_eq!(names, ["i", "s"]);
    let mut fixture = Fixture::new(spec);
    assert_eq!(fixture.ended("i", 3).phase(), "Failed");
}

#[test]
fn crash_loop_back_off_keeps_the_last_state() {
    let mut fixture = one("Always");
    fixture
        .run("a", 1, ContainerState::ContainerExited, 1)
        .run("a", 2, ContainerState::ContainerExited, 2);
    fixture
        .messages
        .insert("a-2".to_owned(), "termination message".to_owned());
    fixture.waits("a", "CrashLoopBackOff");
    let status = fixture.status();
    let container = &status.container_statuses.as_ref().unwrap()[0];
    assert_eq!(
        serde_json::to_value(container).unwrap(),
        json!({
            "name": "a", "ready": false, "started": false, "restartCount": 2, "image": "a:1", "imageID": "sha256:1",
            "containerID": "test://a-2", "resources": {},
            "state": {"waiting": {"reason": "CrashLoopBackOff", "message": "why"}},
            "lastState": {"terminated": {"exitCode": 2, "reason": "Error", "message": "termination message",
                "containerID": "test://a-2", "startedAt": "1970-01-01T00:00:11Z", "finishedAt": "1970-01-01T00:00:12Z"}},
        })
    );
    assert_eq!(status.phase.as_deref(), Some("Running"));
    assert_eq!(
        condition(&status, "Ready"),
        "False ContainersNotReady containers with unready status: [a]"
    );
    fixture.failures.clear();
    fixture.run("a", 3, ContainerState::ContainerRunning, 0);
    let status = fixture.status().container_statuses.unwrap().remove(0);
    assert_eq!(status.last_state.unwrap().terminated.unwrap().exit_code, 2);
}

#[test]
fn readiness_follows_probes_and_gates() {
    let probe = json!({"exec": {"command": ["x"]}});
    let container = json!({"name": "a", "startupProbe": probe, "readinessProbe": probe});
    let gates = json!([{"conditionType": "x.org/lb"}]);
    let mut fixture = Fixture::new(json!({"containers": [container], "readinessGates": gates}));
    fixture.runs("a");
    let flags = |fixture: &Fixture| {
        let status = fixture.status().container_statuses.unwrap().remove(0);
        (status.started.unwrap(), status.ready)
    };
    assert_eq!(flags(&fixture), (false, false));
    fixture.started.insert("a-0".to_owned(), true);
    assert_eq!(flags(&fixture), (true, false));
    fixture.ready.insert("a-0".to_owned(), true);
    assert_eq!(flags(&fixture), (true, true));
    let status = fixture.status();
    assert_eq!(condition(&status, "ContainersReady"), "True");
    assert_eq!(
        condition(&status, "Ready"),
        "False ReadinessGatesNotReady corresponding condition of pod readiness gate \"x.org/lb\" does not exist."
    );
    let of_others = json!({"conditions": [{"type": "x.org/lb", "status": "True"}]});
    fixture.pod.status = serde_json::from_value(of_others).unwrap();
    let status = fixture.status();
    assert_eq!(
        (condition(&status, "Ready"), condition(&status, "x.org/lb")),
        ("True".to_owned(), "True".to_owned())
    );
}

#[test]
fn transition_times_change_only_with_the_condition() {
    let mut fixture = one("Always");
    let first = fixture.status();
    fixture.now_s = 200;
    fixture.previous = Some(first.clone());
    assert_eq!(fixture.status(), first);
    fixture.runs("a");
    let second = fixture.status();
    assert_eq!(second.start_time, first.start_time);
    let since = |status: &PodStatus, name: &str| {
        let found = status
            .conditions
            .iter()
            .flatten()
            .find(|one| one.type_ == name)
            .unwrap();
        found.last_transition_time.as_ref().unwrap().0.as_second()
    };
    assert_eq!((since(&second, "Ready"), since(&second, "PodScheduled")), (200, 100));
}

#[test]
fn evicted_pod_fails_only_after_its_containers_exit() {
    let mut fixture = one("Always");
    fixture.runs("a");
    fixture.previous = Some(fixture.status());
    fixture.failure = Some(Failure {
        reason: "Evicted".to_owned(),
        message: "The node was low on resource: memory. ".to_owned(),
        is_disruption: true,
    });
    let status = fixture.status();
    assert_eq!((status.phase.as_deref(), status.reason), (Some("Running"), None));
    fixture.containers.clear();
    fixture.ended("a", 137);
    let status = fixture.status();
    assert_eq!(
        (status.phase.as_deref(), status.reason.as_deref()),
        (Some("Failed"), Some("Evicted"))
    );
    assert_eq!(condition(&status, "Ready"), "False PodFailed");
    let disruption = "True TerminationByKubelet The node was low on resource: memory.";
    assert_eq!(condition(&status, "DisruptionTarget"), disruption);
    // The phase is final, even after a kubelet restart.
    fixture.pod.status = Some(status.clone());
    (fixture.previous, fixture.failure) = (None, None);
    let again = fixture.status();
    assert_eq!(
        (again.phase, again.reason, again.message),
        (status.phase, status.reason, status.message)
    );
}

#[test]
fn lost_containers_are_reported_as_status_unknown() {
    let mut fixture = one("Always");
    fixture.runs("a");
    fixture.previous = Some(fixture.status());
    fixture.containers.clear();
    let container = fixture.status().container_statuses.unwrap().remove(0);
    assert_eq!((container.restart_count, fixture.phase().as_str()), (1, "Running"));
    assert_eq!(container.last_state.unwrap().terminated.unwrap().exit_code, 137);
    fixture.is_finished = true;
    let status = fixture.status();
    let state = status.container_statuses.as_ref().unwrap()[0].state.clone().unwrap();
    assert_eq!(
        state.terminated.unwrap().reason.as_deref(),
        Some("ContainerStatusUnknown")
    );
    assert_eq!(status.phase.as_deref(), Some("Failed"));
}

#[test]
fn status_resources_come_from_the_runtime() {
    let resources = json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "2", "memory": "2Gi"}});
    let mut fixture = Fixture::new(json!({"containers": [{"name": "a", "resources": resources}]}));
    fixture.runs("a");
    let before = json!({"a": {"requests": {"cpu": "500m", "memory": "512Mi"}}});
    fixture.given = serde_json::from_value(before).unwrap();
    let told = LinuxContainerResources {
        cpu_shares: 512,
        cpu_quota: 100_000,
        cpu_period: 100_000,
        memory_limit_in_bytes: 1 << 30,
        ..LinuxContainerResources::default()
    };
    fixture.containers[0].1.resources = Some(ContainerResources {
        linux: Some(told),
        windows: None,
    });
    let status = fixture.status().container_statuses.unwrap().remove(0);
    assert_eq!(
        serde_json::to_value(&status.resources).unwrap(),
        json!({"requests": {"cpu": "500m", "memory": "512Mi"}, "limits": {"cpu": "1", "memory": "1Gi"}})
    );
    assert_eq!(json!(status.allocated_resources), json!({"cpu": "1", "memory": "1Gi"}));
}

#[test]
fn host_network_pod_has_the_node_ips() {
    let mut fixture = Fixture::new(json!({"containers": [{"name": "a"}], "hostNetwork": true}));
    fixture.sandboxes.clear();
    let status = fixture.status();
    assert_eq!(
        (status.pod_ip.as_deref(), status.pod_ips.unwrap().len()),
        (Some("192.0.2.1"), 1)
    );
    fixture.previous = Some(fixture.status());
    fixture.node.addresses = vec!["192.0.2.9".parse().unwrap(), "fd00::9".parse().unwrap()];
    let ips: Vec<String> = fixture
        .status()
        .pod_ips
        .unwrap()
        .into_iter()
        .map(|one| one.ip)
        .collect();
    assert_eq!(ips, ["192.0.2.1", "fd00::9"]);
}

#[test]
fn termination_message_falls_back_to_the_log_on_error() {
    let container = json!({"name": "a", "terminationMessagePath": "/dev/last", "terminationMessagePolicy": "FallbackToLogsOnError"});
    let mut fixture = Fixture::new(json!({"containers": [container]}));
    fixture.ended("a", 1);
    let status = &mut fixture.containers[0].1;
    status.log_path = "/logs/0.log".to_owned();
    status.mounts.push(engenho_cri::v1::Mount {
        container_path: "/dev/last".to_owned(),
        host_path: "/host/last".to_owned(),
        ..engenho_cri::v1::Mount::default()
    });
    let source = message_source(status);
    assert_eq!(
        (source.file, source.log),
        (Some("/host/last".into()), Some("/logs/0.log".into()))
    );
    status.exit_code = 0;
    assert_eq!(message_source(status).log, None);
}

#[test]
fn rejected_pod_is_failed() {
    let refusal = AdmissionError {
        reason: "OutOfcpu".to_owned(),
        message: "Node didn't have enough resource: cpu".to_owned(),
        shortages: Vec::new(),
    };
    let status = refused(&one("Always").pod, &refusal, Timestamp::UNIX_EPOCH);
    assert_eq!(
        (status.phase.as_deref(), status.reason.as_deref()),
        (Some("Failed"), Some("OutOfcpu"))
    );
    assert_eq!(
        status.message.as_deref(),
        Some("Pod was rejected: Node didn't have enough resource: cpu")
    );
}

#[test]
fn container_restart_policy_decides_the_phase() {
    for (of_pod, own, old, new) in [
        ("Always", "Never", "Running", "Failed"),
        ("Never", "OnFailure", "Failed", "Running"),
    ] {
        let containers = json!([{"name": "a", "restartPolicy": own}]);
        let mut fixture = Fixture::new(json!({"restartPolicy": of_pod, "containers": containers}));
        assert_eq!(fixture.ended("a", 1).phase(), old);
        fixture.node.features = Features::for_version(KubernetesVersion::V1_36);
        assert_eq!(fixture.phase(), new);
    }
}

#[test]
fn restart_of_all_containers_does_not_end_the_pod() {
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let init = json!([{"name": "side", "restartPolicy": "Always", "restartPolicyRules": rules}]);
    let spec = json!({"restartPolicy": "Never", "initContainers": init, "containers": [{"name": "a"}]});
    let mut fixture = Fixture::new(spec);
    fixture.node.features = Features::for_version(KubernetesVersion::V1_36);
    let step = |fixture: &mut Fixture| {
        let status = fixture.status();
        assert_eq!(status.phase.as_deref(), Some("Running"));
        assert_eq!(condition(&status, "Initialized"), "True");
        fixture.previous = Some(status.clone());
        let main = &status.container_statuses.as_ref().unwrap()[0];
        (
            is_restarting_all(&status),
            main.restart_count,
            was_removed_for_restart(main),
        )
    };
    fixture.ended("side", 42).ended("a", 137);
    assert_eq!(step(&mut fixture), (true, 0, false));
    fixture.containers.pop();
    assert_eq!(step(&mut fixture), (true, 1, true));
    fixture.containers.pop();
    assert_eq!(step(&mut fixture), (false, 1, true));
    fixture.run("side", 1, ContainerState::ContainerRunning, 0);
    fixture.run("a", 1, ContainerState::ContainerRunning, 0);
    assert_eq!(step(&mut fixture), (false, 1, true));
}

#[test]
fn pod_level_resources_are_reported_from_1_36() {
    let resources = json!({"requests": {"cpu": "100m"}, "limits": {"memory": "1Gi"}});
    let mut fixture = Fixture::new(json!({"resources": resources, "containers": [{"name": "a"}]}));
    assert_eq!(fixture.runs("a").status().resources, None);
    fixture.node.features = Features::for_version(KubernetesVersion::V1_36);
    assert_eq!(json!(fixture.status().resources), resources);
    assert_eq!(json!(fixture.status().allocated_resources), resources["requests"]);
}

#[test]
fn latest_instance_is_reported_after_the_clock_was_set_back() {
    let mut fixture = Fixture::new(json!({"containers": [{"name": "a"}]}));
    fixture.ended("a", 255).run("a", 1, ContainerState::ContainerRunning, 0);
    fixture.containers[1].1.created_at = 0;
    assert_eq!(fixture.status().container_statuses.unwrap()[0].restart_count, 1);
}
