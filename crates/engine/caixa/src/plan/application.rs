//! An Aplicacao's NetworkPolicies and entrance, and the report of what is enforced.
//!
//! An HTTP contract opens no path between pods. The caller's node redirects the call to its gateway data plane (see
//! `routes`), and the callee accepts the nodes' addresses. If the redirect is missing, the call is dropped.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{items, text};
use engenho_controller_runtime::Readiness;
use ipnet::IpNet;
use serde_json::{Value, json};

use super::spec::{Caixa, Contract, Entrance, Kind};
use super::{MAIN, Namespace, OwnedKind, Plan, is_ready, not_ready, ready, selector};

/// The part that one node with pods can take in enforcing contracts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeTraffic {
    /// The node's name.
    pub name: String,
    /// True if engenho enforces NetworkPolicies there.
    pub enforces_policies: bool,
    /// True if its pod traffic is encrypted.
    pub is_encrypted: bool,
    /// The reason that it cannot proxy HTTP contracts.
    pub proxy_error: Option<String>,
}

#[derive(Default)]
pub(crate) struct Network {
    pub nodes: Vec<NodeTraffic>,
    /// The source addresses of connections from hosts to pods.
    pub hosts: Vec<IpNet>,
}

/// Returns the nodes that have pods of these members, or all nodes if none does.
fn nodes_of<'a>(
    members: &[&str],
    namespace: &'a Namespace,
    nodes: &'a [NodeTraffic],
) -> impl Iterator<Item = &'a NodeTraffic> + use<'a> {
    let placed = members.iter().filter_map(|member| namespace.placement(member));
    let used: Vec<_> = placed
        .map(|pods| &pods.nodes)
        .filter(|nodes| !nodes.is_empty())
        .collect();
    nodes
        .iter()
        .filter(move |node| used.is_empty() || used.iter().any(|used| used.contains(&node.name)))
}

/// Returns the reason that a contract permits nothing.
pub(crate) fn closure(
    application: &Caixa,
    contract: &Contract,
    namespace: &Namespace,
    nodes: &[NodeTraffic],
) -> Option<String> {
    let (de, para) = contract.ends();
    if !namespace.named(de).is_some_and(|caller| caller.kind.has_pods()) {
        return Some(format!("{de} is not a Servico or Binario"));
    }
    if namespace.named(para).is_none_or(|callee| callee.kind != Kind::Servico) {
        return Some(format!("{para} is not a Servico"));
    }
    let clear = nodes_of(&[de, para], namespace, nodes)
        .find(|node| !node.is_encrypted && application.spec.application.politicas.mtls_required)?;
    Some(format!(
        "mtlsRequired is set, but node {} does not encrypt pod traffic: run `engenho config set pod-encryption on`",
        clear.name
    ))
}

pub(crate) fn plan(application: &Caixa, namespace: &Namespace, network: &Network) -> Plan {
    let (spec, name) = (&application.spec.application, application.name());
    let reports: Vec<Value> = spec
        .contratos
        .iter()
        .map(|contract| report(application, contract, namespace, &network.nodes))
        .collect();
    let mut plan = Plan::new(readiness(application, namespace, &network.nodes, &reports));
    let open: Vec<&Contract> = spec
        .contratos
        .iter()
        .filter(|contract| closure(application, contract, namespace, &network.nodes).is_none())
        .collect();
    // A member that does not exist yet gets its policy too, so that its first pod starts isolated.
    for member in spec.membros.iter().map(|member| &*member.caixa) {
        let is_entrance = spec.entrada.as_ref().is_some_and(|entrance| entrance.para == member);
        plan.add(
            application,
            OwnedKind::NetworkPolicy,
            &format!("{name}.{member}"),
            policy(member, &open, is_entrance, &network.hosts),
        );
    }
    match &spec.entrada {
        Some(_) if namespace.hold(application).is_some() => plan.kept = Some([name.to_owned()].into()),
        Some(entrance) => add_entrance(&mut plan, application, entrance, namespace),
        None => {}
    }
    let gateway = namespace.owned(application, OwnedKind::Gateway, name);
    plan.status = json!({"contratos": reports, "address": gateway["status"]["addresses"][0]["value"]});
    plan
}

fn policy(member: &str, contracts: &[&Contract], is_entrance: bool, hosts: &[IpNet]) -> Value {
    let direct: BTreeSet<(&str, &str)> = contracts
        .iter()
        .filter(|contract| !contract.is_http())
        .map(|contract| contract.ends())
        .collect();
    let pods = |name: &str| json!({"podSelector": selector(name)});
    let mut callers: Vec<Value> = direct
        .iter()
        .filter(|(_, para)| *para == member)
        .map(|(de, _)| pods(de))
        .collect();
    let callees: Vec<Value> = direct
        .iter()
        .filter(|(de, _)| *de == member)
        .map(|(_, para)| pods(para))
        .collect();
    if is_entrance
        || contracts
            .iter()
            .any(|contract| contract.is_http() && contract.para == member)
    {
        callers.extend(hosts.iter().map(|net| json!({"ipBlock": {"cidr": net.to_string()}})));
    }
    // A rule without peers would allow everyone.
    let rule =
        |side: &str, peers: Vec<Value>| (!peers.is_empty()).then(|| json!({side: peers, "ports": [{"port": MAIN}]}));
    let dns = json!({
        "to": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}}],
        "ports": [{"protocol": "UDP", "port": 53}, {"protocol": "TCP", "port": 53}],
    });
    json!({"spec": {
        "podSelector": selector(member),
        "policyTypes": ["Ingress", "Egress"],
        "ingress": rule("from", callers).map(|rule| [rule]),
        "egress": Value::from_iter([dns].into_iter().chain(rule("to", callees))),
    }})
}

fn add_entrance(plan: &mut Plan, application: &Caixa, entrance: &Entrance, namespace: &Namespace) {
    let name = application.name();
    if entrance.gateway.is_none() {
        let spec =
            json!({"gatewayClassName": "engenho", "listeners": [{"name": "http", "protocol": "HTTP", "port": 80}]});
        plan.add(application, OwnedKind::Gateway, name, json!({"spec": spec}));
    }
    let service = namespace
        .named(&entrance.para)
        .map(|callee| namespace.owned(callee, OwnedKind::Service, callee.name()));
    let port = entrance
        .port
        .map(u64::from)
        .or_else(|| service?["spec"]["ports"][0]["port"].as_u64())
        .unwrap_or(8080);
    let matches: Vec<Value> = entrance
        .paths
        .iter()
        .map(|path| json!({"path": {"type": "PathPrefix", "value": path}}))
        .collect();
    let spec = json!({
        "parentRefs": [entrance.gateway.clone().unwrap_or(json!({"name": name}))],
        "hostnames": entrance.host.as_ref().map(|host| [host]),
        "rules": [{"matches": Some(matches).filter(|matches| !matches.is_empty()), "backendRefs": [{"name": entrance.para, "port": port}]}],
    });
    plan.add(application, OwnedKind::HTTPRoute, name, json!({"spec": spec}));
}

/// Returns the reason that these members are not isolated.
fn leak(members: &[&str], namespace: &Namespace, nodes: &[NodeTraffic]) -> Option<String> {
    if let Some(member) = members
        .iter()
        .find(|member| namespace.placement(member).is_some_and(|pods| pods.uses_host_network))
    {
        return Some(format!("{member} uses the host's network"));
    }
    let node = nodes_of(members, namespace, nodes).find(|node| !node.enforces_policies)?;
    Some(format!(
        "node {} leaves NetworkPolicies to an add-on, which engenho cannot check",
        node.name
    ))
}

/// Returns a contract's entry in the status.
fn report(application: &Caixa, contract: &Contract, namespace: &Namespace, nodes: &[NodeTraffic]) -> Value {
    let ((de, para), policies) = (contract.ends(), &application.spec.application.politicas);
    let mut report = json!({"de": de, "para": para});
    let name = format!("{}.{para}", application.name());
    let missing = namespace
        .owned(application, OwnedKind::NetworkPolicy, &name)
        .is_null()
        .then(|| format!("the NetworkPolicy {name} does not exist"));
    match missing.or_else(|| leak(&[de, para], namespace, nodes)) {
        Some(reason) => report["notEnforced"]["isolation"] = reason.into(),
        None => report["enforced"]["isolation"] = format!("NetworkPolicy {name}").into(),
    }
    let proxies = nodes_of(&[de], namespace, nodes).filter(|_| contract.is_http());
    let mut failures = proxies.filter_map(|node| {
        Some(format!(
            "node {} cannot proxy it: {}",
            node.name,
            node.proxy_error.as_ref()?
        ))
    });
    if let Some(reason) = closure(application, contract, namespace, nodes).or_else(|| failures.next()) {
        report["closed"] = reason.into();
        return report;
    }
    if policies.mtls_required {
        report["enforced"]["mtlsRequired"] = "WireGuard between nodes".into();
    }
    let rules = [
        ("timeout", policies.timeout.is_some()),
        ("retries", policies.retries.is_some()),
        ("circuitBreaker", policies.circuit_breaker.is_some()),
        ("rateLimit", policies.rate_limit.is_some()),
        ("endpoint", contract.endpoint.is_some()),
        ("subject", contract.subject.is_some()),
        ("slot", contract.slot.is_some()),
    ];
    for (rule, _) in rules.into_iter().filter(|(_, is_set)| *is_set) {
        match contract.is_http() {
            true => report["enforced"][rule] = "the gateway on the caller's node".into(),
            false => report["notEnforced"][rule] = "the gateway reads only HTTP".into(),
        }
    }
    report
}

/// Returns the reason that the entrance does not serve.
fn entrance_problem(application: &Caixa, namespace: &Namespace) -> Option<String> {
    let status = |kind| &namespace.owned(application, kind, application.name())["status"];
    let (gateway, parent) = (status(OwnedKind::Gateway), &status(OwnedKind::HTTPRoute)["parents"][0]);
    let mut conditions = [&gateway["listeners"][0], gateway, parent]
        .into_iter()
        .flat_map(|status| items(&status["conditions"]));
    match conditions
        .find(|one| matches!(text(&one["type"]), "Accepted" | "Programmed" | "ResolvedRefs") && one["status"] != "True")
    {
        Some(one) if one["reason"] == "PortUnavailable" => Some(format!(
            "{}; `entrada.gateway` can name an existing Gateway",
            text(&one["message"])
        )),
        Some(one) => Some(text(&one["message"]).to_owned()),
        None => (parent["controllerName"] != "engenho.io/gateway")
            .then(|| "no Gateway of the class engenho has accepted the route".to_owned()),
    }
}

fn readiness(application: &Caixa, namespace: &Namespace, nodes: &[NodeTraffic], reports: &[Value]) -> Readiness {
    let spec = &application.spec.application;
    let mut members = Vec::new();
    for wanted in &spec.membros {
        match namespace.all_named(&wanted.caixa).find(|caixa| wanted.accepts(caixa)) {
            Some(member) => members.push(member),
            None => {
                return not_ready(
                    "MemberMissing",
                    format!("the member {wanted} does not exist in this namespace"),
                );
            }
        }
    }
    let closed = || {
        spec.contratos
            .iter()
            .zip(reports)
            .find_map(|(contract, report)| Some(format!("{contract}: {}", report["closed"].as_str()?)))
    };
    let names: Vec<&str> = members.iter().map(|member| member.name()).collect();
    let is_current = |member: &Caixa| {
        member.object["status"]["conditions"][0]["observedGeneration"] == member.object["metadata"]["generation"]
    };
    let late = members
        .iter()
        .find(|member| !is_ready(&member.object) || !is_current(member));
    let problem = namespace
        .hold(application)
        .or_else(|| Some(not_ready("ContractClosed", closed()?)))
        .or_else(|| late.map(|member| not_ready("MemberNotReady", format!("{member} is not ready"))))
        .or_else(|| {
            Some(not_ready(
                "EntranceNotReady",
                spec.entrada.as_ref().and(entrance_problem(application, namespace))?,
            ))
        });
    let partial = reports
        .iter()
        .any(|report| !report["notEnforced"].is_null())
        .then(|| "see `notEnforced` in status.contratos".to_owned());
    problem.unwrap_or_else(|| match leak(&names, namespace, nodes).or(partial) {
        Some(message) => Readiness {
            message,
            ..ready("PartlyEnforced")
        },
        None => ready("Enforced"),
    })
}
