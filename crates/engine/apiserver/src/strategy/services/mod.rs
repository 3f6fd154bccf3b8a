//! Hooks of Services: IP family defaulting, and allocation of cluster IPs and node ports (upstream's Service REST
//! storage).

mod allocator;
mod families;
mod fields;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use engenho_catalog::Catalog;
use engenho_features::KubernetesVersion;
use serde_json::{Value, json};

use super::Hooks;
use allocator::{AllocationError, Allocator, Range};
pub use allocator::{NODE_PORT_KEYS, NODE_PORTS};

use crate::base::object;
use crate::context::{Context, ServerState};
use crate::protocol::status::{FieldError, Status};
use crate::storage::{Storage, TxnExtras, parse_stored};

/// The node ports that an existing Service may have.
pub(crate) const ALL_PORTS: RangeInclusive<u16> = 1..=u16::MAX;

/// Hooks of Services.
pub(super) struct Services;

impl Hooks for Services {
    fn begin_create(&self, context: &Context, object: &mut Value) -> Result<TxnExtras, Status> {
        create(context, object, context.server.deps.options.node_ports.clone())
    }

    fn begin_update(&self, context: &Context, new: &mut Value, old: &Value) -> Result<TxnExtras, Status> {
        update(context, new, old)
    }

    fn release(&self, context: &Context, old: &Value) -> Result<TxnExtras, Status> {
        delete(context, old)
    }
}

/// Returns the service CIDRs that the cluster was created with.
fn configured_ranges(server: &ServerState) -> Vec<Range> {
    server
        .deps
        .options
        .service_cidr
        .split(',')
        .filter_map(Range::parse)
        .collect()
}

fn families_of(ranges: &[Range]) -> Vec<&'static str> {
    ranges.iter().map(Range::family).collect()
}

fn invalid(context: &Context, service: &Value, errors: &[FieldError]) -> Status {
    context.invalid(object::name(service), errors)
}

fn allocator<'a>(context: &'a Context, owner: (&'a str, &'a str), ranges: Vec<Range>) -> Allocator<'a> {
    Allocator::new(&context.server, context.storage(), &context.catalog, ranges, owner)
}

/// Returns the CIDRs from which a request may allocate cluster IPs.
fn all_ranges(context: &Context) -> Result<Vec<Range>, Status> {
    ranges(context.storage(), &context.catalog, &configured_ranges(&context.server))
}

/// Returns the configured service CIDRs, followed by those of ready ServiceCIDR objects.
///
/// A configured CIDR whose ServiceCIDR is being deleted comes last. It stays usable, because it cannot be replaced.
fn ranges(storage: &Storage, catalog: &Catalog, configured: &[Range]) -> Result<Vec<Range>, Status> {
    let mut ranges = configured.to_vec();
    let Some(resource) = catalog.resource("networking.k8s.io", "v1", "servicecidrs") else {
        return Ok(ranges);
    };
    let (mut ready, mut terminating) = (Vec::new(), Vec::new());
    for kv in storage.list(&resource.storage_prefix())?.kvs {
        let object: Value = parse_stored(&storage.open(&kv)?.bytes)?;
        let conditions = object["status"]["conditions"].as_array();
        let is_ready = conditions
            .into_iter()
            .flatten()
            .any(|c| c["type"] == "Ready" && c["status"] == "True");
        let cidrs = object["spec"]["cidrs"].as_array().into_iter().flatten();
        let cidrs = cidrs.filter_map(|cidr| Range::parse(cidr.as_str()?));
        if object["metadata"]["deletionTimestamp"].is_string() {
            terminating.extend(cidrs);
        } else if is_ready {
            ready.extend(cidrs);
        }
    }
    terminating.retain(|range| !ready.contains(range));
    for range in ready {
        if !ranges.contains(&range) {
            ranges.push(range);
        }
    }
    ranges.sort_by_key(|range| terminating.contains(range));
    Ok(ranges)
}

/// Rejects node ports outside 0 to 65535. The allocator would treat them as unset and replace them.
fn check_port_numbers(context: &Context, service: &Value) -> Result<(), Status> {
    let ports = fields::ports(service).iter().enumerate();
    let errors: Vec<FieldError> = ports
        .map(|(at, port)| (format!("spec.ports[{at}].nodePort"), &port["nodePort"]))
        .chain([(
            "spec.healthCheckNodePort".to_owned(),
            &service["spec"]["healthCheckNodePort"],
        )])
        .filter(|(_, number)| number.as_i64().is_some_and(|number| u16::try_from(number).is_err()))
        .map(|(field, number)| FieldError::invalid(field, number.clone(), "must be between 1 and 65535, inclusive"))
        .collect();
    if errors.is_empty() {
        Ok(())
    } else {
        Err(invalid(context, service, &errors))
    }
}

/// Rejects a Service with more node ports than the default range has. In a larger range, updates could otherwise add
/// more than the transaction of its deletion can release.
fn check_port_count(context: &Context, service: &Value) -> Result<(), Status> {
    let count = BTreeSet::from_iter(fields::node_ports(service)).len();
    if count <= NODE_PORTS.len() {
        return Ok(());
    }
    let detail = format!("must have at most {} node ports", NODE_PORTS.len());
    Err(invalid(
        context,
        service,
        &[FieldError::invalid("spec.ports", count, &detail)],
    ))
}

/// Allocates the cluster IPs and node ports of a new Service. Returns the writes to commit with it.
pub(crate) fn create(
    context: &Context,
    service: &mut Value,
    allowed_ports: RangeInclusive<u16>,
) -> Result<TxnExtras, Status> {
    let (namespace, name) = (context.info.namespace.clone(), object::name(service).to_owned());
    let mut allocator = allocator(context, (&namespace, &name), all_ranges(context)?);
    allocator.allowed_ports = allowed_ports;
    check_port_numbers(context, service)?;
    fields::drop_internal_policy(service);
    fields::normalise_cluster_ips(service, None);
    complete_families(context, service, None)?;
    allocate_addresses(context, &mut allocator, service)?;
    if fields::allows_node_ports(service) {
        allocate_ports(context, &mut allocator, service)?;
    }
    if fields::needs_health_check_port(service) {
        allocate_health_check_port(&mut allocator, service)?;
    }
    check_port_count(context, service)?;
    Ok(allocator.into_extras())
}

/// Allocates and releases cluster IPs and node ports for an update. Returns the writes to commit with it.
fn update(context: &Context, new: &mut Value, old: &Value) -> Result<TxnExtras, Status> {
    let (namespace, name) = (context.info.namespace.clone(), object::name(old).to_owned());
    let mut allocator = allocator(context, (&namespace, &name), all_ranges(context)?);
    check_port_numbers(context, new)?;
    fields::drop_internal_policy(new);
    fields::keep_allocated(new, old);
    fields::normalise_cluster_ips(new, Some(old));
    complete_families(context, new, Some(old))?;
    update_addresses(context, &mut allocator, new, old)?;
    if fields::allows_node_ports(new) {
        update_ports(context, &mut allocator, new, old)?;
    }
    if fields::needs_health_check_port(new)
        && (!fields::needs_health_check_port(old) || fields::health_check_port(old) == 0)
    {
        allocate_health_check_port(&mut allocator, new)?;
    }
    fields::drop_type_dependent(new, old);
    check_port_count(context, new)?;
    let kept = BTreeSet::from_iter(fields::node_ports(new));
    for port in fields::node_ports(old).into_iter().filter(|port| !kept.contains(port)) {
        allocator.free_port(port)?;
    }
    Ok(allocator.into_extras())
}

/// Releases the cluster IPs and node ports of a deleted Service. Returns the writes to commit with it.
fn delete(context: &Context, old: &Value) -> Result<TxnExtras, Status> {
    let (namespace, name) = (object::namespace(old), object::name(old));
    let mut allocator = allocator(context, (namespace, name), Vec::new());
    for ip in fields::cluster_ips(old) {
        allocator.free_address(ip)?;
    }
    for port in fields::node_ports(old) {
        allocator.free_port(port)?;
    }
    Ok(allocator.into_extras())
}

/// Records the allocations of Services that were stored without them, such as the bootstrapped `kubernetes` Service.
/// Returns the number of such Services. Call it on the leader, with its term as `fence`.
pub(crate) async fn claim_all(server: &Arc<ServerState>, fence: Option<u64>) -> Result<usize, Status> {
    let (storage, catalog) = (&server.storage, server.catalog());
    let Some(resource) = catalog.resource("", "v1", "services") else {
        return Ok(0);
    };
    let ranges = ranges(storage, &catalog, &configured_ranges(server))?;
    let mut claimed = 0;
    for kv in storage.list(&resource.storage_prefix())?.kvs {
        let service: Value = parse_stored(&storage.open(&kv)?.bytes)?;
        let owner = (object::namespace(&service), object::name(&service));
        let mut allocator = Allocator::new(server, storage, &catalog, ranges.clone(), owner);
        // A Service keeps its ports when the range changes.
        allocator.allowed_ports = ALL_PORTS;
        for ip in fields::cluster_ips(&service) {
            // Usually this Service has already allocated the IP.
            let _ = allocator.address(ip)?;
        }
        for port in fields::node_ports(&service) {
            let _ = allocator.port(port);
        }
        let extras = allocator.into_extras();
        if !extras.is_empty() && storage.txn(extras.into_txn(), fence).await? {
            claimed += 1;
        }
    }
    Ok(claimed)
}

fn complete_families(context: &Context, new: &mut Value, old: Option<&Value>) -> Result<(), Status> {
    let cluster = families_of(&configured_ranges(&context.server));
    families::complete(context.features(), new, old, &cluster).map_err(|errors| invalid(context, new, &errors))
}

/// Allocates one cluster IP per IP family: the requested one, or else a free one.
fn allocate_addresses(context: &Context, allocator: &mut Allocator<'_>, service: &mut Value) -> Result<(), Status> {
    if fields::kind(service) == "ExternalName" || fields::is_headless(service) {
        return Ok(());
    }
    let wanted: Vec<String> = fields::list(service, "ipFamilies")
        .into_iter()
        .map(str::to_owned)
        .collect();
    let given: Vec<String> = fields::list(service, "clusterIPs")
        .into_iter()
        .map(str::to_owned)
        .collect();
    let mut addresses = Vec::new();
    for (i, family) in wanted.iter().enumerate() {
        addresses.push(match given.get(i).filter(|ip| !ip.is_empty()) {
            Some(ip) => {
                claim_address(context, allocator, service, ip)?;
                ip.clone()
            }
            None => any_address(context, allocator, service, family)?,
        });
    }
    set_addresses(service, &addresses);
    Ok(())
}

fn set_addresses(service: &mut Value, addresses: &[String]) {
    if let Some(first) = addresses.first() {
        fields::set(service, "clusterIP", first.as_str());
        fields::set(service, "clusterIPs", addresses.to_vec());
    }
}

fn claim_address(context: &Context, allocator: &mut Allocator<'_>, service: &Value, ip: &str) -> Result<(), Status> {
    allocator.address(ip)?.map_err(|error| {
        let detail = format!("failed to allocate IP {ip}: {error}");
        let given = service["spec"]["clusterIPs"].clone();
        invalid(
            context,
            service,
            &[FieldError::invalid("spec.clusterIPs", given, &detail)],
        )
    })
}

fn any_address(
    context: &Context,
    allocator: &mut Allocator<'_>,
    service: &Value,
    family: &str,
) -> Result<String, Status> {
    let failed = |error| {
        if context.features().version() < KubernetesVersion::V1_36 {
            return Status::internal(format!("failed to allocate a serviceIP: {error}"));
        }
        let name = object::name(service);
        Status::internal(format!("failed to allocate a serviceIP for Service {name:?}: {error}"))
    };
    allocator.any_address(family)?.map_err(failed)
}

/// Allocates or releases cluster IPs after a change of the Service's type or number of IP families.
fn update_addresses(
    context: &Context,
    allocator: &mut Allocator<'_>,
    new: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    if families::stays_as_it_is(new, Some(old)) {
        return Ok(());
    }
    let (was, is) = (fields::kind(old) == "ExternalName", fields::kind(new) == "ExternalName");
    if was && !is {
        return allocate_addresses(context, allocator, new);
    }
    if fields::is_headless(old) {
        return Ok(());
    }
    if !was && is {
        return fields::cluster_ips(old)
            .into_iter()
            .try_for_each(|ip| allocator.free_address(ip));
    }
    let count = |service: &Value| fields::list(service, "ipFamilies").len();
    if count(old) == 1 && count(new) == 2 {
        let mut addresses: Vec<String> = fields::list(new, "clusterIPs").into_iter().map(str::to_owned).collect();
        let second = fields::list(new, "ipFamilies")[1].to_owned();
        match addresses.get(1).filter(|ip| !ip.is_empty()).cloned() {
            Some(ip) => claim_address(context, allocator, new, &ip)?,
            None => {
                addresses.truncate(1);
                addresses.push(any_address(context, allocator, new, &second)?);
            }
        }
        set_addresses(new, &addresses);
    } else if count(old) == 2
        && count(new) == 1
        && let Some(second) = fields::cluster_ips(old).get(1)
    {
        allocator.free_address(second)?;
    }
    Ok(())
}

fn port_refused(context: &Context, service: &Value, at: usize, port: u16, error: &AllocationError) -> Status {
    let error = FieldError::invalid(format!("spec.ports[{at}].nodePort"), port, &error.to_string());
    invalid(context, service, &[error])
}

fn any_port(allocator: &mut Allocator<'_>) -> Result<u16, Status> {
    let failed = |error| Status::internal(format!("failed to allocate a nodePort: {error}"));
    allocator.any_port()?.map_err(failed)
}

/// Allocates the node ports of a new Service. Ports with the same number and different protocols share one.
fn allocate_ports(context: &Context, allocator: &mut Allocator<'_>, service: &mut Value) -> Result<(), Status> {
    let automatic = fields::allocates_node_ports(service);
    let mut shared: BTreeMap<Option<i64>, u16> = BTreeMap::new();
    // Reversed, so that the first request for a number wins.
    let requests = fields::ports(service).iter().rev();
    let requests: BTreeMap<Option<i64>, u16> = requests
        .map(|port| (port["port"].as_i64(), fields::node_port(port)))
        .filter(|(_, requested)| *requested != 0)
        .collect();
    for at in 0..fields::ports(service).len() {
        let (number, named) = {
            let port = &fields::ports(service)[at];
            (port["port"].as_i64(), fields::node_port(port))
        };
        if named == 0 && !automatic {
            continue;
        }
        let port = match shared.get(&number).copied() {
            Some(have) if named == 0 || named == have => have,
            Some(_) => {
                allocator
                    .port(named)
                    .map_err(|error| port_refused(context, service, at, named, &error))?;
                named
            }
            None => {
                let port = match requests.get(&number).copied() {
                    Some(requested) => {
                        allocator
                            .port(requested)
                            .map_err(|error| port_refused(context, service, at, requested, &error))?;
                        requested
                    }
                    None => any_port(allocator)?,
                };
                shared.insert(number, port);
                port
            }
        };
        service["spec"]["ports"][at]["nodePort"] = json!(port);
    }
    Ok(())
}

/// Allocates the node ports that an update adds. Existing ones stay allocated.
fn update_ports(context: &Context, allocator: &mut Allocator<'_>, new: &mut Value, old: &Value) -> Result<(), Status> {
    let automatic = fields::allocates_node_ports(new);
    let mut own = BTreeSet::from_iter(fields::node_ports(old));
    for at in 0..fields::ports(new).len() {
        let named = fields::node_port(&fields::ports(new)[at]);
        if named == 0 {
            if automatic {
                let port = any_port(allocator)?;
                own.insert(port);
                new["spec"]["ports"][at]["nodePort"] = json!(port);
            }
        } else if !own.contains(&named) {
            allocator
                .port(named)
                .map_err(|error| port_refused(context, new, at, named, &error))?;
            own.insert(named);
        }
    }
    Ok(())
}

fn allocate_health_check_port(allocator: &mut Allocator<'_>, service: &mut Value) -> Result<(), Status> {
    match fields::health_check_port(service) {
        0 => {
            let port = any_port(allocator)?;
            fields::set(service, "healthCheckNodePort", port);
            Ok(())
        }
        port => allocator.port(port).map_err(|error| {
            Status::internal(format!(
                "failed to allocate requested HealthCheck NodePort {port}: {error}"
            ))
        }),
    }
}
