//! DNS request handler: checks a request, and sends the response.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use hickory_server::net::runtime::Time;
use hickory_server::proto::op::{Edns, Header, HeaderCounts, Metadata, OpCode, ResponseCode};
use hickory_server::proto::rr::DNSClass;
use hickory_server::server::{Request, RequestHandler, ResponseHandler, ResponseInfo};
use hickory_server::zone_handler::MessageResponseBuilder;

use crate::Shared;
use crate::reply::Reply;
use crate::resolve::Resolution;

/// Maximum EDNS UDP payload, in bytes. This size avoids IP fragmentation.
const UDP_BYTES_MAX: u16 = 1232;

pub(crate) struct Handler {
    shared: Arc<Shared>,
    rotation: AtomicUsize,
}

impl Handler {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            rotation: AtomicUsize::new(0),
        }
    }

    async fn reply(&self, request: &Request) -> Reply {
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
            rotation: self.rotation.fetch_add(1, Ordering::Relaxed),
        };
        resolution.resolve(name, kind, 0).await
    }

    /// Responds to a request, over UDP or TCP.
    pub(crate) async fn respond<R: ResponseHandler>(&self, request: &Request, mut client: R) -> ResponseInfo {
        let reply = self.reply(request).await;
        self.shared.counters.answered(reply.code);
        let mut metadata = Metadata::response_from_request(&request.metadata);
        metadata.response_code = reply.code;
        metadata.authoritative = reply.authoritative;
        metadata.recursion_available = true;

        let mut edns = Edns::new();
        edns.set_max_payload(request.max_payload().min(UDP_BYTES_MAX));
        let mut response = MessageResponseBuilder::from_message_request(request);
        if request.edns.is_some() {
            response.edns(&edns);
        }
        let response = response.build(metadata, &reply.answers, &reply.authorities, [], &reply.additionals);
        match client.send_response(response).await {
            Ok(info) => info,
            Err(error) => {
                tracing::debug!(%error, client = %request.src(), "failed to send a DNS response");
                ResponseInfo::from(Header {
                    metadata,
                    counts: HeaderCounts::default(),
                })
            }
        }
    }
}

#[async_trait]
impl RequestHandler for Handler {
    async fn handle_request<R: ResponseHandler, T: Time>(&self, request: &Request, client: R) -> ResponseInfo {
        self.respond(request, client).await
    }
}
