//! The API as what runs on this machine calls it: in process, through this member's own replica or another's.

use std::convert::Infallible;
use std::sync::Arc;

use engenho_engine::apiserver::{Identity, body, send_as};
use engenho_engine::typed::response::{Framing, repair};
use engenho_images::watch_encoding;
use http::{HeaderValue, Request, header};

use super::KubeletDeps;
use super::metrics::ClientMetrics;

/// Who writes, in the field managers of objects.
const AGENT: HeaderValue = HeaderValue::from_static("kubelet");

/// A client with the rights of `who`. Its responses are repaired, so that no stored object fails a typed list or watch.
pub fn client(parts: &KubeletDeps, who: Identity, metrics: &ClientMetrics) -> kube::Client {
    let metrics = metrics.clone();
    let (router, content) = (Arc::clone(&parts.router), Arc::clone(&parts.content));
    let service = tower::service_fn(move |mut request: Request<kube::client::Body>| {
        request.headers_mut().entry(header::USER_AGENT).or_insert(AGENT);
        let (router, who) = (Arc::clone(&router), who.clone());
        let exchange = content.opened().and_then(|open| open.exchange.clone());
        if let Some(exchange) = &exchange {
            watch_encoding::ask(exchange, &mut request);
        }
        let framing = Framing::of(request.uri());
        let record = metrics.begin(request.method().clone());
        async move {
            // Boxed: the futures of the pipeline are large.
            let answered = Box::pin(send_as(&*router, request.map(body::boxed), who)).await;
            record(answered.status());
            let answered = match exchange {
                Some(exchange) => watch_encoding::decode(exchange, answered),
                None => answered,
            };
            Ok::<_, Infallible>(repair(framing, answered))
        }
    });
    kube::Client::new(service, "default")
}

/// Who the agent of a node is.
pub fn node(name: &str) -> Identity {
    Identity {
        user: format!("system:node:{name}"),
        groups: vec!["system:nodes".into()],
        ..Identity::default()
    }
}

/// Who follows Services, policies and nodes for the network of this machine: its role allows reading them. Until the
/// format level shows that the leader has created that role, it has all rights.
pub fn network(member: &revoada::Member) -> Identity {
    Identity {
        user: engenho_engine::apiserver::roles::NETWORK.into(),
        groups: Vec::from_iter((!member.records_access()).then(|| "system:masters".into())),
        ..Identity::default()
    }
}
