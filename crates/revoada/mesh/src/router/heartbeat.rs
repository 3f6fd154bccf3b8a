//! Heartbeats: small messages that bypass QUIC, and so cause no acknowledgement, timer or keep-alive.
//!
//! Each one echoes the last that its sender has received, which shows that the path works in both directions and gives its
//! round trip. A session carries payloads only while prompt echoes arrive, and only on the untranslated path of its QUIC
//! connection. An older release ignores heartbeats, so its sessions carry none.

use std::net::SocketAddr;
use std::time::Duration;

use super::message::{Echo, HeartbeatKind, Message};
use super::probe::MTU_MIN;
use super::session::Session;
use super::{Output, Router, SessionId};
use crate::mesh::HEARTBEAT_RTT_MAX;

/// Maximum size of a heartbeat's payload, which takes two packets. It holds the gossip of 16 members.
const PAYLOAD_BYTES_MAX: usize = 2_300;
/// Time without a heartbeat to the peer after which an empty one is due.
const KEEP_ALIVE_AFTER: Duration = Duration::from_millis(950);
/// Time for which a received heartbeat shows that the path works.
const VALID_FOR: Duration = Duration::from_secs(2);
/// Gossip needs the echo of a heartbeat that is younger than this. Unlike Raft, it does not repeat a lost message over
/// QUIC, so this limits the loss to one exchange.
const GOSSIP_CONFIRMED_WITHIN: Duration = Duration::from_millis(700);

/// The times of a session's last heartbeats.
#[derive(Default)]
pub(super) struct Heartbeats {
    sent_at: Option<Duration>,
    /// The peer's time in its last one, and the arrival of that.
    heard: Option<(u64, Duration)>,
    /// The arrival of the last prompt echo.
    mutual_at: Option<Duration>,
    /// The sending time of the heartbeat that it confirmed.
    confirmed_at: Option<Duration>,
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
        if kind == HeartbeatKind::Gossip
            && !is_within(session.heartbeats.confirmed_at, GOSSIP_CONFIRMED_WITHIN, self.now)
        {
            // Its echo lets the next exchange bypass QUIC again.
            self.emit_heartbeat(id, None, &[]);
            return None;
        }
        self.emit_heartbeat(id, Some(kind), payload)
    }

    /// Sends an empty heartbeat if one is due. Returns the time since heartbeats last showed that the path to `remote`
    /// works in both directions.
    pub(crate) fn keep_alive(&mut self, id: SessionId, remote: SocketAddr) -> Option<Duration> {
        let session = self.sessions.get(&id).filter(|session| session.shares_path(remote))?;
        let mutual_at = session.heartbeats.mutual_at;
        if !is_within(session.heartbeats.sent_at, KEEP_ALIVE_AFTER, self.now) {
            self.emit_heartbeat(id, None, &[]);
        }
        Some(self.now - mutual_at?)
    }

    fn emit_heartbeat(&mut self, id: SessionId, kind: Option<HeartbeatKind>, payload: &[u8]) -> Option<()> {
        let heartbeats = &mut self.sessions.get_mut(&id)?.heartbeats;
        heartbeats.sent_at = Some(self.now);
        let heard = heartbeats.heard.filter(|(_, at)| self.now < *at + VALID_FOR);
        let message = Message::Heartbeat {
            kind,
            sent_ms: self.now.as_millis() as u64,
            echo: heard.map(|(sent_ms, at)| Echo {
                sent_ms,
                held_ms: (self.now - at).as_millis() as u64,
            }),
        };
        // Measuring the MTU would take more packets than it saves.
        self.send_split(id, &message.encode(payload), MTU_MIN)
    }

    pub(super) fn on_heartbeat(
        &mut self,
        id: SessionId,
        kind: Option<HeartbeatKind>,
        sent_ms: u64,
        echo: Option<Echo>,
        payload: &[u8],
    ) -> Option<()> {
        let session = self.sessions.get_mut(&id)?;
        session.heartbeats.heard = Some((sent_ms, self.now));
        if let Some(echo) = echo
            && let Some(age) = self.now.checked_sub(Duration::from_millis(echo.sent_ms))
            && age.saturating_sub(Duration::from_millis(echo.held_ms)) <= HEARTBEAT_RTT_MAX
        {
            session.heartbeats.mutual_at = Some(self.now);
            session.heartbeats.confirmed_at = Some(self.now - age);
        }
        if let Some(kind) = kind
            && payload.len() <= PAYLOAD_BYTES_MAX
        {
            self.outputs.push(Output::Heartbeat {
                from: session.peer,
                kind,
                payload: payload.to_vec(),
            });
        }
        Some(())
    }
}
