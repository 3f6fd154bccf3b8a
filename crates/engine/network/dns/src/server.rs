//! DNS request handler: answers cluster names from the zone, and forwards other names upstream.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use hickory_server::net::runtime::Time;
use hickory_server::proto::op::{Edns, Header, HeaderCounts, Metadata, OpCode, ResponseCode};
use hickory_server::proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_server::server::{Request, RequestHandler, ResponseHandler, ResponseInfo};
use hickory_server::zone_handler::MessageResponseBuilder;

use crate::Shared;
use crate::answer::Answer;

/// Maximum length of a CNAME chain of ExternalName Services.
const ALIASES_MAX: usize = 8;
/// Maximum EDNS UDP payload, in bytes. This size avoids IP fragmentation.
const UDP_BYTES_MAX: u16 = 1232;

pub(crate) struct Handler {
    shared: Arc<Shared>,
    rotation: AtomicUsize,
}

#[derive(Default)]
struct Reply {
    code: ResponseCode,
    authoritative: bool,
    answers: Vec<Record>,
    authorities: Vec<Record>,
    additionals: Vec<Record>,
}

impl Handler {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            rotation: AtomicUsize::new(0),
        }
    }

    async fn reply(&self, request: &Request) -> Reply {
        let refused = |code| Reply {
            code,
            ..Reply::default()
        };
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
        self.resolve(query.original().name().clone(), query.query_type()).await
    }

    async fn resolve(&self, mut name: Name, kind: RecordType) -> Reply {
        let rotation = self.rotation.fetch_add(1, Ordering::Relaxed);
        let mut reply = Reply::default();
        for _ in 0..=ALIASES_MAX {
            let (answer, authority, complete) = {
                let zone = self.shared.zone.read();
                let answer = zone.answer(&name, kind, rotation);
                let authority = matches!(answer, Answer::NoData | Answer::NxDomain).then(|| zone.authority());
                (answer, authority, zone.complete())
            };
            if answer == Answer::Forward {
                if matches!(kind, RecordType::AXFR | RecordType::IXFR) {
                    reply.code = ResponseCode::Refused;
                    return reply;
                }
                let forwarded = self.shared.upstream.ask(&name, kind).await;
                reply.code = forwarded.code;
                reply.answers.extend(forwarded.answers);
                reply.authorities = forwarded.authorities;
                return reply;
            }
            reply.authoritative = true;
            match answer {
                Answer::Alias(record) => {
                    if let RData::CNAME(target) = &record.data {
                        name = target.0.clone();
                    }
                    reply.answers.push(record);
                    continue;
                }
                Answer::Records { answers, additionals } => {
                    reply.answers.extend(answers);
                    reply.additionals = additionals;
                }
                Answer::NoData => reply.authorities.extend(authority),
                Answer::NxDomain if complete => {
                    reply.code = ResponseCode::NXDomain;
                    reply.authorities.extend(authority);
                }
                // The name may exist, because the zone has not synced yet.
                Answer::NxDomain => reply.code = ResponseCode::ServFail,
                Answer::Refused | Answer::Forward => reply.code = ResponseCode::Refused,
            }
            return reply;
        }
        // The ExternalName Services form a CNAME loop.
        Reply {
            code: ResponseCode::ServFail,
            ..Reply::default()
        }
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
