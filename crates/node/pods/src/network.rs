//! Adapters that connect the pod network to the embedded runtime and to the member list.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use engenho_cni::{Attachment, Network, PortMapping, Protocol};
use engenho_podspec::CONFIG_SOURCE;
use engenho_proxy::{Proxy, Reserved};
use engenho_runtime::{self as runtime, NetworkError, PodNetwork, SandboxNetwork};
use revoada::Member;
use tokio::sync::watch;

use crate::claims::Claims;

/// Name of a pod's network interface.
const INTERFACE: &str = "eth0";
/// Maximum time that a new sandbox waits for its NetworkPolicies to be enforced. After that its creation fails and is
/// retried, except for a static pod, which must start without the API.
const POLICIES_DEADLINE: Duration = Duration::from_secs(5);

/// Interval between updates of the members' addresses.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);

/// Supplies the VXLAN overlay with the addresses that admitted members announce or connect from. Never returns.
pub(crate) async fn follow_members(member: Member, network: Network) {
    loop {
        let peer_states = member.watch_peer_states().borrow().clone();
        let mut addresses = BTreeSet::new();
        for peer in member.mesh().peers() {
            let announced = peer_states
                .get(&peer.id)
                .into_iter()
                .flat_map(|peer_state| &peer_state.announcement.addresses);
            addresses.extend(
                announced
                    .chain(&peer.address)
                    .map(|address| address.ip().to_canonical()),
            );
        }
        network.set_member_addresses(addresses);
        member.tick(MEMBERS_INTERVAL).await;
    }
}

/// Sandbox networking for the embedded runtime: checks the pod's host ports, attaches it and waits for its
/// NetworkPolicies.
pub(crate) struct SandboxNetworking(
    pub Network,
    pub Proxy,
    pub watch::Receiver<Arc<Reserved>>,
    pub Arc<Claims>,
);

#[async_trait]
impl PodNetwork for SandboxNetworking {
    async fn attach(&self, sandbox: &SandboxNetwork) -> Result<Vec<IpAddr>, NetworkError> {
        let (attachment, reserved) = (attachment(sandbox), self.2.borrow().clone());
        for port in &attachment.ports {
            let (number, protocol) = (port.host_port, port.protocol);
            if let Some(holder) = reserved.host_port_blocker(port.host_ip, protocol, number) {
                return Err(NetworkError(format!(
                    "host port {number}/{protocol} is already in use by {holder}; choose another hostPort"
                )));
            }
        }
        let source = sandbox.annotations.get(CONFIG_SOURCE).map(String::as_str);
        let claims = self.3.prepare(source).await?;
        let attached = self.0.attach(&attachment).await;
        let addresses = attached.map_err(|error| NetworkError(error.to_string()))?.addresses;
        let SandboxNetwork { namespace, name, .. } = sandbox;
        let admitted = async {
            self.3.check(&claims, &sandbox.uid, &addresses)?;
            isolate(&self.1, namespace, name, &addresses, source).await
        };
        if let Err(error) = admitted.await {
            self.detach(sandbox).await?;
            return Err(error);
        }
        Ok(addresses)
    }

    async fn detach(&self, sandbox: &SandboxNetwork) -> Result<(), NetworkError> {
        let detached = self.0.detach(&sandbox.id, Some(&sandbox.netns)).await;
        detached.map_err(|error| NetworkError(error.to_string()))
    }

    fn ready(&self) -> Result<(), String> {
        match &self.0.status().borrow().waiting {
            None => Ok(()),
            Some(reason) => Err(reason.clone()),
        }
    }
}

/// Waits until a new sandbox's NetworkPolicies are enforced. `source` is the pod's config source.
pub(super) async fn isolate(
    proxy: &Proxy,
    namespace: &str,
    name: &str,
    addresses: &[IpAddr],
    source: Option<&str>,
) -> Result<(), NetworkError> {
    let isolated = tokio::time::timeout(POLICIES_DEADLINE, proxy.isolate(namespace, name, addresses)).await;
    if !matches!(isolated, Ok(Ok(()))) {
        if source != Some("file") {
            return Err(NetworkError(
                "timed out waiting for the pod's network policies to be enforced".to_owned(),
            ));
        }
        tracing::warn!(%namespace, pod = %name, "starting a static pod before its network policies are enforced");
    }
    Ok(())
}

pub(super) fn attachment(sandbox: &SandboxNetwork) -> Attachment {
    let ports = sandbox.port_mappings.iter().map(|port| PortMapping {
        host_ip: port.host_ip,
        host_port: port.host_port,
        protocol: match port.protocol {
            runtime::Protocol::Tcp => Protocol::Tcp,
            runtime::Protocol::Udp => Protocol::Udp,
            runtime::Protocol::Sctp => Protocol::Sctp,
        },
        container_port: port.container_port,
    });
    Attachment {
        id: sandbox.id.clone(),
        netns: sandbox.netns.clone(),
        interface: INTERFACE.to_owned(),
        namespace: sandbox.namespace.clone(),
        name: sandbox.name.clone(),
        uid: sandbox.uid.clone(),
        ports: ports.collect(),
        annotations: sandbox.annotations.clone(),
    }
}
