//! Findings on Helm's records of releases, which the next `helm upgrade` reads.

use std::collections::BTreeSet;

use engenho_apimachinery::json::text;
use engenho_catalog::Catalog;
use engenho_features::KubernetesVersion;
use serde::Deserialize;
use serde_json::Value;

use super::Plan;
use crate::decision::Edit;
use crate::object::label;
use crate::{resources, version_range};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Release {
    chart: Chart,
    manifest: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Chart {
    metadata: Value,
}

/// Checks a Secret or ConfigMap that may be such a record.
pub(crate) fn check(plan: &Plan, edit: &mut Edit<'_>) {
    match (label(edit.object, "owner"), label(edit.object, "status")) {
        ("helm", status) if status.starts_with("pending-") => edit.warn(
            "release-pending",
            "a Helm operation has not finished, which blocks the next upgrade of its release",
            "repeat the import when it has, or run `helm rollback` here",
        ),
        ("helm", "deployed") => check_version(plan, edit),
        _ => {}
    }
}

fn check_version(plan: &Plan, edit: &mut Edit<'_>) {
    let version = plan.catalog.kubernetes_version();
    let decoded = plan.survey.inputs.decode_release.and_then(|decode| decode(edit.object));
    let Some(release) = decoded.and_then(|json| serde_json::from_str::<Release>(&json).ok()) else {
        return;
    };
    let metadata = &release.chart.metadata;
    let chart = format!("{} {}", text(&metadata["name"]), text(&metadata["version"]));
    let range = text(&metadata["kubeVersion"]);
    let accepts = |version: KubernetesVersion| version_range::contains(range, version.release()) != Some(false);
    if !accepts(version) {
        let theirs = resources::minor(&plan.survey.source.version).unwrap_or_default();
        let mut served = KubernetesVersion::SERVED.iter().rev();
        let other = served.find(|other| other.minor() >= theirs && accepts(**other));
        let other = other.map(|other| format!(", or create the engenho cluster with `--kubernetes-version {other}`"));
        edit.warn(
            "chart-version",
            &format!("the chart {chart} requires Kubernetes {range}, so Helm refuses it at {version}"),
            &format!("upgrade to a chart that accepts {version}{}", other.unwrap_or_default()),
        );
    }
    let removed = Vec::from_iter(removed_kinds(plan.catalog, &release.manifest)).join(", ");
    if !removed.is_empty() {
        edit.warn(
            "release-api",
            &format!(
                "Helm cannot upgrade a release of the chart {chart}, because {version} does not serve its {removed}"
            ),
            "upgrade the release in the source first, or rewrite its record here with the plugin helm-mapkubeapis",
        );
    }
}

/// Returns the kinds in a release's manifest that belong to a built-in API group, but are not served in their version.
fn removed_kinds(catalog: &Catalog, manifest: &str) -> BTreeSet<String> {
    let removed = |document: &str| {
        let field = |key: &str| {
            let value = document.lines().find_map(|line| line.strip_prefix(key))?;
            Some(value.split_whitespace().next()?.trim_matches(['"', '\'']))
        };
        let api_version = field("apiVersion:")?;
        let kind = field("kind:")?;
        let (group, version) = api_version.split_once('/')?;
        let is_built_in = group == "extensions" || catalog.group(group).is_some();
        (is_built_in && !kind.ends_with("List") && catalog.kind(group, version, kind).is_none())
            .then(|| format!("{api_version} {kind}"))
    };
    manifest.split("\n---").filter_map(removed).collect()
}
