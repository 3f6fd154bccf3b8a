//! Ports of the host that lead to pods.
//!
//! All state is in the kernel: a table of its own, where the comment of an element says whose it is. So the functions can be
//! called from several processes at once, and after any of them died.
//!
//! A port without an address is open on every address of the host. From the host itself also `127.0.0.1` leads there if
//! `net.ipv4.conf.*.route_localnet` is 1 for the interface towards the pod. The calls block for the kernel's work only.

mod plan;
#[cfg(test)]
mod plan_tests;
mod table;

use std::net::IpAddr;
use std::time::Duration;

use plan::{Changes, Held};

use crate::{Error, Netlink, Protocol, Version};

/// How often a change is tried while others change the packet filter.
const ATTEMPTS: u32 = 100;

/// A port of the host that leads to a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    /// The address of the host it is open on. `None` is every one of the version that the pod's address has.
    pub host_ip: Option<IpAddr>,
    pub host_port: u16,
    pub protocol: Protocol,
    pub pod_ip: IpAddr,
    pub pod_port: u16,
}

/// Why a host port cannot be had.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostPortError {
    /// Another pod has it.
    #[error("host port {port}/{protocol} is taken by {owner}")]
    Taken {
        port: u16,
        protocol: Protocol,
        owner: String,
    },
    /// It is asked for with two targets.
    #[error("host port {port}/{protocol} is asked for twice")]
    Twice { port: u16, protocol: Protocol },
    /// Zero is no port.
    #[error("a host port of {0} and its port in the pod have to be from 1 to 65535")]
    Zero(IpAddr),
    /// An IPv4 address can't lead to an IPv6 one, nor the other way round.
    #[error("host address {host} can't lead to pod address {pod}: they are of different versions of IP")]
    Versions { host: IpAddr, pod: IpAddr },
    /// The owner is written into a comment.
    #[error("{0:?} can't own host ports: an owner has 1 to 120 bytes, none of them zero")]
    Owner(String),
}

/// Makes the ports of `owner` exactly these. The owner is for example the id of a sandbox: 1 to 120 bytes.
pub fn add(owner: &str, ports: &[HostPort]) -> Result<(), Error> {
    if owner.is_empty() || owner.len() > 120 || owner.contains('\0') {
        return Err(HostPortError::Owner(owner.to_owned()).into());
    }
    change(|held| plan::add(held, owner, ports))
}

/// Returns the ports of `owner`.
pub fn list(owner: &str) -> Result<Vec<HostPort>, Error> {
    let held = table::read(&mut Netlink::open()?)?.held.into_iter();
    Ok(held.filter(|held| held.owner == owner).map(|held| held.port).collect())
}

/// Removes all ports of `owner`. Fine if there are none.
pub fn remove(owner: &str) -> Result<(), Error> {
    change(|held| Ok(plan::keep(held, |other| other != owner)))
}

/// Removes the ports of every owner that isn't among these.
pub fn retain<S: AsRef<str>>(owners: &[S]) -> Result<(), Error> {
    change(|held| {
        Ok(plan::keep(held, |other| {
            owners.iter().any(|owner| owner.as_ref() == other)
        }))
    })
}

/// Removes all ports, and the table that they were in.
pub fn reset() -> Result<(), Error> {
    crate::remove(&table::table())
}

/// Reads what there is, decides, and writes, until nobody came in between.
fn change(decide: impl Fn(&[Held]) -> Result<Changes, HostPortError>) -> Result<(), Error> {
    let mut netlink = Netlink::open()?;
    for attempt in 0..ATTEMPTS {
        let generation = netlink.generation()?;
        let listed = table::read(&mut netlink)?;
        let changes = decide(&listed.held)?;
        if changes.is_empty() && (listed.made || listed.held.is_empty()) {
            return Ok(());
        }
        match netlink.commit(table::batch(generation, &listed, &changes)) {
            Ok(()) => return forget_flows(&mut netlink, &changes),
            Err(Error::Outdated) => std::thread::sleep(Duration::from_millis(u64::from(attempt.min(10)))),
            Err(error) => return Err(error),
        }
    }
    Err(Error::Restless(ATTEMPTS))
}

/// Lets clients that go on sending UDP find the way that their port leads now.
fn forget_flows(netlink: &mut Netlink, changes: &Changes) -> Result<(), Error> {
    for version in Version::ALL {
        if changes.has_udp(version) {
            let flows = netlink.flows(version, Protocol::Udp)?;
            netlink.forget(flows.iter().filter(|flow| changes.makes_stale(flow)))?;
        }
    }
    Ok(())
}
