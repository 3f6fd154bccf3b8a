//! Dials through a relay, and the connections that a member keeps so that it has one.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quinn::Connection;
use revoada_core::MemberId;
use tokio::time::{sleep, timeout};

use super::Inner;
use super::dial::{DIAL_DEADLINE, DialFailures, Dialler, race};
use super::tls::ALPN_MESH;
use crate::relays::{HEAD_START, ROUND_WAITS};
use crate::router::is_circuit;

/// Number of public members that a member behind NAT stays connected to.
const PUBLIC_LINKS: usize = 3;
/// Maximum number of members that it tries for that.
const PUBLIC_CANDIDATES_MAX: usize = 16;

impl Inner {
    /// Dials the peer's addresses, and soon after that the relays. The failures are those of the addresses.
    pub(super) async fn dial_any_path(
        &self,
        dialler: &Dialler<'_>,
        peer: MemberId,
        addresses: &[SocketAddr],
    ) -> (Result<Connection, ()>, DialFailures) {
        let tried = Mutex::default();
        let mut rounds: FuturesUnordered<_> = (0..ROUND_WAITS.len())
            .map(|round| self.dial_relay(dialler, peer, addresses.first().copied(), round, &tried))
            .collect();
        let first = timeout(DIAL_DEADLINE, async {
            loop {
                if let Some(connection) = rounds.next().await? {
                    return Some(connection);
                }
            }
        });
        let mut relayed = pin!(async { first.await.ok().flatten() });
        let mut direct = pin!(dialler.dial(peer, addresses, ALPN_MESH));
        tokio::select! {
            biased;
            (connection, failures) = &mut direct => {
                // In another home with the same private range, a wrong key responds at once.
                let is_final = connection.is_ok() || self.paths.with(|router| router.relays_to(peer, 0)).is_empty();
                (if is_final { connection } else { relayed.await.ok_or(()) }, failures)
            }
            connection = &mut relayed => match connection {
                Some(connection) => (Ok(connection), DialFailures { by_address: Vec::new() }),
                None => direct.await,
            },
        }
    }

    /// Asks for offers at the time of `round`, and dials through the first relay that no other round has tried.
    async fn dial_relay(
        &self,
        dialler: &Dialler<'_>,
        peer: MemberId,
        direct: Option<SocketAddr>,
        round: usize,
        tried: &Mutex<BTreeSet<MemberId>>,
    ) -> Option<Connection> {
        let (before, after) = ROUND_WAITS.split_at(round);
        sleep(HEAD_START + before.iter().sum::<Duration>()).await;
        let mut offers = self.paths.offers.subscribe();
        let asked = self.paths.with(|router| router.ask_for_relay(peer, round as u32));
        let offer = async {
            loop {
                // The only error is that offers were missed.
                if let Ok((to, relay)) = offers.recv().await
                    && to == peer
                    && asked.contains(&relay)
                    && tried.lock().insert(relay)
                {
                    return relay;
                }
            }
        };
        let relay = timeout(after.iter().sum(), offer).await.ok()?;
        let circuit = self.paths.with(|router| router.open_circuit(peer, relay))?;
        let through_relay = Dialler {
            transport: self.circuit_transport.clone(),
            ..*dialler
        };
        // The peer may just have come back, while the first handshake waits to retransmit.
        let addresses: Vec<_> = direct.into_iter().chain([circuit]).collect();
        let connect = |address| {
            let dialler = if is_circuit(address) { &through_relay } else { dialler };
            dialler.connect(Some(peer), address, ALPN_MESH)
        };
        race(&addresses, connect).await.0.ok()
    }

    /// Returns the public members to stay connected to. In a large cluster, none of them may be a neighbour. All members
    /// choose in the same order, so that any two have a relay in common.
    pub(super) fn public_members(&self) -> Vec<MemberId> {
        let candidates = self.book.lock().public_members();
        let (mut chosen, mut hopeful) = (Vec::new(), 0);
        for id in candidates
            .into_iter()
            .filter(|id| self.is_peer(*id))
            .take(PUBLIC_CANDIDATES_MAX)
        {
            chosen.push(id);
            let state = self.peer(id).snapshot();
            hopeful += usize::from(
                state
                    .link
                    .map_or(state.last_error.is_none(), |link| link.address().is_some()),
            );
            if hopeful == PUBLIC_LINKS {
                break;
            }
        }
        chosen
    }
}
