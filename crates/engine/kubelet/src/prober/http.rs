//! HTTP client for probes and lifecycle hooks: HTTP/1.1, no certificate verification, redirects only on the same host.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use engenho_features::KubernetesVersion;
use http::{HeaderName, HeaderValue, Request, Uri, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::HTTPHeader;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::tls;

/// Maximum size of a response body, in bytes.
const BODY_BYTES_MAX: usize = 10 * 1024;
/// Maximum number of redirects.
const REDIRECTS_MAX: usize = 10;

/// The URL of an HTTP probe or hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProbeUrl {
    /// True for HTTPS. The certificate is not verified.
    pub is_https: bool,
    /// Host name or IP address, without brackets.
    pub host: String,
    /// Port.
    pub port: u16,
    /// Path and query, beginning with a slash.
    pub path: String,
    /// The Kubernetes version in the `User-Agent` header.
    pub version: KubernetesVersion,
}

/// The response to an HTTP probe or hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProbeResponse {
    /// Status code. A redirect to another host is returned instead of followed.
    pub status: u16,
    /// The body; empty if it is too large or unreadable.
    pub body: String,
}

impl ProbeUrl {
    fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    fn url(&self) -> String {
        format!("{}://{}{}", self.scheme(), authority(&self.host, self.port), self.path)
    }

    /// Returns the target of a redirect if it is on the same host.
    fn redirected(&self, location: &str) -> Option<Self> {
        let uri: Uri = location.parse().ok()?;
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let mut next = self.clone();
        next.path = path.to_owned();
        let Some(host) = uri.host() else {
            if !path.starts_with('/') {
                let folder = self.path.rfind('/').map_or("", |end| &self.path[..end]);
                next.path = format!("{folder}/{path}");
            }
            return Some(next);
        };
        next.is_https = uri.scheme_str() == Some("https");
        next.port = uri.port_u16().unwrap_or(if next.is_https { 443 } else { 80 });
        let is_same = host.trim_matches(['[', ']']).eq_ignore_ascii_case(&self.host);
        is_same.then_some(next)
    }
}

/// Formats a host and port as a URL authority.
pub(super) fn authority(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Formats a connection error as Go does.
pub(super) fn go_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::ConnectionReset => "connection reset by peer".to_owned(),
        io::ErrorKind::HostUnreachable => "no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "network is unreachable".to_owned(),
        io::ErrorKind::TimedOut => "connection timed out".to_owned(),
        _ => error.to_string(),
    }
}

/// Sends a GET request and follows redirects, all within `timeout`.
///
/// # Errors
/// No response arrived. The messages are those of Go's HTTP client.
pub(crate) async fn fetch(
    probe_url: &ProbeUrl,
    headers: &[HTTPHeader],
    timeout: Duration,
) -> Result<ProbeResponse, String> {
    let url = probe_url.url();
    match tokio::time::timeout(timeout, follow(probe_url.clone(), headers)).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(problem)) => Err(format!("Get \"{url}\": {problem}")),
        Err(_) => Err(format!(
            "Get \"{url}\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        )),
    }
}

async fn follow(mut probe_url: ProbeUrl, headers: &[HTTPHeader]) -> Result<ProbeResponse, String> {
    for _ in 0..=REDIRECTS_MAX {
        let (answer, location) = get(&probe_url, headers).await?;
        let next = location.and_then(|location| probe_url.redirected(&location));
        match next.filter(|_| (300..400).contains(&answer.status)) {
            Some(next) => probe_url = next,
            None => return Ok(answer),
        }
    }
    Err(format!("stopped after {REDIRECTS_MAX} redirects"))
}

async fn get(probe_url: &ProbeUrl, headers: &[HTTPHeader]) -> Result<(ProbeResponse, Option<String>), String> {
    let shown = authority(&probe_url.host, probe_url.port);
    let stream = TcpStream::connect((probe_url.host.as_str(), probe_url.port))
        .await
        .map_err(|error| format!("dial tcp {shown}: connect: {}", go_error(&error)))?;
    if probe_url.is_https {
        let stream = tls::connect(&probe_url.host, stream)
            .await
            .map_err(|error| format!("tls: {error}"))?;
        exchange(stream, probe_url, headers).await
    } else {
        exchange(stream, probe_url, headers).await
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    probe_url: &ProbeUrl,
    headers: &[HTTPHeader],
) -> Result<(ProbeResponse, Option<String>), String> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    let request = request(probe_url, headers)?;
    let talk = async {
        let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
        let location = response.headers().get(header::LOCATION);
        let location = location.and_then(|value| value.to_str().ok()).map(str::to_owned);
        let status = response.status().as_u16();
        // An oversized body does not fail the probe.
        let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        let answer = ProbeResponse {
            status,
            body: String::from_utf8_lossy(&body).into_owned(),
        };
        Ok((answer, location))
    };
    tokio::pin!(connection);
    tokio::pin!(talk);
    // Drive both futures here, so that a timeout leaves no task behind.
    tokio::select! {
        answer = &mut talk => answer,
        ended = &mut connection => match ended {
            Ok(()) => talk.await,
            Err(error) => Err(error.to_string()),
        },
    }
}

fn request(probe_url: &ProbeUrl, headers: &[HTTPHeader]) -> Result<Request<Empty<Bytes>>, String> {
    let mut request = Request::get(&probe_url.path)
        .body(Empty::new())
        .map_err(|error| error.to_string())?;
    let fields = request.headers_mut();
    for header in headers {
        let name: HeaderName = header
            .name
            .parse()
            .map_err(|_| format!("invalid header field name {:?}", header.name))?;
        let value: HeaderValue = header
            .value
            .parse()
            .map_err(|_| format!("invalid header field value for {name:?}"))?;
        fields.append(name, value);
    }
    let default = |value: &str| HeaderValue::from_str(value).ok();
    let authority = default(&authority(&probe_url.host, probe_url.port));
    // Upstream's value, because servers may treat probes specially.
    let user_agent = format!("kube-probe/{}", probe_url.version);
    for (name, value) in [
        (header::HOST, authority),
        (header::USER_AGENT, default(&user_agent)),
        (header::ACCEPT, default("*/*")),
    ] {
        if let (false, Some(value)) = (fields.contains_key(&name), value) {
            fields.insert(name, value);
        }
    }
    fields.insert(header::CONNECTION, HeaderValue::from_static("close"));
    // As upstream, an empty `Accept` header removes the header.
    if fields.get(header::ACCEPT).is_some_and(HeaderValue::is_empty) {
        fields.remove(header::ACCEPT);
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    fn probe_url(port: u16, path: &str) -> ProbeUrl {
        ProbeUrl {
            is_https: false,
            host: "127.0.0.1".to_owned(),
            port,
            path: path.to_owned(),
            version: KubernetesVersion::V1_34,
        }
    }

    /// Serves one canned response per connection, and returns the requests.
    async fn serve(listener: TcpListener, answers: &'static [&'static str]) -> Vec<String> {
        let mut asked = Vec::new();
        for answer in answers {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut buffer = vec![0; 4096];
            let length = stream.read(&mut buffer).await.unwrap();
            asked.push(String::from_utf8_lossy(&buffer[..length]).into_owned());
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
        asked
    }

    #[tokio::test]
    async fn follows_redirects_on_the_same_host_only() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let answers = &[
            "HTTP/1.1 302 Found\r\nLocation: /next?a=b\r\nContent-Length: 0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nfine",
            "HTTP/1.1 302 Found\r\nLocation: http://example.com/\r\nContent-Length: 4\r\n\r\naway",
        ];
        let server = tokio::spawn(serve(listener, answers));
        let header = HTTPHeader {
            name: "X-Probe".to_owned(),
            value: "yes".to_owned(),
        };
        let timeout = Duration::from_secs(10);
        let fine = fetch(&probe_url(port, "/a"), &[header], timeout).await.unwrap();
        assert_eq!((fine.status, fine.body.as_str()), (200, "fine"));
        let away = fetch(&probe_url(port, "/b"), &[], timeout).await.unwrap();
        assert_eq!((away.status, away.body.as_str()), (302, "away"));
        let asked = server.await.unwrap();
        assert!(
            asked[0].starts_with("GET /a HTTP/1.1\r\n") && asked[0].contains("x-probe: yes\r\n"),
            "{asked:?}"
        );
        assert!(asked[0].contains("user-agent: kube-probe/1.34\r\n"), "{asked:?}");
        assert!(asked[1].starts_with("GET /next?a=b "), "{asked:?}");
        let refused = fetch(&probe_url(port, "/c"), &[], timeout).await.unwrap_err();
        let expected = format!("dial tcp 127.0.0.1:{port}: connect: connection refused");
        assert_eq!(refused, format!("Get \"http://127.0.0.1:{port}/c\": {expected}"));
    }

    #[tokio::test]
    async fn unresponsive_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let late = fetch(&probe_url(port, "/"), &[], Duration::from_millis(50))
            .await
            .unwrap_err();
        assert!(late.contains("context deadline exceeded"), "{late}");
    }
}
