//! The QUIC mesh's [`DatagramChannel`].

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use foundation::task;
use revoada_core::MemberId;
use tokio::sync::{Mutex, mpsc};

use super::peer::Reach;
use super::{Inner, OPEN_DEADLINE};
use crate::datagram::{DATAGRAM_BYTES_MAX, DatagramChannel};

const DATAGRAMS_WAITING_MAX: usize = 1_024;
/// Interval at which a datagram that caused a dial checks whether the new session is confirmed.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Channel {
    inner: Arc<Inner>,
    number: u8,
    received: Mutex<mpsc::Receiver<(MemberId, Bytes)>>,
}

impl Channel {
    pub(crate) fn open(inner: Arc<Inner>, number: u8) -> Self {
        let (sender, received) = mpsc::channel(DATAGRAMS_WAITING_MAX);
        inner.paths.channels.lock().insert(number, sender);
        Self {
            inner,
            number,
            received: Mutex::new(received),
        }
    }

    /// Dials `id` and then sends the datagram, which is usually a handshake that is repeated only after seconds.
    /// Returns false unless a dial is due.
    fn dial_and_send(&self, id: MemberId, payload: &[u8]) -> bool {
        let peer = self.inner.peer(id);
        if !matches!(peer.reach(false), Reach::Dial) {
            return false;
        }
        self.inner.start_dial(peer);
        let (inner, number, payload) = (self.inner.clone(), self.number, payload.to_vec());
        let send = async move {
            while inner.connect(id).await.is_ok()
                && inner
                    .paths
                    .with(|router| router.send_datagram(id, number, &payload))
                    .is_none()
            {
                tokio::time::sleep(CONFIRMATION_INTERVAL).await;
            }
        };
        self.inner.spawn(task::isolated("mesh first datagram", async move {
            let _ = tokio::time::timeout(OPEN_DEADLINE, send).await;
        }));
        true
    }
}

#[async_trait]
impl DatagramChannel for Channel {
    fn send(&self, peer: MemberId, payload: &[u8]) -> bool {
        if payload.len() > DATAGRAM_BYTES_MAX {
            return false;
        }
        let inner = &self.inner;
        let sent = inner
            .paths
            .with(|router| router.send_datagram(peer, self.number, payload));
        sent.unwrap_or_else(|| !inner.stop.is_cancelled() && inner.is_peer(peer) && self.dial_and_send(peer, payload))
    }

    async fn recv(&self) -> Option<(MemberId, Bytes)> {
        self.inner.receive(&self.received).await
    }
}
