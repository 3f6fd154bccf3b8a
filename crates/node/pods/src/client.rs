//! In-process API client of the kubelet, the Service proxy and DNS. Requests go to the local replica or are forwarded
//! to another.

use std::convert::Infallible;
use std::sync::Arc;

use engenho_apiserver::{Identity, body, send_as};
use engenho_client::Client;
use engenho_images::watch_encoding;
use http::{HeaderValue, Request, header};
use hyper::body::Bytes;

use super::KubeletDeps;
use super::metrics::ClientMetrics;

/// The `User-Kubelet`, from which the API server derives the field manager.
const KUBELET_USER_AGENT: HeaderValue = HeaderValue::from_static("kubelet");

/// Returns a client with the identity `who`, whose watches belong to the member's group.
pub(crate) fn client(deps: &KubeletDeps, who: Identity, metrics: &ClientMetrics) -> Client {
    let metrics = metrics.clone();
    let (router, content) = (Arc::clone(&deps.router), Arc::clone(&deps.content));
    let client = Client::new(move |mut request: Request<Bytes>| {
        request
            .headers_mut()
            .entry(header::USER_AGENT)
            .or_insert(KUBELET_USER_AGENT);
        let (router, who) = (Arc::clone(&router), who.clone());
        let exchange = content.opened().and_then(|open| open.exchange.clone());
        if let Some(exchange) = &exchange {
            watch_encoding::ask(exchange, &mut request);
        }
        let record = metrics.begin(request.method().clone());
        async move {
            // Boxed because the request pipeline's futures are large.
            let answered = Box::pin(send_as(&*router, request.map(body::full), who)).await;
            record(answered.status());
            let answered = match exchange {
                Some(exchange) => watch_encoding::decode(exchange, answered),
                None => answered,
            };
            Ok::<_, Infallible>(answered)
        }
    });
    client.in_group(deps.slot.watches())
}

/// Returns a client with the kubelet's identity, and one with the read-only identity of the network components.
pub fn clients(deps: &KubeletDeps) -> anyhow::Result<(Client, Client)> {
    let metrics = ClientMetrics::new()?;
    Ok((
        client(deps, node(&deps.name), &metrics),
        client(deps, network(), &metrics),
    ))
}

/// Returns the identity of a node's kubelet.
pub(crate) fn node(name: &str) -> Identity {
    Identity {
        user: format!("system:node:{name}"),
        groups: vec!["system:nodes".into()],
        ..Identity::default()
    }
}

/// Returns the identity with which the network components watch Services, NetworkPolicies and Nodes.
pub(crate) fn network() -> Identity {
    Identity {
        user: engenho_apiserver::roles::NETWORK.into(),
        ..Identity::default()
    }
}
