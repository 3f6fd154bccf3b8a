//! Generator of `kinds.txt`, from API discovery and, for details that discovery lacks, the OpenAPI paths.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use engenho_catalog::resource::Verb;
use engenho_catalog::{VerbSet, gated};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::source::{Source, list, text, texts};

/// Generates the table.
pub(crate) fn table(source: &Source) -> anyhow::Result<String> {
    let mut versions = vec![(String::new(), "v1".to_owned())];
    for group in list(&source.json("discovery/apis.json")?, "groups")? {
        let name = text(group, "name")?;
        let names = list(group, "versions")?;
        let preferred = text(group.get("preferredVersion").context("no preferredVersion")?, "version")?;
        ensure!(
            text(&names[0], "version")? == preferred,
            "{name}: the preferred version isn't the first"
        );
        for version in names {
            versions.push((name.to_owned(), text(version, "version")?.to_owned()));
        }
    }
    let mut lists = Vec::new();
    let mut documents = Vec::new();
    for (group, version) in &versions {
        let path = match group.as_str() {
            "" => format!("discovery/resources_api_{version}.json"),
            group => format!("discovery/resources_apis_{group}_{version}.json"),
        };
        lists.push((group.as_str(), version.as_str(), source.json(&path)?));
        let path = match group.as_str() {
            "" => format!("openapi/v3/api_{version}.json"),
            group => format!("openapi/v3/apis_{group}_{version}.json"),
        };
        documents.push(source.json(&path)?);
    }
    let storage = storage_versions(&lists)?;
    let mut out = String::new();
    for ((group, version, resources), document) in lists.iter().zip(&documents) {
        let separator = if group.is_empty() { "" } else { "/" };
        let _ = writeln!(out, "\nversion {group}{separator}{version}");
        let root = if group.is_empty() { "/api/" } else { "/apis/" };
        let base = format!("{root}{group}{separator}{version}");
        let mut parent = "";
        for resource in list(resources, "resources")? {
            match text(resource, "name")?.split_once('/') {
                None => {
                    parent = text(resource, "name")?;
                    let item = path_item(document, &base, resource, parent, "");
                    write_resource(resource, (group, version), &storage, item, &mut out)?;
                }
                Some((of, name)) => {
                    ensure!(of == parent, "subresource {of}/{name} doesn't follow {of}");
                    let item = path_item(document, &base, resource, parent, name);
                    let item = item.with_context(|| format!("no path of {of}/{name}"))?;
                    write_subresource(resource, name, item, &mut out)?;
                }
            }
        }
    }
    Ok(out)
}

/// Storage group and version of each kind, by storage version hash.
type Storage<'v> = BTreeMap<String, (&'v str, &'v str)>;

/// Maps each storage version hash to its group and version.
fn storage_versions<'v>(lists: &'v [(&'v str, &'v str, Value)]) -> anyhow::Result<Storage<'v>> {
    let mut found = Storage::new();
    for (group, version, resources) in lists {
        for resource in list(resources, "resources")? {
            if resource.get("storageVersionHash").is_some() {
                let kind = text(resource, "kind")?;
                found.insert(storage_version_hash(group, version, kind), (*group, *version));
            }
        }
    }
    Ok(found)
}

fn write_resource(
    resource: &Value,
    own: (&str, &str),
    storage: &Storage<'_>,
    item: Option<&Value>,
    out: &mut String,
) -> anyhow::Result<()> {
    let scope = match resource.get("namespaced").and_then(Value::as_bool) {
        Some(true) => "ns",
        Some(false) => "cluster",
        None => bail!("no scope in {resource}"),
    };
    let (name, singular, kind) = (
        text(resource, "name")?,
        text(resource, "singularName")?,
        text(resource, "kind")?,
    );
    let _ = write!(out, "{name} {singular} {kind} {scope} verbs={}", verbs(resource)?);
    for (attribute, member) in [("short", "shortNames"), ("cat", "categories")] {
        let values = texts(resource, member);
        if !values.is_empty() {
            let _ = write!(out, " {attribute}={}", values.join(","));
        }
    }
    // A DELETE returns either a Status or the object itself.
    let deleted = item.and_then(|item| item.pointer("/delete/responses/200/content/application~1json/schema/$ref"));
    if deleted
        .and_then(Value::as_str)
        .is_some_and(|answer| !answer.ends_with(".meta.v1.Status"))
    {
        out.push_str(" deleted=object");
    }
    if let Some(hash) = resource.get("storageVersionHash").and_then(Value::as_str) {
        let _ = write!(out, " hash={hash}");
        // The hash of an unserved version (an older beta) has no entry. Such kinds are stored in their served version.
        let stored = match gated::find(own.0, name) {
            Some(_) => Some((own.0, gated::STABLE)),
            None => storage.get(hash).copied(),
        };
        if let Some((group, version)) = stored.filter(|stored| *stored != own) {
            let separator = if group.is_empty() { "" } else { "/" };
            let _ = write!(out, " stored={group}{separator}{version}");
        }
    }
    out.push('\n');
    Ok(())
}

/// Parameters that all resources have, depending only on their scope and verbs.
const COMMON_PARAMETERS: [&str; 6] = [
    "dryRun",
    "fieldManager",
    "fieldValidation",
    "name",
    "namespace",
    "pretty",
];

fn write_subresource(resource: &Value, name: &str, item: &Value, out: &mut String) -> anyhow::Result<()> {
    let kind = text(resource, "kind")?;
    let kind = match (
        resource.get("group").and_then(Value::as_str),
        resource.get("version").and_then(Value::as_str),
    ) {
        (Some(group), Some(version)) => format!("{group}/{version}/{kind}"),
        (None, Some(version)) => format!("{version}/{kind}"),
        _ => kind.to_owned(),
    };
    let _ = write!(out, "  {name} {kind} verbs={}", verbs(resource)?);
    if item.pointer("/get/x-kubernetes-action").and_then(Value::as_str) == Some("connect") {
        out.push_str(" connect");
    }
    if item.pointer("/get/responses/200/content/text~1plain").is_some() {
        out.push_str(" text");
    }
    let mut parameters = Vec::new();
    for parameter in list(item, "parameters")? {
        let name = text(parameter, "name")?;
        if !COMMON_PARAMETERS.contains(&name) {
            let ty = parameter
                .pointer("/schema/type")
                .and_then(Value::as_str)
                .context("parameter without type")?;
            parameters.push(format!("{name}:{ty}"));
        }
    }
    if !parameters.is_empty() {
        let _ = write!(out, " params={}", parameters.join(","));
    }
    out.push('\n');
    Ok(())
}

/// Returns the OpenAPI path item of a single object or subresource.
fn path_item<'v>(document: &'v Value, base: &str, resource: &Value, plural: &str, sub: &str) -> Option<&'v Value> {
    let namespaced = resource.get("namespaced").and_then(Value::as_bool).unwrap_or_default();
    let scope = if namespaced { "/namespaces/{namespace}" } else { "" };
    let separator = if sub.is_empty() { "" } else { "/" };
    document
        .get("paths")?
        .get(format!("{base}{scope}/{plural}/{{name}}{separator}{sub}"))
}

fn verbs(resource: &Value) -> anyhow::Result<String> {
    let names = texts(resource, "verbs");
    let known: Option<VerbSet> = names.iter().map(|name| Verb::parse(name)).collect::<Option<VerbSet>>();
    let known = known.with_context(|| format!("unknown verb in {names:?}"))?;
    ensure!(
        known.iter().map(Verb::as_str).eq(names.iter().copied()),
        "verbs aren't sorted: {names:?}"
    );
    Ok(if known == VerbSet::ALL {
        "all".to_owned()
    } else {
        names.join(",")
    })
}

/// Returns the `storageVersionHash` of discovery: the first eight bytes of SHA-256 over group, version and kind.
fn storage_version_hash(group: &str, version: &str, kind: &str) -> String {
    let digest = Sha256::digest(format!("{group}/{version}/{kind}"));
    BASE64_STANDARD.encode(&digest[..8])
}

#[cfg(test)]
mod tests {
    #[test]
    fn storage_version_hash_matches_upstream() {
        assert_eq!(super::storage_version_hash("apps", "v1", "Deployment"), "8aSe+NMegvE=");
    }
}
