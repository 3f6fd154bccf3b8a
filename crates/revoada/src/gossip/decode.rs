//! Decoding of chitchat's state. A member's values are verified and parsed once for each version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chitchat::{Chitchat, ChitchatId, NodeState};
use revoada_core::{ClusterId, MemberId};

use super::links::Report;
use super::signed::{Slot, VerifiedValues};
use super::{Announcement, HeartbeatPayload, KEY_ANNOUNCEMENT, KEY_HASHES, KEY_PULSE, VALUE_BYTES_MAX};

/// The values that one process has published.
#[derive(Default)]
pub(super) struct Values {
    pub announcement: Announcement,
    pub heartbeat: HeartbeatPayload,
    pub links: Arc<Report>,
}

/// The state of a member's newest process.
pub(super) struct GossipedState {
    pub generation: u64,
    pub counter: u64,
    pub values: Arc<Values>,
}

struct Decoded {
    /// The version of the values, and whether they had to be signed.
    source: (u64, bool),
    /// `None` if the process is ignored.
    values: Option<(MemberId, Arc<Values>)>,
}

/// The decoded values of every process that chitchat knows.
#[derive(Default)]
pub(super) struct Decoder {
    decoded: BTreeMap<ChitchatId, Decoded>,
    accepted: VerifiedValues,
}

impl Decoder {
    /// Returns the state of each member's newest generation. With `needs_signature`, a generation without a signed
    /// announcement is ignored.
    pub(crate) fn newest_states(
        &mut self,
        cluster: ClusterId,
        chitchat: &Chitchat,
        needs_signature: bool,
    ) -> BTreeMap<MemberId, GossipedState> {
        let mut newest = BTreeMap::<MemberId, GossipedState>::new();
        for (id, state) in chitchat.node_states() {
            let (source, generation) = ((state.max_version(), needs_signature), id.generation_id);
            let values = match self.decoded.get(id).filter(|decoded| decoded.source == source) {
                Some(decoded) => decoded.values.clone(),
                None => {
                    let values = self.decode(cluster, id, state, needs_signature);
                    let decoded = Decoded {
                        source,
                        values: values.clone(),
                    };
                    self.decoded.insert(id.clone(), decoded);
                    values
                }
            };
            if let Some((member, values)) = values
                && newest.get(&member).is_none_or(|seen| seen.generation <= generation)
            {
                let seen = GossipedState {
                    generation,
                    counter: state.heartbeat().into(),
                    values,
                };
                newest.insert(member, seen);
            }
        }
        if self.decoded.len() > chitchat.node_states().len() {
            self.decoded.retain(|id, _| chitchat.node_state(id).is_some());
            let process = |id: &ChitchatId| Some((id.node_id.parse().ok()?, id.generation_id));
            let present: BTreeSet<(MemberId, u64)> = self.decoded.keys().filter_map(process).collect();
            self.accepted
                .retain(|slot| present.contains(&(slot.member, slot.generation)));
        }
        newest
    }

    /// Forgets the decoded values. A new chitchat instance may hold other values under the same versions.
    pub(crate) fn clear(&mut self) {
        self.decoded.clear();
    }

    fn decode(
        &mut self,
        cluster: ClusterId,
        id: &ChitchatId,
        state: &NodeState,
        needs_signature: bool,
    ) -> Option<(MemberId, Arc<Values>)> {
        let (member, generation) = (id.node_id.parse().ok()?, id.generation_id);
        let [announcement, heartbeat, hashes] = [KEY_ANNOUNCEMENT, KEY_PULSE, KEY_HASHES].map(|key| {
            let text = state.get(key).filter(|text| text.len() <= VALUE_BYTES_MAX);
            let slot = Slot {
                member,
                generation,
                key,
            };
            let json = self
                .accepted
                .read(cluster, slot, text.unwrap_or_default(), needs_signature);
            json.map(str::to_owned)
        });
        if needs_signature && announcement.is_none() {
            return None;
        }
        let values = Values {
            links: Arc::new(value(announcement.clone())),
            announcement: value(announcement),
            heartbeat: HeartbeatPayload {
                hashes: value(hashes),
                ..value(heartbeat)
            },
        };
        Some((member, Arc::new(values)))
    }
}

/// Parses a peer's value. An unreadable value is treated as absent.
fn value<T: serde::de::DeserializeOwned + Default>(json: Option<String>) -> T {
    json.and_then(|json| serde_json::from_str(&json).ok())
        .unwrap_or_default()
}
