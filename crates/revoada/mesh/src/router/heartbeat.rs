//! Heartbeats: small messages that bypass QUIC, and so cause no acknowledgement, timer or keep-alive.
//!
//! Each one says whether its sender hears the receiver's heartbeats. A session carries them only while that is so in both
//! directions, and only on the untranslated path of its QUIC connection. They then prove that this path works. An older
//! release ignores them, so its sessions carry none.

use std::net::SocketAddr;
use std::time::Duration;

use super::frame::OVERHEAD_BYTES;
use super::message::{HeartbeatKind, Message, Priority};
use super::probe::MTU_MIN;
use super::session::Session;
use super::{Output, Router, SessionId};

/// Maximum size of a heartbeat's payload, which takes two packets. It holds the gossip of 16 members.
const PAYLOAD_BYTES_MAX: usize = 2_300;
/// Time without a heartbeat to the peer after which an empty one is due.
const KEEP_ALIVE_AFTER: Duration = Duration::from_millis(950);
/// Time for which a received heartbeat shows that the path works.
const VALID_FOR: Duration = Duration::from_secs(2);

/// The times of a session's last heartbeats.
#[derive(Default)]
pub(super) struct Heartbeats {
    sent_at: Option<Duration>,
    heard_at: Option<Duration>,
    /// The arrival of the last one whose sender heard this member.
    mutual_at: Option<Duration>,
}

fn is_within(at: Option<Duration>, time: Duration, now: Duration) -> bool {
    at.is_some_and(|at| now < at + time)
}

impl Session {
    /// Returns true if frames take the same path as QUIC packets to `remote`, and no NAT can change it.
    fn shares_path(&self, remote: SocketAddr) -> bool {
        self.is_usable()
            && self.circuit.is_none()
            && self.route.remote() == Some(remote)
            && !self.status().is_translated
    }
}

impl Router {
    /// Sends a heartbeat on the session whose QUIC packets go to `remote`. Returns `None` if it cannot carry this one.
    pub(crate) fn send_heartbeat(
        &mut self,
        id: SessionId,
        remote: SocketAddr,
        kind: HeartbeatKind,
        payload: &[u8],
    ) -> Option<()> {
        let session = self.sessions.get(&id).filter(|session| session.shares_path(remote))?;
        if payload.len() > PAYLOAD_BYTES_MAX || !is_within(session.heartbeats.mutual_at, VALID_FOR, self.now) {
            return None;
        }
        self.emit_heartbeat(id, kind, payload)
    }

    /// Sends an empty heartbeat if one is due. Returns the time since heartbeats last showed that the path to `remote`
    /// works in both directions.
    pub(crate) fn keep_alive(&mut self, id: SessionId, remote: SocketAddr) -> Option<Duration> {
        let session = self.sessions.get(&id).filter(|session| session.shares_path(remote))?;
        let mutual_at = session.heartbeats.mutual_at;
        if !is_within(session.heartbeats.sent_at, KEEP_ALIVE_AFTER, self.now) {
            self.emit_heartbeat(id, HeartbeatKind::KeepAlive, &[]);
        }
        Some(self.now - mutual_at?)
    }

    fn emit_heartbeat(&mut self, id: SessionId, kind: HeartbeatKind, payload: &[u8]) -> Option<()> {
        let session = self.sessions.get_mut(&id)?;
        let route = session.route;
        session.heartbeats.sent_at = Some(self.now);
        let hears_peer = is_within(session.heartbeats.heard_at, VALID_FOR, self.now);
        let content = Message::Heartbeat { kind, hears_peer }.encode(payload);
        if content.len() + OVERHEAD_BYTES <= MTU_MIN {
            return self.send_on(id, route, &content, Priority::Normal);
        }
        // Measuring the MTU would take more packets than it saves.
        let parts = session.fragments.split(&content, MTU_MIN);
        parts
            .iter()
            .try_for_each(|part| self.send_on(id, route, part, Priority::Normal))
    }

    pub(super) fn on_heartbeat(
        &mut self,
        id: SessionId,
        kind: HeartbeatKind,
        hears_peer: bool,
        payload: &[u8],
    ) -> Option<()> {
        let session = self.sessions.get_mut(&id)?;
        session.heartbeats.heard_at = Some(self.now);
        if hears_peer {
            session.heartbeats.mutual_at = Some(self.now);
        }
        if kind != HeartbeatKind::KeepAlive && payload.len() <= PAYLOAD_BYTES_MAX {
            self.outputs.push(Output::Heartbeat {
                from: session.peer,
                kind,
                payload: payload.to_vec(),
            });
        }
        Some(())
    }
}
