//! Packet cache: encoded responses by the bytes of their query, so that a repeated query is neither parsed nor
//! resolved. Pure.
//!
//! The key is the whole query except its ID. So queries that differ in case, flags or EDNS never share a response.

use std::time::{Duration, Instant};

use hickory_server::proto::op::ResponseCode;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;

use crate::reply::{Reply, Source};

/// Length of the ID, with which every message starts.
const ID_BYTES: usize = 2;
/// Size of a cache, and the number of entries that is expected to fill it.
const BYTES_MAX: u64 = 1 << 20;
const ENTRIES_EXPECTED: usize = 4096;
/// Maximum size of the rotations of one response. Further ones are resolved each time.
const ENTRY_BYTES_MAX: usize = 128 << 10;
/// Time for which a response from the forwarder's cache is repeated. Its TTLs do not count down meanwhile.
const FORWARDED_LIFETIME: Duration = Duration::from_millis(250);

/// The state from which responses are derived. A response is valid only while this is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Revision {
    /// The zone's SOA serial.
    pub serial: u32,
    /// True if the zone has synced.
    pub is_complete: bool,
    /// Number of changes of the settings and Nodes.
    pub settings: u64,
}

/// The facts of a cached response that metrics count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hit {
    pub code: ResponseCode,
    pub source: Source,
}

/// A query that must be resolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Miss {
    /// Selects the first address, for round-robin load balancing.
    pub rotation: usize,
    /// The state before the resolution, so that a response that raced with a change is never used.
    revision: Revision,
}

struct Entry {
    revision: Revision,
    expiry: Option<Instant>,
    hit: Hit,
    /// The response without its ID, once for each address that can come first.
    rotations: Vec<Option<Box<[u8]>>>,
    /// Index of the rotation for the next query.
    next: usize,
    bytes: usize,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<Box<[u8]>, Entry> for ByBytes {
    fn weight(&self, query: &Box<[u8]>, entry: &Entry) -> u64 {
        (query.len() + size_of::<(Box<[u8]>, Entry)>() + entry.bytes) as u64
    }
}

pub(crate) struct PacketCache {
    entries: Cache<Box<[u8]>, Entry, ByBytes>,
    /// The rotation for the next query without an entry.
    rotation: usize,
}

impl Default for PacketCache {
    fn default() -> Self {
        Self {
            entries: Cache::with_weighter(ENTRIES_EXPECTED, BYTES_MAX, ByBytes),
            rotation: 0,
        }
    }
}

impl PacketCache {
    /// Appends the response to a query to `out`.
    pub(crate) fn get(
        &mut self,
        query: &[u8],
        revision: Revision,
        now: impl FnOnce() -> Instant,
        out: &mut Vec<u8>,
    ) -> Result<Hit, Miss> {
        let (id, key) = query.split_at(ID_BYTES.min(query.len()));
        let Some(mut entry) = self.entries.get_mut(key) else {
            self.rotation = self.rotation.wrapping_add(1);
            let rotation = self.rotation;
            return Err(Miss { rotation, revision });
        };
        let rotation = entry.next;
        entry.next = (rotation + 1) % entry.rotations.len();
        match &entry.rotations[rotation] {
            Some(response) if entry.is_valid(revision, now) => {
                out.extend_from_slice(id);
                out.extend_from_slice(response);
                Ok(entry.hit)
            }
            _ => Err(Miss { rotation, revision }),
        }
    }

    /// Stores the encoding of a reply, unless it must not be repeated.
    pub(crate) fn insert(
        &mut self,
        query: &[u8],
        miss: Miss,
        reply: &Reply,
        response: &[u8],
        now: impl Fn() -> Instant,
    ) {
        let (Some(key), Some(response)) = (query.get(ID_BYTES..), response.get(ID_BYTES..)) else {
            return;
        };
        // Only the zone's addresses rotate.
        let addresses = reply.answers.iter().filter(|record| record.record_type().is_ip_addr());
        let (expiry, period) = match reply.source {
            Source::Local => (None, addresses.count().max(1)),
            // A record in its last second could expire within the lifetime.
            Source::Cache if reply.records().all(|record| record.ttl > 1) => (Some(now() + FORWARDED_LIFETIME), 1),
            Source::Cache | Source::Upstream => return,
        };
        let rotation = miss.rotation % period;
        let known = self.entries.remove(key);
        let known = known.filter(|(_, entry)| entry.is_valid(miss.revision, &now) && entry.rotations.len() == period);
        let (key, mut entry) = known.unwrap_or_else(|| {
            let entry = Entry {
                revision: miss.revision,
                expiry,
                hit: Hit {
                    code: reply.code,
                    source: reply.source,
                },
                rotations: vec![None; period],
                next: (rotation + 1) % period,
                bytes: period * size_of::<Option<Box<[u8]>>>(),
            };
            (key.into(), entry)
        });
        if entry.rotations[rotation].is_none() && entry.bytes + response.len() <= ENTRY_BYTES_MAX {
            entry.bytes += response.len();
            entry.rotations[rotation] = Some(response.into());
        }
        self.entries.insert(key, entry);
    }
}

impl Entry {
    fn is_valid(&self, revision: Revision, now: impl FnOnce() -> Instant) -> bool {
        self.revision == revision && self.expiry.is_none_or(|expiry| now() < expiry)
    }
}

#[cfg(test)]
mod tests {
    use hickory_server::proto::rr::rdata::A;
    use hickory_server::proto::rr::{Name, RData, Record};

    use super::*;

    const FIRST: Revision = Revision {
        serial: 1,
        is_complete: true,
        settings: 0,
    };

    fn reply(source: Source, ttl: u32, addresses: u8) -> Reply {
        let record = |last| Record::from_rdata(Name::root(), ttl, RData::A(A::new(192, 0, 2, last)));
        Reply {
            source,
            ..Reply::authoritative((0..addresses).map(record).collect())
        }
    }

    /// Returns the cached response, or else stores one.
    fn ask(cache: &mut PacketCache, query: &[u8], revision: Revision, now: Instant, reply: &Reply) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let Err(miss) = cache.get(query, revision, || now, &mut out) else {
            return Some(out);
        };
        let first = miss.rotation % reply.answers.len();
        cache.insert(query, miss, reply, &[0, 0, first as u8], || now);
        None
    }

    #[test]
    fn any_change_of_the_revision_invalidates_a_response() {
        let now = Instant::now();
        let reply = reply(Source::Local, 5, 1);
        let changes: [fn(&mut Revision); 3] = [|it| it.serial += 1, |it| it.is_complete = false, |it| it.settings += 1];
        for change in changes {
            let mut cache = PacketCache::default();
            assert_eq!(ask(&mut cache, b"01name", FIRST, now, &reply), None);
            assert_eq!(ask(&mut cache, b"02name", FIRST, now, &reply).unwrap(), b"02\0");
            let mut revision = FIRST;
            change(&mut revision);
            assert_eq!(ask(&mut cache, b"03name", revision, now, &reply), None);
            assert_eq!(ask(&mut cache, b"04name", revision, now, &reply).unwrap(), b"04\0");
        }
    }

    #[test]
    fn each_name_rotates_through_its_addresses() {
        let mut cache = PacketCache::default();
        let now = Instant::now();
        let reply = reply(Source::Local, 5, 2);
        let mut firsts = Vec::new();
        for _ in 0..6 {
            firsts.extend(ask(&mut cache, b"01one", FIRST, now, &reply).map(|response| response[2]));
            ask(&mut cache, b"01two", FIRST, now, &reply);
        }
        assert_eq!(firsts, [1, 0, 1, 0]);
    }

    #[test]
    fn forwarded_response_never_outlives_its_records() {
        let now = Instant::now();
        let is_repeated = |reply: Reply, after: Duration| {
            let mut cache = PacketCache::default();
            ask(&mut cache, b"01name", FIRST, now, &reply);
            ask(&mut cache, b"01name", FIRST, now + after, &reply).is_some()
        };
        assert!(is_repeated(reply(Source::Cache, 2, 3), FORWARDED_LIFETIME / 2));
        assert!(!is_repeated(reply(Source::Cache, 300, 1), FORWARDED_LIFETIME));
        assert!(!is_repeated(reply(Source::Cache, 1, 1), Duration::ZERO));
        assert!(!is_repeated(reply(Source::Upstream, 300, 1), Duration::ZERO));
    }

    #[test]
    fn size_is_bounded() {
        let mut cache = PacketCache::default();
        let now = Instant::now();
        let reply = reply(Source::Local, 5, 1);
        for number in 0..1000 {
            ask(&mut cache, format!("{number:4000}").as_bytes(), FIRST, now, &reply);
        }
        assert!((100..=BYTES_MAX as usize / 4000).contains(&cache.entries.len()));
    }
}
