//! DNS request handler: turns the bytes of a query into those of its response, for UDP and TCP alike.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use hickory_server::net::xfer::Protocol;
use hickory_server::proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_server::proto::rr::DNSClass;
use hickory_server::proto::serialize::binary::{BinDecodable, BinEncoder};
use hickory_server::server::Request;
use hickory_server::zone_handler::MessageResponseBuilder;
use parking_lot::Mutex;

use crate::Shared;
use crate::packet_cache::{Miss, PacketCache, Revision};
use crate::reply::{Reply, Source};
use crate::resolve::Resolution;
use crate::stats::count;

/// Maximum EDNS UDP payload, in bytes. This size avoids IP fragmentation.
const UDP_BYTES_MAX: u16 = 1232;

/// The handler of one socket.
pub(crate) struct Handler {
    shared: Arc<Shared>,
    protocol: Protocol,
    cache: Mutex<PacketCache>,
}

impl Handler {
    pub(crate) fn new(shared: Arc<Shared>, protocol: Protocol) -> Self {
        Self {
            shared,
            protocol,
            cache: Mutex::default(),
        }
    }

    /// Appends the cached response to `out`. After a miss, call [`Self::respond`].
    pub(crate) fn respond_from_cache(&self, query: &[u8], out: &mut Vec<u8>) -> Result<(), Miss> {
        let revision = {
            let zone = self.shared.zone.read();
            Revision {
                serial: zone.serial,
                is_complete: zone.complete(),
                settings: self.shared.settings_revision.load(Ordering::Acquire),
            }
        };
        let hit = self.cache.lock().get(query, revision, Instant::now, out)?;
        self.shared.counters.answered(hit.code);
        if hit.source == Source::Cache {
            count(&self.shared.counters.cache_hits);
        }
        Ok(())
    }

    /// Resolves a query. Only a forwarded one waits. Returns `None` for a message that must get no response.
    pub(crate) async fn respond(&self, query: Vec<u8>, client: SocketAddr, miss: Miss) -> Option<Vec<u8>> {
        let header = Header::from_bytes(&query).ok()?;
        // Two servers would otherwise answer each other forever.
        if header.message_type != MessageType::Query {
            return None;
        }
        let Ok(request) = Request::from_bytes(query, client, self.protocol) else {
            return self.fail(&header, ResponseCode::FormErr);
        };
        let reply = self.reply(&request, miss.rotation).await;
        let Some(response) = self.encode(&request, &reply) else {
            return self.fail(&header, ResponseCode::ServFail);
        };
        self.shared.counters.answered(reply.code);
        let mut cache = self.cache.lock();
        cache.insert(request.as_slice(), miss, &reply, &response, Instant::now);
        Some(response)
    }

    async fn reply(&self, request: &Request, rotation: usize) -> Reply {
        let refused = Reply::code;
        if request.metadata.op_code != OpCode::Query {
            return refused(ResponseCode::NotImp);
        }
        // RFC 6891 defines only EDNS version 0.
        if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            return refused(ResponseCode::BADVERS);
        }
        let [query] = request.queries.queries() else {
            return refused(ResponseCode::FormErr);
        };
        if query.query_class() != DNSClass::IN {
            return refused(ResponseCode::Refused);
        }
        let (name, kind) = (query.original().name(), query.query_type());
        if let Some(reply) = self.shared.upstream.answer_loop_check(name, kind) {
            return reply;
        }
        let resolution = Resolution {
            shared: &self.shared,
            routing: &self.shared.upstream.routing(),
            rotation,
        };
        resolution.resolve(name, kind, 0).await
    }

    /// Encodes a response, and truncates it to the size that the client accepts.
    fn encode(&self, request: &Request, reply: &Reply) -> Option<Vec<u8>> {
        let mut metadata = Metadata::response_from_request(&request.metadata);
        metadata.response_code = reply.code;
        metadata.authoritative = reply.authoritative;
        metadata.recursion_available = true;

        let payload_max = request.max_payload().min(UDP_BYTES_MAX);
        let mut edns = Edns::new();
        edns.set_max_payload(payload_max);
        let mut response = MessageResponseBuilder::from_message_request(request);
        if request.edns.is_some() {
            response.edns(&edns);
        }
        let response = response.build(metadata, &reply.answers, &reply.authorities, [], &reply.additionals);
        let mut bytes = Vec::new();
        let mut encoder = BinEncoder::new(&mut bytes);
        if self.protocol == Protocol::Udp {
            encoder.set_max_size(payload_max);
        }
        let emitted = response.destructive_emit(&mut encoder);
        emitted
            .inspect_err(|error| tracing::debug!(%error, client = %request.src(), "failed to encode a DNS response"))
            .ok()?;
        Some(bytes)
    }

    /// Returns a response of only a header.
    fn fail(&self, header: &Header, code: ResponseCode) -> Option<Vec<u8>> {
        self.shared.counters.answered(code);
        Message::error_msg(header.id, header.op_code, code).to_vec().ok()
    }
}
