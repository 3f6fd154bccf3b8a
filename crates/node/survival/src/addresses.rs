//! The virtual IPs that a machine holds, and the members that could take them.

use std::net::IpAddr;

use k8s_openapi::api::coordination::v1::Lease;

use crate::machine::{Machine, Outage};
use crate::report::{Cause, Effect, Outcome, Quorum};
use crate::state::State;

/// Start of `NAMESPACE/NAME` of the Leases that record virtual IPs.
pub const ADDRESS_LEASES: &str = "kube-system/engenho-address-";

/// A virtual IP that has a holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    ip: IpAddr,
    /// `API`, `Service/NAMESPACE/NAME`, or a user of the gateway.
    owner: String,
    holder: String,
}

impl Address {
    pub(crate) fn of(lease: &Lease) -> Option<Self> {
        let annotations = lease.metadata.annotations.as_ref()?;
        Some(Self {
            ip: annotations.get("engenho.io/address")?.parse().ok()?,
            owner: annotations.get("engenho.io/owner")?.clone(),
            holder: lease.spec.as_ref()?.holder_identity.clone()?,
        })
    }

    fn effect(&self, state: &State, outage: &Outage<'_>, quorum: Quorum) -> Effect {
        let effect = |outcome| Effect::new(format!("address/{}", self.ip), "", outcome);
        if quorum == Quorum::Lost {
            return effect(Outcome::Stops).because(Cause::NoQuorum, "");
        }
        let is_on_link = |machine: &Machine| machine.traffic.networks.iter().any(|it| it.contains(&self.ip));
        // An address outside all subnets is announced on any link of its family.
        let is_routed = !outage.machines.iter().any(is_on_link);
        let has_link = |machine: &Machine| {
            let mut networks = machine.traffic.networks.iter();
            is_on_link(machine) || is_routed && networks.any(|it| it.addr().is_ipv6() == self.ip.is_ipv6())
        };
        let service = self.owner.strip_prefix("Service/");
        let serves = |machine: &Machine| match service {
            Some(_) => machine.traffic.serves_services,
            None if self.owner == "API" => machine.traffic.serves_api_at == Some(self.ip),
            None => machine.traffic.serves_gateways,
        };
        let is_able = |machine: &&Machine| !machine.is_degraded && has_link(machine) && serves(machine);
        let mut able = Vec::from_iter(outage.surviving().filter(is_able).map(|it| it.name.clone()));
        if able.is_empty() {
            return effect(Outcome::Stops).because(Cause::NoHolder, "");
        }
        if let Some(endpoints) = service.and_then(|key| state.local_endpoints(key)) {
            able.retain(|name| endpoints.contains(name.as_str()));
        }
        if able.is_empty() {
            let reason = "its Service has externalTrafficPolicy: Local, and no ready pod on another possible holder";
            return effect(Outcome::Unknown).because(Cause::Unpredictable, reason);
        }
        able.truncate(crate::trial::CANDIDATES_MAX);
        Effect {
            to: able,
            ..effect(Outcome::Returns)
        }
    }
}

pub(crate) fn effects(state: &State, outage: &Outage<'_>, quorum: Quorum) -> Vec<Effect> {
    let held = state.addresses.values().filter(|it| it.holder == outage.lost.name);
    held.map(|address| address.effect(state, outage, quorum)).collect()
}
