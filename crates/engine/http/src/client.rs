//! The HTTP client and its timeouts.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use reqwest::redirect::Policy;
use reqwest::{Body, ClientBuilder, IntoUrl, Method, RequestBuilder, Response, StatusCode};
use rustls::ClientConfig;
use tokio::sync::Notify;

use crate::redirect::REDIRECTS_MAX;
use crate::{Error, Identity, Proxies, ProxyFailure, Trust, tls_config};

/// Timeout for DNS, TCP and TLS together. It allows for lost packets on a busy home connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The unit in which an upload's progress is noticed.
const UPLOAD_PIECE_BYTES: usize = 16 << 10;

/// Settings of a [`Client`].
#[derive(Debug)]
pub struct Options {
    /// The server certificates to accept.
    pub trust: Trust,
    /// The client certificate to present.
    pub identity: Option<Identity>,
    /// Defaults to those of the environment.
    pub proxies: Proxies,
    /// Maximum time without progress. Defaults to a minute.
    pub stall_timeout: Duration,
    /// Timeout of a whole exchange, for a protocol whose messages are all small.
    pub timeout: Option<Duration>,
    /// Follow redirects, and refuse every URL without TLS. Only for requests that hold no reusable credentials: for
    /// the others, see [`crate::redirect`].
    pub follows_https_redirects: bool,
    /// Host names that resolve to a fixed address instead of through DNS.
    pub addresses: Vec<(String, SocketAddr)>,
}

impl Options {
    /// Returns the default settings.
    pub fn new(trust: Trust) -> Self {
        Self {
            trust,
            identity: None,
            proxies: Proxies::from_env(),
            stall_timeout: STALL_TIMEOUT,
            timeout: None,
            follows_https_redirects: false,
            addresses: Vec::new(),
        }
    }

    /// Creates a client without sending a request. Blocks briefly to load the host's CA certificates.
    pub fn client(&self) -> Result<Client, Error> {
        let tls = tls_config(&self.trust, self.identity.as_ref())?;
        Ok(Client {
            usual: self.builder(tls.clone())?.read_timeout(self.stall_timeout).build()?,
            uploads: self.builder(tls)?.build()?,
            proxies: self.proxies.clone(),
            stall_timeout: self.stall_timeout,
            timeout: self.timeout,
        })
    }

    /// Creates a client for a thread outside the async runtime. Without `timeout`, `stall_timeout` limits an exchange.
    pub fn blocking_client(&self) -> Result<reqwest::blocking::Client, Error> {
        // reqwest's read timeout needs a runtime on the thread that reads the body.
        let builder = self.builder(tls_config(&self.trust, self.identity.as_ref())?)?;
        let builder = reqwest::blocking::ClientBuilder::from(builder);
        Ok(builder.timeout(self.timeout.unwrap_or(self.stall_timeout)).build()?)
    }

    fn builder(&self, tls: ClientConfig) -> reqwest::Result<ClientBuilder> {
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .user_agent(concat!("engenho/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIMEOUT)
            .redirect(Policy::none());
        let mut builder = self.proxies.apply(builder)?;
        if self.follows_https_redirects {
            builder = builder.redirect(Policy::limited(REDIRECTS_MAX)).https_only(true);
        }
        for (name, address) in &self.addresses {
            builder = builder.resolve(name, *address);
        }
        Ok(builder)
    }
}

/// An HTTP/1.1 client with a connection pool, which its clones share.
#[derive(Debug, Clone)]
pub struct Client {
    usual: reqwest::Client,
    /// Has no read timeout, because reqwest counts the time of sending towards it.
    uploads: reqwest::Client,
    proxies: Proxies,
    stall_timeout: Duration,
    timeout: Option<Duration>,
}

impl Client {
    /// Starts to build a request.
    pub fn request(&self, method: Method, url: impl IntoUrl) -> RequestBuilder {
        let request = self.usual.request(method, url);
        match self.timeout {
            Some(timeout) => request.timeout(timeout),
            None => request,
        }
    }

    /// Starts to build a GET request.
    pub fn get(&self, url: impl IntoUrl) -> RequestBuilder {
        self.request(Method::GET, url)
    }

    /// Starts to build a POST request.
    pub fn post(&self, url: impl IntoUrl) -> RequestBuilder {
        self.request(Method::POST, url)
    }

    /// Sends a request. Unlike [`RequestBuilder::send`], it names a proxy that fails or answers 407.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, Error> {
        self.execute(&self.usual, request).await
    }

    async fn execute(&self, client: &reqwest::Client, request: RequestBuilder) -> Result<Response, Error> {
        let request = request.build()?;
        let Some(route) = self.proxies.route(request.url()) else {
            return Ok(client.execute(request).await?);
        };
        route.check()?;
        let is_tunnel = request.url().scheme() == "https";
        let response = client
            .execute(request)
            .await
            .map_err(|error| route.blame(error, is_tunnel))?;
        if !is_tunnel && response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
            return Err(route.error(ProxyFailure::Credentials));
        }
        Ok(response)
    }

    /// Sends a request with a large body, which may take any time while it makes progress. The caller must limit the
    /// time for reading the response's body.
    pub async fn upload(&self, request: RequestBuilder, mut body: Bytes) -> Result<Response, Error> {
        let request = request.header(CONTENT_LENGTH, body.len());
        let progress = Arc::new(Notify::new());
        let reporter = Arc::clone(&progress);
        let pieces = std::iter::from_fn(move || {
            reporter.notify_one();
            let piece = body.split_to(body.len().min(UPLOAD_PIECE_BYTES));
            (!piece.is_empty()).then_some(Ok::<_, Infallible>(piece))
        });
        let request = request.body(Body::wrap_stream(futures_util::stream::iter(pieces)));
        let response = self.execute(&self.uploads, request);
        unless_stalled(response, &progress, self.stall_timeout).await?
    }
}

/// Runs `work` until `timeout` passes without a notification of `progress`.
async fn unless_stalled<T>(work: impl Future<Output = T>, progress: &Notify, timeout: Duration) -> Result<T, Error> {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            biased;
            done = &mut work => return Ok(done),
            moved = tokio::time::timeout(timeout, progress.notified()) => moved.map_err(|_| Error::TimedOut)?,
        }
    }
}

/// Reads a response's body until it has more than `bytes`, or ends.
pub async fn read_past(response: &mut Response, bytes: usize) -> Result<Vec<u8>, Error> {
    let mut body = Vec::new();
    while body.len() <= bytes
        && let Some(piece) = response.chunk().await?
    {
        body.extend_from_slice(&piece);
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_upload_fails_only_when_it_stalls() {
        for (pause_s, succeeds) in [(59, true), (61, false)] {
            let progress = Notify::new();
            let work = async {
                for _ in 0..100 {
                    tokio::time::sleep(Duration::from_secs(pause_s)).await;
                    progress.notify_one();
                }
            };
            assert_eq!(unless_stalled(work, &progress, STALL_TIMEOUT).await.is_ok(), succeeds);
        }
    }
}
