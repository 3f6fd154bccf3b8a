//! In-process API client of the kubelet, the Service proxy and DNS. Requests go to the local replica or are forwarded
//! to another.

use std::convert::Infallible;
use std::sync::Arc;

use engenho_engine::apiserver::{Identity, body, send_as};
use engenho_engine::typed::response::{Framing, repair};
use engenho_images::watch_encoding;
use http::{HeaderValue, Request, header};

use super::KubeletDeps;
use super::metrics::ClientMetrics;

/// The `User-Kubelet`, from which the API server derives the field manager.
const KUBELET_USER_AGENT: HeaderValue = HeaderValue::from_static("kubelet");

/// Returns a client with the identity `who`. Responses are repaired, so that no malformed stored object fails a typed
/// list or watch.
pub fn client(deps: &KubeletDeps, who: Identity, metrics: &ClientMetrics) -> kube::Client {
    let metrics = metrics.clone();
    let (router, content) = (Arc::clone(&deps.router), Arc::clone(&deps.content));
    let service = tower::service_fn(move |mut request: Request<kube::client::Body>| {
        request
            .headers_mut()
            .entry(header::USER_AGENT)
            .or_insert(KUBELET_USER_AGENT);
        let (router, who) = (Arc::clone(&router), who.clone());
        let exchange = content.opened().and_then(|open| open.exchange.clone());
        if let Some(exchange) = &exchange {
            watch_encoding::ask(exchange, &mut request);
        }
        let framing = Framing::of(request.uri());
        let record = metrics.begin(request.method().clone());
        async move {
            // Boxed because the request pipeline's futures are large.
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

/// Returns a client with the kubelet's identity, and one with the read-only identity of the network components.
pub fn node_clients(deps: &KubeletDeps) -> anyhow::Result<(kube::Client, kube::Client)> {
    let metrics = ClientMetrics::new()?;
    Ok((
        client(deps, node(&deps.name), &metrics),
        client(deps, network(&deps.member), &metrics),
    ))
}

/// Returns the identity of a node's kubelet.
pub fn node(name: &str) -> Identity {
    Identity {
        user: format!("system:node:{name}"),
        groups: vec!["system:nodes".into()],
        ..Identity::default()
    }
}

/// Returns the identity with which the network components watch Services, NetworkPolicies and Nodes. It is in
/// `system:masters` until the format level guarantees that the leader has created its read-only role.
pub fn network(member: &revoada::Member) -> Identity {
    Identity {
        user: engenho_engine::apiserver::roles::NETWORK.into(),
        groups: Vec::from_iter((!member.records_access()).then(|| "system:masters".into())),
        ..Identity::default()
    }
}
