//! Hearing of changes that others make to interfaces, addresses and our routes.

use std::future::pending;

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

/// Changes of the machine's network, as they come.
pub(crate) struct Changes {
    heard: Option<(Box<dyn Stream<Item = Payload> + Send + Unpin>, JoinHandle<()>)>,
    ours: Vec<String>,
}

impl Changes {
    /// Listens from now on. `ours` are the interfaces that this program makes, pods' apart. Who looks at everything now and
    /// then can do without, so there is no error.
    pub fn follow(ours: &[&str]) -> Self {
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
                Some((payloads, tokio::spawn(connection)))
            }
            Err(error) => {
                tracing::warn!(%error, "changes of interfaces are seen late");
                None
            }
        };
        Self {
            heard,
            ours: ours.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    /// Waits for a change that may matter.
    pub async fn next(&mut self) {
        while let Some((messages, _)) = &mut self.heard {
            let Some(message) = messages.next().await else {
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

impl Drop for Changes {
    fn drop(&mut self) {
        if let Some((_, task)) = &self.heard {
            task.abort();
        }
    }
}

/// Whether a change can make a plan look different. Pods come and go all the time, and do not.
fn matters(message: Payload, ours: &[String]) -> bool {
    match message {
        NetlinkPayload::InnerMessage(message) => match message {
            RouteNetlinkMessage::NewLink(link) => {
                let link = Link::from(link);
                !is_of_pods(&link) && (!link.up || !ours.contains(&link.name))
            }
            RouteNetlinkMessage::DelLink(link) => !is_of_pods(&Link::from(link)),
            RouteNetlinkMessage::NewAddress(_) | RouteNetlinkMessage::DelAddress(_) => true,
            RouteNetlinkMessage::DelRoute(route) => is_ours(&route) || is_default(&route),
            _ => false,
        },
        // Some were lost.
        NetlinkPayload::Overrun(_) => true,
        _ => false,
    }
}

/// Whether it is the interface of a pod or container, of this program or another.
fn is_of_pods(link: &Link) -> bool {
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
    fn pods_that_come_and_go_do_not_matter() {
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
