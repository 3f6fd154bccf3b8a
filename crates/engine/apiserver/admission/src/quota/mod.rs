//! The ResourceQuota admission plugin: charges a write against the quotas of its namespace before it is stored.

mod extended;
mod scopes;
mod usage;

use engenho_apimachinery::json::{set, text};
use engenho_apimachinery::quantity::Quantity;
use serde_json::{Map, Value};

use crate::amounts::growth;
use crate::meta::name;
use crate::{AdmissionError, Lookup, Operation, Request};
use engenho_apimachinery::quantity::amounts::{Amounts, add, read, written};
pub use extended::ExtendedResources;
use usage::Evaluator;

/// Resources that no quota counts: Events, and those that are not stored.
const UNCOUNTED: [(&str, &str); 8] = [
    ("", "bindings"),
    ("", "componentstatuses"),
    ("", "events"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
];

/// A ResourceQuota status update that must be written before the admitted object. It is conditional on
/// `resource_version`. On a conflict, the caller plans again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaUpdate {
    /// Name of the quota, in the namespace of the request.
    pub name: String,
    /// The quota's status with the new usage.
    pub new_status: Value,
    /// The resourceVersion of the quota that the update is based on.
    pub resource_version: String,
}

/// Returns the status updates of the quotas that a write counts against. A dry run returns none.
///
/// # Errors
/// A quota would be exceeded, its usage has not been calculated yet, the object's usage cannot be determined, or a
/// lookup failed.
pub fn plan<L: Lookup>(
    request: &Request<'_>,
    object: &Value,
    old: Option<&Value>,
    lookup: &L,
) -> Result<Vec<QuotaUpdate>, AdmissionError<L::Error>> {
    let features = request.gates.features;
    let mut extended = ExtendedResources::new(features);
    let kind = Evaluator::of(request.group, request.resource, &extended);
    if !is_counted(request) || !kind.counts(request.operation, request.subresource, object, old) {
        return Ok(Vec::new());
    }
    let quotas = lookup.list("", "resourcequotas", request.namespace)?;
    if matches!(kind, Evaluator::DeviceClaims(_)) {
        extended = ExtendedResources::load(features, &quotas, Some(object), lookup)?;
    }
    let kind = Evaluator::of(request.group, request.resource, &extended);
    let mut matching = Vec::new();
    for quota in &quotas {
        if !kind.is_matched_by(quota, object) {
            continue;
        }
        check_readiness(&kind, quota, object)?;
        matching.push(quota);
    }
    if matching.is_empty() {
        return Ok(Vec::new());
    }
    let used = kind.usage(object);
    let negative: Vec<&str> = used
        .iter()
        .filter(|(_, amount)| **amount < Quantity::ZERO)
        .map(|(name, _)| name.as_str())
        .collect();
    if !negative.is_empty() {
        let names = negative.join(",");
        return Err(AdmissionError::forbidden(format!(
            "quota usage is negative for resource(s): {names}"
        )));
    }
    let before = match (request.operation, old) {
        (Operation::Update, None) => {
            return Err(AdmissionError::forbidden(
                "unable to get previous usage since prior version of object was not found",
            ));
        }
        // An object that was not stored before is charged in full.
        (Operation::Update, Some(old)) => Some(old).filter(|old| !text(&old["metadata"]["resourceVersion"]).is_empty()),
        _ => None,
    };
    let mut updates = Vec::new();
    for quota in matching {
        let counted_before = before.filter(|before| kind.is_matched_by(quota, before));
        let known = counted_before.map_or_else(Amounts::new, |before| kind.usage(before));
        updates.extend(charge(request, quota, &growth(&used, &known))?);
    }
    if request.dry_run {
        updates.clear();
    }
    Ok(updates)
}

/// Returns the usage of the objects of one resource, limited to the resource names in a quota's `spec.hard`. The
/// quota's total usage is the sum over all resources in its namespace.
pub fn used<'a>(
    quota: &Value,
    group: &str,
    plural: &str,
    objects: impl Iterator<Item = &'a Value>,
    extended: &ExtendedResources,
) -> Map<String, Value> {
    let kind = Evaluator::of(group, plural, extended);
    let hard = read(&quota["spec"]["hard"]);
    let mut total: Amounts = hard
        .keys()
        .filter(|name| kind.covers(name))
        .map(|name| (name.clone(), Quantity::ZERO))
        .collect();
    for object in objects.filter(|object| kind.is_in_scope(quota, object)) {
        add(&mut total, &kind.usage(object));
    }
    total.retain(|name, _| hard.contains_key(name) && kind.covers(name));
    written(&total)
}

fn is_counted(request: &Request<'_>) -> bool {
    !request.namespace.is_empty()
        && !request.concerns("", "namespaces")
        && !UNCOUNTED.contains(&(request.group, request.resource))
}

/// Checks that the object specifies every resource that the quota requires, and that the quota's usage has been
/// calculated.
fn check_readiness<E>(kind: &Evaluator<'_>, quota: &Value, object: &Value) -> Result<(), AdmissionError<E>> {
    let limited: Vec<String> = read(&quota["status"]["hard"])
        .into_keys()
        .filter(|name| kind.covers(name))
        .collect();
    if let Some(fault) = kind.missing_constraints(&limited, object) {
        return Err(AdmissionError::forbidden(format!(
            "failed quota: {}: {fault}",
            name(quota)
        )));
    }
    let counted = read(&quota["status"]["used"]);
    if limited.iter().all(|name| counted.contains_key(name)) {
        return Ok(());
    }
    Err(AdmissionError::forbidden(format!(
        "status unknown for quota: {}, resources: {}",
        name(quota),
        limited.join(",")
    )))
}

/// Adds to the usage of a quota. Fails if that would exceed a hard limit.
fn charge<E>(request: &Request<'_>, quota: &Value, more: &Amounts) -> Result<Option<QuotaUpdate>, AdmissionError<E>> {
    let status = &quota["status"];
    let hard = read(&status["hard"]);
    let before = read(&status["used"]);
    let mut requested = more.clone();
    requested.retain(|name, _| hard.contains_key(name));
    if requested.is_empty() {
        return Ok(None);
    }
    let mut after = before.clone();
    add(&mut after, &requested);
    let exceeded: Vec<&String> = requested
        .keys()
        .filter(|name| after.get(*name) > hard.get(*name))
        .collect();
    // A status update reports a fact, so it is charged even beyond the limit.
    if !exceeded.is_empty() && request.subresource != "status" {
        let shown = |amounts: &Amounts| {
            let each = exceeded
                .iter()
                .filter_map(|name| Some(format!("{name}={}", amounts.get(*name)?)));
            each.collect::<Vec<String>>().join(",")
        };
        return Err(AdmissionError::forbidden(format!(
            "exceeded quota: {}, requested: {}, used: {}, limited: {}",
            name(quota),
            shown(&requested),
            shown(&before),
            shown(&hard)
        )));
    }
    let mut new_status = status.clone();
    set(&mut new_status, "used", written(&after));
    Ok(Some(QuotaUpdate {
        name: name(quota).to_owned(),
        new_status,
        resource_version: text(&quota["metadata"]["resourceVersion"]).to_owned(),
    }))
}

#[cfg(test)]
mod tests;
