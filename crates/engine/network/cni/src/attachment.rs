//! Request to attach a pod sandbox to the network (CNI `ADD`), and its result.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use engenho_nft::Protocol;

use crate::error::Error;
use crate::options::interface_name;

/// Maximum length of a sandbox ID, in bytes.
const ID_BYTES_MAX: usize = 200;
/// Maximum number of host ports per pod.
const PORTS_MAX: usize = 4096;

/// A request to attach a pod sandbox to the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    /// Sandbox ID: letters, digits, `_`, `.` and `-`, starting with a letter or digit.
    pub id: String,
    /// Path of the sandbox's network namespace: `/proc/PID/ns/net`, or a bind mount of it.
    pub netns: PathBuf,
    /// Name of the interface inside the pod.
    pub interface: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: String,
    /// Host ports to forward to the pod.
    pub ports: Vec<PortMapping>,
    /// The pod's annotations. `kubernetes.io/ingress-bandwidth` and `kubernetes.io/egress-bandwidth` are limits in bits
    /// per second, such as `10M`.
    pub annotations: BTreeMap<String, String>,
}

/// A host port (`hostPort`) that is forwarded to a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortMapping {
    /// Host address on which the port is open. `None` means all addresses.
    pub host_ip: Option<IpAddr>,
    /// Port on the host.
    pub host_port: u16,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Port in the pod.
    pub container_port: u16,
}

/// The result of attaching a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachResult {
    /// The pod's IPs for `status.podIPs`, with the cluster's primary IP family first.
    pub addresses: Vec<IpAddr>,
}

impl Attachment {
    /// Validates the sandbox ID, the interface name and the ports.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        check_id(&self.id)?;
        interface_name("pod interface name", &self.interface)?;
        if self.ports.len() > PORTS_MAX {
            return Err(Error::invalid(
                "number of host ports",
                self.ports.len(),
                "must be at most 4096",
            ));
        }
        match self
            .ports
            .iter()
            .any(|port| port.container_port == 0 || port.host_port == 0)
        {
            true => Err(Error::invalid("port", 0, "must be between 1 and 65535")),
            false => Ok(()),
        }
    }
}

/// Checks that `id` is a valid identifier according to the CNI specification.
pub(crate) fn check_id(id: &str) -> Result<(), Error> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    let good = id.starts_with(|c: char| c.is_ascii_alphanumeric()) && id.chars().all(plain);
    match good && id.len() <= ID_BYTES_MAX {
        true => Ok(()),
        false => {
            let why = "must be at most 200 letters, digits, `_`, `.` and `-`, and start with a letter or digit";
            Err(Error::invalid("sandbox ID", id, why))
        }
    }
}
