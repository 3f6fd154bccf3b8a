//! `/metrics`: gathers the metrics of all parts of the server.

use engenho_apimachinery::storage_key;
use engenho_features::Feature;
use engenho_store::{KeyRange, RangeRequest};
use http::{Response, StatusCode};
use prometheus::proto::MetricFamily;

use crate::context::ServerState;
use crate::metrics::{ConfigFamilies, Family, Kind, hash_label};
use crate::protocol::body::Body;
use crate::protocol::respond;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns all metrics in the Prometheus text format.
pub(super) fn handle(server: &ServerState) -> Response<Body> {
    let mut families = Vec::new();
    families.extend(server.deps.observers.listener.gather());
    if let Some(audit) = &server.deps.observers.audit {
        families.extend(audit.gather());
    }
    families.extend(server.deps.authorizer.metrics());
    families.extend(server.flowcontrol.families());
    families.extend(authentication_config(server));
    families.extend(key_sets(server));
    families.extend(stored(server));
    families.extend(build_info(server));
    families.extend(api_services(server));
    families.extend(server.deps.observers.process.gather());
    respond::bytes(StatusCode::OK, CONTENT_TYPE, server.metrics.encode(families))
}

/// Serves `/metrics/slis`: the result of every health check.
pub(super) fn slis(server: &ServerState) -> Response<Body> {
    let mut checks = Family::new(
        Kind::Gauge,
        "kubernetes_healthcheck",
        "1 if the health check passes, otherwise 0",
    );
    for endpoint in ["healthz", "livez", "readyz"] {
        for (name, is_healthy) in super::health::results(server, endpoint) {
            checks.value(&[("name", name), ("type", endpoint)], u8::from(is_healthy).into());
        }
    }
    let text = prometheus::TextEncoder::new().encode_to_string(checks.done().as_slice());
    respond::bytes(
        StatusCode::OK,
        CONTENT_TYPE,
        bytes::Bytes::from(text.unwrap_or_default()),
    )
}

/// Returns the label `apiserver_id_hash` of authentication metrics. The server's identity is its advertised address.
fn id_hash(server: &ServerState) -> String {
    let address = server.deps.options.addresses.first();
    address.map_or_else(String::new, |own| hash_label(own.server_address.as_bytes()))
}

/// Returns the metrics of the AuthenticationConfiguration's loads.
fn authentication_config(server: &ServerState) -> Vec<MetricFamily> {
    let families = ConfigFamilies {
        reloads: Family::new(
            Kind::Counter,
            "apiserver_authentication_config_controller_automatic_reloads_total",
            "Number of reloads of the authentication configuration, by status",
        ),
        last_reload: Family::new(
            Kind::Gauge,
            "apiserver_authentication_config_controller_automatic_reload_last_timestamp_seconds",
            "Unix time of the last reload of the authentication configuration, by status",
        ),
        active: Family::new(
            Kind::Gauge,
            "apiserver_authentication_config_controller_last_config_info",
            "Hash of the active authentication configuration",
        ),
    };
    let loads = server
        .deps
        .further_tokens
        .iter()
        .find_map(|tokens| tokens.config_loads());
    loads.map_or_else(Vec::new, |loads| loads.gather(&id_hash(server), families))
}

/// Returns the JWKS metrics of the JWT authenticators.
fn key_sets(server: &ServerState) -> Vec<MetricFamily> {
    if !server
        .features()
        .enabled(Feature::StructuredAuthenticationConfigurationJWKSMetrics)
    {
        return Vec::new();
    }
    let mut times = Family::new(
        Kind::Gauge,
        "apiserver_authentication_jwt_authenticator_jwks_fetch_last_timestamp_seconds",
        "Unix time of the last JWKS fetch, by issuer and result",
    );
    let mut hashes = Family::new(
        Kind::Gauge,
        "apiserver_authentication_jwt_authenticator_jwks_fetch_last_key_set_info",
        "Always 1, with the hash of an issuer's last fetched JWKS as a label",
    );
    let id = id_hash(server);
    for fetches in server
        .deps
        .further_tokens
        .iter()
        .flat_map(|tokens| tokens.jwks_fetches())
    {
        let issuer = hash_label(fetches.issuer.as_bytes());
        let (id, issuer) = (("apiserver_id_hash", id.as_str()), ("jwt_issuer_hash", issuer.as_str()));
        if let Some((unix_ms, hash)) = fetches.success {
            times.value(&[id, issuer, ("result", "success")], unix_ms as f64 / 1000.0);
            hashes.value(&[id, issuer, ("hash", hash.as_str())], 1.0);
        }
        if let Some(unix_ms) = fetches.failure_unix_ms {
            times.value(&[id, issuer, ("result", "failure")], unix_ms as f64 / 1000.0);
        }
    }
    [times, hashes].into_iter().filter_map(Family::done).collect()
}

/// Returns the availability of APIServices. An outage is counted when a scrape sees it.
fn api_services(server: &ServerState) -> Vec<MetricFamily> {
    let mut now = Family::new(
        Kind::Gauge,
        "aggregator_unavailable_apiservice",
        "1 if the APIService is unavailable, otherwise 0",
    );
    let mut total = Family::new(
        Kind::Counter,
        "aggregator_unavailable_apiservice_total",
        "Number of times that the APIService became unavailable",
    );
    let listed = server.storage.list(storage_key::API_SERVICES);
    let stored = listed
        .iter()
        .flat_map(|listed| &listed.kvs)
        .filter_map(|kv| server.storage.open(kv).ok());
    let mut outages = server.metrics.outages.lock();
    let mut before = std::mem::take(&mut *outages);
    for service in stored.filter_map(|stored| serde_json::from_slice::<serde_json::Value>(&stored.bytes).ok()) {
        let name = service["metadata"]["name"].as_str().unwrap_or_default();
        let mut conditions = service["status"]["conditions"].as_array().into_iter().flatten();
        let outage = conditions.find(|condition| condition["type"] == "Available" && condition["status"] != "True");
        let (mut since, mut count) = before.remove(name).unwrap_or_default();
        if let Some(began) = outage
            .map(|outage| outage["lastTransitionTime"].to_string())
            .filter(|began| *began != since)
        {
            (since, count) = (began, count + 1);
        }
        now.value(&[("name", name)], u8::from(outage.is_some()).into());
        total.value(&[("name", name)], count as f64);
        outages.insert(name.to_owned(), (since, count));
    }
    [now, total].into_iter().filter_map(Family::done).collect()
}

/// Returns the storage metrics: objects and bytes by resource, and the size of the store.
fn stored(server: &ServerState) -> Vec<MetricFamily> {
    let store = &server.deps.store.store;
    let mut objects = Family::new(
        Kind::Gauge,
        "apiserver_resource_objects",
        "Number of stored objects, by group and resource",
    );
    let mut old = Family::new(
        Kind::Gauge,
        "apiserver_storage_objects",
        "Number of stored objects, by resource",
    );
    let mut size = Family::new(
        Kind::Gauge,
        "apiserver_resource_size_estimate_bytes",
        "Estimated size of a resource's stored objects in bytes",
    );
    let catalog = server.catalog();
    let mut seen = std::collections::BTreeSet::new();
    for resource in catalog.resources().filter(|r| r.is_stored()) {
        let (group, plural) = (&*resource.group, &*resource.plural);
        // All versions of a resource share its stored objects.
        if !seen.insert(resource.storage_prefix()) {
            continue;
        }
        let request = RangeRequest {
            count_only: true,
            ..RangeRequest::new(KeyRange::prefix(resource.storage_prefix()))
        };
        let Ok(counted) = store.range(&request) else { continue };
        let labels = [("group", group), ("resource", plural)];
        objects.value(&labels, counted.count as f64);
        let name = if group.is_empty() {
            plural.to_owned()
        } else {
            format!("{plural}.{group}")
        };
        old.value(&[("resource", &name)], counted.count as f64);
        if let Some(stats) = server.flowcontrol.list_stats(resource) {
            size.value(&labels, (stats.objects * stats.bytes_each) as f64);
        }
    }
    let mut bytes = Family::new(
        Kind::Gauge,
        "apiserver_storage_size_bytes",
        "Size of all keys and values in this replica in bytes",
    );
    bytes.value(&[("storage_cluster_id", "etcd-0")], store.stats().bytes as f64);
    [objects, old, size, bytes]
        .into_iter()
        .filter_map(Family::done)
        .collect()
}

/// Returns `kubernetes_build_info`.
fn build_info(server: &ServerState) -> Option<MetricFamily> {
    let value = serde_json::to_value(&server.deps.version).unwrap_or_default();
    let text = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
    let labels = [
        ("build_date", text("buildDate")),
        ("compiler", text("compiler")),
        ("git_commit", text("gitCommit")),
        ("git_tree_state", text("gitTreeState")),
        ("git_version", text("gitVersion")),
        ("go_version", text("goVersion")),
        ("major", text("major")),
        ("minor", text("minor")),
        ("platform", text("platform")),
    ];
    let labels: Vec<(&str, &str)> = labels.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let mut family = Family::new(
        Kind::Gauge,
        "kubernetes_build_info",
        "Always 1, with the version and build of the API server as labels",
    );
    family.value(&labels, 1.0);
    family.done()
}
