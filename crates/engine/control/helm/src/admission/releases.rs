//! Protection of the releases that Helm manages as cluster-admin. Helm runs the hooks in their records, and deletes the
//! objects that those list.

use engenho_apiserver::extension::Write;
use engenho_apiserver::{Status, object};
use serde_json::Value;

use super::{CONTROLLERS, GARBAGE_COLLECTOR, is_admin, is_namespace_terminating};
use crate::api::{self, Chart};
use crate::{approval, release};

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
pub fn check_rival(write: &Write<'_>, new: Chart<'_>) -> Result<(), Status> {
    let charts = admin_charts(write, new.target_namespace(), object::name(new.0))?;
    match charts.iter().find(|chart| Chart(chart).claims_release()) {
        Some(chart) if new.is_managed() => Err(refusal(write, new.0, chart)),
        _ => Ok(()),
    }
}

/// Refuses a tenant's change to a record of such a release. `new` is null for a deletion.
pub async fn check_record(write: &Write<'_>, new: &Value) -> Result<(), Status> {
    let record = write.old.filter(|_| new.is_null()).unwrap_or(new);
    // Helm finds records both by label and by name.
    let labelled = object::label(record, "name").filter(|_| object::label(record, "owner") == Some("helm"));
    let named = release::parse_name(object::name(record)).map(|(name, _)| name);
    for name in labelled.into_iter().chain(named.filter(|_| named != labelled)) {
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
                && ["/data", "/immutable", "/metadata/labels", "/metadata/ownerReferences"]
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
