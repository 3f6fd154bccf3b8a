//! Joins the translated objects with addresses and ports, which gives the frontends and the statuses of Gateways.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use engenho_controller_runtime::Key;
use engenho_gateway_config::{self as config, Entry, Frontend, Mode, Transport};
use foundation::ordered::Order as _;

use super::admission::Slot;
use super::attachments::Restriction;
use super::context::{Context, Gateway};
use super::covered::CoveredNames;
use super::globals::{Globals, PROXY_PROTOCOL};
use super::ingress::{self, IngressPlan};
use super::listeners::Listener;
use super::owners::{Access, Owners};
use super::report::{Condition, LISTED_MAX, ListenerStatus, Problem, Report, Status};
use super::routes::RoutePlan;
use super::sites::Sites;
use super::{Network, Plan};
use crate::addresses::plan::{Need, Request, Shortage};
use crate::api::{GROUP, Id, Kind, Objects, Reference};
use crate::host::{Health, Host};
use crate::names::CLASS;
use crate::order::{Order, is_wanted};

/// The owner of the address of all Ingresses.
const INGRESS_OWNER: &str = "IngressClass/engenho";

/// The addresses that a Gateway listens on, and the addresses that its status lists.
#[derive(Default)]
struct Placement {
    /// Empty for all addresses of the members.
    bound: Vec<IpAddr>,
    listed: Vec<IpAddr>,
}

struct Assembly<'a> {
    network: &'a Network<'a>,
    owners: &'a Owners,
    globals: &'a Globals,
    /// The ports in use, each with its addresses and its user.
    claims: Vec<(Transport, u16, Vec<IpAddr>, String)>,
    covered: CoveredNames<'a>,
    plan: Plan,
}

pub(crate) fn plan(
    objects: &Objects,
    context: &Context,
    routes: &BTreeMap<Id, Slot<RoutePlan>>,
    restrictions: BTreeMap<&Id, Restriction>,
    ingresses: &BTreeMap<Id, Slot<IngressPlan>>,
    mut sites: Sites,
    owners: &Owners,
    network: &Network<'_>,
) -> Plan {
    let plan = Plan {
        entries: routes.values().filter_map(|route| route.plan.entry.clone()).collect(),
        reports: routes
            .iter()
            .filter_map(|(id, route)| Some((id.clone(), route.plan.report.clone()?)))
            .collect(),
        ..Plan::default()
    };
    let mut assembly = Assembly {
        network,
        owners,
        globals: &context.globals,
        claims: service_ports(network),
        covered: CoveredNames::new(owners),
        plan,
    };
    assembly.plan.entries.extend(context.certificates.clone());
    for (id, refusal) in &context.classes {
        let status = Status::Class(Condition::unless("Accepted", refusal.as_ref()));
        assembly
            .plan
            .reports
            .insert(id.clone(), Report::new(&objects.classes[id], status));
    }
    let mut attached: BTreeMap<&str, usize> = BTreeMap::new();
    for (id, route) in routes {
        let kept = restrictions.get(id).map(|restriction| &restriction.kept);
        for listener in &route.plan.listeners {
            let is_kept = kept.is_none_or(|kept| kept.iter().any(|at| at.listener == *listener));
            *attached.entry(listener).or_default() += usize::from(is_kept);
        }
    }
    for (id, restriction) in restrictions {
        restriction.apply(id, &mut assembly.plan);
    }
    let mut ours: Vec<_> = ingresses
        .iter()
        .filter(|(_, slot)| slot.plan.is_ours)
        .map(|(id, plan)| (&*objects.ingresses[id], plan))
        .collect();
    ours.sort_by_cached_key(|(object, _)| object.age());
    // The oldest user of a port keeps it. `None` stands for the Ingresses.
    let mut users: Vec<_> = context
        .gateways
        .values()
        .map(|gateway| (gateway.object.age(), Some(gateway)))
        .collect();
    users.extend(ours.first().map(|(oldest, _)| (oldest.age(), None)));
    users.order_by(|one, other| one.0.cmp(&other.0));
    for ((created, _), user) in users {
        match user {
            Some(gateway) => assembly.gateway(gateway, &attached),
            None => assembly.ingresses(&ours, std::mem::take(&mut sites), created),
        }
    }
    assembly.policies(context, routes);
    assembly.warnings(objects, ingresses);
    assembly.plan
}

/// Returns the ports of the LoadBalancer Services that use the nodes' addresses. Their traffic never reaches a socket.
fn service_ports(network: &Network<'_>) -> Vec<(Transport, u16, Vec<IpAddr>, String)> {
    let mut claims = Vec::new();
    for service in network.balancers {
        let listed = service
            .status
            .iter()
            .filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref())
            .flatten();
        let mut addresses: Vec<IpAddr> = listed.filter_map(|ingress| ingress.ip.as_ref()?.parse().ok()).collect();
        addresses.retain(|address| network.hosts.iter().any(|host| host.addresses.contains(address)));
        for port in service
            .spec
            .iter()
            .flat_map(|spec| spec.ports.iter().flatten())
            .filter(|_| !addresses.is_empty())
        {
            let transport = if port.protocol.as_deref() == Some("UDP") {
                Transport::Udp
            } else {
                Transport::Tcp
            };
            claims.push((
                transport,
                port.port as u16,
                addresses.clone(),
                format!("Service/{}", Key::of(&**service)),
            ));
        }
    }
    claims
}

impl Assembly<'_> {
    /// Reports the Ingresses without an IngressClass, and the problems of the settings.
    fn warnings(&mut self, objects: &Objects, ingresses: &BTreeMap<Id, Slot<IngressPlan>>) {
        for (id, slot) in ingresses {
            if !slot.plan.is_ours && !slot.plan.warnings.is_empty() {
                let status = Status::Warnings(slot.plan.warnings.clone());
                self.plan
                    .reports
                    .insert(id.clone(), Report::new(&objects.ingresses[id], status));
            }
        }
        if let Some(class) = objects.ingress_classes.get(&Id::new(Kind::IngressClass, "", CLASS)) {
            let status = Status::Warnings(self.globals.warnings.clone());
            self.plan.reports.insert(class.id.clone(), Report::new(class, status));
        }
    }

    fn servers(&self) -> impl Iterator<Item = &Host> {
        self.network
            .hosts
            .iter()
            .filter(|host| host.serves_gateways && host.health != Health::Down)
    }

    fn place(&mut self, owner: &str, created: i64, wanted: &[IpAddr]) -> Result<Placement, Problem> {
        self.plan.requests.push(Request {
            owner: owner.to_owned(),
            created,
            addresses: wanted.to_vec(),
            preferred: Vec::new(),
            need: Need::Gateway,
        });
        let own = |addresses: &[IpAddr]| Placement {
            bound: addresses.to_vec(),
            listed: addresses.to_vec(),
        };
        if self.network.allocations.has_pool {
            return match self.network.allocations.by_owner.get(owner) {
                Some(Ok(addresses)) if wanted.iter().all(|address| addresses.contains(address)) => Ok(own(addresses)),
                Some(Err(shortage @ Shortage::Exhausted)) => {
                    Err(Problem::new("AddressNotAssigned", shortage.to_string()))
                }
                Some(Err(shortage)) => Err(Problem::new("AddressNotUsable", shortage.to_string())),
                _ => Err(Problem::new(
                    "AddressNotAssigned",
                    "waiting for an address from the pool",
                )),
            };
        }
        let is_of_member = |address: &&IpAddr| {
            self.network
                .hosts
                .iter()
                .any(|host| host.serves_gateways && host.addresses.contains(address))
        };
        if let Some(foreign) = wanted.iter().find(|address| !is_of_member(address)) {
            return Err(Problem::new(
                "AddressNotUsable",
                format!("{foreign} is not the address of a control member, and there is no --lb-pool"),
            ));
        }
        let listed: BTreeSet<IpAddr> = self.servers().flat_map(|host| &host.addresses).copied().collect();
        Ok(match wanted {
            [] => Placement {
                bound: Vec::new(),
                listed: listed.into_iter().collect(),
            },
            _ => own(wanted),
        })
    }

    /// Adds a frontend, unless its port is in use. The inner problem is that no member could open it.
    fn listen(&mut self, owner: &str, frontend: Frontend) -> Result<Option<Problem>, Problem> {
        let (sockets, addresses) = (frontend.sockets(), &frontend.addresses);
        let (transport, port) = (sockets[0].transport, frontend.port);
        let overlaps = |other: &[IpAddr]| {
            addresses.is_empty() || other.is_empty() || other.iter().any(|address| addresses.contains(address))
        };
        if let Some((.., user)) = self
            .claims
            .iter()
            .find(|claim| (claim.0, claim.1) == (transport, port) && overlaps(&claim.2))
        {
            let message = format!(
                "{} is used by {user}: choose another port, or set --lb-pool for separate addresses",
                sockets[0]
            );
            return Err(Problem::new("PortUnavailable", message));
        }
        self.claims.push((transport, port, addresses.clone(), owner.to_owned()));
        self.plan.entries.insert(
            format!("frontend/{owner}/{transport:?}/{port}").into(),
            Arc::new(Entry::Frontend(frontend)),
        );
        let failure = |host: &Host| {
            let (socket, why) = host
                .socket_errors
                .iter()
                .find(|(socket, _)| sockets.iter().any(|own| own.to_string() == *socket))?;
            Some(format!("{} failed to listen on {socket}: {why}", host.name))
        };
        let failures: Vec<String> = self.servers().filter_map(failure).collect();
        Ok(match self.servers().count() {
            0 => Some(Problem::new("Pending", "no control member runs the gateway")),
            _ if failures.is_empty() => None,
            _ => Some(Problem::new("PortUnavailable", failures.join("; "))),
        })
    }

    fn gateway(&mut self, gateway: &Gateway, attached: &BTreeMap<&str, usize>) {
        let (object, owner) = (&gateway.object, gateway.object.id.to_string());
        let placement = match &gateway.refusal {
            Some(refusal) => Err(Problem::new("Invalid", &refusal.message)),
            None => self.place(&owner, object.created, &gateway.addresses),
        };
        let mut ports: BTreeMap<(Transport, u16), Vec<&Listener>> = BTreeMap::new();
        for listener in gateway.listeners.iter().filter(|listener| listener.defect().is_none()) {
            ports
                .entry((listener.mode.unwrap_or_default().transport(), listener.spec.port))
                .or_default()
                .push(listener);
        }
        let mut results = BTreeMap::new();
        for ((_, port), listeners) in &ports {
            let result = match &placement {
                Ok(placement) => self.listen(&owner, frontend(gateway, *port, listeners, placement, self.globals)),
                Err(problem) => Ok(Some(Problem::new("Pending", &problem.message))),
            };
            results.extend(listeners.iter().map(|listener| (&*listener.id, result.clone())));
        }
        let statuses = |of: &Id| -> Vec<ListenerStatus> {
            let own = gateway.listeners.iter().filter(|listener| listener.owner == *of);
            own.map(|listener| listener_status(listener, results.get(&*listener.id), attached))
                .collect()
        };
        let mut listener_sets = 0;
        for (set, refusal) in &gateway.sets {
            let is_valid = gateway
                .listeners
                .iter()
                .any(|listener| listener.owner == set.id && listener.defect().is_none());
            let invalid = (!is_valid).then(|| Problem::new("ListenersNotValid", "none of the listeners is valid"));
            let refusal = refusal.clone().or(invalid);
            let pending = placement
                .as_ref()
                .err()
                .map(|problem| Problem::new("ParentNotProgrammed", &problem.message));
            listener_sets += usize::from(refusal.is_none());
            let conditions = vec![
                Condition::unless("Accepted", refusal.as_ref()),
                Condition::unless("Programmed", refusal.or(pending).as_ref()),
            ];
            let status = Status::ListenerSet {
                conditions,
                listeners: statuses(&set.id),
            };
            self.plan.reports.insert(set.id.clone(), Report::new(set, status));
        }
        let unserved = results
            .values()
            .map(|result| result.clone().unwrap_or_else(Some))
            .collect::<Option<Vec<Problem>>>();
        let unserved = unserved.and_then(|all| Some(Problem::new("NoResources", &all.first()?.message)));
        let listeners = statuses(&object.id);
        let status = Status::Gateway {
            conditions: gateway_conditions(gateway, &listeners, placement.as_ref().err().or(unserved.as_ref())),
            addresses: placement.map(|placement| placement.listed).unwrap_or_default(),
            listeners,
            listener_sets,
        };
        self.plan.reports.insert(object.id.clone(), Report::new(object, status));
        self.gateway_orders(gateway);
    }

    fn gateway_orders(&mut self, gateway: &Gateway) {
        let has_http = gateway
            .listeners
            .iter()
            .any(|listener| listener.mode == Some(Mode::Http) && listener.refusal.is_none());
        let sets = gateway
            .sets
            .iter()
            .map(|(set, _)| (&set.id, &set.uid, &set.annotations));
        let object = &gateway.object;
        for (id, uid, _) in sets
            .chain([(&object.id, &object.uid, &object.annotations)])
            .filter(|(.., annotations)| is_wanted(annotations))
        {
            let own = gateway
                .listeners
                .iter()
                .filter(|listener| listener.owner == *id && listener.refusal.is_none());
            for listener in own.filter(|listener| matches!(listener.mode, Some(Mode::Https | Mode::Terminate))) {
                let secret = listener
                    .spec
                    .tls
                    .certificate_refs
                    .first()
                    .filter(|reference| reference.is_core("Secret"));
                if let Some(secret) = secret.map(|secret| secret.key(&id.key.namespace)) {
                    let answering = has_http.then(|| object.id.key.to_string());
                    self.order(id, uid, secret, listener.spec.hostname.as_slice(), answering);
                }
            }
        }
    }

    /// Asks for a certificate for those of `hosts` that the object's namespace owns.
    fn order(&mut self, id: &Id, uid: &Arc<str>, secret: Key, hosts: &[String], gateway: Option<String>) {
        let is_own = |host: &&String| self.owners.access(host, &id.key.namespace) == Access::Owner;
        let foreign = |host: &String| {
            let owner = self.owners.namespace_of(host).unwrap_or_default();
            format!("{host} belongs to the namespace {owner}")
        };
        let mut covering = BTreeMap::new();
        for host in hosts.iter().filter(is_own) {
            let name = self.covered.foreign_name(host, &id.key.namespace);
            covering.extend(name.map(|name| (host.clone(), name.to_owned())));
        }
        self.plan.orders.push(Order {
            owner: id.clone(),
            uid: Arc::clone(uid),
            secret,
            hosts: hosts.iter().filter(is_own).cloned().collect(),
            foreign: hosts.iter().find(|host| !is_own(host)).map(foreign),
            covering,
            gateway,
        });
    }

    /// Adds all Ingresses, which are sorted by age.
    fn ingresses(
        &mut self,
        all: &[(
            &crate::api::Object<k8s_openapi::api::networking::v1::IngressSpec>,
            &Slot<IngressPlan>,
        )],
        sites: Sites,
        created: i64,
    ) {
        let listener = |id: &str, mode| config::Listener {
            id: id.into(),
            mode,
            ..config::Listener::default()
        };
        let secure = sites.listeners;
        self.plan.entries.extend(sites.entries);
        let default = self.globals.edge.default_certificate.clone();
        self.plan.entries.extend(default.zip(self.globals.certificate.clone()));
        let edge = self
            .globals
            .ingress_edge(Vec::from_iter(sites.client_certificate_hosts));
        let (placement, mut problems) = (self.place(INGRESS_OWNER, created, &[]), Vec::new());
        let mut is_served = false;
        for (port, listeners) in [(80, vec![listener(ingress::HTTP_LISTENER, Mode::Http)]), (443, secure)] {
            let Ok(placement) = &placement else { break };
            let frontend = Frontend {
                gateway: ingress::GATEWAY.to_owned(),
                addresses: placement.bound.clone(),
                port,
                listeners,
                is_ingress: true,
                edge: edge.clone(),
                ..Frontend::default()
            };
            let result = self.listen(INGRESS_OWNER, frontend);
            is_served |= result.is_ok();
            problems.extend(result.unwrap_or_else(Some));
        }
        let is_waiting =
            self.network.allocations.has_pool && !self.network.allocations.by_owner.contains_key(INGRESS_OWNER);
        problems.extend(placement.as_ref().err().filter(|_| !is_waiting).cloned());
        let addresses = placement
            .ok()
            .filter(|_| is_served)
            .map(|placement| placement.listed)
            .unwrap_or_default();
        for (object, slot) in all {
            let of_hosts = sites.warnings.get(&object.id).into_iter().flatten();
            let warnings = slot
                .plan
                .warnings
                .iter()
                .chain(of_hosts)
                .chain(&problems)
                .cloned()
                .collect();
            let status = Status::Ingress {
                addresses: addresses.clone(),
                warnings,
            };
            self.plan.reports.insert(object.id.clone(), Report::new(object, status));
            for tls in object
                .spec
                .tls
                .iter()
                .flatten()
                .filter(|_| is_served && slot.is_whole() && !slot.plan.is_canary && is_wanted(&object.annotations))
            {
                if let Some(name) = tls.secret_name.as_deref().filter(|name| !name.is_empty()) {
                    let (secret, hosts) = (
                        Key::new(object.namespace(), name),
                        tls.hosts.as_deref().unwrap_or_default(),
                    );
                    self.order(
                        &object.id,
                        &object.uid,
                        secret,
                        hosts,
                        Some(ingress::GATEWAY.to_owned()),
                    );
                }
            }
        }
    }

    /// Reports each BackendTLSPolicy for the Gateways that send HTTP requests to its Services.
    fn policies(&mut self, context: &Context, routes: &BTreeMap<Id, Slot<RoutePlan>>) {
        let mut users: BTreeMap<&Key, BTreeSet<&Id>> = BTreeMap::new();
        let is_http = |id: &Id| matches!(id.kind, Kind::HttpRoute | Kind::GrpcRoute);
        for (_, route) in routes
            .iter()
            .take_while(|_| !context.policies.is_empty())
            .filter(|(id, _)| is_http(id))
        {
            for backend in &route.plan.uses.backends {
                users.entry(&backend.service).or_default().extend(&route.plan.gateways);
            }
        }
        for policy in &context.policies {
            let targets = policy
                .object
                .spec
                .target_refs
                .iter()
                .filter(|target| target.is_core("Service"));
            let gateways = targets
                .filter_map(|target| users.get(&Key::new(policy.object.namespace(), &target.name)))
                .flat_map(|gateways| gateways.iter().take(LISTED_MAX));
            let ancestor = |gateway: &&Id| {
                let reference = Reference {
                    group: Some(GROUP.to_owned()),
                    kind: Some(Kind::Gateway.name().to_owned()),
                    namespace: Some(gateway.key.namespace.to_string()),
                    name: gateway.key.name.to_string(),
                    ..Reference::default()
                };
                (reference, policy.conditions.clone())
            };
            let status = Status::Ancestors(
                gateways
                    .collect::<BTreeSet<_>>()
                    .into_iter()
                    .take(LISTED_MAX)
                    .map(ancestor)
                    .collect(),
            );
            self.plan
                .reports
                .insert(policy.object.id.clone(), Report::new(&policy.object, status));
        }
    }
}

fn frontend(
    gateway: &Gateway,
    port: u16,
    listeners: &[&Listener],
    placement: &Placement,
    globals: &Globals,
) -> Frontend {
    let listener = |listener: &&Listener| config::Listener {
        id: Arc::clone(&listener.id),
        hostname: listener.spec.hostname.clone(),
        mode: listener.mode.unwrap_or_default(),
        certificates: listener.certificates.clone(),
    };
    Frontend {
        gateway: gateway.object.id.key.to_string(),
        addresses: placement.bound.clone(),
        port,
        listeners: listeners.iter().map(listener).collect(),
        client_validation: listeners
            .iter()
            .find_map(|listener| listener.client_validation.as_deref().cloned()),
        backend_certificate: gateway.backend_certificate.clone().unwrap_or_default(),
        is_ingress: false,
        edge: globals.gateway_edge(gateway.object.annotation(PROXY_PROTOCOL) == Some("true")),
    }
}

/// `result` is that of [`Assembly::listen`] for the listener's port.
fn listener_status(
    listener: &Listener,
    result: Option<&Result<Option<Problem>, Problem>>,
    attached: &BTreeMap<&str, usize>,
) -> ListenerStatus {
    let refusal = listener
        .refusal
        .as_ref()
        .or(result.and_then(|result| result.as_ref().err()));
    let unserved = listener.defect().or_else(|| result?.clone().unwrap_or_else(Some));
    let conflict = listener.refusal.clone().filter(|_| listener.is_conflicted());
    ListenerStatus {
        name: listener.spec.name.clone(),
        kinds: listener.kinds.clone(),
        attached_routes: attached.get(&*listener.id).copied().unwrap_or(0),
        conditions: vec![
            Condition::unless("Accepted", refusal),
            Condition::unless("Programmed", unserved.as_ref()),
            Condition::unless("ResolvedRefs", listener.unresolved.as_ref()),
            Condition {
                kind: "Conflicted",
                is_true: conflict.is_some(),
                why: conflict.unwrap_or_else(|| Problem::new("NoConflicts", "")),
            },
        ],
    }
}

/// Returns `Programmed` for a Gateway that has its ports. It is false if every listener has a defect, and names those
/// that have one.
fn programmed(gateway: &Gateway) -> Condition {
    let defect = |listener: &Listener| Some(format!("{}: {}", listener.spec.name, listener.defect()?.message));
    let defects = Vec::from_iter(gateway.listeners.iter().filter_map(defect));
    let message = format!("listeners that are not served: {}", defects.join("; "));
    match defects.len() {
        0 => Condition::unless("Programmed", None),
        count if count < gateway.listeners.len() => {
            Condition::because("Programmed", Problem::new("Programmed", message))
        }
        _ => Condition::unless("Programmed", Some(&Problem::new("Invalid", message))),
    }
}

fn gateway_conditions(gateway: &Gateway, listeners: &[ListenerStatus], unserved: Option<&Problem>) -> Vec<Condition> {
    let refused: Vec<&ListenerStatus> = listeners
        .iter()
        .filter(|listener| !listener.conditions[0].is_true)
        .collect();
    let faults = refused
        .iter()
        .map(|listener| format!("{}: {}", listener.name, listener.conditions[0].why.message));
    let invalid = Problem::new("ListenersNotValid", faults.collect::<Vec<_>>().join("; "));
    let accepted = match (&gateway.refusal, refused.len()) {
        (Some(_), _) | (None, 0) => Condition::unless("Accepted", gateway.refusal.as_ref()),
        (None, count) if count < listeners.len() => Condition::because("Accepted", invalid),
        (None, _) => Condition::unless("Accepted", Some(&invalid)),
    };
    let rejected = (!accepted.is_true).then(|| Problem::new("Invalid", &accepted.why.message));
    let mut conditions = vec![
        accepted,
        match rejected.as_ref().or(unserved) {
            None => programmed(gateway),
            problem => Condition::unless("Programmed", problem),
        },
        Condition::unless("ResolvedRefs", gateway.backend_certificate.as_ref().err()),
    ];
    if gateway.listeners.iter().any(|listener| {
        listener
            .client_validation
            .as_ref()
            .is_some_and(|validation| validation.is_optional)
    }) {
        let why = Problem::new("ConfigurationChanged", "clients without a valid certificate are served");
        conditions.push(Condition::because("InsecureFrontendValidationMode", why));
    }
    conditions
}
