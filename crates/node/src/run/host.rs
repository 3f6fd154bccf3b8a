//! Host monitor: detects changes of IP addresses, node capacity and the system clock while the member runs.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use engenho_host::addresses::{self, MemberAddresses};
use engenho_host::announcer::Announcer;
use engenho_member::announce::{NodeAnnouncement, OwnAddresses};
use engenho_member::certificates::Certificates;
use engenho_member::clock::JumpDetector;
use engenho_member::os::OsClock;
use engenho_settings::config::{RunConfig, listens_at};
use parking_lot::Mutex;
use revoada::{Announcement, Member};
use revoada_core::env::Clock;
use tokio::sync::watch;

use super::{announce, etcd};

/// Interval between checks of the addresses and the clock.
const INTERVAL: Duration = Duration::from_secs(2);
/// Number of intervals between checks of the node's capacity.
const ROUNDS_PER_RESOURCES: u32 = 15;
/// A clock that steps by more than this invalidates timers and tokens.
const CLOCK_STEP_MAX: Duration = Duration::from_secs(60);
/// Maximum wait at startup for a certificate with all SANs, and the pause between attempts.
const NAMES_DEADLINE: Duration = Duration::from_secs(5);
const NAMES_PAUSE: Duration = Duration::from_millis(150);

/// The addresses that this member's sockets are bound to.
pub(crate) struct Listeners {
    pub mesh: SocketAddr,
    pub api: SocketAddr,
    pub etcd: Option<SocketAddr>,
    pub content: Option<SocketAddr>,
    pub is_witness: bool,
}

impl Listeners {
    fn api_url(&self, own: &OwnAddresses) -> String {
        format!("https://{}", SocketAddr::new(own.api_host, self.api.port()))
    }

    /// Writes the member's addresses into its announcement.
    pub(crate) fn announce(
        &self,
        config: &RunConfig,
        found: &MemberAddresses,
        announcement: &mut Announcement,
        extra: &mut NodeAnnouncement,
    ) {
        let own = &found.own;
        announcement.addresses.clone_from(&own.mesh);
        (extra.ips, extra.hosts) = (found.node_ips.clone(), own.hosts.clone());
        if !self.is_witness {
            announcement.api = self.api_url(own);
            extra.etcd = self.etcd.map(|bound| etcd::url(&config.etcd, bound, own.api_host));
            extra.content = self
                .content
                .map_or_else(Vec::new, |bound| engenho_images::addresses(bound, config.mesh, own));
        }
    }
}

/// The last observed state of the host.
pub(crate) struct HostMonitor {
    /// Publishes the state to the other members.
    pub announcer: Arc<Announcer>,
    config: RunConfig,
    listeners: Listeners,
    found: Mutex<MemberAddresses>,
    tls_san: Mutex<Vec<String>>,
    api_vip: Mutex<Option<IpAddr>>,
    changes: watch::Sender<()>,
}

impl HostMonitor {
    pub(crate) fn new(config: &RunConfig, listeners: Listeners, found: MemberAddresses, announcer: Announcer) -> Self {
        Self {
            announcer: Arc::new(announcer),
            listeners,
            found: Mutex::new(found),
            tls_san: Mutex::new(config.live.tls_san.clone()),
            api_vip: Mutex::new(config.traffic.api_vip),
            config: config.clone(),
            changes: watch::Sender::new(()),
        }
    }

    /// Returns this member's addresses and the URL of its API.
    pub(crate) fn reached_at(&self) -> (OwnAddresses, String) {
        let own = self.found.lock().own.clone();
        let url = self.listeners.api_url(&own);
        (own, url)
    }

    /// Returns the channel that signals each change after which the kubelet has to restart.
    pub(crate) fn changes(&self) -> watch::Sender<()> {
        self.changes.clone()
    }

    /// Replaces the additional SANs of the API server certificate.
    pub(crate) fn set_tls_san(&self, names: &[String]) {
        *self.tls_san.lock() = names.to_vec();
    }

    /// Sets the API's virtual IP, which becomes a SAN. Returns whether it is one already, and the API listens there.
    pub(crate) fn set_api_vip(&self, address: Option<IpAddr>) -> bool {
        *self.api_vip.lock() = address;
        let is_served = |address: IpAddr| {
            listens_at(self.listeners.api.ip(), address) && self.found.lock().own.hosts.contains(&address.to_string())
        };
        address.is_some_and(is_served)
    }

    /// Returns the API's virtual IP, if the cluster has one.
    pub(crate) fn api_vip(&self) -> Option<engenho_admin_service::ApiVip> {
        let address = (*self.api_vip.lock())?;
        Some(engenho_admin_service::ApiVip {
            api: SocketAddr::new(address, self.listeners.api.port()),
            mesh: SocketAddr::new(address, self.listeners.mesh.port()),
        })
    }

    /// Keeps the announcement and the certificates up to date. Never returns.
    pub(crate) async fn follow(self: Arc<Self>, member: Member, certificates: Arc<Certificates>) {
        let mut clock = JumpDetector::default();
        clock.jump(OsClock.unix_ms());
        let mut huge_pages = engenho_pods::huge_pages();
        let mut rounds = 0_u32;
        let mut authorities = certificates.watch_authorities();
        loop {
            tokio::select! {
                () = member.tick(INTERVAL) => {}
                // A rotation without a grace period drops the old CA at once.
                Ok(()) = authorities.changed() => {}
            }
            rounds = rounds.wrapping_add(1);
            let now_ms = OsClock.unix_ms();
            let mut has_changed = clock.jump(now_ms) > CLOCK_STEP_MAX;
            if has_changed {
                tracing::warn!(now = crate::output::rfc3339(now_ms), "the system clock jumped");
            }
            has_changed |= self.update_addresses(&certificates);
            if rounds.is_multiple_of(ROUNDS_PER_RESOURCES) {
                has_changed |= self.update_resources();
                has_changed |= std::mem::replace(&mut huge_pages, engenho_pods::huge_pages()) != huge_pages;
            }
            if has_changed {
                self.changes.send_replace(());
            }
            if certificates.is_outdated(&member)
                && let Err(error) = certificates.refresh(&member).await
            {
                tracing::debug!(error = %format!("{error:#}"), "failed to replace an outdated certificate");
            }
        }
    }

    /// Detects and announces new addresses. Returns whether the Node's addresses have changed.
    fn update_addresses(&self, certificates: &Certificates) -> bool {
        let mut tls_san = self.tls_san.lock().clone();
        tls_san.extend(self.api_vip.lock().map(|address| address.to_string()));
        let (config, listeners) = (&self.config, &self.listeners);
        let found = addresses::find(
            &config.advertise,
            &config.node_ips,
            &tls_san,
            listeners.mesh,
            listeners.api,
        );
        let Ok(now) = found else {
            return false;
        };
        let before = self.found.lock().clone();
        // A link that is down for a moment usually comes back with its address.
        let is_offline = |found: &MemberAddresses| found.node_ips.iter().all(IpAddr::is_loopback);
        if now == before || is_offline(&now) && !is_offline(&before) {
            return false;
        }
        let node = Vec::from_iter(now.node_ips.iter().map(ToString::to_string)).join(",");
        let mesh = Vec::from_iter(now.own.mesh.iter().map(ToString::to_string)).join(",");
        tracing::info!(%node, %mesh, "this member's addresses have changed");
        self.announcer
            .update(|announcement, extra| self.listeners.announce(&self.config, &now, announcement, extra));
        certificates.set_addresses(now.own.clone(), &self.listeners.api_url(&now.own));
        let has_moved = now.node_ips != before.node_ips;
        *self.found.lock() = now;
        has_moved
    }

    /// Returns whether the Node's capacity has changed. Small changes are ignored: ZFS and balloon drivers make them all day.
    fn update_resources(&self) -> bool {
        let (now, before) = (announce::find(&self.config), self.announcer.extra());
        let amounts = |extra: &NodeAnnouncement| [extra.cpu_milli, extra.memory_bytes, extra.disk_bytes];
        let mut pairs = amounts(&now).into_iter().zip(amounts(&before));
        let has_changed = pairs.any(|(now, before)| now > 0 && now.abs_diff(before) > before / 20);
        self.announcer.update(|_, extra| {
            (extra.hostname, extra.os_image) = (now.hostname, now.os_image);
            if has_changed {
                (extra.cpu_milli, extra.memory_bytes, extra.disk_bytes) =
                    (now.cpu_milli, now.memory_bytes, now.disk_bytes);
            }
        });
        has_changed
    }
}

/// Requests the serving certificate again until it has all SANs, for a few seconds. After that, [`HostMonitor::follow`] keeps
/// retrying.
pub(crate) async fn complete_certificate(member: &Member, certificates: &Certificates) {
    let completing = async {
        while certificates.is_outdated(member) {
            tokio::time::sleep(NAMES_PAUSE).await;
            certificates.first_serving(member).await;
        }
    };
    let _ = tokio::time::timeout(NAMES_DEADLINE, completing).await;
}
