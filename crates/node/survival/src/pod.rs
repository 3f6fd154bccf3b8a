//! The part of a pod that the model keeps. The pods of one workload share most of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, PodStatus, Toleration, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::symptom::Symptom;

const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// The default toleration of an unreachable node. Volume failover leaves a pod alone that asks for more.
const DEFAULT_TOLERATION_S: i64 = 300;

/// The controller of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    /// A ReplicaSet or a ReplicationController.
    Replicas,
    StatefulSet,
    Job,
    /// A DaemonSet, or the kubelet of a static pod.
    Machine,
    /// A ReplicaSet that has given the pod up, and is replacing it.
    Former,
    Custom,
    None,
}

/// A pod's reaction to an unreachable node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    Default,
    Long,
    Endless,
}

/// The fields that are equal in the pods of one workload.
#[derive(Debug)]
pub(crate) struct Template {
    /// An unbound pod with only the fields that the scheduler reads.
    pub pod: Pod,
    pub images: BTreeSet<String>,
    /// Its claims as `NAMESPACE/NAME`, each with its flag `readOnly`.
    pub claims: Vec<(String, bool)>,
    pub patience: Patience,
    /// True if its filters depend on other pods by more than the nodes' totals.
    pub depends_on_pods: bool,
    /// The reason why a replacement's start cannot be predicted.
    pub doubt: Option<&'static str>,
}

/// One pod.
#[derive(Debug)]
pub(crate) struct PodFacts {
    /// The subject of its workload, such as `deployment/shop/web`.
    pub workload: String,
    pub owner: Owner,
    /// The subject of its direct controller.
    pub controller: String,
    /// Empty until it is scheduled.
    pub node: String,
    pub is_ready: bool,
    pub is_terminating: bool,
    pub has_ended: bool,
    pub symptom: Option<Box<Symptom>>,
    pub template: Arc<Template>,
}

impl PodFacts {
    pub(crate) fn new(pod: &Pod, share: impl FnOnce(Template) -> Arc<Template>) -> Self {
        let metadata = &pod.metadata;
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        let mut references = metadata.owner_references.iter().flatten();
        let reference = references.clone().find(|owner| owner.controller == Some(true));
        let owner = match reference.map(|owner| (owner.api_version.as_str(), owner.kind.as_str())) {
            Some(("apps/v1", "ReplicaSet") | ("v1", "ReplicationController")) => Owner::Replicas,
            Some(("apps/v1", "StatefulSet")) => Owner::StatefulSet,
            Some(("batch/v1", "Job")) => Owner::Job,
            Some(("apps/v1", "DaemonSet") | ("v1", "Node")) => Owner::Machine,
            Some(_) => Owner::Custom,
            None if references.any(|owner| owner.kind == "ReplicaSet") => Owner::Former,
            None => Owner::None,
        };
        let reference = reference.filter(|owner| owner.kind != "Node");
        let controller = match reference {
            Some(owner) => format!("{}/{namespace}/{}", owner.kind.to_lowercase(), owner.name),
            None => format!("pod/{namespace}/{}", metadata.name.as_deref().unwrap_or_default()),
        };
        let deployment = reference.and_then(|owner| deployment_of(owner, metadata));
        let status = pod.status.as_ref();
        let mut conditions = status.iter().flat_map(|status| status.conditions.iter().flatten());
        let phase = status.and_then(|status| status.phase.as_deref());
        Self {
            workload: deployment.map_or_else(|| controller.clone(), |name| format!("deployment/{namespace}/{name}")),
            owner,
            controller,
            node: pod
                .spec
                .as_ref()
                .and_then(|it| it.node_name.clone())
                .unwrap_or_default(),
            is_ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
            is_terminating: metadata.deletion_timestamp.is_some(),
            has_ended: matches!(phase, Some("Succeeded" | "Failed")),
            symptom: Symptom::of(pod, owner).map(Box::new),
            template: share(Template::new(pod, owner)),
        }
    }

    pub(crate) fn namespace(&self) -> &str {
        self.template.pod.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub(crate) fn is_active(&self) -> bool {
        !self.has_ended && !self.is_terminating
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.is_active() && self.is_ready
    }
}

/// A Deployment names each ReplicaSet after itself and the hash of its template.
fn deployment_of<'a>(owner: &'a OwnerReference, pod: &ObjectMeta) -> Option<&'a str> {
    let hash = pod.labels.as_ref()?.get("pod-template-hash")?;
    let name = owner.name.strip_suffix(hash.as_str())?.strip_suffix('-');
    name.filter(|_| owner.kind == "ReplicaSet")
}

impl Template {
    fn new(pod: &Pod, owner: Owner) -> Self {
        let mut spec = pod.spec.clone().unwrap_or_default();
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let doubt = doubt(&spec);
        let volumes = spec.volumes.take().unwrap_or_default();
        let mut images = BTreeSet::from_iter(containers(&spec).filter_map(|it| it.image.clone()));
        images.extend(volumes.iter().filter_map(|it| it.image.as_ref()?.reference.clone()));
        let sources = volumes.iter().filter_map(|it| it.persistent_volume_claim.as_ref());
        let claims = sources.map(|it| (format!("{namespace}/{}", it.claim_name), it.read_only == Some(true)));
        let claims = Vec::from_iter(claims);
        spec.volumes = Some(Vec::from_iter(
            volumes.into_iter().filter(|it| it.persistent_volume_claim.is_some()),
        ));
        let init_containers = spec.init_containers.iter_mut().flatten();
        for container in spec.containers.iter_mut().chain(init_containers) {
            *container = Container {
                resources: container.resources.take(),
                ports: container.ports.take(),
                restart_policy: container.restart_policy.take(),
                restart_policy_rules: container.restart_policy_rules.take(),
                ..Container::default()
            };
        }
        spec.node_name = None;
        spec.resource_claims = None;
        spec.hostname = None;
        spec.ephemeral_containers = None;
        // Each pod of a DaemonSet has its own affinity, and none is ever placed again.
        spec.affinity = spec.affinity.filter(|_| owner != Owner::Machine);
        Self {
            images,
            patience: patience(spec.tolerations.as_deref().unwrap_or_default()),
            depends_on_pods: !claims.is_empty() || has_rules_about_pods(&spec),
            claims,
            doubt,
            pod: Pod {
                metadata: ObjectMeta {
                    namespace: pod.metadata.namespace.clone(),
                    labels: pod.metadata.labels.clone(),
                    ..ObjectMeta::default()
                },
                spec: Some(spec),
                status: None,
            },
        }
    }

    /// Returns a text that is equal for equal templates.
    pub(crate) fn identity(&self) -> String {
        serde_json::to_string(&(&self.pod, &self.images, self.doubt)).unwrap_or_default()
    }

    pub(crate) fn priority(&self) -> i32 {
        self.pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
    }

    /// Returns a pod of this template that runs on `node`.
    pub(crate) fn running(&self, name: &str, node: &str) -> Pod {
        let mut pod = self.pod.clone();
        pod.metadata.name = Some(name.to_owned());
        pod.metadata.uid = Some(name.to_owned());
        pod.spec.get_or_insert_default().node_name = Some(node.to_owned());
        pod.status = Some(PodStatus {
            phase: Some("Running".to_owned()),
            ..PodStatus::default()
        });
        pod
    }
}

fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.containers.iter().chain(spec.init_containers.iter().flatten())
}

fn doubt(spec: &PodSpec) -> Option<&'static str> {
    let is_written = |volume: &Volume| {
        let mut mounts = containers(spec).flat_map(|container| container.volume_mounts.iter().flatten());
        mounts.any(|mount| mount.name == volume.name && mount.read_only != Some(true))
    };
    let mut volumes = spec.volumes.iter().flatten();
    if spec.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty()) {
        Some("it needs the devices of a ResourceClaim")
    } else if volumes.clone().any(|it| it.host_path.is_some() && is_written(it)) {
        Some("it may keep data in a hostPath volume")
    } else if volumes.any(|it| it.ephemeral.is_some() || it.iscsi.is_some() || it.fc.is_some() || it.rbd.is_some()) {
        Some("it needs a volume to be provisioned or attached")
    } else if containers(spec).any(|it| it.image_pull_policy.as_deref() == Some("Never")) {
        Some("it has imagePullPolicy: Never")
    } else {
        None
    }
}

/// The longest toleration counts.
fn patience(tolerations: &[Toleration]) -> Patience {
    let applies = |it: &&Toleration| {
        matches!(it.key.as_deref(), None | Some("" | UNREACHABLE))
            && matches!(it.effect.as_deref(), None | Some("" | "NoExecute"))
    };
    let mut seconds = tolerations.iter().filter(applies).map(|it| it.toleration_seconds);
    if seconds.clone().any(|seconds| seconds.is_none()) {
        Patience::Endless
    } else if seconds.any(|seconds| seconds > Some(DEFAULT_TOLERATION_S)) {
        Patience::Long
    } else {
        Patience::Default
    }
}

fn has_rules_about_pods(spec: &PodSpec) -> bool {
    let affinity = spec.affinity.as_ref();
    let together = affinity.and_then(|it| it.pod_affinity.as_ref());
    let apart = affinity.and_then(|it| it.pod_anti_affinity.as_ref());
    let mut constraints = spec.topology_spread_constraints.iter().flatten();
    together.is_some_and(|it| it.required_during_scheduling_ignored_during_execution.is_some())
        || apart.is_some_and(|it| it.required_during_scheduling_ignored_during_execution.is_some())
        || constraints.any(|constraint| constraint.when_unsatisfiable == "DoNotSchedule")
}
