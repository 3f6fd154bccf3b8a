//! Filter for gossip from untrusted members. It keeps their own state, and drops the state that they relay.
//!
//! chitchat's digests and deltas are private types, so the filter works on the wire format of the pinned version.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use chitchat::{ChitchatId, Deserializable, Serializable};
use parking_lot::Mutex;
use revoada_core::MemberId;
use tokio::time::Instant;

use super::gossip_address;

// Message types.
const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
const ACK: u8 = 2;

// Block types of a delta.
const END: u8 = 0;
const COMPRESSED: u8 = 1;
const PLAIN: u8 = 2;

// Operations of a delta.
const NODE: u8 = 0;
const KEY_VALUE: u8 = 1;
const MAX_VERSION: u8 = 2;

/// Maximum size of a delta after decompression.
const DELTA_BYTES_MAX: usize = 4 << 20;

/// Rate limit for new generations, because each occupies every digest for minutes. A member may introduce this many
/// in [`GENERATION_LIFE`], then one per [`GENERATION_INTERVAL`].
const GENERATIONS_MAX: usize = 16;
const GENERATION_LIFE: Duration = Duration::from_secs(1_800);
const GENERATION_INTERVAL: Duration = Duration::from_secs(60);

/// Heartbeat, last garbage-collected version and highest version of each process.
type Digest = BTreeMap<ChitchatId, [u64; 3]>;

/// Removes from an untrusted member's messages all heartbeats and values that are not its own.
pub struct GossipFilter {
    is_trusted: Box<dyn Fn(MemberId) -> bool + Send + Sync>,
    keys: &'static [&'static str],
    value_bytes_max: usize,
    /// The generations that each member recently introduced, oldest first.
    introduced: Mutex<BTreeMap<MemberId, VecDeque<(u64, Instant)>>>,
}

impl GossipFilter {
    /// Creates a filter that lets untrusted members set only `keys`. A value above `value_bytes_max` becomes empty.
    pub fn new(
        keys: &'static [&'static str],
        value_bytes_max: usize,
        is_trusted: impl Fn(MemberId) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            is_trusted: Box::new(is_trusted),
            keys,
            value_bytes_max,
            introduced: Mutex::default(),
        }
    }

    /// Returns the accepted part of `message`. `own_syn` is this member's latest SYN or SYN-ACK, or empty.
    pub(super) fn apply(&self, sender: MemberId, message: Bytes, own_syn: &[u8]) -> Result<Bytes> {
        if (self.is_trusted)(sender) {
            return Ok(message);
        }
        let mut rest = &message[..];
        let header: [u8; 4] = read(&mut rest)?;
        let (kind, mut out) = (header[3], header.to_vec());
        if matches!(kind, SYN | SYN_ACK) {
            let find_peer = own_syn.get(header.len()..).map(|mut syn| read_digest(&mut syn));
            let find_peer = find_peer.transpose()?.unwrap_or_default();
            write_digest(&self.digest(sender, read_digest(&mut rest)?, &find_peer), &mut out);
        }
        match kind {
            SYN_ACK | ACK => write_blocks(&self.delta(sender, &read_blocks(&mut rest)?)?, &mut out),
            _ => out.extend(rest),
        }
        Ok(out.into())
    }

    /// Keeps the versions of other members, which show the state that the sender lacks, but not their heartbeats.
    /// chitchat creates a state for each entry, so unknown entries are dropped, except the sender's newest generation.
    fn digest(&self, sender: MemberId, mut digest: Digest, find_peer: &Digest) -> Digest {
        let is_own = belongs_to(sender);
        let newest = digest.keys().filter(|id| is_own(id)).map(|id| id.generation_id).max();
        digest.retain(|id, [heartbeat, ..]| {
            if !is_own(id) {
                *heartbeat = 0;
                return find_peer.contains_key(id);
            }
            find_peer.contains_key(id) || (Some(id.generation_id) == newest && self.introduce(sender, id.generation_id))
        });
        digest
    }

    /// Returns whether `member` may introduce this generation of itself now.
    fn introduce(&self, member: MemberId, generation: u64) -> bool {
        let mut all = self.introduced.lock();
        all.retain(|_, introduced| {
            introduced.retain(|(_, at)| at.elapsed() < GENERATION_LIFE);
            !introduced.is_empty()
        });
        let introduced = all.entry(member).or_default();
        if introduced.iter().any(|(seen, _)| *seen == generation) {
            return true;
        }
        let has_waited = introduced
            .back()
            .is_some_and(|(_, at)| at.elapsed() >= GENERATION_INTERVAL);
        let is_allowed = introduced.len() < GENERATIONS_MAX || has_waited;
        if is_allowed {
            introduced.push_back((generation, Instant::now()));
        }
        is_allowed
    }

    /// Keeps the operations that set the sender's own values. Members never delete a value.
    fn delta(&self, sender: MemberId, mut operations: &[u8]) -> Result<Vec<u8>> {
        let (is_own, rest) = (belongs_to(sender), &mut operations);
        let (mut out, mut keeps, mut keys) = (Vec::new(), false, BTreeSet::new());
        while !rest.is_empty() {
            match read::<u8>(rest)? {
                NODE => {
                    let (id, collected, from): (ChitchatId, u64, u64) = (read(rest)?, read(rest)?, read(rest)?);
                    keeps = is_own(&id) && collected == 0;
                    keys.clear();
                    if keeps {
                        out.push(NODE);
                        id.serialize(&mut out);
                        collected.serialize(&mut out);
                        from.serialize(&mut out);
                    }
                }
                KEY_VALUE => {
                    let (key, value): (String, String) = (read(rest)?, read(rest)?);
                    let (version, status): (u64, u8) = (read(rest)?, read(rest)?);
                    if keeps && status == 0 && self.keys.contains(&key.as_str()) && keys.insert(key.clone()) {
                        out.push(KEY_VALUE);
                        key.serialize(&mut out);
                        let value = if value.len() <= self.value_bytes_max {
                            value
                        } else {
                            String::new()
                        };
                        value.serialize(&mut out);
                        version.serialize(&mut out);
                        out.push(status);
                    }
                }
                MAX_VERSION => {
                    let version: u64 = read(rest)?;
                    // After a value, this operation could contradict the value's version, which makes chitchat panic.
                    if keeps && keys.is_empty() {
                        out.push(MAX_VERSION);
                        version.serialize(&mut out);
                    }
                }
                other => bail!("unknown operation {other}"),
            }
        }
        Ok(out)
    }
}

fn belongs_to(member: MemberId) -> impl Fn(&ChitchatId) -> bool {
    let (name, address) = (member.to_string(), gossip_address(member));
    move |id| *id.node_id == *name && id.gossip_advertise_addr == address
}

fn read<T: Deserializable>(rest: &mut &[u8]) -> Result<T> {
    T::deserialize(rest)
}

fn read_digest(rest: &mut &[u8]) -> Result<Digest> {
    (0..read::<u16>(rest)?)
        .map(|_| Ok((read(rest)?, [read(rest)?, read(rest)?, read(rest)?])))
        .collect()
}

fn write_digest(digest: &Digest, out: &mut Vec<u8>) {
    (digest.len() as u16).serialize(out);
    for (id, numbers) in digest {
        id.serialize(out);
        numbers.iter().for_each(|number| number.serialize(out));
    }
}

fn read_blocks(rest: &mut &[u8]) -> Result<Vec<u8>> {
    let mut data = Vec::new();
    loop {
        let kind: u8 = read(rest)?;
        if kind == END {
            return Ok(data);
        }
        let length: u16 = read(rest)?;
        let block = rest.split_off(..usize::from(length)).context("truncated block")?;
        match kind {
            COMPRESSED => data.extend(zstd::bulk::decompress(block, usize::from(u16::MAX))?),
            PLAIN => data.extend(block),
            other => bail!("unknown block type {other}"),
        }
        ensure!(data.len() <= DELTA_BYTES_MAX, "the delta is too large");
    }
}

fn write_blocks(data: &[u8], out: &mut Vec<u8>) {
    for block in data.chunks(usize::from(u16::MAX)) {
        out.push(PLAIN);
        (block.len() as u16).serialize(out);
        out.extend(block);
    }
    out.push(END);
}

#[cfg(test)]
mod tests {
    use chitchat::ChitchatMessage;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const SENDER: MemberId = MemberId([1; 32]);
    const OTHER: MemberId = MemberId([2; 32]);

    fn filter() -> GossipFilter {
        GossipFilter::new(&["key"], 4, |member| member == OTHER)
    }

    fn id(member: MemberId, generation: u64) -> ChitchatId {
        ChitchatId::new(member.to_string(), generation, gossip_address(member))
    }

    fn message(kind: u8, heartbeats: &[(ChitchatId, u64)], operations: &[u8]) -> Bytes {
        let mut out = [&45_139_u16.to_le_bytes()[..], &[0, kind]].concat();
        let digest = heartbeats.iter().map(|(id, beat)| (id.clone(), [*beat, 0, 7]));
        write_digest(&digest.collect(), &mut out);
        write_blocks(operations, &mut out);
        out.into()
    }

    fn set(id: &ChitchatId, key: &str, value: &str) -> Vec<u8> {
        let version = 9_u64.serialize_to_vec();
        let (key, value) = (key.serialize_to_vec(), value.serialize_to_vec());
        [
            &[NODE][..],
            &id.serialize_to_vec(),
            &[0; 16],
            &[KEY_VALUE],
            &key,
            &value,
            &version,
            &[0],
        ]
        .concat()
    }

    #[test]
    fn untrusted_sender_can_only_set_its_own_state() {
        let (own, other, invented) = (id(SENDER, 1), id(OTHER, 5), id(OTHER, 4));
        let syn = message(SYN, &[(other.clone(), 3)], &[]);
        let contradiction = [&[MAX_VERSION][..], &1_u64.to_le_bytes()].concat();
        let sent = message(
            SYN_ACK,
            &[(own.clone(), 8), (other.clone(), u64::MAX), (invented, 1)],
            &[set(&other, "key", "x"), set(&own, "key", "too long"), contradiction].concat(),
        );
        let kept = filter().apply(SENDER, sent.clone(), &syn).unwrap();
        assert_eq!(
            kept,
            message(SYN_ACK, &[(own.clone(), 8), (other, 0)], &set(&own, "key", ""))
        );
        ChitchatMessage::deserialize(&mut &kept[..]).unwrap();
        assert_eq!(filter().apply(OTHER, sent.clone(), &syn).unwrap(), sent);
    }

    #[test]
    fn new_generations_are_rate_limited() {
        let filter = filter();
        let is_kept = |generation: &u64| {
            let sent = message(SYN_ACK, &[(id(SENDER, *generation), 1)], &[]);
            filter.apply(SENDER, sent.clone(), &[]).unwrap() == sent
        };
        assert_eq!((0..40).filter(is_kept).count(), GENERATIONS_MAX);
        assert!(is_kept(&3));
    }

    proptest! {
        #[test]
        fn arbitrary_deltas_never_panic(operations in vec(0u8..4, 0..200), bytes in vec(any::<u8>(), 0..200)) {
            let _ = filter().apply(SENDER, message(SYN_ACK, &[], &operations), &[]);
            let _ = filter().apply(SENDER, [&[0, 0, 0, ACK], &bytes[..]].concat().into(), &bytes);
        }
    }
}
