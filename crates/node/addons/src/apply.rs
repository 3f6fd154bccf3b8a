//! Add-on reconciler of the leader: applies changed add-ons with server-side apply, and prunes objects that are no
//! longer in any file.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ApiResource, DeleteParams, DynamicObject, Patch, PatchParams, Preconditions};
use kube::discovery::{Scope, pinned_kind};
use kube::{Api, Client, ResourceExt};

use super::manifest::{self, Object};
use super::secret::{self, Addon, Entry};

const FIELD_MANAGER: &str = "engenho-addons";
/// An object with this annotation set to `false` is never pruned.
const PRUNE: &str = "engenho.io/prune";

/// The result of applying one add-on.
#[derive(Default)]
struct Outcome {
    applied: Vec<Entry>,
    /// Kinds and names of the objects that failed to apply.
    refused: Vec<(String, String)>,
    error: Option<String>,
}

/// Reconciles all add-ons. The error of an individual add-on is recorded in its Secret.
pub async fn reconcile(client: &Client, secrets: &Api<Secret>) -> Result<()> {
    let addons = secret::list(secrets).await?;
    let (mut outcomes, mut wanted) = (BTreeMap::new(), BTreeSet::new());
    for (name, addon) in &addons {
        if addon.is_applied() {
            wanted.extend(addon.inventory()?.into_iter().map(|entry| entry.uid));
        } else {
            let outcome = apply_all(client, addon).await;
            wanted.extend(outcome.applied.iter().map(|entry| entry.uid.clone()));
            outcomes.insert(name, (addon, outcome));
        }
    }
    // An object may have moved to a file that failed to apply it.
    let refused: BTreeSet<_> = outcomes
        .values()
        .flat_map(|(_, outcome)| outcome.refused.clone())
        .collect();
    for (
        name,
        (
            addon,
            Outcome {
                mut applied, mut error, ..
            },
        ),
    ) in outcomes
    {
        let may_prune = error.is_none();
        for old in addon.inventory()?.into_iter().rev() {
            if wanted.contains(&old.uid) {
                continue;
            }
            let pruned = match may_prune && !refused.contains(&(old.resource.kind.clone(), old.name.clone())) {
                true => prune(client, &old).await,
                false => Err(anyhow::anyhow!(
                    "the object is also in another file, which failed to apply"
                )),
            };
            if let Err(cause) = pruned {
                error.get_or_insert(format!("failed to prune {} {}: {cause}", old.resource.kind, old.name));
                applied.push(old);
            }
        }
        if error.is_none() {
            tracing::info!(
                file = name,
                objects = applied.len(),
                removed = addon.is_removed(),
                "add-on reconciled"
            );
        }
        addon.record(secrets, &applied, error).await?;
    }
    Ok(())
}

async fn apply_all(client: &Client, addon: &Addon) -> Outcome {
    let mut outcome = Outcome::default();
    if addon.is_removed() {
        return outcome;
    }
    match addon.content().and_then(|content| manifest::parse(&content)) {
        Err(error) => outcome.error = Some(format!("{error:#}")),
        Ok(objects) => {
            for object in objects {
                match apply(client, &object).await {
                    Ok(entry) => outcome.applied.push(entry),
                    Err(error) => {
                        outcome.error.get_or_insert(format!(
                            "{} {}: {:.500}",
                            object.kind.kind,
                            object.name,
                            describe(&error, &object)
                        ));
                        outcome.refused.push((object.kind.kind, object.name));
                    }
                }
            }
        }
    }
    outcome
}

/// Returns the API server's message. For a Secret, returns only the status code, because the message may quote a value.
fn describe(error: &anyhow::Error, object: &Object) -> String {
    match error.downcast_ref() {
        Some(kube::Error::Api(status)) if object.kind.kind == "Secret" => {
            format!(
                "refused with status {}; `kubectl apply --server-side` shows why",
                status.code
            )
        }
        Some(kube::Error::Api(status)) => status.message.clone(),
        _ => error.to_string(),
    }
}

fn api(client: &Client, resource: &ApiResource, namespace: Option<&str>) -> Api<DynamicObject> {
    match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, resource),
        None => Api::all_with(client.clone(), resource),
    }
}

async fn apply(client: &Client, object: &Object) -> Result<Entry> {
    let found = pinned_kind(client, &object.kind).await.ok();
    let (resource, capabilities) =
        found.with_context(|| format!("{} does not serve this kind", object.kind.api_version()))?;
    let namespace = (capabilities.scope == Scope::Namespaced).then(|| object.namespace.clone());
    let options = PatchParams::apply(FIELD_MANAGER).force();
    let applied = api(client, &resource, namespace.as_deref())
        .patch(&object.name, &options, &Patch::Apply(&object.value))
        .await?;
    let (name, uid) = (object.name.clone(), applied.uid().unwrap_or_default());
    Ok(Entry {
        resource,
        namespace,
        name,
        uid,
    })
}

async fn prune(client: &Client, entry: &Entry) -> Result<()> {
    let api = api(client, &entry.resource, entry.namespace.as_deref());
    let Some(object) = api.get_opt(&entry.name).await? else {
        return Ok(());
    };
    if object.annotations().get(PRUNE).is_some_and(|value| value == "false") {
        return Ok(());
    }
    let same = Preconditions {
        uid: Some(entry.uid.clone()),
        resource_version: None,
    };
    match api
        .delete(&entry.name, &DeleteParams::background().preconditions(same))
        .await
    {
        // The object is protected (like kube-system), already deleted, or replaced by one with another UID.
        Err(kube::Error::Api(status)) if [403, 404, 409].contains(&status.code) => Ok(()),
        deleted => Ok(deleted.map(drop)?),
    }
}
