//! Rules for Helm, for manifest folders, and for the user's settings of replaced components.

use engenho_apimachinery::json::{at, text};
use serde_json::{Value, json};

use super::{Plan, addresses};
use crate::decision::{Edit, Reason, reason};
use crate::distribution::{Distribution, K0S_STACK, K0S_STACKS, K3S_CHART_URL, OWNER_KIND, k3s_addon};
use crate::object::*;
use crate::software::Software;

const NO_REINSTALL: Reason = reason(
    "failure-policy",
    "it loses k3s's default of uninstalling after a failed upgrade",
);

/// Returns whether an object is a CRD of the Helm controller inside the source, or part of one of its runs.
pub(crate) fn is_of_helm_controller(plan: &Plan, edit: &Edit<'_>) -> bool {
    let object = &*edit.object;
    !plan.runs(Software::HelmController)
        && (edit.resource.group_kind() == CRD && object["spec"]["group"] == HELM
            || annotation(object, OWNER_KIND) == "helm.cattle.io/v1, Kind=HelmChart"
            || edit.resource.kind == "Job" && !label(object, "helmcharts.helm.cattle.io/chart").is_empty()
            || !label(object, "helm.engenho.io/chart").is_empty())
}

pub(crate) fn helm_chart(plan: &Plan, edit: &mut Edit<'_>) {
    let is_packaged = plan.survey.components.is_packaged(edit.resource, edit.object);
    if is_packaged && edit.resource.kind == "HelmChart" && name(edit.object) == "traefik" {
        edit.note(
            "packaged-traefik",
            "k3s's Traefik is copied with its settings and serves your sites; its HelmCharts are approved, and keep their version",
            "to upgrade it, give its HelmCharts a `repo`, `chart` and `version`; to replace it, run `engenho import gateway`",
        );
    } else if !is_packaged && text(at(edit.object, "spec.chart")).starts_with(K3S_CHART_URL) {
        edit.warn(
            "chart-url",
            "a chart comes from k3s's static folder, so only its values can change here, and only if it has no subcharts",
            "put the chart into a repository, or into `spec.chartContent`",
        );
    }
    if plan.runs(Software::HelmController) {
        return;
    }
    if plan.distribution() != Distribution::Engenho && at(edit.object, "spec.failurePolicy") == "reinstall" {
        edit.remove("spec", "failurePolicy", NO_REINSTALL);
    }
    if edit.resource.kind == "HelmChart" && !is_packaged {
        edit.note(
            "helm-chart",
            "Helm runs for an imported HelmChart once an administrator changes or approves it",
            "review them, and run `kubectl annotate helmcharts -A --all helm.engenho.io/approve=1`",
        );
    }
}

/// Returns the patches that approve k3s's packaged charts, so that a later change of a HelmChartConfig takes effect.
/// The value changes with their settings, because only a new one approves.
pub(crate) fn approvals(plan: &Plan) -> impl Iterator<Item = (String, Value)> {
    let value = format!("import-{:x}", plan.survey.packaged_settings);
    plan.survey.components.kept_charts().map(move |name| {
        (
            format!("/apis/{HELM}/v1/namespaces/{SYSTEM}/helmcharts/{name}"),
            json!({"metadata": {"annotations": {"helm.engenho.io/approve": value}}}),
        )
    })
}

/// Reports the user's file in a manifests folder that an object comes from.
pub(crate) fn report_manifest(plan: &Plan, edit: &mut Edit<'_>) {
    let stack = label(edit.object, K0S_STACK);
    let folder = match plan.distribution() {
        _ if edit.resource.kind == "HelmChart" && plan.survey.components.is_packaged(edit.resource, edit.object) => {
            return;
        }
        Distribution::K3s if k3s_addon(edit.object).is_some() => "/var/lib/rancher/k3s/server/manifests",
        Distribution::K0s if !stack.is_empty() && !is_in(K0S_STACKS, stack) => "/var/lib/k0s/manifests",
        _ => return,
    };
    if controller(edit.object).is_none_or(|owner| owner["kind"] == "Addon") {
        edit.note(
            "manifests-folder",
            &format!("the objects from {folder} are copied, but the files are not"),
            "to go on managing them as files, put your own files into DATA_DIR/addons after `engenho import finish`",
        );
    }
}

/// Reports the settings that the user made in an object of a replaced component.
pub(crate) fn report_lost_settings(plan: &Plan, edit: &mut Edit<'_>) {
    match (edit.resource.group_kind(), name(edit.object)) {
        ((HELM, "HelmChartConfig"), _) => edit.warn(
            "ingress-settings",
            "your settings of the packaged Traefik, such as ports and certificate resolvers, are not copied",
            "use the ConfigMap kube-system/engenho-gateway, and the annotation engenho.io/acme for certificates",
        ),
        (("", "Service"), _) => addresses::report_lost(plan, edit),
        (("helm.k0sproject.io", _), _) => edit.note(
            "k0s-chart",
            "the releases of k0s's Charts are copied, but nothing upgrades them",
            "use `helm upgrade`, or create a HelmChart for each",
        ),
        (("talos.dev", _), _) => edit.warn(
            "talos-api",
            "the Talos API does not exist here",
            "remove the workloads that use these ServiceAccounts",
        ),
        _ => {}
    }
}
