//! The start of admission webhooks whose pods are in a namespace that a restore has created again.
//!
//! Every call is made. One that fails is waived for the restoring user's CRDs and her objects in that namespace, which
//! were admitted before, and for the writes that start the webhook's own pods. Other pods wait for the webhook.

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_apiserver::extension::{Admitter, FailedCall, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_import_target::{Need, need, selects};
use serde_json::Value;

use crate::journal::{Journal, OF_NAMESPACE, RESTORED_FROM};
use crate::kinds::{CRDS, NAMESPACES, qualified};

/// Time after the creation of the namespace at which all waivers end.
const WAIVER_MS_MAX: u64 = 3_600_000;

pub(super) struct Waiver;

/// Returns whether a restore has recently created a namespace under its own name.
fn is_restored(namespace: &Value, now_ms: u64) -> bool {
    let metadata = &namespace["metadata"];
    let age_ms = match text(&metadata["creationTimestamp"]).parse::<jiff::Timestamp>() {
        Ok(created) => now_ms.abs_diff(created.as_millisecond().unsigned_abs()),
        Err(_) => 0,
    };
    metadata["name"].is_string() && metadata["annotations"][RESTORED_FROM] == metadata["name"] && age_ms < WAIVER_MS_MAX
}

fn is_waived(write: &Write<'_>, call: &FailedCall<'_>) -> Option<bool> {
    let (server, info) = (write.server(), call.info);
    let (home, service) = call.service.filter(|_| !call.fails_open)?;
    let get = |key: String| server.get(&key).ok().flatten();
    let is_namespace = info.group.is_empty() && info.resource == NAMESPACES;
    let is_new_crd = info.verb == "create" && qualified(&info.resource, &info.group) == CRDS;
    let namespace = match is_namespace {
        true if call.object["metadata"]["name"] != home => return None,
        true => write.old.unwrap_or(call.object).clone(),
        false if info.namespace != home && !is_new_crd => return None,
        false => get(storage_key::cluster_scoped(storage_key::NAMESPACES, home))?,
    };
    let now_ms = server.now_unix_ms();
    if !is_restored(&namespace, now_ms) {
        return None;
    }
    if Journal::of(&namespace, OF_NAMESPACE, now_ms).is_some_and(|journal| journal.user == write.user().user) {
        return Some(true);
    }
    let workload = match need(write.user(), info, false) {
        Need::Infrastructure => return Some(true),
        Need::Workload if info.subresource == "binding" => {
            &get(storage_key::namespaced(storage_key::PODS, home, &info.name))?
        }
        Need::Workload => call.object,
        Need::OwnState | Need::None => return None,
    };
    Some(selects(
        &get(storage_key::namespaced(storage_key::SERVICES, home, service))?,
        workload,
    ))
}

#[async_trait::async_trait]
impl Admitter for Waiver {
    fn handles(&self, _: &str, _: &str, _: &str) -> bool {
        false
    }

    async fn validate(&self, _: &Write<'_>, _: &Value) -> Result<TxnExtras, Status> {
        Ok(TxnExtras::default())
    }

    fn inverts_failure_policy(&self, write: &Write<'_>, call: &FailedCall<'_>) -> bool {
        is_waived(write, call).unwrap_or(false)
    }
}
