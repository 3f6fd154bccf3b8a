//! Admission of the fields by which a tenant's Service could receive others' traffic (CVE-2020-8554), or send traffic into
//! another namespace (CVE-2021-25740).
//!
//! Only what a write adds is checked. What an administrator has written therefore stays allowed, with the same ports.

mod endpoints;
mod listeners;
mod plan;

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::{Admitter, Loopback, Write};
use engenho_apiserver::grants::{self, Grant};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::tenants::is_tenant;
use engenho_apiserver::{Status, object};
use engenho_endpoints::{ADDRESS_SETTINGS, NODE_BALANCER_ANNOTATION, NODE_BALANCER_CLASS, POOL_KEY};
use serde_json::Value;

use self::plan::{Address, Addresses, Balancer, Exposure, GRANT, Granted, Refusal, Source, node_ports};
use super::{ADDRESS_ANNOTATION, LEASE_PREFIX, OWNER_ANNOTATION, SHARERS_ANNOTATION};
use crate::api::GROUP;
use crate::names::SYSTEM;

/// Maximum number of frontends that a tenant's write may add, and that an upgrade grants to a namespace.
const FRONTENDS_MAX: usize = 4_096;

/// The admission plugin.
pub struct ServiceAddresses {
    /// False with `--disable load-balancer`.
    pub has_load_balancer: bool,
}

#[async_trait::async_trait]
impl Admitter for ServiceAddresses {
    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool {
        matches!(
            (group, plural, subresource),
            ("", "services", "" | "status") | ("", "endpoints", "") | ("discovery.k8s.io", "endpointslices", "")
        ) || group == GROUP && subresource.is_empty() && listeners::KINDS.contains(&plural)
    }

    fn uses_managed_fields(&self) -> bool {
        false
    }

    async fn validate(&self, write: &Write<'_>, new: &Value) -> Result<TxnExtras, Status> {
        let old = write.old.unwrap_or(&Value::Null);
        let refusal = match &*write.resource().plural {
            "services" => self.service_refusal(write, new, old).await?,
            plural if listeners::KINDS.contains(&plural) => listeners::refusal(&write.server(), plural, new, old)?,
            _ => endpoints::refusal(write, new, old).await?,
        };
        match refusal {
            Some(message) => Err(write.forbidden(new, &message)),
            None => Ok(TxnExtras::default()),
        }
    }

    fn ports_in_use(&self, server: &Loopback) -> Result<Vec<u16>, Status> {
        Ok(listeners::in_use(server)?.into_keys().collect())
    }
}

impl ServiceAddresses {
    async fn service_refusal(&self, write: &Write<'_>, new: &Value, old: &Value) -> Result<Option<String>, Status> {
        let server = write.server();
        let namespace = object::namespace(new);
        let exposure = |service| -> Result<Exposure, Status> {
            let balancer = match self.has_load_balancer {
                true => balancer_of(&server, service)?,
                false => Balancer::Other,
            };
            let mut exposure = Exposure::of(service, balancer);
            // The administrator's load balancer ignores the annotation with which a Service chooses the built-in one.
            if balancer != Balancer::Other && balancer_default(&server, namespace)?.as_deref() == Some("false") {
                exposure.extend(Exposure::of(service, Balancer::Other));
            }
            Ok(exposure)
        };
        if let Some(message) = node_port_refusal(write, new, old).await? {
            return Ok(Some(message));
        }
        let added = Vec::from_iter(exposure(new)?.beyond(&exposure(old)?).take(FRONTENDS_MAX + 1));
        if added.is_empty() || !is_tenant(write).await? {
            return Ok(None);
        }
        if added.len() > FRONTENDS_MAX {
            return Ok(Some(format!(
                "the Service adds more than {FRONTENDS_MAX} pairs of an external address and a port"
            )));
        }
        let storage = server.storage();
        storage.linearize().await.map_err(|error| storage.read_status(&error))?;
        let granted = Granted::parse(&annotation(&server, namespace, GRANT)?.unwrap_or_default());
        let addresses = read_addresses(&server)?;
        let writes_status = new["status"]["loadBalancer"]["ingress"] != old["status"]["loadBalancer"]["ingress"];
        Ok(added.iter().find_map(|(source, frontend)| {
            // An address that she writes there herself does not come from a load balancer.
            let source = if writes_status { Source::External } else { *source };
            let refusal = addresses.check(namespace, &granted, source, frontend).err()?;
            Some(format!(
                "the Service may not receive the traffic to {frontend}, because {refusal}; an administrator can allow it \
                 by adding {frontend} to the annotation {GRANT} of the namespace {namespace}"
            ))
        }))
    }
}

/// Returns the reason to refuse a tenant's new node port. It would win over a Gateway's listener.
async fn node_port_refusal(write: &Write<'_>, new: &Value, old: &Value) -> Result<Option<String>, Status> {
    let added = &node_ports(new) - &node_ports(old);
    if added.is_empty() || !is_tenant(write).await? {
        return Ok(None);
    }
    let server = write.server();
    let storage = server.storage();
    storage.linearize().await.map_err(|error| storage.read_status(&error))?;
    let listened = listeners::in_use(&server)?;
    let options = server.options();
    let usual = options.usual_node_ports();
    let is_kept = |port: &u16| {
        let mut listening = listened.get(port).into_iter().flatten();
        options.member_ports.contains(port) || !usual.contains(port) || listening.any(|it| it != object::namespace(new))
    };
    Ok(added.into_iter().find(is_kept).map(|port| {
        format!(
            "only an administrator may give a Service the node port {port}, because members or Gateways may listen \
             there; leave the port out, or choose another from {} to {}",
            usual.start(),
            usual.end()
        )
    }))
}

/// Returns the grants without which a tenant could not create the stored Services again. An import drops their
/// status, so with `is_import` each address that they request counts as in use.
pub(crate) fn missing_address_grants(server: &Loopback, is_import: bool) -> Result<Vec<Grant>, Status> {
    let addresses = read_addresses(server)?;
    let mut missing: BTreeMap<String, (BTreeSet<String>, BTreeSet<String>)> = BTreeMap::new();
    for service in grants::objects(server, "", "services")? {
        let namespace = object::namespace(&service);
        let granted = Granted::parse(&annotation(server, namespace, GRANT)?.unwrap_or_default());
        // The built-in load balancer may be disabled. Only a request that the status confirms is in use.
        for balancer in [balancer_of(server, &service)?, Balancer::Other] {
            let exposure = Exposure::of(&service, balancer);
            let served = BTreeSet::from_iter(exposure.served());
            let nothing = Exposure::default();
            for (source, frontend) in exposure.beyond(&nothing).take(FRONTENDS_MAX) {
                let Err(refusal) = addresses.check(namespace, &granted, source, &frontend) else {
                    continue;
                };
                let is_in_use = match &frontend.address {
                    Address::Ip(_) if is_import && source == Source::Requested => refusal != Refusal::PortInUse,
                    Address::Ip(ip) => source != Source::Assigned && served.contains(ip),
                    // An import drops the status.
                    Address::Nodes if served.is_empty() => refusal == Refusal::NodePortRange,
                    Address::Nodes => !served.is_disjoint(&addresses.nodes),
                    Address::Invalid(_) => false,
                };
                if is_in_use {
                    let (frontends, names) = missing.entry(namespace.to_owned()).or_default();
                    frontends.insert(frontend.to_string());
                    names.insert(object::name(&service).to_owned());
                }
            }
        }
    }
    let mut grants = Vec::new();
    for (namespace, (frontends, names)) in missing {
        let before = annotation(server, &namespace, GRANT)?;
        let entries = Vec::from_iter(before.into_iter().chain(frontends).take(FRONTENDS_MAX));
        let reason = format!("the Service {}", Vec::from_iter(names).join(", "));
        grants.push(Grant::on_namespace(
            &namespace,
            "annotations",
            GRANT,
            &entries.join(","),
            &reason,
        ));
    }
    Ok(grants)
}

fn annotation(server: &Loopback, namespace: &str, name: &str) -> Result<Option<String>, Status> {
    let stored = server.get(&storage_key::cluster_scoped(storage_key::NAMESPACES, namespace))?;
    Ok(stored.and_then(|stored| Some(stored["metadata"]["annotations"][name].as_str()?.to_owned())))
}

fn pool_setting(server: &Loopback) -> Result<Option<String>, Status> {
    let stored = server.get(&storage_key::namespaced(
        storage_key::CONFIG_MAPS,
        SYSTEM,
        ADDRESS_SETTINGS,
    ))?;
    Ok(stored.and_then(|stored| Some(stored["data"][POOL_KEY].as_str()?.to_owned())))
}

/// Returns the load balancer of a Service while the built-in one runs, by the rules of [`engenho_endpoints::uses_pool`].
fn balancer_of(server: &Loopback, service: &Value) -> Result<Balancer, Status> {
    let class = service["spec"]["loadBalancerClass"].as_str();
    if service["spec"]["type"] != "LoadBalancer" || class.is_some_and(|class| class != NODE_BALANCER_CLASS) {
        return Ok(Balancer::Other);
    }
    let own = service["metadata"]["annotations"][NODE_BALANCER_ANNOTATION].as_str();
    let enabled = own
        .map(str::to_owned)
        .or(balancer_default(server, object::namespace(service))?);
    Ok(match enabled.as_deref() {
        Some("false") => Balancer::Other,
        _ if class.is_none() && pool_setting(server)?.is_some() => Balancer::Pool,
        _ => Balancer::Nodes,
    })
}

/// Returns the value of the built-in load balancer's annotation for the Services of a namespace that have none.
fn balancer_default(server: &Loopback, namespace: &str) -> Result<Option<String>, Status> {
    let own = annotation(server, namespace, NODE_BALANCER_ANNOTATION)?;
    Ok(own.or(annotation(server, SYSTEM, NODE_BALANCER_ANNOTATION)?))
}

fn read_addresses(server: &Loopback) -> Result<Addresses, Status> {
    let pool = pool_setting(server)?.and_then(|text| text.parse().ok());
    let mut addresses = Addresses::new(pool, server.options().node_ports.clone());
    for node in grants::objects(server, "", "nodes")? {
        let listed = items(&node["status"]["addresses"]).iter();
        let ips = listed.filter_map(|entry| text(&entry["address"]).parse::<std::net::IpAddr>().ok());
        addresses.nodes.extend(ips);
    }
    for lease in server.list(&storage_key::namespaced(storage_key::LEASES, SYSTEM, LEASE_PREFIX))? {
        let lease = lease?;
        let annotations = &lease["metadata"]["annotations"];
        let sharers = text(&annotations[SHARERS_ANNOTATION]).split_terminator(',');
        let users = sharers.chain([text(&annotations[OWNER_ANNOTATION])]);
        let namespaces = users.map(|user| super::plan::namespace_of(user).to_owned());
        if let Ok(ip) = text(&annotations[ADDRESS_ANNOTATION]).parse() {
            addresses.leased.insert(ip, namespaces.collect());
        }
    }
    let fields = ["\"externalIPs\"", "\"ingress\"", "\"nodePort\""];
    for_each_with(server, storage_key::SERVICES, &fields, &mut |it| {
        addresses.add_service(it)
    })?;
    for_each_with(server, storage_key::PODS, &["\"hostPort\""], &mut |it| {
        addresses.add_pod(it)
    })?;
    Ok(addresses)
}

/// Visits the objects under `prefix` whose JSON contains one of `needles`. The others are not parsed.
fn for_each_with(
    server: &Loopback,
    prefix: &str,
    needles: &[&str],
    visit: &mut dyn FnMut(&Value),
) -> Result<(), Status> {
    let storage = server.storage();
    for kv in storage.list(prefix)?.kvs {
        let stored = storage.open(&kv)?;
        let json = str::from_utf8(&stored.bytes).unwrap_or_default();
        if needles.iter().any(|needle| json.contains(needle)) {
            visit(&serde_json::from_str(json).unwrap_or_default());
        }
    }
    Ok(())
}
