//! The pod template of a Servico or Binario, and the objects around it.

use engenho_apimachinery::guest::{FUEL, WALL_CLOCK};
use engenho_apimachinery::json::{int, items, text};
use engenho_catalog::Catalog;
use engenho_controller_runtime::Readiness;
use engenho_features::KubernetesVersion;
use engenho_patch::strategic;
use serde_json::{Value, json};

use super::spec::{Caixa, Kind, millis};
use super::summary::RESTARTED_AT;
use super::{
    MAIN, NAME_LABEL, Namespace, OwnedKind, Plan, REVISION, drop_nulls, hash, is_ready, not_ready, ready, selector,
    supervisor, true_condition,
};

/// The user `nonroot` of distroless images.
const USER: u32 = 65_532;

/// Identifies the program. It depends only on the user's fields, so that a new release of engenho runs no Job again.
pub(crate) fn revision(caixa: &Caixa) -> String {
    let compute = || {
        let mut spec = caixa.object["spec"].as_object().cloned().unwrap_or_default();
        spec.retain(|field, _| !["nome", "descricao", "deps", "replicas", "disruptionBudget"].contains(&&**field));
        hash(&spec.into())
    };
    caixa.revision.get_or_init(compute).clone()
}

fn container(caixa: &Caixa) -> Value {
    let workload = &caixa.spec.workload;
    let (limits, mut env) = (&workload.limits, workload.env.clone());
    let mut container = json!({
        "name": MAIN, "image": workload.image, "command": workload.command, "args": workload.args,
        "resources": {"limits": {"memory": limits.memory(), "cpu": limits.cpu}},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    if caixa.kind == Kind::Servico {
        container["ports"] = json!([{"name": MAIN, "containerPort": workload.port}]);
        if !env.iter().any(|variable| variable["name"] == "PORT") {
            env.insert(0, json!({"name": "PORT", "value": workload.port.to_string()}));
        }
        let action = if workload.health_path.is_some() {
            "httpGet"
        } else {
            "tcpSocket"
        };
        for (probe, period_s, failures) in [
            ("startupProbe", 1, 300),
            ("readinessProbe", 5, 2),
            ("livenessProbe", 10, 6),
        ] {
            container[probe] = json!({
                action: {"port": MAIN, "path": workload.health_path},
                "periodSeconds": period_s, "failureThreshold": failures, "timeoutSeconds": 3,
            });
        }
        if workload.autoscale.is_some() && limits.cpu.is_null() {
            container["resources"]["requests"] = json!({"cpu": "100m"});
        }
    }
    container["env"] = env.into();
    container
}

/// Returns the pod template. It fails if the user's patch does not apply.
pub(crate) fn template(caixa: &Caixa) -> Result<Value, String> {
    let (workload, name) = (&caixa.spec.workload, caixa.name());
    let (limits, patch) = (&workload.limits, workload.template.clone().unwrap_or(json!({})));
    let mut template = json!({
        "metadata": {"labels": {NAME_LABEL: name, "app.kubernetes.io/name": name}, "annotations": {"caixa.engenho.io/versao": caixa.spec.versao}},
        "spec": {
            "containers": [container(caixa)],
            "runtimeClassName": workload.runtime_class_name,
            "restartPolicy": if caixa.kind == Kind::Servico { "Always" } else { "Never" },
            "automountServiceAccountToken": patch["spec"]["serviceAccountName"].is_null().then_some(false),
            "enableServiceLinks": false,
            "securityContext": {
                "runAsNonRoot": true, "runAsUser": USER, "runAsGroup": USER, "fsGroup": USER, "seccompProfile": {"type": "RuntimeDefault"},
            },
        },
    });
    if workload.is_metered() {
        let annotations = &mut template["metadata"]["annotations"];
        (annotations[FUEL], annotations[WALL_CLOCK]) = (
            json!(limits.fuel.map(|fuel| fuel.to_string())),
            json!(limits.wall_clock),
        );
    } else {
        template["spec"]["activeDeadlineSeconds"] = json!(
            limits
                .wall_clock
                .as_deref()
                .and_then(millis)
                .map(|ms| ms.div_ceil(1000))
        );
    }
    drop_nulls(&mut template);
    // The result must not depend on the cluster's version, or raising it would roll out every workload.
    let newest = KubernetesVersion::KNOWN[KubernetesVersion::KNOWN.len() - 1];
    let schema = Catalog::for_version(newest)
        .schema("", "v1", "Pod")
        .expect("Pod is built in");
    let template = strategic::apply(template, patch, &schema).map_err(|error| error.to_string())?;
    match template["metadata"]["labels"][NAME_LABEL] == name && template["spec"].is_object() {
        true => Ok(template),
        false => Err(format!("it must keep `spec` and the label {NAME_LABEL}")),
    }
}

pub(crate) fn plan(caixa: &Caixa, namespace: &Namespace) -> Plan {
    let (name, parent) = (caixa.name(), namespace.parent(caixa));
    let mut plan = match (namespace.hold(caixa), template(caixa)) {
        (Some(hold), _) => Plan::unchanged(hold),
        (_, Err(error)) => Plan::unchanged(not_ready("InvalidTemplate", error)),
        (None, Ok(template)) => {
            let mut plan = match parent {
                Some((parent, _)) => Plan::new(supervisor::child_readiness(parent, caixa, namespace)),
                None if caixa.kind == Kind::Servico => deployment(caixa, namespace, template),
                None => job(caixa, namespace, template),
            };
            if caixa.kind == Kind::Servico {
                add_service(
                    &mut plan,
                    caixa,
                    parent.map(|(_, child)| supervisor::instances(caixa, child)),
                );
            }
            plan
        }
    };
    if caixa.kind == Kind::Servico {
        plan.status["readyReplicas"] = namespace.pods(name).filter(|pod| is_ready(pod)).count().into();
    }
    plan
}

/// Returns the readiness of a workload whose pods are not all ready, with the first pod's reason.
pub(crate) fn progressing(name: &str, namespace: &Namespace) -> Readiness {
    let problem = namespace.pods(name).find_map(|pod| {
        let waiting = items(&pod["status"]["containerStatuses"])
            .iter()
            .map(|container| &container["state"]["waiting"]);
        let unscheduled = items(&pod["status"]["conditions"])
            .iter()
            .filter(|one| one["type"] == "PodScheduled");
        let message = waiting.chain(unscheduled).find_map(|state| state["message"].as_str())?;
        Some(format!("pod {}: {message}", text(&pod["metadata"]["name"])))
    });
    not_ready(
        "Progressing",
        problem.unwrap_or_else(|| format!("waiting for the pods of {name}")),
    )
}

fn deployment(caixa: &Caixa, namespace: &Namespace, mut template: Value) -> Plan {
    let (workload, name) = (&caixa.spec.workload, caixa.name());
    let live = namespace.owned(caixa, OwnedKind::Deployment, name);
    let replicas = match &workload.autoscale {
        Some(autoscale) => int(&live["spec"]["replicas"]).max(int(&autoscale["minReplicas"])),
        None => workload.replicas.unwrap_or(1).into(),
    };
    // A requested restart is not drift.
    for key in RESTARTED_AT {
        if let Some(annotations) = template["metadata"]["annotations"].as_object_mut() {
            annotations.insert(
                key.to_owned(),
                live["spec"]["template"]["metadata"]["annotations"][key].clone(),
            );
        }
    }
    let status = &live["status"];
    let is_rolled_out = status["observedGeneration"] == live["metadata"]["generation"]
        && ["replicas", "updatedReplicas", "availableReplicas"]
            .iter()
            .all(|count| int(&status[count]) == replicas);
    let mut plan = Plan::new(match true_condition(live, "ReplicaFailure") {
        Some(failure) => not_ready("FailedCreate", text(&failure["message"])),
        None if is_rolled_out => ready("Available"),
        None => progressing(name, namespace),
    });
    plan.add(
        caixa,
        OwnedKind::Deployment,
        name,
        json!({"spec": {"replicas": replicas, "selector": selector(name), "template": template}}),
    );
    if let Some(autoscale) = &workload.autoscale {
        let target = json!({"type": "Utilization", "averageUtilization": autoscale["cpuPercent"]});
        let spec = json!({
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name},
            "minReplicas": autoscale["minReplicas"], "maxReplicas": autoscale["maxReplicas"],
            "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}],
        });
        plan.add(caixa, OwnedKind::HorizontalPodAutoscaler, name, json!({"spec": spec}));
    }
    plan
}

/// Adds the Service and the disruption budget. `instances` is set for the child of a supervisor.
fn add_service(plan: &mut Plan, caixa: &Caixa, instances: Option<u32>) {
    let (workload, name) = (&caixa.spec.workload, caixa.name());
    let port = json!({"name": MAIN, "port": workload.port, "targetPort": MAIN, "appProtocol": workload.app_protocol});
    plan.add(
        caixa,
        OwnedKind::Service,
        name,
        json!({"spec": {"selector": {NAME_LABEL: name}, "ports": [port]}}),
    );
    if let Some(mut budget) = workload.disruption_budget.clone() {
        // `maxUnavailable` needs an owner with a scale subresource.
        if let (Some(instances), Some(spare)) = (instances, budget["maxUnavailable"].as_u64()) {
            budget = json!({"minAvailable": u64::from(instances).saturating_sub(spare)});
        }
        budget["selector"] = selector(name);
        plan.add(caixa, OwnedKind::PodDisruptionBudget, name, json!({"spec": budget}));
    }
}

fn job(caixa: &Caixa, namespace: &Namespace, template: Value) -> Plan {
    let (workload, name) = (&caixa.spec.workload, caixa.name());
    let spec = json!({"template": template, "backoffLimit": workload.backoff_limit});
    if let Some(schedule) = &workload.schedule {
        let mut plan = Plan::new(ready("Scheduled"));
        let spec = json!({"schedule": schedule, "timeZone": workload.time_zone, "concurrencyPolicy": "Forbid", "jobTemplate": {"spec": spec}});
        plan.add(caixa, OwnedKind::CronJob, name, json!({"spec": spec}));
        return plan;
    }
    let live = namespace.owned(caixa, OwnedKind::Job, name);
    let mut plan = Plan::new(
        match (true_condition(live, "Complete"), true_condition(live, "Failed")) {
            (Some(_), _) => ready("Completed"),
            (_, Some(failure)) => not_ready("Failed", text(&failure["message"])),
            _ => progressing(name, namespace),
        },
    );
    plan.add(
        caixa,
        OwnedKind::Job,
        name,
        json!({"metadata": {"annotations": {REVISION: revision(caixa)}}, "spec": spec}),
    );
    plan
}
