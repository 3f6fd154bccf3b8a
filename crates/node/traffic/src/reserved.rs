//! Refusal of Gateway listeners and external backends on the member's own ports.
//!
//! Binding alone does not protect them: the data plane outlives the member, and the kubelet and the overlay open
//! their ports later.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use engenho_gateway_config::outside::Faults;
use engenho_gateway_config::{Backend, Delta, Entry, Key, Socket, Transport};
use engenho_member::ports::Ports;

/// The frontends and backends that are withheld from the data plane.
#[derive(Default)]
pub(crate) struct Refused {
    sockets: BTreeMap<Key, Vec<Socket>>,
    pub backends: Faults,
}

impl Refused {
    /// Turns each frontend on one of these ports into a removal, and each external backend into one without endpoints.
    /// Its address does not matter, because a host has more of them than its member knows.
    pub(crate) fn filter(&mut self, delta: &mut Delta, own: &Ports) {
        if delta.is_complete {
            *self = Self::default();
        }
        let is_own = |socket: &Socket| match socket.transport {
            Transport::Tcp => own.tcp.contains(&socket.address.port()),
            Transport::Udp => own.udp.contains(&socket.address.port()),
        };
        for (key, entry) in &mut delta.changes {
            self.sockets.remove(key);
            self.backends.remove(key);
            if let Some(Entry::Backend(backend)) = entry.as_deref()
                && backend
                    .external
                    .as_ref()
                    .is_some_and(|external| own.tcp.contains(&external.port))
            {
                tracing::warn!(backend = %key, "refused an external backend on a port that engenho uses");
                let why = "has a port that engenho uses, and gets no requests: use a Service with an EndpointSlice";
                self.backends.insert(key.clone(), why.to_owned());
                *entry = Some(Arc::new(Entry::Backend(Backend::default())));
            }
            if let Some(Entry::Frontend(frontend)) = entry.as_deref()
                && frontend.sockets().iter().any(is_own)
            {
                self.sockets.insert(key.clone(), frontend.sockets());
                *entry = None;
            }
        }
    }

    /// Returns an error for each refused socket.
    pub(crate) fn errors(&self) -> impl Iterator<Item = (Socket, io::Error)> + '_ {
        let error = || io::Error::new(io::ErrorKind::AddrInUse, "engenho uses this port; choose another one");
        self.sockets.values().flatten().map(move |socket| (*socket, error()))
    }
}

#[cfg(test)]
mod tests {
    use engenho_gateway_config::{External, Frontend};

    use super::*;

    #[test]
    fn external_backend_on_a_members_port_is_emptied() {
        let own = Ports {
            tcp: vec![10_250],
            udp: Vec::new(),
        };
        let mut refused = Refused::default();
        for (port, is_kept) in [(10_250, false), (443, true)] {
            let external = Some(Box::new(External {
                port,
                ..External::default()
            }));
            let backend = Some(Arc::new(Entry::Backend(Backend {
                external,
                ..Backend::default()
            })));
            let mut delta = Delta::default();
            delta.changes.insert("nas".into(), backend.clone());
            refused.filter(&mut delta, &own);
            assert_eq!(refused.backends.is_empty(), is_kept);
            assert_eq!(delta.changes["nas"] == backend, is_kept);
        }
    }

    #[test]
    fn listener_on_a_members_port_is_withheld_until_it_moves() {
        let own = Ports {
            tcp: vec![10_250],
            udp: vec![7443],
        };
        let mut refused = Refused::default();
        for (port, is_refused) in [(10_250, true), (7443, false)] {
            let frontend = Entry::Frontend(Frontend {
                port,
                ..Frontend::default()
            });
            let mut delta = Delta::default();
            delta.changes.insert("web".into(), Some(Arc::new(frontend)));
            refused.filter(&mut delta, &own);
            assert_eq!(delta.changes["web"].is_none(), is_refused);
            refused.filter(&mut Delta::default(), &own);
            assert_eq!(refused.errors().count(), usize::from(is_refused));
        }
    }
}
