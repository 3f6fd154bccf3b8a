//! Protection of the releases that Helm manages as cluster-admin. Helm runs the hooks in their records, and deletes the
//! objects that those list.

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Write;
use engenho_apiserver::{Status, object};
use serde_json::Value;

use super::{CONTROLLERS, GARBAGE_COLLECTOR, is_admin, is_namespace_terminating};
use crate::api::{self, Chart};
use crate::{approval, release};

/// Annotation of a record that a user without cluster-admin's rights has written. Its value is the user.
const WRITTEN_BY: &str = "helm.engenho.io/written-by";

/// Returns the releases that an object is a record of. Helm finds records both by label and by name.
fn releases_of(record: &Value) -> impl Iterator<Item = &str> {
    let labelled = object::label(record, "name").filter(|_| object::label(record, "owner") == Some("helm"));
    let named = release::parse_name(object::name(record)).map(|(name, _)| name);
    labelled.into_iter().chain(named.filter(|_| named != labelled))
}

/// Marks a record that a tenant writes. Only an administrator can remove the mark.
pub(crate) async fn mark_record(write: &Write<'_>, new: &mut Value) -> Result<(), Status> {
    if releases_of(new).next().is_none() {
        return Ok(());
    }
    let writer = if !is_allowed(write, new).await? {
        Some(&*write.user().user)
    } else if is_admin(write).await {
        None
    } else {
        write.old.and_then(|old| object::annotation(old, WRITTEN_BY))
    };
    if let Some(writer) = writer
        && let Some(metadata) = new["metadata"].as_object_mut()
    {
        let annotations = metadata.entry("annotations").or_insert(Value::Null);
        if annotations.is_null() || annotations.is_object() {
            annotations[WRITTEN_BY] = writer.into();
        }
    }
    Ok(())
}

/// Refuses a chart that would give cluster-admin's rights to a record that a tenant wrote before it was protected.
pub(crate) fn check_takeover(write: &Write<'_>, new: Chart<'_>) -> Result<(), Status> {
    let (server, namespace) = (write.server(), new.target_namespace());
    // A user who can write Secrets in kube-system has those rights already.
    let is_exempt = new.service_account().is_some() || namespace == api::SYSTEM && new.driver() == "secret";
    if is_exempt || !new.is_managed() || object::is_terminating(new.0) {
        return Ok(());
    }
    if let Some(old) = write.old.map(Chart)
        && old.target_namespace() == namespace
        && approval::is_in_force(&server, old)?
    {
        return Ok(());
    }
    let folder = storage_key::object("", &format!("{}s", new.driver()), Some(namespace), "");
    let (stored, mut has_records) = (server.storage().list(&folder)?.kvs, false);
    for kv in &stored {
        let record = server.get(&String::from_utf8_lossy(&kv.key))?.unwrap_or_default();
        if !releases_of(&record).any(|name| name == object::name(new.0)) {
            continue;
        }
        has_records = true;
        if let Some(writer) = object::annotation(&record, WRITTEN_BY) {
            let message = format!(
                "Helm would act as cluster-admin on the release's {} {namespace}/{}, which {writer:?} wrote without those \
                 rights; delete it, or review it and remove its annotation {WRITTEN_BY}",
                new.driver(),
                object::name(&record)
            );
            return Err(write.forbidden(new.0, &message));
        }
    }
    if has_records {
        write.warn(format!(
            "Helm will act as cluster-admin on the existing release in the namespace {namespace}; its records were not \
             checked if they were imported or written before engenho 0.4.0"
        ));
    }
    Ok(())
}

/// Returns the charts that are to run Helm as cluster-admin on a release.
fn admin_charts(write: &Write<'_>, namespace: &str, name: &str) -> Result<Vec<Value>, Status> {
    let mut charts = api::charts_named(&write.server(), name)?;
    charts.retain(|stored| {
        let chart = Chart(stored);
        chart.is_managed() && chart.service_account().is_none() && chart.target_namespace() == namespace
    });
    Ok(charts)
}

fn refusal(write: &Write<'_>, refused: &Value, chart: &Value) -> Status {
    let message = format!(
        "the release belongs to the HelmChart {}, so only a cluster administrator can change it",
        api::key_of(chart)
    );
    write.forbidden(refused, &message)
}

/// Refuses a tenant's chart for such a release, because it would prevent the uninstall.
pub(crate) fn check_rival(write: &Write<'_>, new: Chart<'_>) -> Result<(), Status> {
    let charts = admin_charts(write, new.target_namespace(), object::name(new.0))?;
    match charts.iter().find(|chart| Chart(chart).claims_release()) {
        Some(chart) if new.is_managed() => Err(refusal(write, new.0, chart)),
        _ => Ok(()),
    }
}

/// Refuses a tenant's change to a record of such a release. `new` is null for a deletion.
pub(crate) async fn check_record(write: &Write<'_>, new: &Value) -> Result<(), Status> {
    let record = write.old.filter(|_| new.is_null()).unwrap_or(new);
    for name in Vec::from_iter(releases_of(record)) {
        for chart in admin_charts(write, object::namespace(record), name)?.iter().map(Chart) {
            if (chart.claims_release() || approval::is_in_force(&write.server(), chart)?)
                && !is_allowed(write, new).await?
            {
                return Err(refusal(write, record, chart.0));
            }
        }
    }
    Ok(())
}

async fn is_allowed(write: &Write<'_>, new: &Value) -> Result<bool, Status> {
    let old = write.old.unwrap_or(&Value::Null);
    let is_harmless = match new {
        Value::Null => is_namespace_terminating(write, old)?,
        _ => {
            !old.is_null()
                && [
                    "/data",
                    "/stringData",
                    "/immutable",
                    "/metadata/labels",
                    "/metadata/ownerReferences",
                ]
                .iter()
                .all(|field| old.pointer(field) == new.pointer(field))
                && object::finalizers(new).all(|name| object::finalizers(old).any(|had| had == name))
        }
    };
    Ok(is_harmless
        || match &*write.user().user {
            GARBAGE_COLLECTOR => true,
            CONTROLLERS => {
                release::mark_failed(old).is_some_and(|patch| patch["data"]["release"] == new["data"]["release"])
            }
            _ => is_admin(write).await,
        })
}
