//! Forged gossip in chitchat's wire format: heartbeats that make members look dead or cloned, values in their names,
//! and a signed heartbeat payload that names the Byzantine member as the leader.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use data_encoding::HEXLOWER;
use revoada::HeartbeatPayload;
use revoada_core::format::SUPPORTED;
use revoada_core::key::SecretKey;
use revoada_core::{ClusterId, MemberId};
use revoada_mesh::{Mesh, gossip_address};

use super::ByzantineMember;
use crate::world::mesh::SimMesh;

const SYN: u8 = 0;
const ACK: u8 = 2;

/// A heartbeat or version that no honest member reaches.
pub(super) const FAR: u64 = 1 << 40;

fn header(kind: u8) -> Vec<u8> {
    [&45_139_u16.to_le_bytes()[..], &[0, kind]].concat()
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_le_bytes(), text.as_bytes()].concat()
}

fn process(member: MemberId, generation: u64) -> Vec<u8> {
    let address = gossip_address(member);
    let IpAddr::V6(ip) = address.ip() else {
        unreachable!("gossip addresses are IPv6");
    };
    [
        &text(&member.to_string())[..],
        &generation.to_le_bytes(),
        &[6],
        &ip.octets(),
        &address.port().to_le_bytes(),
    ]
    .concat()
}

/// Returns the delta operations that set a key of one process.
pub(super) fn set_value(member: MemberId, generation: u64, key: &str, value: &str, version: u64) -> Vec<u8> {
    [
        &[0][..],
        &process(member, generation),
        &[0; 16],
        &[1],
        &text(key),
        &text(value),
        &version.to_le_bytes(),
        &[0],
    ]
    .concat()
}

/// Returns the signed form of a value.
pub(super) fn signed(signer: &SecretKey, cluster: ClusterId, generation: u64, key: &str, json: &str) -> String {
    let message = format!("{cluster} {generation} {key} {json}");
    let signature = HEXLOWER.encode(&signer.sign("engenho 2026 gossip value v1", message.as_bytes()));
    format!("{signature}:{json}")
}

/// Returns a message with one uncompressed block of delta operations, followed by the end marker.
pub(super) fn ack(delta: &[u8]) -> Vec<u8> {
    [&header(ACK)[..], &[2], &(delta.len() as u16).to_le_bytes(), delta, &[0]].concat()
}

impl ByzantineMember {
    pub(super) async fn gossip(self: Arc<Self>, mesh: Arc<SimMesh>) {
        let ack = self.false_values();
        for beat in 1.. {
            let syn = self.false_heartbeats(beat);
            for peer in self.others() {
                for message in [&syn, &ack] {
                    // Sending fails while the Byzantine member claims that the peer is expelled.
                    let _ = mesh.gossip_send(peer, message.clone().into()).await;
                }
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }

    /// Returns heartbeats for each member: an earlier generation that is still running, the current one at an
    /// unreachable heartbeat, and a later one that has stopped. Simulated members count generations from 1.
    fn false_heartbeats(&self, beat: u64) -> Vec<u8> {
        let members = self.others().into_iter().chain([MemberId([beat as u8; 32])]);
        let entries = members.flat_map(|member| {
            [(0, beat), (1, FAR), (2, FAR), (FAR, 1)].map(|(generation, heartbeat): (u64, u64)| {
                [&process(member, generation)[..], &heartbeat.to_le_bytes(), &[0; 16]].concat()
            })
        });
        let entries: Vec<Vec<u8>> = entries.collect();
        let cluster = text(&self.trust.membership_view().chain().cluster().to_string());
        [
            header(SYN),
            (entries.len() as u16).to_le_bytes().to_vec(),
            entries.concat(),
            cluster,
        ]
        .concat()
    }

    fn false_values(&self) -> Vec<u8> {
        let pulse = HeartbeatPayload {
            applied: FAR,
            leader: Some(self.me()),
            term: FAR,
            api_ready: true,
            replica: true,
            storage_ok: true,
            election_timeout_ms: 300,
            levels: SUPPORTED,
            epoch: 1,
            recovered_ms: Some(FAR),
            refused_recovery: Some(self.me()),
            ..HeartbeatPayload::default()
        };
        let json = serde_json::to_string(&pulse).expect("plain data has a JSON form");
        let (cluster, generation) = (
            self.trust.membership_view().chain().cluster(),
            self.host.boots.load(Ordering::Relaxed),
        );
        let value = signed(&self.key, cluster, generation, "pulse", &json);
        let mut delta = set_value(self.me(), generation, "pulse", &value, FAR);
        delta.extend(
            self.others()
                .into_iter()
                .flat_map(|member| set_value(member, 1, "pulse", "{}", FAR)),
        );
        ack(&delta)
    }
}
