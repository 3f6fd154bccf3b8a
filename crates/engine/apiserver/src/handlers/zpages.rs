//! `/flagz` and `/statusz` of the API server.

use engenho_apimachinery::zpages::{ComponentStatus, Page};
use engenho_features::{Feature, Features};
use http::{HeaderMap, Response, StatusCode};

use crate::context::ServerState;
use crate::protocol::body::Body;
use crate::protocol::{negotiate, respond};

const COMPONENT: &str = "apiserver";

/// Serves the effective settings, under the names of kube-apiserver's flags.
pub(super) fn flagz(server: &ServerState, headers: &HeaderMap) -> Response<Body> {
    let (options, features) = (&server.deps.options, server.features());
    let defaults = Features::for_version(features.version());
    let gates: Vec<String> = Feature::ALL
        .iter()
        .filter(|gate| features.enabled(**gate) != defaults.enabled(**gate))
        .map(|gate| format!("{gate}={}", features.enabled(*gate)))
        .collect();
    let flags = [
        ("emulated-version", features.version().to_string()),
        ("feature-gates", gates.join(",")),
        ("max-requests-inflight", options.requests_max.to_string()),
        ("secure-port", options.advertised_port.to_string()),
        (
            "service-account-extend-token-expiration",
            (!options.without_token_extension).to_string(),
        ),
        ("service-cluster-ip-range", options.service_cidr.clone()),
    ];
    serve(Page::flagz(COMPONENT, flags), headers)
}

/// Serves the start time, the versions and the debugging paths.
pub(super) fn statusz(server: &ServerState, headers: &HeaderMap) -> Response<Body> {
    let mut paths = vec!["/healthz", "/livez", "/metrics", "/readyz", "/statusz", "/version"];
    if server.features().enabled(Feature::ComponentFlagz) {
        paths.insert(0, "/flagz");
    }
    let version = server.features().version().to_string();
    let status = ComponentStatus {
        start_unix_ms: server.start_unix_ms,
        now_unix_ms: server.deps.clock.unix_ms(),
        compiler_version: &server.deps.version.go_version,
        binary_version: &server.deps.version.git_version,
        emulation_version: &version,
        paths: &paths,
    };
    serve(Page::statusz(COMPONENT, &status), headers)
}

fn serve(page: Page, headers: &HeaderMap) -> Response<Body> {
    let rendered = page.render(&negotiate::accept(headers), engenho_yaml::encode);
    let code = StatusCode::from_u16(rendered.code).unwrap_or_default();
    let mut response = respond::bytes(code, rendered.content_type, rendered.body);
    respond::add_warnings(response.headers_mut(), rendered.warning.as_slice());
    response
}
