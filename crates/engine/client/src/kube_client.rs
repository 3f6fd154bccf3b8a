//! Conversions from and to `kube::Client`.

use bytes::Bytes;
use engenho_typed::response::{Framing, repair};
use http::Request;

use crate::client::{BoxError, Client};

impl From<kube::Client> for Client {
    fn from(client: kube::Client) -> Self {
        Self::new(move |request: Request<Bytes>| {
            let client = client.clone();
            async move { client.send(request.map(kube::client::Body::from)).await }
        })
    }
}

impl From<&kube::Client> for Client {
    fn from(client: &kube::Client) -> Self {
        client.clone().into()
    }
}

impl Client {
    /// Returns a `kube::Client` on the same transport. Its responses are repaired, so that no stored object fails a
    /// typed list or watch.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn to_kube(&self) -> kube::Client {
        let client = self.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let client = client.clone();
            async move {
                let (head, body) = request.into_parts();
                let framing = Framing::of(&head.uri);
                let request = Request::from_parts(head, body.collect_bytes().await?);
                Ok::<_, BoxError>(repair(framing, client.send(request).await?))
            }
        });
        kube::Client::new(service, "default")
    }
}
