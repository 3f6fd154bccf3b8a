//! Rules for Services, endpoints and network policies.

use std::net::IpAddr;

use engenho_apimachinery::json::{at, is_empty, items, text, texts};
use serde_json::Value;

use super::{Plan, cluster};
use crate::decision::{Edit, Reason, reason};
use crate::object::*;
use crate::software::Software;
use crate::survey::cidrs;

pub(crate) const NEW_ADDRESS: Reason = reason(
    "address-reset",
    "its status loses the address of the source's load balancer",
);
const METALLB: Reason = reason(
    "own-load-balancer",
    "an annotation leaves LoadBalancer Services to your load balancer",
);
const STILL_PENDING: Reason = reason(
    "load-balancer-pending",
    "an annotation keeps it pending, as it is in the source",
);
const NODE_LOAD_BALANCER: &str = "engenho.io/node-load-balancer";

pub(crate) fn has_other_load_balancer(plan: &Plan, service: &Value) -> bool {
    plan.survey.has_load_balancer() || service["spec"]["loadBalancerClass"].is_string()
}

pub(crate) fn namespace(plan: &Plan, edit: &mut Edit<'_>) {
    if name(edit.object) == SYSTEM
        && plan.survey.has_load_balancer()
        && annotation(edit.object, NODE_LOAD_BALANCER).is_empty()
    {
        edit.put("metadata.annotations", NODE_LOAD_BALANCER, "false".into(), METALLB);
    }
}

pub(crate) fn service(plan: &Plan, edit: &mut Edit<'_>) {
    if plan.survey.has_service_lb && !label(edit.object, "svccontroller.k3s.cattle.io/lbpool").is_empty() {
        edit.warn(
            "load-balancer-pool",
            "ServiceLB's pools of Nodes do not exist here, so these Services get the addresses of all Nodes",
            "run the members with `--lb-pool`, which gives each Service one address",
        );
    }
    if !has_other_load_balancer(plan, edit.object) {
        check_balanced_ports(plan, edit);
    }
    // MetalLB recovers its assignments from the status.
    if !has_other_load_balancer(plan, edit.object) && edit.remove("status.loadBalancer", "ingress", NEW_ADDRESS) {
        edit.note(
            "load-balancer",
            "LoadBalancer Services get the addresses of the new nodes, or one from `--lb-pool`",
            "update DNS records and port forwards if those differ",
        );
    }
    let range = plan
        .target
        .as_ref()
        .map_or(NODE_PORTS, |target| target.node_ports.clone());
    if has_node_port_outside(edit.object, &range) {
        let (first, last) = range.into_inner();
        edit.warn(
            "node-port",
            &format!("node ports outside {first}-{last} are kept, but a new Service cannot get one"),
            "widen the range with `engenho config set service-node-port-range FIRST-LAST`",
        );
    }
}

/// Leaves each port of the nodes to its present user. Every address is assigned again, and the first Service would win.
fn check_balanced_ports(plan: &Plan, edit: &mut Edit<'_>) {
    let (survey, is_served) = (&plan.survey, has_address(edit.object));
    let has_gateway = survey.components.replaces_traefik() || survey.ingress_classes.values().any(|is_ours| *is_ours);
    let is_contested = |port: &String| {
        has_gateway && is_in("80/TCP 443/TCP", port)
            || !is_served && survey.ingress_host_ports.contains(port)
            || survey
                .balanced_ports
                .get(port)
                .is_some_and(|users| *users > usize::from(is_served))
    };
    let ports = Vec::from_iter(balanced_ports(edit.object));
    match (ports.iter().find(|port| is_contested(port)), is_served) {
        (Some(port), true) => edit.warn(
            "load-balancer-port",
            &format!("only one LoadBalancer Service, or the gateway, can have port {port} of the nodes"),
            "run the members with `--lb-pool`, which gives each its own address",
        ),
        (Some(port), false) => {
            edit.put(
                "metadata.annotations",
                NODE_LOAD_BALANCER,
                "false".into(),
                STILL_PENDING,
            );
            edit.warn(
                STILL_PENDING.code,
                &format!(
                    "a LoadBalancer Service stays pending, because an ingress controller or another Service has port {port}"
                ),
                &format!("change its port or use `--lb-pool`, then remove its annotation {NODE_LOAD_BALANCER}"),
            );
        }
        (None, false) if !ports.is_empty() && annotation(edit.object, NODE_LOAD_BALANCER).is_empty() => edit.warn(
            "load-balancer-exposed",
            "a LoadBalancer Service that is pending in the source gets an address here, and its ports open",
            &format!("to prevent that, annotate it with {NODE_LOAD_BALANCER}=false"),
        ),
        (None, _) => {}
    }
}

pub(crate) fn endpoints(plan: &Plan, edit: &mut Edit<'_>) {
    let is_lock = !annotation(edit.object, "control-plane.alpha.kubernetes.io/leader").is_empty();
    if edit.resource.kind == "Endpoints" && !is_lock && !plan.survey.manual_services.contains(&key(edit.object)) {
        edit.warn(
            "endpoints-without-service",
            "the endpoints controller deletes Endpoints without a Service when it starts",
            "create a Service of that name, without a selector, before `engenho import finish`",
        );
    }
    let addresses = items(at(edit.object, "subsets"))
        .iter()
        .flat_map(|subset| items(&subset["addresses"]));
    let of_slice = items(at(edit.object, "endpoints"))
        .iter()
        .flat_map(|endpoint| texts(&endpoint["addresses"]));
    let ips = addresses.map(|address| text(&address["ip"])).chain(of_slice);
    let is_of_pod = |ip: IpAddr| plan.survey.pod_cidrs.iter().any(|range| range.contains(&ip));
    if ips.filter_map(|ip| ip.parse().ok()).any(is_of_pod) {
        edit.warn(
            "pod-address",
            "endpoints without a selector name the addresses of the source's pods",
            "update them when the pods run here, unless an operator does",
        );
    }
}

pub(crate) fn policy(plan: &Plan, edit: &mut Edit<'_>) {
    let peers = |rules: &str, field: &str| {
        let rules = items(at(edit.object, rules)).iter();
        Vec::from_iter(rules.flat_map(|rule| items(&rule[field])).cloned())
    };
    let (from, to) = (peers("spec.ingress", "from"), peers("spec.egress", "to"));
    let blocks = from.iter().chain(&to).map(|peer| &peer["ipBlock"]);
    for block in cidrs(blocks.flat_map(|block| texts(&block["except"]).chain([text(&block["cidr"])]))) {
        let has_pods = plan
            .survey
            .pod_cidrs
            .iter()
            .any(|pods| block.contains(pods) || pods.contains(&block));
        if has_pods && block.prefix_len() > 8 && !cluster::keeps_pod_range(plan.target.as_ref(), &block) {
            edit.warn(
                "policy-range",
                &format!("the ipBlock {block} stands for the source's pods"),
                "change it to the new pod range, or create the engenho cluster with the same `--pod-cidr`",
            );
        }
    }
    let components = &plan.survey.components;
    let is_controller = |peer: &Value| {
        let labels = &peer["podSelector"]["matchLabels"];
        let whole = text(&peer["namespaceSelector"]["matchLabels"]["kubernetes.io/metadata.name"]);
        let is_whole = |namespace: &str| is_empty(labels) && whole == namespace;
        components.replaces_traefik() && (labels["app.kubernetes.io/name"] == "traefik" || is_whole(SYSTEM))
    };
    if from.iter().any(is_controller) {
        edit.warn(
            "policy-gateway",
            "a NetworkPolicy admits the source's ingress controller, but not the gateway of another node",
            "add the peer `namespaceSelector: {matchLabels: {engenho.io/host-network: \"true\"}}`",
        );
    }
}

pub(crate) fn calico_policy(plan: &Plan, edit: &mut Edit<'_>) {
    if !plan.runs(Software::Calico) {
        edit.warn(
            "calico-policy",
            "Calico's own policies are not enforced here",
            "write them as Kubernetes NetworkPolicies, or install Calico and use `--cni /etc/cni/net.d`",
        );
    }
}
