//! Renewal and enforcement of the leases of all volumes. It runs here, because pods outlive their member.
//!
//! Requests have a link of their own to each peer, so that they never queue behind I/O. A request is a JSON list of
//! volumes, and its response lists those that are granted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_peer_link::{Link, connect};
use engenho_replication::Peer;
use foundation::task::Thread;
use rustix::process::Signal;
use rustix::time::{ClockId, clock_gettime};

use crate::hello;
use crate::host::{Host, until_tick};
use crate::registry::Registry;
use crate::users::Users;
use crate::volume::Volume;

/// The name by which a link asks for leases. No volume can have it.
pub(crate) const HELLO: &str = "/leases";
/// The longest time between two reviews of a lease, and between two attempts to renew one.
const TICK: Duration = Duration::from_millis(200);
/// Replaces [`TICK`] while no lease of this node can expire, and none is being waited out.
const CALM_TICK: Duration = Duration::from_secs(1);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two rounds, however often the status changes.
const PAUSE: Duration = Duration::from_millis(10);

/// Returns the time of leases: milliseconds since the boot, which go on during a suspension.
pub fn lease_time_ms() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec.unsigned_abs() * 1_000 + time.tv_nsec.unsigned_abs() / 1_000_000
}

/// Keeps a link to each grantor, and stops the pods of the volumes whose lease has expired. Never returns.
pub(crate) fn enforce(host: &Arc<Host>, registry: &Arc<Registry>) {
    let mut askers = BTreeMap::<(String, String, String), JoinHandle<()>>::new();
    let mut seen = 0;
    loop {
        let volumes = registry.all();
        let expired = Vec::from_iter(
            volumes
                .iter()
                .filter_map(|volume| Some((volume, volume.review_lease()?))),
        );
        if !expired.is_empty() {
            // The signal comes first, so that no pod acts on an I/O error. The failure then ends their stalled I/O,
            // and makes the kubelet wait for a new device. Whatever it restarts in between ends in the next round.
            let devices = expired.iter().map(|(_, device)| device.as_path());
            if let Ok(users) = Users::of(devices, Path::new("/")) {
                users.signal(Signal::KILL);
            }
            expired.iter().for_each(|(volume, _)| volume.cut_off_device());
        }
        askers.retain(|_, asker| !asker.is_finished());
        for (node, peer) in volumes.iter().flat_map(|volume| volume.grantors()) {
            let key = (node.clone(), peer.key.clone(), peer.address.clone());
            if askers.contains_key(&key) {
                continue;
            }
            let asker = Asker {
                host: host.clone(),
                registry: registry.clone(),
                grantor: (node, peer),
            };
            if let Ok(thread) = Thread::critical("volume lease renewal").spawn(move || asker.run()) {
                askers.insert(key, thread);
            }
        }
        let is_calm = volumes.iter().all(|volume| volume.is_lease_calm());
        drop(volumes);
        let reviewed_at = Instant::now();
        seen = host
            .revision
            .after(seen, until_tick(if is_calm { CALM_TICK } else { TICK }));
        std::thread::sleep(PAUSE.saturating_sub(reviewed_at.elapsed()));
    }
}

/// Answers a peer's requests, until the link ends.
pub(crate) fn serve(mut link: Link, registry: &Registry) {
    hello::admit(&link);
    while let Some(mut names) = receive(&mut link) {
        names.retain(|name| registry.get(name).is_ok_and(|volume| volume.grant_lease(&link.peer)));
        if send(&link, &names).is_none() {
            break;
        }
    }
}

fn send(link: &Link, names: &BTreeSet<String>) -> Option<()> {
    let message = serde_json::to_vec(names).ok()?;
    link.sender.send(message.into(), Bytes::new()).ok()
}

fn receive(link: &mut Link) -> Option<BTreeSet<String>> {
    serde_json::from_slice(&link.receiver.recv().ok()?).ok()
}

/// The thread that asks one peer. It ends once no volume needs that peer.
struct Asker {
    host: Arc<Host>,
    registry: Arc<Registry>,
    grantor: (String, Peer),
}

impl Asker {
    fn volumes(&self) -> Vec<Arc<Volume>> {
        let mut volumes = self.registry.all();
        volumes.retain(|volume| volume.grantors().contains(&self.grantor));
        volumes
    }

    fn run(&self) {
        // The links of the volumes report why a peer is out of reach.
        while !self.volumes().is_empty() && self.ask().is_none() {
            std::thread::sleep(TICK);
        }
    }

    /// Renews the leases over one link. Returns `None` if that fails.
    fn ask(&self) -> Option<()> {
        let (node, peer) = &self.grantor;
        let address = peer.address.parse().ok()?;
        let mut link = connect(&self.host.identity, address, peer.key.parse().ok()?, &self.host.links).ok()?;
        hello::request(&mut link, HELLO).ok()?;
        let mut seen = 0;
        loop {
            let mut volumes = self.volumes();
            if volumes.is_empty() {
                return Some(());
            }
            let names = BTreeSet::from_iter(volumes.iter().map(|volume| volume.name.clone()));
            let asked_ms = lease_time_ms();
            send(&link, &names)?;
            let granted = receive(&mut link)?;
            for volume in volumes.drain(..).filter(|volume| granted.contains(&volume.name)) {
                volume.note_grant(node, asked_ms);
            }
            let answered_at = Instant::now();
            let interval = if granted == names { RENEWAL_INTERVAL } else { TICK };
            seen = self.host.revision.after(seen, until_tick(interval));
            std::thread::sleep(PAUSE.saturating_sub(answered_at.elapsed()));
        }
    }
}
