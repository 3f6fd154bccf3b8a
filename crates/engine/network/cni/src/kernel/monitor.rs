//! Netlink monitor for external changes to links, addresses and our routes.

use std::future::pending;

use foundation::task;
use futures_util::{Stream, StreamExt};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::InfoKind;
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use tokio::task::JoinHandle;

use super::addresses::{is_default, is_ours};
use super::links::Link;
use crate::names;

type Payload = NetlinkPayload<RouteNetlinkMessage>;

/// A subscription to rtnetlink multicast notifications.
pub(crate) struct NetlinkMonitor {
    heard: Option<(Box<dyn Stream<Item = Payload> + Send + Unpin>, JoinHandle<()>)>,
    ours: Vec<String>,
}

impl NetlinkMonitor {
    /// Subscribes to notifications. `ours` names the interfaces that engenho creates, except those of pods. A failure
    /// is only logged, because the periodic resync finds changes too.
    pub(crate) fn follow(ours: &[&str]) -> Self {
        let groups = [
            MulticastGroup::Link,
            MulticastGroup::Ipv4Ifaddr,
            MulticastGroup::Ipv6Ifaddr,
            MulticastGroup::Ipv4Route,
            MulticastGroup::Ipv6Route,
        ];
        let heard = match rtnetlink::new_multicast_connection(&groups) {
            Ok((connection, _, messages)) => {
                let payloads = messages.map(|(message, _)| message.payload);
                let payloads: Box<dyn Stream<Item = Payload> + Send + Unpin> = Box::new(payloads);
                Some((payloads, task::isolated("netlink monitor", connection).spawn()))
            }
            Err(error) => {
                tracing::warn!(%error, "failed to subscribe to netlink notifications; relying on resyncs");
                None
            }
        };
        Self {
            heard,
            ours: ours.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    /// Waits for a change that may require a sync.
    pub(crate) async fn next(&mut self) {
        while let Some((messages, _)) = &mut self.heard {
            let Some(message) = messages.next().await else {
                tracing::warn!("netlink notifications have ended; relying on resyncs");
                self.heard = None;
                continue;
            };
            if matters(message, &self.ours) {
                return;
            }
        }
        pending().await
    }
}

impl Drop for NetlinkMonitor {
    fn drop(&mut self) {
        if let Some((_, task)) = &self.heard {
            task.abort();
        }
    }
}

/// Returns whether a notification can change the plan. The frequent churn of pod interfaces cannot.
fn matters(message: Payload, ours: &[String]) -> bool {
    match message {
        NetlinkPayload::InnerMessage(message) => match message {
            RouteNetlinkMessage::NewLink(link) => {
                let link = Link::from(link);
                !is_pod_interface(&link) && (!link.up || !ours.contains(&link.name))
            }
            RouteNetlinkMessage::DelLink(link) => !is_pod_interface(&Link::from(link)),
            RouteNetlinkMessage::NewAddress(_) | RouteNetlinkMessage::DelAddress(_) => true,
            RouteNetlinkMessage::DelRoute(route) => is_ours(&route) || is_default(&route),
            _ => false,
        },
        // Notifications were lost.
        NetlinkPayload::Overrun(_) => true,
        _ => false,
    }
}

/// Returns whether the interface belongs to a pod or container, of engenho or another program.
fn is_pod_interface(link: &Link) -> bool {
    names::is_port(&link.name) || matches!(link.kind, Some(InfoKind::Veth | InfoKind::Ifb))
}

#[cfg(test)]
mod tests {
    use rtnetlink::{LinkMessageBuilder, LinkUnspec};

    use super::*;

    fn link(name: &str, up: bool) -> netlink_packet_route::link::LinkMessage {
        let builder = LinkMessageBuilder::<LinkUnspec>::new().name(name);
        if up { builder.up().build() } else { builder.build() }
    }

    #[test]
    fn pod_interface_churn_triggers_no_sync() {
        let ours = ["engenho0".to_owned()];
        let pod = names::port("a", "eth0");
        let table = [
            (RouteNetlinkMessage::NewLink(link(&pod, true)), false),
            (RouteNetlinkMessage::DelLink(link(&pod, true)), false),
            (RouteNetlinkMessage::NewLink(link("engenho0", true)), false),
            (RouteNetlinkMessage::NewLink(link("engenho0", false)), true),
            (RouteNetlinkMessage::DelLink(link("engenho0", false)), true),
            (RouteNetlinkMessage::NewLink(link("eth0", true)), true),
            (RouteNetlinkMessage::NewAddress(Default::default()), true),
            (RouteNetlinkMessage::DelRoute(Default::default()), false),
        ];
        for (message, expected) in table {
            let text = format!("{message:?}");
            assert_eq!(
                matters(NetlinkPayload::InnerMessage(message), &ours),
                expected,
                "{text}"
            );
        }
    }
}
