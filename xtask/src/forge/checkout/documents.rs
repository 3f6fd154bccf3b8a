//! The discovery and OpenAPI documents of a server that serves the stable and the gated kinds.
//!
//! A checkout's documents come from a server with every API on and without enums.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Context;
use engenho_catalog::gated;
use engenho_features::KubernetesVersion;
use serde_json::{Map, Value, json};

use super::MODULES;
use super::enums::Enums;
use crate::forge::schemas::KINDS;
use crate::forge::source::{Source, list, text};

/// The documents without resources that have definitions. All groups' own documents have the same ones.
const OTHER_DOCUMENTS: [&str; 4] = ["api", "apis", "apis__apps", "version"];
/// The directories with a Go package for each API group, below `k8s.io`.
const GROUP_PACKAGES: [&str; 3] = ["api", "apiextensions-apiserver/pkg/apis", "kube-aggregator/pkg/apis"];
/// The kinds that every group version has.
const COMMON_KINDS: [&str; 2] = ["DeleteOptions", "WatchEvent"];

/// Fills `folder` with `discovery/` and `openapi/`, as [`live`](crate::forge::live) does.
pub(super) fn write(root: &Path, kubernetes: KubernetesVersion, folder: &Path) -> anyhow::Result<()> {
    let source = Source::new(root, kubernetes);
    let enums = Enums::parse(&source.text("pkg/generated/openapi/zz_generated.openapi.go")?)?;
    let save = |name: &str, document: &Value| -> anyhow::Result<()> {
        let path = folder.join(format!("{name}.json"));
        fs::create_dir_all(path.parent().unwrap_or(folder))?;
        fs::write(&path, document.to_string()).with_context(|| format!("failed to write {}", path.display()))
    };
    let openapi = |name: &str| -> anyhow::Result<Value> {
        let mut document = source.json(&format!("api/openapi-spec/v3/{name}_openapi.json"))?;
        enums.apply(schemas(&mut document)?)?;
        Ok(document)
    };

    save(
        "discovery/resources_api_v1",
        &source.json("api/discovery/api__v1.json")?,
    )?;
    save("openapi/v3/api_v1", &openapi("api__v1")?)?;
    let mut groups = Vec::new();
    for group in list(&source.json("api/discovery/apis.json")?, "groups")? {
        let name = text(group, "name")?;
        let mut versions = Vec::new();
        for entry in list(group, "versions")? {
            let version = text(entry, "version")?;
            let gated = gated_plurals(kubernetes, name, version);
            if gated.is_empty() && (version.contains("alpha") || version.contains("beta")) {
                continue;
            }
            let mut resources = source.json(&format!("api/discovery/apis__{name}__{version}.json"))?;
            let mut document = openapi(&format!("apis__{name}__{version}"))?;
            if !gated.is_empty() {
                keep_only(&gated, &mut resources, schemas(&mut document)?)?;
            }
            save(&format!("discovery/resources_apis_{name}_{version}"), &resources)?;
            save(&format!("openapi/v3/apis_{name}_{version}"), &document)?;
            versions.push(entry);
        }
        if let Some(preferred) = versions.first() {
            groups.push(json!({"name": name, "versions": versions, "preferredVersion": preferred}));
        }
    }
    save("discovery/apis", &json!({"groups": groups}))?;
    for name in OTHER_DOCUMENTS {
        save(&format!("openapi/v3/{name}"), &openapi(name)?)?;
    }
    save("openapi/v2", &common_kinds(root)?)
}

fn schemas(document: &mut Value) -> anyhow::Result<&mut Map<String, Value>> {
    let schemas = document["components"]["schemas"].as_object_mut();
    schemas.context("an OpenAPI document has no schemas")
}

/// Returns the gated kinds that a Kubernetes version serves in this beta version.
fn gated_plurals(kubernetes: KubernetesVersion, group: &str, version: &str) -> Vec<&'static str> {
    let kinds = gated::KINDS
        .iter()
        .filter(|kind| kind.group == group && kind.beta == version && kind.served_version(kubernetes) == version);
    kinds.map(|kind| kind.plural).collect()
}

/// Removes the other resources of a group version, and the definitions that only they need.
fn keep_only(plurals: &[&str], resources: &mut Value, schemas: &mut Map<String, Value>) -> anyhow::Result<()> {
    let resources = resources["resources"].as_array_mut().context("no resources")?;
    let is_kept = |name: &str| plurals.contains(&name.split('/').next().unwrap_or_default());
    resources.retain(|resource| resource["name"].as_str().is_some_and(is_kept));
    let mut pending = Vec::new();
    for resource in &*resources {
        let suffix = format!(".{}List", text(resource, "kind")?);
        pending.extend(schemas.keys().filter(|name| name.ends_with(&suffix)).cloned());
    }
    let mut reached = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let schema = schemas.get(&name).with_context(|| format!("{name} is missing"))?;
        if reached.insert(name) {
            references(schema, &mut pending);
        }
    }
    schemas.retain(|name, _| reached.contains(name));
    Ok(())
}

fn references(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::String(text) => found.extend(text.strip_prefix("#/components/schemas/").map(str::to_owned)),
        Value::Array(items) => items.iter().for_each(|item| references(item, found)),
        Value::Object(members) => members.values().for_each(|member| references(member, found)),
        _ => {}
    }
}

/// Returns the part of `/openapi/v2` that lists the [`COMMON_KINDS`] for every group version, served or not.
fn common_kinds(root: &Path) -> anyhow::Result<Value> {
    let mut registered = BTreeSet::new();
    for packages in GROUP_PACKAGES {
        for group in fs::read_dir(root.join(MODULES).join("k8s.io").join(packages))? {
            for version in fs::read_dir(group?.path()).into_iter().flatten() {
                let version = version?;
                let code = fs::read_to_string(version.path().join("register.go")).unwrap_or_default();
                let name = code
                    .split_once("GroupName = \"")
                    .and_then(|(_, rest)| rest.split_once('"'));
                // The server does not register the types of discovery.
                if let Some((name, _)) = name.filter(|(name, _)| *name != "apidiscovery.k8s.io") {
                    registered.insert((name.to_owned(), version.file_name().to_string_lossy().into_owned()));
                }
            }
        }
    }
    let mut definitions = Map::new();
    for kind in COMMON_KINDS {
        let entry = |(group, version): &(String, String)| json!({"group": group, "kind": kind, "version": version});
        let kinds: Vec<Value> = registered.iter().map(entry).collect();
        definitions.insert(
            format!("io.k8s.apimachinery.pkg.apis.meta.v1.{kind}"),
            json!({KINDS: kinds}),
        );
    }
    Ok(json!({"definitions": definitions}))
}
