//! Whether what a pod asks for is left on the node: resources, and ports of the host.

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use k8s_openapi::api::core::v1::{Node, Pod};

use super::Refusal;
use crate::pods;
use crate::requests::{amount, is_extended, read, requests};

/// A resource of which too little is left. CPU is counted in thousandths, everything else in its own unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    /// Name of the resource.
    pub resource: String,
    /// What the pod asks for.
    pub requested: i64,
    /// What other pods hold.
    pub used: i64,
    /// What the node has for pods.
    pub capacity: i64,
}

impl Shortage {
    /// What would have to be given back.
    pub(super) fn missing(&self) -> i64 {
        self.requested.saturating_sub(self.capacity.saturating_sub(self.used))
    }

    pub(super) fn refusal(&self) -> Refusal {
        let Self {
            resource,
            requested,
            used,
            capacity,
        } = self;
        Refusal::new(
            format!("OutOf{resource}"),
            format!(
                "Node didn't have enough resource: {resource}, requested: {requested}, used: {used}, capacity: {capacity}"
            ),
        )
    }
}

/// An amount as nodes count it.
pub(super) fn counted(resource: &str, amount: Quantity) -> i64 {
    match resource {
        "cpu" => amount.milli_value(),
        _ => amount.value(),
    }
}

/// What is lacking, the number of pods first.
pub(super) fn shortages(pod: &Pod, others: &[&Pod], node: &Node) -> Vec<Shortage> {
    let has = read(node.status.as_ref().and_then(|status| status.allocatable.as_ref()));
    let mut all = Vec::new();
    let (count, most) = (
        i64::try_from(others.len()).unwrap_or(i64::MAX),
        amount(&has, "pods").value(),
    );
    if count >= most {
        all.push(Shortage {
            resource: "pods".to_owned(),
            requested: 1,
            used: count,
            capacity: most,
        });
    }
    let held: Vec<Amounts> = others.iter().map(|other| requests(other)).collect();
    let asked = requests(pod);
    let common = ["cpu", "memory", "ephemeral-storage"];
    let more = asked.keys().map(String::as_str).filter(|name| {
        // What no node says it has is given by somebody else in the cluster.
        name.starts_with("hugepages-") || (is_extended(name) && has.contains_key(*name))
    });
    for resource in common.into_iter().chain(more) {
        let requested = counted(resource, amount(&asked, resource));
        let capacity = counted(resource, amount(&has, resource));
        let used = held.iter().map(|held| counted(resource, amount(held, resource)));
        let used = used.fold(0_i64, i64::saturating_add);
        if requested > 0 && requested > capacity.saturating_sub(used) {
            all.push(Shortage {
                resource: resource.to_owned(),
                requested,
                used,
                capacity,
            });
        }
    }
    all
}

/// Why the node could not grant `asked` even if nothing else ran.
pub(crate) fn describe_capacity(asked: &Amounts, most: &Amounts) -> Option<String> {
    let lacking = ["memory", "cpu"].into_iter().find_map(|resource| {
        let of = |amounts: &Amounts| counted(resource, amount(amounts, resource));
        let (requested, capacity) = (of(asked), of(most));
        (requested > capacity).then_some((resource, requested, capacity))
    });
    let (resource, requested, capacity) = lacking?;
    Some(format!(
        "Node didn't have enough capacity: {resource}, requested: {requested}, capacity: {capacity}"
    ))
}

/// A port of the host: address, protocol and number.
type Port<'p> = (&'p str, &'p str, i32);

/// The ports of the host that containers and sidecars take.
fn host_ports(pod: &Pod) -> Vec<Port<'_>> {
    let all = pods::spec(pod).containers.iter().chain(pods::sidecars(pod));
    let given = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let ports = all.flat_map(|container| container.ports.iter().flatten());
    ports
        .filter_map(|port| {
            let number = port.host_port.filter(|number| *number > 0)?;
            let address = port
                .host_ip
                .as_deref()
                .filter(|_| given(&port.host_ip))
                .unwrap_or("0.0.0.0");
            let protocol = port
                .protocol
                .as_deref()
                .filter(|_| given(&port.protocol))
                .unwrap_or("TCP");
            Some((address, protocol, number))
        })
        .collect()
}

/// Whether another pod has a port of the host that this one wants.
pub(super) fn ports_are_taken(pod: &Pod, others: &[&Pod]) -> bool {
    let wanted = host_ports(pod);
    if wanted.is_empty() {
        return false;
    }
    let taken: Vec<Port<'_>> = others.iter().flat_map(|other| host_ports(other)).collect();
    let conflict = |one: &Port<'_>, other: &Port<'_>| {
        let everywhere = one.0 == "0.0.0.0" || other.0 == "0.0.0.0";
        (one.1, one.2) == (other.1, other.2) && (everywhere || one.0 == other.0)
    };
    wanted
        .iter()
        .any(|port| taken.iter().any(|other| conflict(port, other)))
}
