//! The finish's warning about admission webhooks, whose failed calls are waived until their pods are ready.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{items, text};
use engenho_import_plan::{Finding, Severity};
use serde_json::Value;

use crate::finding;
use crate::reader::Reader;

const GROUP: &str = "admissionregistration.k8s.io";
const REMEDY: &str = "if a webhook enforces a policy or injects a sidecar, check those workloads once \
    `engenho status` no longer names it, and restart them";

/// Returns the warning, if the cluster has such webhooks or cannot be read.
pub(crate) async fn check(cluster: &Reader) -> Option<Finding> {
    match read(cluster).await {
        Ok(names) => finding(
            Severity::Warning,
            "webhooks-waived",
            "until these admission webhooks are ready, their own pods and the workloads that they may need start \
             without their checks and changes",
            REMEDY,
            names,
        ),
        Err(error) => Some(Finding::new(
            Severity::Warning,
            "webhooks-unchecked",
            format!("failed to list the admission webhooks, without which some workloads may start ({error:#})"),
            REMEDY,
        )),
    }
}

async fn read(cluster: &Reader) -> anyhow::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for resource in cluster.discover_groups(&|group: &str| group == GROUP).await?.resources {
        if resource.group == GROUP && resource.kind.ends_with("WebhookConfiguration") {
            let mut list = cluster.list(&resource, None);
            while let Some(configuration) = list.next().await? {
                names.extend(waived(&configuration));
            }
        }
    }
    Ok(names)
}

/// Returns the webhooks that fail closed and run in the cluster.
fn waived(configuration: &Value) -> impl Iterator<Item = String> {
    items(&configuration["webhooks"])
        .iter()
        .filter(|webhook| webhook["failurePolicy"] != "Ignore" && webhook["clientConfig"]["service"].is_object())
        .map(|webhook| text(&webhook["name"]).to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_webhooks_in_the_cluster_that_fail_closed_are_named() {
        let inside = json!({"service": {"namespace": "a", "name": "b"}});
        let configuration = json!({"webhooks": [
            {"name": "policy", "failurePolicy": "Fail", "clientConfig": inside},
            {"name": "optional", "failurePolicy": "Ignore", "clientConfig": inside},
            {"name": "outside", "failurePolicy": "Fail", "clientConfig": {"url": "https://a.test"}},
        ]});
        assert_eq!(Vec::from_iter(waived(&configuration)), ["policy"]);
    }
}
