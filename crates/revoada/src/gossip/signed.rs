//! Signed gossip values. Every member relays the other members' values, so without signatures it could forge them.
//!
//! A signed value is the signature in hexadecimal, a colon, and the JSON. Members sign from format level 3 on, and
//! require signatures once the cluster has a node. Heartbeats belong to chitchat and are not signed; see
//! [`super::filter`].

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use revoada_core::key::{self, SecretKey};
use revoada_core::{ClusterId, MemberId};

const CONTEXT: &str = "engenho 2026 gossip value v1";
const SIGNATURE_DIGITS: usize = 128;

/// Identifies a value by member, generation and key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    pub member: MemberId,
    pub generation: u64,
    pub key: &'static str,
}

fn message(cluster: ClusterId, slot: Slot, json: &str) -> Vec<u8> {
    format!("{cluster} {} {} {json}", slot.generation, slot.key).into_bytes()
}

/// Returns the signed form of a value.
pub(super) fn sign(key: &SecretKey, cluster: ClusterId, slot: Slot, json: &str) -> String {
    format!(
        "{}:{json}",
        HEXLOWER.encode(&key.sign(CONTEXT, &message(cluster, slot, json)))
    )
}

fn split(text: &str) -> Option<([u8; 64], &str)> {
    let (digits, rest) = text.split_at_checked(SIGNATURE_DIGITS)?;
    Some((
        HEXLOWER.decode(digits.as_bytes()).ok()?.try_into().ok()?,
        rest.strip_prefix(':')?,
    ))
}

/// The last accepted value of each slot. A forged value does not replace it, and each text is verified only once.
#[derive(Default)]
pub(super) struct VerifiedValues(BTreeMap<Slot, Entry>);

#[derive(Default)]
struct Entry {
    text: String,
    json: Option<String>,
}

impl VerifiedValues {
    /// Verifies the current text of a slot, and returns the last accepted JSON.
    pub(crate) fn read(&mut self, cluster: ClusterId, slot: Slot, text: &str, needs_signature: bool) -> Option<&str> {
        let entry = self.0.entry(slot).or_default();
        if entry.text != text {
            entry.text = text.to_owned();
            let json = match split(text) {
                Some((signature, json)) => key::verify(slot.member, CONTEXT, &message(cluster, slot, json), &signature)
                    .ok()
                    .map(|()| json),
                None => Some(text).filter(|_| !needs_signature),
            };
            entry.json = json.map(str::to_owned).or(entry.json.take());
        }
        entry.json.as_deref()
    }

    /// Removes the slots for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Slot) -> bool) {
        self.0.retain(|slot, _| keep(slot));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forged_values_leave_the_last_signed_one() {
        let (own, other, cluster) = (
            SecretKey::from_bytes(&[1; 32]),
            SecretKey::from_bytes(&[2; 32]),
            ClusterId([3; 32]),
        );
        let slot = Slot {
            member: own.member_id(),
            generation: 2,
            key: "announcement",
        };
        let mut accepted = VerifiedValues::default();
        assert_eq!(accepted.read(cluster, slot, "0", false), Some("0"));
        assert_eq!(
            accepted.read(cluster, slot, &sign(&own, cluster, slot, "1"), true),
            Some("1")
        );
        for forged in [
            "2".to_owned(),
            sign(&other, cluster, slot, "2"),
            sign(&own, cluster, slot, "1").replace(":1", ":2"),
            sign(&own, cluster, Slot { generation: 1, ..slot }, "2"),
            sign(&own, cluster, Slot { key: "pulse", ..slot }, "2"),
            sign(&own, ClusterId([4; 32]), slot, "2"),
        ] {
            assert_eq!(accepted.read(cluster, slot, &forged, true), Some("1"), "{forged}");
        }
        assert_eq!(accepted.read(cluster, Slot { generation: 3, ..slot }, "2", true), None);
    }
}
