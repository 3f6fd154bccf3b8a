//! Health endpoints `/healthz`, `/livez` and `/readyz`, with upstream's named checks.
//!
//! Upstream's post-start hooks report that a start-up step has finished. Here each reports the equivalent step: a cache
//! that this server has loaded, or objects that the leader bootstraps before it starts the controllers. As upstream,
//! such a check stays healthy once it has passed.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use engenho_apimachinery::storage_key;
use engenho_store::{KeyRange, RangeRequest};
use http::{HeaderValue, Response, StatusCode, header};

use crate::context::ServerState;
use crate::protocol::body::Body;
use crate::protocol::query::Query;
use crate::protocol::respond::{text, text_error};

/// The condition that a health check tests.
#[derive(Clone, Copy)]
enum Probe {
    /// The server handles requests, and no task that the member depends on has ended.
    Serving,
    /// The cluster has a quorum.
    Quorum,
    /// The local replica is readable. A replica without quorum is still live: it serves reads with `resourceVersion=0`, and a restart
    /// would not help.
    Replica,
    /// The server is not draining.
    NotDraining,
    /// The local replica has state. Built-in controllers and caches read it in place of informers.
    Synced,
    /// The admission webhooks and policies are loaded.
    Admission,
    /// The CustomResourceDefinitions can be read.
    CustomResources,
    /// The APIServices are loaded.
    ApiServices,
    /// A bootstrapped object exists whose key has this prefix, after `/registry/`.
    Bootstrapped(&'static str),
}

/// The name of a check and its probe.
type Check = (&'static str, Probe);

const SYSTEM_NAMESPACE: Probe = Probe::Bootstrapped("core/namespaces/kube-system");
const LOCAL_API_SERVICES: Probe = Probe::Bootstrapped("apiregistration.k8s.io/apiservices/");

/// The start-up checks, which all three endpoints have. At most 64: each has a bit in `ServerState::started`.
const STARTUP: [Check; 21] = [
    ("poststarthook/start-apiserver-admission-initializer", Probe::Admission),
    ("poststarthook/generic-apiserver-start-informers", Probe::Synced),
    (
        "poststarthook/priority-and-fairness-config-producer",
        Probe::Bootstrapped("flowcontrol.apiserver.k8s.io/flowschemas/"),
    ),
    ("poststarthook/storage-readiness", Probe::Synced),
    ("poststarthook/start-apiextensions-informers", Probe::CustomResources),
    ("poststarthook/start-apiextensions-controllers", SYSTEM_NAMESPACE),
    ("poststarthook/crd-informer-synced", Probe::CustomResources),
    ("poststarthook/start-system-namespaces-controller", SYSTEM_NAMESPACE),
    (
        "poststarthook/start-cluster-authentication-info-controller",
        SYSTEM_NAMESPACE,
    ),
    (
        "poststarthook/start-service-ip-repair-controllers",
        Probe::Bootstrapped("core/services/"),
    ),
    (
        "poststarthook/rbac/bootstrap-roles",
        Probe::Bootstrapped("rbac.authorization.k8s.io/clusterrolebindings/"),
    ),
    (
        "poststarthook/scheduling/bootstrap-system-priority-classes",
        Probe::Bootstrapped("scheduling.k8s.io/priorityclasses/system-"),
    ),
    (
        "poststarthook/bootstrap-controller",
        Probe::Bootstrapped("core/services/"),
    ),
    ("poststarthook/start-kube-aggregator-informers", Probe::ApiServices),
    (
        "poststarthook/apiservice-status-local-available-controller",
        LOCAL_API_SERVICES,
    ),
    (
        "poststarthook/apiservice-status-remote-available-controller",
        Probe::ApiServices,
    ),
    ("poststarthook/apiservice-registration-controller", Probe::ApiServices),
    ("poststarthook/apiservice-discovery-controller", Probe::ApiServices),
    ("poststarthook/kube-apiserver-autoregistration", LOCAL_API_SERVICES),
    ("autoregister-completion", LOCAL_API_SERVICES),
    ("poststarthook/apiservice-openapi-controller", Probe::ApiServices),
];

impl Probe {
    fn run(self, server: &ServerState) -> Result<(), String> {
        let storage = &server.storage;
        match self {
            Self::Serving => {
                let halted = server.deps.options.halted.as_ref();
                halted.and_then(|reason| reason.borrow().clone()).map_or(Ok(()), Err)
            }
            Self::Quorum => quorum(server),
            Self::Replica => any_key(server, "core/namespaces/").map(drop),
            Self::NotDraining if server.drain.is_cancelled() => Err("the server is shutting down".to_owned()),
            Self::NotDraining => Ok(()),
            _ if storage.client().store.revision() == 0 => Err("the store has no state yet".to_owned()),
            Self::Synced => Ok(()),
            Self::Admission => {
                let mutating = server.webhooks.mutating(storage);
                let validating = mutating.and_then(|_| server.webhooks.validating(storage));
                let policies = validating.and_then(|_| server.policies.current(storage));
                let policies = policies.and_then(|_| server.policies.mutating(storage));
                policies.map(drop).map_err(|status| status.message)
            }
            Self::CustomResources => any_key(server, "apiextensions.k8s.io/customresourcedefinitions/").map(drop),
            Self::ApiServices => server
                .aggregator
                .current(storage)
                .map(drop)
                .map_err(|status| status.message),
            Self::Bootstrapped(prefix) if any_key(server, prefix)? => Ok(()),
            Self::Bootstrapped(_) => Err("not finished".to_owned()),
        }
    }
}

/// Returns false while the local replica has no ClusterRoleBinding.
pub(crate) fn has_default_roles(server: &ServerState) -> bool {
    any_key(server, "rbac.authorization.k8s.io/clusterrolebindings/") != Ok(false)
}

/// Fails unless a leader is known that is in contact with a majority of the voters.
pub(super) fn quorum(server: &ServerState) -> Result<(), String> {
    let status = server.storage.client().consensus.status();
    if status.quorum {
        return Ok(());
    }
    let names: Vec<String> = status.missing.iter().map(|id| (server.deps.member_name)(id)).collect();
    let missing = if names.is_empty() {
        "unknown".into()
    } else {
        names.join(", ")
    };
    Err(format!("no quorum; missing voters: {missing}"))
}

fn any_key(server: &ServerState, prefix: &str) -> Result<bool, String> {
    let request = RangeRequest {
        limit: 1,
        keys_only: true,
        ..RangeRequest::new(KeyRange::prefix(storage_key::below_root(prefix)))
    };
    let found = server.storage.range(&request).map_err(|error| error.to_string())?;
    Ok(!found.kvs.is_empty())
}

/// Returns the checks of an endpoint in upstream's order, each start-up check with its bit.
fn checks(endpoint: &str) -> impl Iterator<Item = (Check, u64)> + use<> {
    let (before, after): (&'static [Check], &'static [Check]) = match endpoint {
        "livez" => (&[("etcd", Probe::Replica)], &[]),
        "readyz" => (
            &[
                ("etcd", Probe::Quorum),
                ("etcd-readiness", Probe::Quorum),
                ("informer-sync", Probe::Synced),
            ],
            &[("shutdown", Probe::NotDraining)],
        ),
        _ => (&[("etcd", Probe::Quorum)], &[]),
    };
    let first = [("ping", Probe::Serving), ("log", Probe::Serving)];
    let first = first
        .into_iter()
        .chain(before.iter().copied())
        .map(|check| (check, 0_u64));
    let startup = STARTUP.into_iter().enumerate().map(|(at, check)| (check, 1_u64 << at));
    first.chain(startup).chain(after.iter().map(|check| (*check, 0_u64)))
}

fn run(server: &ServerState, probe: Probe, bit: u64) -> Result<(), String> {
    if server.started.load(Ordering::Relaxed) & bit == 0 {
        probe.run(server)?;
        server.started.fetch_or(bit, Ordering::Relaxed);
    }
    Ok(())
}

/// Returns the names of an endpoint's checks.
pub(super) fn check_names(endpoint: &str) -> impl Iterator<Item = &'static str> + use<> {
    checks(endpoint).map(|((name, _), _)| name)
}

/// Runs the checks of an endpoint, and returns whether each passes.
pub(super) fn results(server: &ServerState, endpoint: &str) -> Vec<(&'static str, bool)> {
    let result = |((name, probe), bit)| (name, run(server, probe, bit).is_ok());
    checks(endpoint).map(result).collect()
}

/// Serves a path below one of the three endpoints; `None` if there is no such check.
pub(super) fn handle(server: &ServerState, path: &str, query: &Query) -> Option<Response<Body>> {
    let path = path.trim_start_matches('/');
    let Some((endpoint, wanted)) = path.split_once('/') else {
        return Some(all(server, path, query));
    };
    let ((_, probe), bit) = checks(endpoint).find(|((name, _), _)| *name == wanted)?;
    Some(match run(server, probe, bit) {
        Ok(()) => text(StatusCode::OK, "ok"),
        Err(reason) => text_error(
            StatusCode::INTERNAL_SERVER_ERROR,
            &format!("internal server error: {reason}"),
        ),
    })
}

fn all(server: &ServerState, endpoint: &str, query: &Query) -> Response<Body> {
    let mut excluded: BTreeSet<&str> = query.all("exclude").collect();
    let mut lines = String::new();
    let mut failed = false;
    for ((name, probe), bit) in checks(endpoint) {
        if excluded.remove(name) {
            lines.push_str(&format!("[+]{name} excluded: ok\n"));
            continue;
        }
        match run(server, probe, bit) {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(reason) => {
                failed = true;
                lines.push_str(&format!("[-]{name} failed: {reason}\n"));
            }
        }
    }
    if !excluded.is_empty() {
        let unknown: Vec<String> = excluded.iter().map(|name| format!("{name:?}")).collect();
        lines.push_str(&format!(
            "warn: some health checks cannot be excluded: no matches for {}\n",
            unknown.join(",")
        ));
    }
    if failed {
        return text_error(
            StatusCode::INTERNAL_SERVER_ERROR,
            &format!("{lines}{endpoint} check failed"),
        );
    }
    let mut response = match query.find("verbose") {
        Some(_) => text(StatusCode::OK, format!("{lines}{endpoint} check passed\n")),
        None => text(StatusCode::OK, "ok"),
    };
    response
        .headers_mut()
        .insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
