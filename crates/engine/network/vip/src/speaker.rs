//! The speaker process. Its standard input is a Unix datagram socket, on which the member sends the [`DesiredState`].

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use foundation::helper::{self, Helper};
use foundation::task;
use futures_util::future::join_all;
use tokio::net::{TcpStream, UnixDatagram};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::link::{Kernel, Link, link_for, links};
use crate::packets::Heard;
use crate::plan::{DesiredState, HeldAddresses};

/// The hidden subcommand that must call [`main`].
pub const COMMAND: &str = "address-keeper";
pub(crate) const HELPER: Helper = Helper {
    subcommand: COMMAND,
    process_name: c"engenho-vip",
    reaper_name: "vip-reaper",
};
/// The message after which the speaker removes its addresses and exits.
pub(crate) const STOP: &[u8] = b"stop";
const TICK: Duration = Duration::from_millis(250);
const RENEW_AFTER: Duration = Duration::from_millis(700);
/// Time for a voter's host to answer a TCP connection, in either way.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// A speaker without addresses exits after this long without a message.
const IDLE_MAX: Duration = Duration::from_secs(5);
const MESSAGE_BYTES_MAX: usize = 200 * 1024;

/// Runs the hidden subcommand [`COMMAND`].
pub fn main() -> ExitCode {
    HELPER.main_async(run(), |error| {
        format!("{COMMAND}: {error}. A member starts this command itself when it must hold a virtual IP")
    })
}

async fn run() -> io::Result<()> {
    let socket = std::os::unix::net::UnixDatagram::from(helper::stdin()?);
    socket.set_nonblocking(true)?;
    let (socket, kernel, started) = (UnixDatagram::from_std(socket)?, Kernel::open()?, Instant::now());
    let now_ms = || started.elapsed().as_millis() as u64;
    let (mut held, mut placed, mut last_heartbeat) = (HeldAddresses::default(), Placed::default(), started);
    let (mut ticks, mut probes, mut message) = (interval(TICK), JoinSet::new(), vec![0; MESSAGE_BYTES_MAX]);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            length = socket.recv(&mut message) => match &message[..length?] {
                STOP => break,
                json => if let Ok(desired) = serde_json::from_slice::<DesiredState>(json) {
                    held.apply(desired, now_ms());
                    last_heartbeat = Instant::now();
                },
            },
            (address, heard) = kernel.next_packet() => {
                let is_own = placed.0.get(&address).is_some_and(|(link, _)| heard == Heard::Announcement(link.mac));
                if is_own || !held.concerns(address) {
                    continue;
                }
                held.heard(address, heard, now_ms());
            }
            // Without probes, a host that is cut off would keep its addresses.
            Some(reached) = probes.join_next() => held.probed(reached?, now_ms()),
            _ = ticks.tick() => {
                if held.addresses().next().is_none() && last_heartbeat.elapsed() > IDLE_MAX {
                    break;
                }
                if !held.is_confirmed(now_ms()) && probes.is_empty() {
                    task::isolated("voter probe", probe(held.desired.voters.clone())).spawn_in(&mut probes);
                }
            }
        }
        let mut known = None;
        for address in held.probe(now_ms()) {
            if let Some(link) = link_for(known.get_or_insert_with(links), address)
                && let Some(tag) = held.desired.restored_epoch
            {
                // A link that cannot send this cannot announce the address either.
                let _ = kernel.probe(link, address, tag);
            }
        }
        let due = held.tick(now_ms());
        placed.sync(&kernel, &held.addresses().collect::<Vec<_>>(), &due).await;
    }
    placed.sync(&kernel, &[], &[]).await;
    Ok(())
}

/// Counts the hosts that answer. A refused connection counts, because it shows that only the member is down.
async fn probe(voters: Vec<SocketAddr>) -> usize {
    let answers = join_all(
        voters
            .into_iter()
            .map(|voter| timeout(PROBE_TIMEOUT, TcpStream::connect(voter))),
    )
    .await;
    let is_answer = |answer: &io::Result<TcpStream>| {
        answer
            .as_ref()
            .err()
            .is_none_or(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    };
    answers.iter().flatten().filter(|answer| is_answer(answer)).count()
}

/// The addresses that are on an interface, each with the time of its last renewal.
#[derive(Default)]
struct Placed(BTreeMap<IpAddr, (Link, Instant)>);

impl Placed {
    /// Failures are left to the next call, and to the lifetime of the addresses.
    async fn sync(&mut self, kernel: &Kernel, wanted: &[IpAddr], announced: &[IpAddr]) {
        let unwanted: Vec<_> = self.0.extract_if(.., |address, _| !wanted.contains(address)).collect();
        for (address, (link, _)) in unwanted {
            let _ = kernel.remove(link, address).await;
        }
        let mut known = None;
        for address in wanted {
            let mut is_new = false;
            if self
                .0
                .get(address)
                .is_none_or(|(_, renewed)| renewed.elapsed() >= RENEW_AFTER)
                && let Some(link) = link_for(known.get_or_insert_with(links), *address)
                && kernel.renew(link, *address).await.is_ok()
            {
                is_new = self
                    .0
                    .insert(*address, (link, Instant::now()))
                    .is_none_or(|(before, _)| before.index != link.index);
            }
            if let Some((link, _)) = self.0.get(address).filter(|_| is_new || announced.contains(address)) {
                let _ = kernel.announce(*link, *address);
            }
        }
    }
}
