//! Backends outside the cluster: the lookup of their addresses, and the addresses that they must not have.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_gateway_config as config;
use engenho_gateway_config::outside::{ALL_PORTS, effective, is_forbidden};
use tokio::sync::{Mutex, Semaphore};

use super::backend::Backend;
use super::perimeter::{Perimeter, host_addresses};
use super::ranges::Ranges;
use crate::tls::BackendVerifier;

const ANSWER_LIFETIME: Duration = Duration::from_secs(30);
const FAILURE_LIFETIME: Duration = Duration::from_secs(2);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// Lookups in progress. Each takes a thread.
static LOOKUPS: Semaphore = Semaphore::const_new(128);

/// The addresses of a name.
pub(crate) struct Resolved {
    /// Those that may be connected to.
    pub outside: Backend,
    /// Those of nodes and virtual IPs, at which the gateway itself may listen.
    pub own: Vec<SocketAddr>,
}

/// The reason that a request did not reach an outside server.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    Unresolved,
    Refused,
    Returned,
    NoLoginRoute,
    Untrusted,
}

impl Fault {
    /// Returns the text that follows the server's name in an Event.
    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::Unresolved => "has no address: check the name, and the DNS of the control members",
            Self::Refused => {
                "leads into the cluster or to a reserved address, and gets no requests: name the Service as \
                 NAME.NAMESPACE.svc, or use a Service with an EndpointSlice"
            }
            Self::Returned => {
                "leads back to the gateway, which refuses the requests: name the Service as NAME.NAMESPACE.svc"
            }
            Self::Untrusted => {
                "has a certificate that is not trusted or not valid for that name, and gets no requests: name its CA in \
                 the annotation proxy-ssl-secret, or in the setting trusted-ca"
            }
            Self::NoLoginRoute => {
                "leads to the gateway, where no route may answer the auth-url: create the login server's Ingress, or \
                 name its Service as NAME.NAMESPACE.svc"
            }
        }
    }
}

struct Cached {
    expiry: Instant,
    /// The cluster's addresses at the time of the lookup.
    inside: Arc<BTreeSet<SocketAddr>>,
    answer: Result<Arc<Resolved>, Arc<io::Error>>,
}

pub(crate) struct External {
    host: String,
    port: u16,
    /// `None` if the list is invalid, which denies everything.
    denied: Option<Ranges>,
    pub perimeter: Arc<Perimeter>,
    /// For TLS without a policy. It sends the host in SNI.
    pub unverified: Arc<BackendVerifier>,
    /// A lookup holds the lock.
    cache: Arc<Mutex<Option<Cached>>>,
    /// The fault of the last request.
    fault: parking_lot::Mutex<Option<Fault>>,
}

impl External {
    pub(crate) fn compile(external: &config::External, perimeter: &Arc<Perimeter>) -> Arc<Self> {
        let host = external.host.trim_matches(['[', ']']);
        Arc::new(Self {
            host: host.to_owned(),
            port: external.port,
            denied: Ranges::parse(&external.denied),
            perimeter: Arc::clone(perimeter),
            unverified: BackendVerifier::unverified_for(host),
            cache: Arc::default(),
            fault: parking_lot::Mutex::default(),
        })
    }

    pub(crate) fn fault(&self) -> Option<Fault> {
        *self.fault.lock()
    }

    pub(crate) fn set_fault(&self, fault: Option<Fault>) {
        *self.fault.lock() = fault;
    }

    pub(crate) async fn resolve(self: Arc<Self>) -> io::Result<Arc<Resolved>> {
        tokio::time::timeout(LOOKUP_TIMEOUT, self.cached()).await?
    }

    /// Stands in for a lookup, because the servers of tests have loopback addresses.
    #[cfg(test)]
    pub(crate) async fn set_answer(&self, outside: &[SocketAddr], own: &[SocketAddr]) {
        let outside = Backend::of(outside.to_vec());
        let own = own.to_vec();
        *self.cache.lock().await = Some(Cached {
            expiry: Instant::now() + 100 * ANSWER_LIFETIME,
            inside: self.perimeter.addresses.load_full(),
            answer: Ok(Arc::new(Resolved { outside, own })),
        });
    }

    async fn cached(self: Arc<Self>) -> io::Result<Arc<Resolved>> {
        let mut cache = Arc::clone(&self.cache).lock_owned().await;
        let inside = self.perimeter.addresses.load_full();
        if let Some(cached) = &*cache
            && Instant::now() < cached.expiry
            && Arc::ptr_eq(&cached.inside, &inside)
        {
            return cached.answer.clone().map_err(io::Error::other);
        }
        let permit = LOOKUPS.acquire().await.map_err(io::Error::other)?;
        let lookup = tokio::task::spawn_blocking(move || {
            let answer = self.look_up().map(Arc::new).map_err(Arc::new);
            if answer.as_ref().is_ok_and(|found| !found.outside.is_empty()) {
                self.fault
                    .lock()
                    .take_if(|fault| matches!(fault, Fault::Unresolved | Fault::Refused));
            }
            let lifetime = match &answer {
                Ok(found) if !found.outside.is_empty() || !found.own.is_empty() => ANSWER_LIFETIME,
                _ => FAILURE_LIFETIME,
            };
            *cache = Some(Cached {
                expiry: Instant::now() + lifetime,
                inside,
                answer: answer.clone(),
            });
            drop(permit);
            answer
        });
        lookup.await?.map_err(io::Error::other)
    }

    fn look_up(&self) -> io::Result<Resolved> {
        let found = (self.host.as_str(), self.port).to_socket_addrs()?;
        Ok(self.classify(found.map(|address| address.ip()), &host_addresses()?))
    }

    fn classify(&self, found: impl Iterator<Item = IpAddr>, of_host: &[IpAddr]) -> Resolved {
        let inside = self.perimeter.addresses.load();
        let mut outside = Vec::new();
        let mut own = Vec::new();
        for address in found {
            let ip = effective(address);
            if is_forbidden(ip) || self.denied.as_ref().is_none_or(|denied| denied.contains(ip)) {
                continue;
            }
            if of_host.contains(&ip) || inside.contains(&SocketAddr::new(ip, ALL_PORTS)) {
                own.push(SocketAddr::new(ip, self.port));
            } else if !inside.contains(&SocketAddr::new(ip, self.port)) {
                outside.push(SocketAddr::new(address, self.port));
            }
        }
        // The resolver puts the family first that this host has a route for.
        let is_ipv4 = outside.first().is_some_and(SocketAddr::is_ipv4);
        outside.retain(|address| address.is_ipv4() == is_ipv4);
        Resolved {
            outside: Backend::of(outside),
            own,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn external() -> Arc<External> {
        let external = config::External {
            host: "[2001:db8::1]".to_owned(),
            port: 80,
            denied: vec!["10.244.0.0/16".to_owned()],
        };
        External::compile(&external, &Arc::default())
    }

    fn set_inside(external: &External, addresses: &str) {
        let parsed = addresses.split(' ').map(|address| address.parse().unwrap());
        external.perimeter.addresses.store(Arc::new(parsed.collect()));
    }

    #[test]
    fn only_addresses_outside_the_host_and_the_cluster_are_permitted() {
        let external = external();
        set_inside(&external, "192.0.2.2:0 192.0.2.3:80 192.0.2.4:81");
        for (addresses, outside, own) in [
            (
                "127.0.0.2 0.0.0.0 ::1 169.254.0.1 fe80::1 ::ffff:10.244.0.5 192.0.2.3",
                0,
                0,
            ),
            ("192.0.2.1 192.0.2.2 ::ffff:192.0.2.1 64:ff9b::192.0.2.2", 0, 4),
            ("192.0.2.2 192.0.2.4 192.0.2.5 2001:db8::5", 2, 1),
        ] {
            let found = addresses.split(' ').map(|address| address.parse().unwrap());
            let found = external.classify(found, &[[192, 0, 2, 1].into()]);
            assert_eq!(
                (found.outside.endpoints().len(), found.own.len()),
                (outside, own),
                "{addresses}"
            );
        }
    }

    #[tokio::test]
    async fn cached_answer_ends_when_its_address_joins_the_cluster() {
        let external = external();
        let found = Arc::clone(&external).resolve().await.unwrap();
        assert_eq!(found.outside.endpoints()[0].to_string(), "[2001:db8::1]:80");
        set_inside(&external, "[2001:db8::1]:0");
        assert!(external.resolve().await.unwrap().outside.is_empty());
    }
}
