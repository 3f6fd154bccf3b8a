//! Requests from real manifests, and the setup objects of a generated run.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::eventually;
use hyper::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::Run;
use super::compare::summary;
use super::mutate::Change;
use super::patch;
use super::resources::{self, Resource};
use super::servers::Request;
use super::session::Session;

const CRD: &str = "CustomResourceDefinition";

/// Kinds that admission plugins read from a cache. If stored, they would affect later requests at different times on
/// the two servers.
const CACHED: [&str; 2] = ["LimitRange", "ResourceQuota"];

/// Timeout for a new CRD to be served, or for an authorizer or admission plugin to see a new object.
pub(crate) const PROPAGATION: Duration = Duration::from_secs(60);

/// An object and the file it came from.
pub(crate) struct Document {
    pub file: String,
    pub object: Value,
}

/// Reads the objects of all files below a folder: Namespaces first, then CRDs, then the rest in the order of the files.
pub(crate) fn read(folder: &Path) -> anyhow::Result<Vec<Document>> {
    let mut documents = Vec::new();
    collect(folder, &mut documents)?;
    ensure!(
        !documents.is_empty(),
        "found no Kubernetes objects below {}",
        folder.display()
    );
    documents.sort_by_key(|document| ["Namespace", CRD].map(|kind| document.object["kind"] != kind));
    Ok(documents)
}

fn collect(path: &Path, documents: &mut Vec<Document>) -> anyhow::Result<()> {
    let context = || format!("failed to read {}", path.display());
    if fs::metadata(path).with_context(context)?.is_dir() {
        let entries = fs::read_dir(path).with_context(context)?.map(|entry| Ok(entry?.path()));
        let mut entries = entries.collect::<anyhow::Result<Vec<_>>>()?;
        entries.sort();
        return entries.iter().try_for_each(|entry| collect(entry, documents));
    }
    if path
        .extension()
        .is_some_and(|extension| ["yaml", "yml", "json"].iter().any(|known| extension == *known))
    {
        let objects = parse(&fs::read_to_string(path).with_context(context)?).with_context(context)?;
        documents.extend(objects.into_iter().map(|object| Document {
            file: path.display().to_string(),
            object,
        }));
    }
    Ok(())
}

/// Splits a YAML stream at `---` lines as kubectl does, and unpacks Lists. Skips documents that are not named objects.
fn parse(text: &str) -> anyhow::Result<Vec<Value>> {
    let lines: Vec<&str> = text.trim_start_matches('\u{feff}').split_inclusive('\n').collect();
    let is_separator = |line: &&str| {
        line.strip_prefix("---")
            .map(str::trim)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('#'))
    };
    let mut objects = Vec::new();
    for (index, document) in lines.split(is_separator).enumerate() {
        let document = document.concat();
        let object: Value = match serde_json::from_str(&document) {
            Ok(json) => json,
            Err(_) => {
                engenho_yaml::decode(document.as_bytes())
                    .with_context(|| format!("document {}", index + 1))?
                    .value
            }
        };
        match object["items"].as_array() {
            Some(items) if object["kind"].as_str().is_some_and(|kind| kind.ends_with("List")) => {
                objects.extend(items.clone())
            }
            _ => objects.push(object),
        }
    }
    objects.retain(|object| {
        [&object["apiVersion"], &object["kind"], &object["metadata"]["name"]]
            .iter()
            .all(|part| part.is_string())
    });
    Ok(objects)
}

/// Creates and applies each object on both servers and compares. Returns the resources of the CRDs among them.
pub(crate) async fn apply(run: &Run, documents: &[Document]) -> anyhow::Result<Vec<Resource>> {
    let mut served = resources::discover(run.servers.upstream()).await?;
    let mut custom = Vec::new();
    let mut skipped: BTreeMap<String, usize> = BTreeMap::new();
    for Document { file, object } in documents {
        let Some(resource) = served.iter().find(|resource| resource.holds(object)) else {
            *skipped
                .entry(format!("{}/{}", text(&object["apiVersion"]), text(&object["kind"])))
                .or_default() += 1;
            continue;
        };
        if !run.selects(resource) && resource.kind != CRD {
            continue;
        }
        let replay = format!("{} # {file}", run.replay(&format!("--kind {}", resource.id())));
        let stored = Box::pin(apply_one(run, resource, object, replay))
            .await
            .with_context(|| file.clone())?;
        if let Some(definition) = stored.filter(|stored| stored["kind"] == CRD) {
            let defined = wait_until_served(run, &definition).await?;
            served.extend(defined.iter().cloned());
            custom.extend(defined);
        }
    }
    for (kind, count) in skipped {
        println!("skipped {count} objects: {kind} is not served");
    }
    custom.sort_by_key(Resource::id);
    custom.dedup_by_key(|resource| resource.id());
    Ok(custom)
}

/// Returns the object if both servers stored it.
async fn apply_one(run: &Run, resource: &Resource, object: &Value, replay: String) -> anyhow::Result<Option<Value>> {
    let namespace = object["metadata"]["namespace"]
        .as_str()
        .filter(|name| !name.is_empty())
        .unwrap_or("default");
    let (namespace, name) = (escape(namespace), escape(text(&object["metadata"]["name"])));
    if resource.namespaced {
        ensure_namespace(run, &namespace).await?;
    }
    let collection = resource.collection(&namespace);
    let path = format!("{collection}/{name}");
    let mut session = Session::new(run, resource, path.clone(), replay);
    let unchanged = Change::default();
    let create = Request::new(Method::POST, &collection, Some(object.clone()));
    session
        .write(
            &create
                .with("fieldManager=kubectl-create")
                .with("fieldValidation=Strict")
                .dry_run(),
            &unchanged,
        )
        .await?;

    let apply = |path: &str, object: Value| {
        patch::apply(path, object)
            .with("fieldManager=kubectl")
            .with("force=true")
    };
    let kind = &resource.kind;
    if kind != CRD && (run.corpus.global.contains(kind) || CACHED.contains(&kind.as_str())) {
        session
            .write(&apply(&path, object.clone()).dry_run(), &unchanged)
            .await?;
        return Ok(None);
    }
    let mut object = object.clone();
    // No conversion webhook runs here.
    if let (CRD, Some(Value::Object(spec))) = (kind.as_str(), object.get_mut("spec")) {
        spec.remove("conversion");
    }
    session.write(&apply(&path, object.clone()), &unchanged).await?;
    if kind != CRD && object["status"].is_object() && resource.subresource("status").is_some() {
        session
            .write(&apply(&format!("{path}/status"), object), &unchanged)
            .await?;
    }
    Ok(session.stored)
}

/// Waits until both servers serve a CRD. Returns its resources.
async fn wait_until_served(run: &Run, definition: &Value) -> anyhow::Result<Vec<Resource>> {
    let mut conditions = definition["status"]["conditions"].as_array().into_iter().flatten();
    if !conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True") {
        return Ok(Vec::new());
    }
    let spec = &definition["spec"];
    let mut found = Vec::new();
    for version in spec["versions"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|version| version["served"] == true)
    {
        let api_version = format!("{}/{}", text(&spec["group"]), text(&version["name"]));
        let resource = eventually(&format!("{api_version} is served"), PROPAGATION, async || {
            let listed = resources::of_version(run.servers.upstream(), &api_version).await?;
            let resource = listed
                .into_iter()
                .find(|resource| spec["names"]["plural"] == resource.name);
            resource.with_context(|| format!("{} is not in discovery", spec["names"]["plural"]))
        })
        .await?;
        found.push(resource);
    }
    Ok(found)
}

/// Creates a namespace with its default ServiceAccount, as a controller would, unless they exist.
pub(crate) async fn ensure_namespace(run: &Run, name: &str) -> anyhow::Result<()> {
    let accounts = format!("/api/v1/namespaces/{name}/serviceaccounts");
    // The label is upstream's default, and lifts engenho's limits on the generated users.
    let namespace = json!({"name": name, "labels": {"pod-security.kubernetes.io/enforce": "privileged"}});
    for (path, metadata) in [
        ("/api/v1/namespaces", namespace),
        (&accounts, json!({"name": "default"})),
    ] {
        // A failure here surfaces in the responses for the objects in the namespace.
        let request = Request::new(Method::POST, path, Some(json!({"metadata": metadata})));
        run.servers.send([&request, &request]).await?;
    }
    Ok(())
}

/// Creates objects on both servers, without comparing. Retries each until admission has seen the objects it depends on.
pub(crate) async fn install(run: &Run, objects: &[Value]) -> anyhow::Result<()> {
    let served = resources::discover(run.servers.upstream()).await?;
    for object in objects {
        let resource = served.iter().find(|resource| resource.holds(object));
        let resource = resource.with_context(|| format!("the kind of this fixture is not served: {object}"))?;
        let collection = resource.collection(text(&object["metadata"]["namespace"]));
        let request = Request::new(Method::POST, &collection, Some(run.webhooks.fill(object)?));
        for server in 0..2 {
            eventually(
                &format!("a fixture is created in {collection}"),
                PROPAGATION,
                async || {
                    let response = run.servers.send_to(server, &request).await?;
                    ensure!(response.is_success(), "{}", summary(&response));
                    Ok(())
                },
            )
            .await?;
        }
        if resource.kind == CRD {
            let mut established = object.clone();
            established["status"] = json!({"conditions": [{"type": "Established", "status": "True"}]});
            wait_until_served(run, &established).await?;
        }
    }
    Ok(())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Percent-encodes a path segment.
fn escape(segment: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b':');
    utf8_percent_encode(segment, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_split_and_lists_unpacked() {
        let text = "\u{feff}# header\n--- # first\r\napiVersion: v1\r\nkind: ConfigMap\r\nmetadata: {name: a}\r\n---\n---\n\
                    kind: List\nitems:\n- {apiVersion: v1, kind: Secret, metadata: {name: b}, immutable: yes}\n---\nreplicas: 1\n";
        let expected = [
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}),
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "b"}, "immutable": true}),
        ];
        assert_eq!(parse(text).expect("valid YAML"), expected);
        assert!(parse("a: [").is_err());
    }
}
