//! HTTPS to an ACME server, with bounded responses and `Retry-After`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_http::{Client, Options, Remedies, RequestBuilder, Response, Trust, pem, retry};
use http::header::RETRY_AFTER;
use http_body_util::BodyExt;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use parking_lot::Mutex;

use super::error::AcmeError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The `Retry-After` of the latest response. The errors of instant-acme do not carry it.
#[derive(Clone, Default)]
pub(crate) struct RetryAfter(Arc<Mutex<Option<Duration>>>);

impl RetryAfter {
    pub(crate) fn get(&self) -> Option<Duration> {
        *self.0.lock()
    }
}

fn failed(error: impl Into<engenho_http::Error>) -> AcmeError {
    AcmeError::Http(Remedies::new("ca.crt in the ConfigMap kube-system/engenho-acme").describe(error))
}

#[derive(Clone)]
pub(crate) struct Http {
    client: Client,
    retry_after: RetryAfter,
}

impl Http {
    /// `ca_pem` has CAs that are trusted besides the host's.
    pub(crate) fn new(ca_pem: &str, retry_after: &RetryAfter) -> Result<Self, AcmeError> {
        let mut options = Options::new(Trust::HostAnd(pem::certificates(ca_pem.as_bytes())));
        options.timeout = Some(REQUEST_TIMEOUT);
        options.follows_https_redirects = true;
        Ok(Self {
            client: options.client().map_err(failed)?,
            retry_after: retry_after.clone(),
        })
    }

    pub(crate) async fn get_json(&self, url: &str) -> Result<serde_json::Value, AcmeError> {
        let (response, body) = self.exchange(self.client.get(url)).await?;
        response.error_for_status().map_err(failed)?;
        Ok(serde_json::from_slice(&body)?)
    }

    async fn exchange(&self, request: RequestBuilder) -> Result<(Response, Bytes), AcmeError> {
        let mut response = self.client.send(request).await.map_err(failed)?;
        let delay = retry::after(response.headers());
        response.headers_mut().remove(RETRY_AFTER);
        *self.retry_after.0.lock() = delay;
        if let Some(delay) = delay {
            // instant-acme would panic on a value that overflows its clock.
            response.headers_mut().insert(RETRY_AFTER, delay.as_secs().into());
        }
        let body = engenho_http::read_past(&mut response, RESPONSE_BYTES_MAX)
            .await
            .map_err(failed)?;
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(AcmeError::ResponseTooLarge);
        }
        Ok((response, body.into()))
    }
}

impl HttpClient for Http {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let this = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let request = this
                .client
                .request(head.method, head.uri.to_string())
                .headers(head.headers);
            match this.exchange(request.body(body.to_bytes())).await {
                Ok((response, body)) => Ok(BytesResponse {
                    parts: http::Response::from(response).into_parts().0,
                    body: Box::new(body),
                }),
                Err(error) => Err(instant_acme::Error::Other(error.with_causes().into())),
            }
        })
    }
}

/// Rejects a directory whose `newNonce` is not a URL, on which instant-acme would panic.
pub(crate) struct CheckedDirectory<H>(pub H);

impl<H: HttpClient> HttpClient for CheckedDirectory<H> {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        // All other requests are POST or HEAD.
        let (is_directory, response) = (request.method() == http::Method::GET, self.0.request(request));
        Box::pin(async move {
            let mut response = response.await?;
            if is_directory {
                let body = response.body.into_bytes().await.map_err(instant_acme::Error::Other)?;
                let directory: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
                let nonce = directory["newNonce"].as_str();
                if nonce.is_none_or(|url| url.parse::<http::Uri>().is_err()) {
                    return Err("the response is not an ACME directory with a valid newNonce URL".into());
                }
                response.body = Box::new(body);
            }
            Ok(response)
        })
    }
}
