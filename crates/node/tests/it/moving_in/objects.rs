//! All objects of a cluster, read without the importer's code, and their comparison with a report.

use std::collections::BTreeMap;

use anyhow::ensure;
use engenho_apimachinery::json::{fields, items, text};
use engenho_harness::ApiClient;
use serde_json::Value;

/// Objects by resource and by `NAMESPACE/NAME`.
pub(crate) type Objects = BTreeMap<(String, String), Value>;

/// Reads everything but Events, Leases and metrics, which change by themselves.
pub(crate) async fn read(api: &ApiClient) -> anyhow::Result<Objects> {
    let get = async |path: &str| api.get(path).await?.want(200)?.json();
    let mut groups = vec![("/api/v1".to_owned(), String::new())];
    for group in items(&get("/apis").await?["groups"])
        .iter()
        .filter(|group| group["name"] != "metrics.k8s.io")
    {
        let (name, preferred) = (text(&group["name"]), text(&group["preferredVersion"]["version"]));
        // Its other version needs the conversion webhook.
        let version = if name == "shop.example.org" { "v1" } else { preferred };
        groups.push((format!("/apis/{name}/{version}"), format!(".{name}")));
    }
    let mut objects = Objects::new();
    for (path, suffix) in groups {
        for resource in items(&get(&path).await?["resources"]) {
            let plural = text(&resource["name"]);
            if ["events", "leases", "componentstatuses"].contains(&plural)
                || !items(&resource["verbs"]).contains(&"list".into())
            {
                continue;
            }
            for object in items(&get(&format!("{path}/{plural}")).await?["items"]) {
                let name = format!(
                    "{}/{}",
                    text(&object["metadata"]["namespace"]),
                    text(&object["metadata"]["name"])
                );
                objects.insert(
                    (format!("{plural}{suffix}"), name.trim_start_matches('/').to_owned()),
                    object.clone(),
                );
            }
        }
    }
    Ok(objects)
}

fn is_listed(report: &Value, section: &str, (resource, name): &(String, String)) -> bool {
    fields(&report["resources"][resource][section])
        .any(|(_, reason)| items(&reason["examples"]).iter().any(|listed| listed == name))
}

fn is_skipped(report: &Value, key: &(String, String)) -> bool {
    is_listed(report, "skips", key) || items(&report["notRead"]).iter().any(|resource| *resource == key.0)
}

/// Fails unless exactly those objects are in the target, with their uids, that the report does not skip.
pub(crate) fn require_present(source: &Objects, target: &Objects, report: &Value) -> anyhow::Result<()> {
    let wrong = source.iter().filter(|(key, old)| {
        let new = target.get(key).map_or(&Value::Null, |new| &new["metadata"]);
        is_skipped(report, key) == (new["uid"] == old["metadata"]["uid"] && new["deletionTimestamp"].is_null())
    });
    let wrong = Vec::from_iter(wrong.map(|(key, _)| key));
    ensure!(wrong.is_empty(), "missing, or present although skipped: {wrong:#?}");
    Ok(())
}

/// Fails if an object differs that the report lists neither as changed nor as skipped. Fields at the paths `ignored`
/// may differ.
pub(crate) fn require_only_listed_changes(
    source: &Objects,
    target: &Objects,
    report: &Value,
    ignored: &[&str],
) -> anyhow::Result<()> {
    let (mut unlisted, mut equal) = (Vec::new(), 0);
    for (key, old) in source.iter().filter(|(key, _)| !is_skipped(report, key)) {
        match target.get(key).map(|new| differences("", old, new, ignored)) {
            Some(found) if found.is_empty() => equal += 1,
            Some(found) if is_listed(report, "changes", key) => eprintln!("listed change of {key:?}: {found:?}"),
            found => unlisted.push((key, found)),
        }
    }
    eprintln!("{equal} objects are equal; the report has {}", report["totals"]);
    ensure!(unlisted.is_empty() && equal > 0, "unlisted differences: {unlisted:#?}");
    Ok(())
}

fn differences(path: &str, old: &Value, new: &Value, ignored: &[&str]) -> Vec<String> {
    match (old, new) {
        // Servers differ in whether the items of a list have a type.
        _ if old == new || ignored.contains(&path) || [".apiVersion", ".kind"].contains(&path) => Vec::new(),
        (Value::Object(one), Value::Object(other)) => {
            let keys = one.keys().chain(other.keys().filter(|key| !one.contains_key(*key)));
            keys.flat_map(|key| differences(&format!("{path}.{key}"), &old[key], &new[key], ignored))
                .collect()
        }
        _ => vec![format!("{path}: {:.300} -> {:.300}", old.to_string(), new.to_string())],
    }
}
