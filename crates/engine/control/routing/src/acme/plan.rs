//! Decides whether a certificate may be ordered, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engenho_controller_runtime::Key;
use k8s_openapi::api::core::v1::Secret;
use x509_parser::extensions::GeneralName;

use super::SETTINGS;
use super::client::Server;
use crate::order::{ANNOTATION, Order};
use crate::translate::owners::SHARE;

/// Let's Encrypt's limit.
const NAMES_MAX: usize = 100;

/// Joins the orders that name one Secret. Orders from other namespaces are kept only to report them.
pub fn by_secret(orders: &[Order]) -> BTreeMap<Key, Order> {
    let is_local = |order: &Order| order.secret.namespace == order.owner.key.namespace;
    let mut joined: BTreeMap<Key, Order> = BTreeMap::new();
    for order in orders.iter().filter(|order| is_local(order)) {
        let first = joined.entry(order.secret.clone()).or_insert_with(|| order.clone());
        if first.gateway == order.gateway {
            first.hosts.extend(order.hosts.iter().cloned());
        }
    }
    for order in orders.iter().filter(|order| !is_local(order)) {
        joined.entry(order.secret.clone()).or_insert_with(|| order.clone());
    }
    joined
}

/// Returns the server and the gateway for an order, or the reason that it cannot be placed.
pub fn check<'a>(
    order: &'a Order,
    server: Option<&'a Server>,
    secret: Option<&Secret>,
) -> Result<(&'a Server, &'a str), String> {
    if order.secret.namespace != order.owner.key.namespace {
        return Err("the Secret must be in the same namespace".to_owned());
    }
    if secret.is_some_and(|secret| issuer(secret).is_none()) {
        return Err("the Secret exists and was not issued through ACME: delete it, or choose another name".to_owned());
    }
    if let Some(foreign) = order.foreign.as_ref().filter(|_| order.hosts.is_empty()) {
        return Err(format!("{foreign}: ask its owner to list this namespace in {SHARE}"));
    }
    if order.hosts.len() > NAMES_MAX {
        return Err(format!(
            "a certificate can have at most {NAMES_MAX} names: use several Secrets"
        ));
    }
    if order.hosts.is_empty() || order.hosts.iter().any(|host| host.starts_with('*')) {
        return Err("HTTP-01 needs a hostname without a wildcard".to_owned());
    }
    let server = server.ok_or_else(|| format!("ACME is not set up: create the ConfigMap {SETTINGS} in kube-system"))?;
    Ok((
        server,
        order
            .gateway
            .as_deref()
            .ok_or("HTTP-01 needs an HTTP listener on port 80")?,
    ))
}

fn issuer(secret: &Secret) -> Option<&str> {
    secret
        .metadata
        .annotations
        .as_ref()?
        .get(ANNOTATION)
        .map(String::as_str)
}

/// Returns the time until a new certificate is needed: two thirds into its lifetime, or now if it does not fit.
pub fn due_in(hosts: &BTreeSet<String>, directory: &str, secret: Option<&Secret>, now_unix_ms: u64) -> Duration {
    let renewal_s = || {
        let secret = secret.filter(|secret| issuer(secret) == Some(directory))?;
        let (_, pem) = x509_parser::pem::parse_x509_pem(&secret.data.as_ref()?.get("tls.crt")?.0).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names = &certificate.subject_alternative_name().ok()??.value.general_names;
        let (from, until) = (
            certificate.validity.not_before.timestamp(),
            certificate.validity.not_after.timestamp(),
        );
        let has_all = hosts.iter().all(|host| names.contains(&GeneralName::DNSName(host)));
        u64::try_from(until - (until - from) / 3).ok().filter(|_| has_all)
    };
    Duration::from_millis((renewal_s().unwrap_or(0) * 1_000).saturating_sub(now_unix_ms))
}
