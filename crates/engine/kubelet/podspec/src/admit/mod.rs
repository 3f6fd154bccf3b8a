//! Kubelet pod admission. The scheduler may have used stale data, and a pod can be bound without a scheduler, so the
//! node checks again.

mod declared_features;
mod fit;
mod preemption;
mod sysctls;

use engenho_apimachinery::required_nodes;
use engenho_apimachinery::selector::Labels;
use k8s_openapi::api::core::v1::{Node, Pod, Taint, Toleration};

pub use declared_features::check_update_features;
pub use fit::InsufficientResource;
pub(crate) use fit::describe_capacity;
pub use preemption::pods_to_preempt;

use crate::pods;
use crate::profiles::{needs_apparmor, wanted_apparmor};
use crate::qos::{QosClass, qos_class};
use crate::settings::NodeSettings;

/// Operating system label of nodes and pods.
const OS: &str = "kubernetes.io/os";

/// Rejection of a pod at admission. The pod becomes `Failed` with this reason and message, and never runs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct AdmissionError {
    /// Such as `OutOfcpu`, `NodeAffinity` or `SysctlForbidden`.
    pub reason: String,
    /// Human-readable message.
    pub message: String,
    /// Insufficient resources, if they are the only obstacle. A [critical](crate::is_critical) pod preempts others to
    /// free them: see [`pods_to_preempt`].
    pub shortages: Vec<InsufficientResource>,
}

impl AdmissionError {
    fn new(reason: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            message: message.into(),
            shortages: Vec::new(),
        }
    }

    /// Creates the error for a failed predicate.
    fn unmet(name: &str, what: &str) -> Self {
        Self::new(name, format!("Predicate {name} failed: {what}"))
    }
}

/// Runs the admission checks. `others` are the admitted, non-terminal pods with their allocated resources; `pod` itself
/// is ignored if it is among them.
///
/// # Errors
/// The pod is rejected.
pub fn admit(pod: &Pod, others: &[&Pod], node: &Node, settings: &NodeSettings) -> Result<(), AdmissionError> {
    let others: Vec<&Pod> = others
        .iter()
        .copied()
        .filter(|other| pods::uid(other) != pods::uid(pod))
        .collect();
    under_pressure(pod, node)?;
    sysctls::check(pod, settings)?;
    operating_system(pod)?;
    groups(pod, node)?;
    declared_features::check(pod, settings.features)?;
    let shortages = fit::shortages(pod, &others, node);
    let unmet = unmet(pod, &others, node);
    // For critical pods other failures take precedence, because preemption can free resources.
    let (lacking, unmet) = (
        shortages.first().map(InsufficientResource::refusal),
        unmet.into_iter().next(),
    );
    let refusal = match pods::is_critical(pod) {
        true => unmet.or(lacking.map(|refusal| AdmissionError { shortages, ..refusal })),
        false => lacking.or(unmet),
    };
    match refusal {
        Some(refusal) => Err(refusal),
        None => apparmor(pod, settings),
    }
}

/// Under node pressure only critical pods are admitted. Under memory pressure alone, so are pods that are not
/// BestEffort or that tolerate it.
fn under_pressure(pod: &Pod, node: &Node) -> Result<(), AdmissionError> {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    let pressures = ["MemoryPressure", "DiskPressure", "PIDPressure"];
    let holds = |name: &&str| {
        let mut conditions = conditions.into_iter().flatten();
        conditions.any(|condition| condition.type_ == *name && condition.status == "True")
    };
    let under: Vec<&str> = pressures.into_iter().filter(holds).collect();
    if under.is_empty() || pods::is_critical(pod) {
        return Ok(());
    }
    let memory = Taint {
        key: "node.kubernetes.io/memory-pressure".to_owned(),
        effect: "NoSchedule".to_owned(),
        ..Taint::default()
    };
    if under == ["MemoryPressure"] && (qos_class(pod) != QosClass::BestEffort || is_tolerated(pod, &memory)) {
        return Ok(());
    }
    let message = format!("The node had condition: {}. ", crate::text::listed(&under));
    Err(AdmissionError::new("Evicted", message))
}

fn is_tolerated(pod: &Pod, taint: &Taint) -> bool {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let tolerates = |one: &Toleration| {
        let (key, effect) = (text(&one.key), text(&one.effect));
        (effect.is_empty() || effect == taint.effect)
            && (key.is_empty() || key == taint.key)
            && match one.operator.as_deref() {
                None | Some("" | "Equal") => text(&one.value) == text(&taint.value),
                Some(operator) => operator == "Exists",
            }
    };
    pods::spec(pod).tolerations.iter().flatten().any(tolerates)
}

fn operating_system(pod: &Pod) -> Result<(), AdmissionError> {
    let label = pod.metadata.labels.as_ref().and_then(|labels| labels.get(OS));
    if label.is_some_and(|label| label != "linux") {
        return Err(AdmissionError::new(
            "PodOSSelectorNodeLabelDoesNotMatch",
            "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label",
        ));
    }
    if pods::spec(pod).os.as_ref().is_some_and(|os| os.name != "linux") {
        let message = "Failed to admit pod as the OS field doesn't match node OS";
        return Err(AdmissionError::new("PodOSNotSupported", message));
    }
    Ok(())
}

/// Rejects `supplementalGroupsPolicy: Strict` if the runtime lacks support and would add the image's groups.
fn groups(pod: &Pod, node: &Node) -> Result<(), AdmissionError> {
    let shared = pods::spec(pod).security_context.as_ref();
    let policy = shared.and_then(|shared| shared.supplemental_groups_policy.as_deref());
    let features = node.status.as_ref().and_then(|status| status.features.as_ref());
    let is_known = features.is_some_and(|features| features.supplemental_groups_policy == Some(true));
    if policy == Some("Strict") && !is_known {
        return Err(AdmissionError::new(
            "SupplementalGroupsPolicyNotSupported",
            "SupplementalGroupsPolicy=Strict is not supported in this node",
        ));
    }
    Ok(())
}

/// Returns the failed predicates other than resources: node affinity, node name, host ports and taints.
fn unmet(pod: &Pod, others: &[&Pod], node: &Node) -> Vec<AdmissionError> {
    let spec = pods::spec(pod);
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let none = Labels::new();
    let labels = node.metadata.labels.as_ref().unwrap_or(&none);
    let mut unmet = Vec::new();
    if !required_nodes!(spec).matches(name, labels) {
        let what = "node(s) didn't match Pod's node affinity/selector";
        unmet.push(AdmissionError::unmet("NodeAffinity", what));
    }
    if spec
        .node_name
        .as_deref()
        .is_some_and(|wanted| !wanted.is_empty() && wanted != name)
    {
        unmet.push(AdmissionError::unmet(
            "NodeName",
            "node(s) didn't match the requested node name",
        ));
    }
    if fit::ports_are_taken(pod, others) {
        let what = "node(s) didn't have free ports for the requested pod ports";
        unmet.push(AdmissionError::unmet("NodePorts", what));
    }
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    let mut ending = taints.into_iter().flatten().filter(|taint| taint.effect == "NoExecute");
    if !pods::is_static(pod) && ending.any(|taint| !is_tolerated(pod, taint)) {
        let what = "node(s) had taints that the pod didn't tolerate";
        unmet.push(AdmissionError::unmet("TaintToleration", what));
    }
    unmet
}

/// Checks that AppArmor can be enforced. A pod that is past `Pending` has already passed this check.
fn apparmor(pod: &Pod, settings: &NodeSettings) -> Result<(), AdmissionError> {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    if phase.is_some_and(|phase| phase != "Pending") || !needs_apparmor(pod) {
        return Ok(());
    }
    let refused = |why: &str| {
        Err(AdmissionError::new(
            "AppArmor",
            format!("Cannot enforce AppArmor: {why}"),
        ))
    };
    if !settings.apparmor {
        return refused("AppArmor is not enabled on the host");
    }
    let spec = pods::spec(pod);
    let mut all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let is_nameless = all.any(|container| {
        wanted_apparmor(pod, container).is_some_and(|profile| {
            let name = profile.localhost_profile.as_deref().unwrap_or_default();
            profile.type_ == "Localhost" && name.trim().is_empty()
        })
    });
    match is_nameless {
        true => refused("invalid empty AppArmor profile name"),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests;
