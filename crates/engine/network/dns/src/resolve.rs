//! Resolution of one query: the plugins of its server block, the cluster's zone, and the upstream servers.

use futures_util::future::BoxFuture;
use hickory_server::proto::op::ResponseCode;
use hickory_server::proto::rr::{Name, RData, Record, RecordType};

use crate::Shared;
use crate::answer::Answer;
use crate::corefile::{Server, Target};
use crate::reply::Reply;
use crate::upstream::Routing;

/// Maximum number of CNAMEs and forwards to cluster DNS itself that one query follows.
const DEPTH_MAX: usize = 8;

pub(crate) struct Resolution<'a> {
    pub shared: &'a Shared,
    pub routing: &'a Routing,
    /// Selects the first address, for round-robin load balancing.
    pub rotation: usize,
}

impl Resolution<'_> {
    pub(crate) async fn resolve(&self, asked: &Name, kind: RecordType, depth: usize) -> Reply {
        let (zone, server) = self.routing.corefile.server(asked);
        let is_closed = {
            let records = self.shared.zone.read();
            server.fails(asked, kind, &records.domain, || {
                records.answer(asked, kind, 0) != Answer::Forward
            })
        };
        let Some(query) = server.rewrite(asked, kind).filter(|_| !is_closed && depth <= DEPTH_MAX) else {
            return Reply::code(ResponseCode::ServFail);
        };
        let mut reply = self.serve(zone, server, &query.name, query.kind, depth).await;
        for record in reply.records_mut() {
            query.restore(asked, record);
            record.ttl = record.ttl.min(server.ttl_max.unwrap_or(u32::MAX));
        }
        reply
    }

    fn again<'a>(&'a self, name: &'a Name, kind: RecordType, depth: usize) -> BoxFuture<'a, Reply> {
        Box::pin(self.resolve(name, kind, depth + 1))
    }

    async fn serve(&self, zone: Option<&Name>, server: &Server, name: &Name, kind: RecordType, depth: usize) -> Reply {
        let (is_internal, is_delegated) = {
            let domain = &self.shared.zone.read().domain;
            let is_below = |zone: &Name| domain.zone_of(zone) && domain != zone;
            (domain.zone_of(name), zone.is_some_and(is_below))
        };
        // Only a block for a part of the cluster domain takes its names away. One for `local` does not.
        let has_zone = server.has_kubernetes || is_internal && !is_delegated;
        let of_zone = match has_zone {
            true => self.shared.zone.read().answer(name, kind, self.rotation),
            false => Answer::Forward,
        };
        if of_zone == Answer::Forward
            && let Some(answers) = self.routing.custom.host_records(name, kind)
        {
            return Reply::authoritative(answers);
        }
        let local = server.reply(name, kind, &self.shared.nodes.read());
        if let Some(reply) = local {
            return self.follow_alias(reply, kind, depth).await;
        }
        let negative = |code| Reply {
            code,
            authorities: vec![self.shared.zone.read().authority()],
            ..Reply::authoritative(Vec::new())
        };
        let is_complete = self.shared.zone.read().complete();
        match of_zone {
            Answer::Records { answers, additionals } => Reply {
                additionals,
                ..Reply::authoritative(answers)
            },
            Answer::Alias(record) => self.follow_alias(Reply::authoritative(vec![record]), kind, depth).await,
            Answer::NoData => negative(ResponseCode::NoError),
            Answer::NxDomain if is_complete => negative(ResponseCode::NXDomain),
            // The name may exist, because the zone has not synced yet.
            Answer::NxDomain => Reply::code(ResponseCode::ServFail),
            Answer::Forward if !matches!(kind, RecordType::AXFR | RecordType::IXFR) => {
                self.forward(server, name, kind, depth).await
            }
            Answer::Forward | Answer::Refused => Reply::code(ResponseCode::Refused),
        }
    }

    async fn forward(&self, server: &Server, name: &Name, kind: RecordType, depth: usize) -> Reply {
        let corefile = &self.routing.corefile;
        match corefile.forward(server, name) {
            None => Reply::code(ResponseCode::ServFail),
            Some(index) if corefile.forwards[index].target == Target::Itself => self.again(name, kind, depth).await,
            Some(index) => self.shared.upstream.ask(self.routing, index, name, kind).await,
        }
    }

    /// Adds the addresses of the target, if the answer is a CNAME.
    async fn follow_alias(&self, mut reply: Reply, kind: RecordType, depth: usize) -> Reply {
        let target = match reply.answers.last() {
            Some(Record {
                data: RData::CNAME(target),
                ..
            }) if kind.is_ip_addr() => target.0.clone(),
            _ => return reply,
        };
        let rest = self.again(&target, kind, depth).await;
        if rest.code == ResponseCode::ServFail {
            return rest;
        }
        reply.answers.extend(rest.answers);
        Reply {
            source: rest.source,
            code: rest.code,
            authorities: rest.authorities,
            ..reply
        }
    }
}
