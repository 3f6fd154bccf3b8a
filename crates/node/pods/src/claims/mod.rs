//! Claims on pod IPs. A new sandbox gets the IPs that its pod had, and none that an endpoint or a NetworkPolicy still
//! takes for another pod's.
//!
//! IPAM forgets its leases at a reboot. The claims come from the API, also from a stale read, and from the kubelet.

pub(crate) mod plan;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use engenho_client::{Client, Kind, Listed, Selector, Watch, WatchEvent};
use engenho_cni::{AddressClaims, Network};
use engenho_runtime::NetworkError;
use foundation::{Backoff, Wait, task};
use revoada::Member;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::no_quorum::lacks_quorum;
use crate::{KubeletDeps, KubeletSlot};

/// Maximum time that a new sandbox waits for the recorded claims.
const LIST_DEADLINE: Duration = Duration::from_secs(5);
const LIST_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// Time with a quorum after which the statuses and endpoints from before the start have been replaced.
const RECORDS_EXPIRE: Duration = Duration::from_secs(60);
const QUORUM_CHECK: Duration = Duration::from_secs(1);

/// The claims of one run of the kubelet.
pub(crate) struct Claims {
    member: Member,
    slot: Arc<KubeletSlot>,
    network: Network,
    /// True if IPAM had no state of this boot at the start. A static pod's lease does not change that.
    needs_claims: bool,
    /// The claims that the API had at the start; `None` until they are read.
    recorded: watch::Receiver<Option<AddressClaims>>,
    /// The claims that IPAM has.
    stored: tokio::sync::Mutex<Option<AddressClaims>>,
}

impl Claims {
    /// Starts reading the recorded claims.
    pub(crate) fn start(deps: &KubeletDeps, network: &Network, reader: &Client, stop: &CancellationToken) -> Arc<Self> {
        let (sender, recorded) = watch::channel(None);
        let (member, reader, node) = (deps.member.clone(), reader.clone(), deps.name.clone());
        let read = move || read_recorded(member.clone(), reader.clone(), node.clone(), sender.clone());
        let reading = task::restarting_until("pod IP claim reader", stop.clone(), read);
        deps.member.run(reading);
        Arc::new(Self {
            member: deps.member.clone(),
            slot: Arc::clone(&deps.slot),
            network: network.clone(),
            needs_claims: network.needs_claims(),
            recorded,
            stored: tokio::sync::Mutex::default(),
        })
    }

    /// Hands the claims to IPAM, and returns them. Call it before a sandbox gets its IPs.
    ///
    /// `source` is the pod's config source. A static pod must start without the API. It then avoids only the IPs in
    /// the kubelet's checkpoints.
    pub(crate) async fn prepare(&self, source: Option<&str>) -> Result<AddressClaims, NetworkError> {
        let is_known =
            || self.recorded.borrow().is_some() && self.slot.get().is_some() && !self.network.is_provisional();
        let _ = Wait::new("the pod IPs", LIST_DEADLINE).until_true(is_known).await;
        if self.network.is_provisional() && source != Some("file") {
            return Err(NetworkError(
                "timed out waiting for the API to confirm this node's pod CIDR".to_owned(),
            ));
        }
        let mut stored = self.stored.lock().await;
        let without_api = (self.needs_claims && source == Some("file")).then(AddressClaims::new);
        let recorded = self.recorded.borrow().clone().or(without_api);
        let Some((recorded, handles)) = recorded.zip(self.slot.get()) else {
            return match self.needs_claims {
                true => Err(NetworkError(
                    "timed out reading the IPs that this node's pods had before the boot".to_owned(),
                )),
                false => Ok(AddressClaims::new()),
            };
        };
        let claims = plan::with_known(&recorded, handles.kubelet.pods().iter().map(|view| &*view.pod));
        if stored.as_ref() != Some(&claims) {
            let written = self.network.set_claims(claims.clone()).await;
            written.map_err(|error| NetworkError(error.to_string()))?;
            *stored = Some(claims.clone());
        }
        Ok(claims)
    }

    /// Refuses another pod's IP while no status can be recorded. The IPAM of other CNI plugins knows no claims.
    pub(crate) fn check(&self, claims: &AddressClaims, uid: &str, given: &[IpAddr]) -> Result<(), NetworkError> {
        if !lacks_quorum(&self.member) {
            return Ok(());
        }
        if let Some(address) = plan::foreign(claims, uid, given) {
            return Err(NetworkError(format!(
                "the CNI plugin chose the IP {address}, which stays another pod's until the cluster has a quorum"
            )));
        }
        if given.iter().any(|address| !claims.contains_key(address)) {
            self.slot.no_quorum.unrecorded.lock().insert(uid.to_owned());
        }
        Ok(())
    }
}

async fn read_recorded(member: Member, reader: Client, node: String, recorded: watch::Sender<Option<AddressClaims>>) {
    let pods = list(&reader, Selector::fields(&format!("spec.nodeName={node}"))).await;
    let slices = list(&reader, Selector::all()).await;
    recorded.send_replace(Some(plan::recorded(&node, pods.objects(), slices.objects())));
    drop((pods, slices));
    let mut quorum_since = Instant::now();
    while quorum_since.elapsed() < RECORDS_EXPIRE {
        member.tick(QUORUM_CHECK).await;
        if lacks_quorum(&member) {
            quorum_since = Instant::now();
        }
    }
    recorded.send_replace(Some(AddressClaims::new()));
    std::future::pending().await
}

/// Retries a list until it succeeds. It is consistent unless there is no quorum.
async fn list<K: Kind>(reader: &Client, selector: Selector) -> Listed<K> {
    let watch = Watch::new(selector).paged().uncached().retrying(LIST_BACKOFF);
    let mut events = reader.all::<K>().watch(watch);
    loop {
        if let WatchEvent::Listed(listed) = events.next().await {
            return listed;
        }
    }
}
