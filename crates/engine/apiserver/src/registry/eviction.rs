//! Pod eviction. The PodDisruptionBudget is charged in the transaction that sets the pod's condition, so concurrent
//! evictions cannot exceed it.

use engenho_apimachinery::json_selector;
use engenho_strategy::eviction::{self, EvictionError, MULTIPLE_BUDGETS};
use serde_json::Value;

use crate::base::object;
use crate::context::Context;
use crate::protocol::status::{GroupResource, Status};
use crate::storage::{TxnExtras, parse_stored};

/// Sets the pod's DisruptionTarget condition and returns the update of its budget.
///
/// # Errors
/// The budget does not allow the eviction.
pub(super) fn prepare(context: &Context, pod: &mut Value) -> Result<TxnExtras, Status> {
    let now = context.now();
    let extras = if eviction::ignores_budgets(pod) {
        TxnExtras::default()
    } else {
        charge(context, pod, &now)?
    };
    eviction::mark_disruption_target(pod, &now);
    context.strategy("").canonicalize(pod);
    Ok(extras)
}

fn charge(context: &Context, pod: &Value, now: &str) -> Result<TxnExtras, Status> {
    let resource = context.catalog.resource("policy", "v1", "poddisruptionbudgets");
    let resource = resource.ok_or_else(|| Status::internal("the catalog has no PodDisruptionBudgets"))?;
    let (storage, namespace) = (context.storage(), &context.info.namespace);
    let mut selecting = Vec::new();
    for kv in &storage.list(&resource.storage_namespace_prefix(namespace))?.kvs {
        let stored = storage.open(kv)?;
        let budget = parse_stored(&stored.bytes)?;
        if json_selector::selects(&budget["spec"]["selector"], pod) {
            selecting.push((stored.revision, budget));
        }
    }
    let budgets: Vec<&Value> = selecting.iter().map(|(_, budget)| budget).collect();
    let charged = eviction::charge(context.features().version(), pod, &budgets, now).map_err(refusal)?;
    let mut extras = TxnExtras::default();
    if let (Some(charged), Some((revision, _))) = (charged, selecting.first()) {
        let key = resource.storage_key(namespace, object::name(&charged));
        let encoded = object::encode(&charged, &resource.kind, &resource.api_version());
        extras.replace(storage.put(resource, &key, &encoded)?, key, *revision);
    }
    Ok(extras)
}

fn refusal(refusal: EvictionError) -> Status {
    match refusal {
        EvictionError::TooManyRequests { cause, retry_after_s } => Status::eviction_refused(&cause, retry_after_s),
        EvictionError::Forbidden { budget, message } => {
            let resource = GroupResource {
                group: "policy",
                resource: "poddisruptionbudget",
            };
            Status::forbidden(resource, &budget, &message)
        }
        EvictionError::MultipleBudgets => Status::untyped(MULTIPLE_BUDGETS),
    }
}
