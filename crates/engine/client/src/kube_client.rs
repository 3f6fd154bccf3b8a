//! Conversion from `kube::Client`.

use bytes::Bytes;
use http::Request;

use crate::client::Client;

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
