//! Objects that name an address of the source's control plane.

use std::net::IpAddr;

use engenho_apimachinery::json::{at, items, text};
use serde_json::Value;

use super::Plan;
use crate::decision::Edit;
use crate::object::{containers, is_finished, is_in, name, pod_spec};
use crate::software;

const HOST: &str = "KUBERNETES_SERVICE_HOST";
const PORT: &str = "KUBERNETES_SERVICE_PORT";
/// The default ports of `--api` and `--metrics`.
const API_PORT: u16 = 6443;
const METRICS_PORT: u16 = 7445;

pub(crate) fn report(plan: &Plan, edit: &mut Edit<'_>) {
    let mut addresses = Vec::new();
    match edit.resource.group_kind() {
        // Calico's pods take their environment from it.
        ("", "ConfigMap") if name(edit.object) == "kubernetes-services-endpoint" => {
            let data = at(edit.object, "data");
            addresses.push([HOST, PORT].map(|key| text(&data[key]).to_owned()));
        }
        _ if is_finished(edit.object) => {}
        _ => {
            for container in containers(pod_spec(edit.resource, edit.object)) {
                let variable = |key: &str| software::variable(container, key).to_owned();
                addresses.push([HOST, PORT].map(variable));
                addresses.extend(software::kube_vip_address(container).map(|host| [host.to_owned(), variable("port")]));
            }
        }
    }
    for [host, port] in addresses {
        check_api_address(plan, edit, host.trim_matches(['[', ']']), port.parse().ok());
    }
}

/// Warns of an address of the API that members with default flags do not serve.
fn check_api_address(plan: &Plan, edit: &mut Edit<'_>, host: &str, port: Option<u16>) {
    let is_service = is_in("kubernetes kubernetes.default kubernetes.default.svc*", host)
        || host.parse::<IpAddr>().is_ok_and(|ip| Some(ip) == plan.survey.api_ip);
    if host.is_empty() || host.contains("$(") || is_service {
        return;
    }
    let has_host = |node: &Value| {
        let mut entries = items(at(node, "status.addresses")).iter();
        entries.any(|entry| entry["type"] != "ExternalIP" && entry["address"] == host)
    };
    let is_member = is_in("localhost 127.0.0.1 ::1", host) || plan.nodes.expected.iter().any(has_host);
    let listener = port.filter(|port| *port != API_PORT).map(|port| match port {
        METRICS_PORT => format!("`--api 0.0.0.0:{port} --metrics 127.0.0.1:17445`"),
        _ => format!("`--api 0.0.0.0:{port}`"),
    });
    let remedy = match (is_member, listener) {
        (true, None) => return,
        (true, Some(flags)) => format!("run every member with {flags}, which moves the API from port {API_PORT}"),
        (false, None) => format!("run every member with `--tls-san {host}`, and check that this address leads to one"),
        (false, Some(flags)) => format!(
            "run every member with `--tls-san {host}`, and with {flags} unless a proxy forwards that port; check that \
             this address leads to a member"
        ),
    };
    let port = port.map(|port| format!(", port {port}")).unwrap_or_default();
    let problem = format!(
        "clients reach the API at {host}{port}, which members do not serve by default; if a pod network is among them, \
         no pod starts"
    );
    edit.warn("api-address", &problem, &remedy);
}
