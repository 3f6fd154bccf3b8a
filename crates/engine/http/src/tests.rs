//! Tests of the client against local servers and proxies.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Answers one request with `status`, which may be followed by header lines. Returns the request's head and body.
async fn answer(stream: impl AsyncRead + AsyncWrite + Unpin, status: &str) -> (String, Vec<u8>) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head).await.unwrap() > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap_or("0").parse().unwrap()];
    stream.read_exact(&mut body).await.unwrap();
    let response = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(response.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    (head, body)
}

/// Returns a certificate like that of `openssl req -x509`, which is marked as a CA.
fn self_signed(name: &str) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap().der().clone();
    (certificate, PrivateKeyDer::Pkcs8(key.serialize_der().into()))
}

/// Sends a request to a server with a self-signed certificate for `name`, from which `trust` is made.
async fn get_self_signed(name: &str, trust: fn(CertificateDer<'static>) -> Trust) -> Result<Response, Error> {
    let (certificate, key) = self_signed(name);
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key)
        .unwrap();
    let (listener, address) = listen().await;
    let server = async {
        let (stream, _) = listener.accept().await.unwrap();
        if let Ok(stream) = Box::pin(TlsAcceptor::from(Arc::new(config)).accept(stream)).await {
            answer(stream, "200 OK").await;
        }
    };
    let client = Options::new(trust(certificate)).client().unwrap();
    let request = client.get(format!("https://{address}/?signature=secret")).send();
    Ok(tokio::join!(Box::pin(server), request).1?)
}

#[tokio::test]
async fn self_signed_certificate_is_accepted_if_it_was_given() {
    let given: [fn(_) -> _; 3] = [
        |own| Trust::HostAnd(vec![own]),
        |own| Trust::Only(vec![own]),
        |_| Trust::Unverified,
    ];
    for trust in given {
        get_self_signed("127.0.0.1", trust).await.unwrap();
    }
}

#[tokio::test]
async fn refused_certificate_has_a_remedy_and_is_not_retried() {
    let cases: [(_, fn(_) -> _, _); 3] = [
        ("127.0.0.1", |_| Trust::HostAnd(Vec::new()), "set caFile"),
        (
            "127.0.0.1",
            |_| Trust::Only(vec![self_signed("127.0.0.1").0]),
            "set caFile",
        ),
        ("other.test", |own| Trust::HostAnd(vec![own]), "alternative names"),
    ];
    for (name, trust, remedy) in cases {
        let error = get_self_signed(name, trust).await.unwrap_err();
        assert!(!error.is_transient(), "{error}");
        assert!(!format!("{error:?}").contains("secret"), "{error:?}");
        let described = Remedies::new("caFile").describe(error);
        assert!(described.contains(remedy), "{described}");
    }
}

#[tokio::test]
async fn upload_has_a_length_and_is_not_redirected() {
    let client = Options::new(Trust::Unverified).client().unwrap();
    for bytes in [0, 100_000] {
        let (listener, address) = listen().await;
        let server = async { answer(listener.accept().await.unwrap().0, "307 X\r\nlocation: /other").await };
        let request = client.request(Method::PUT, format!("http://{address}/"));
        let ((head, body), response) = tokio::join!(server, client.upload(request, Bytes::from(vec![7; bytes])));
        assert!(head.contains(&format!("content-length: {bytes}\r\n")), "{head}");
        assert_eq!(body, vec![7; bytes]);
        assert_eq!(response.unwrap().status(), StatusCode::TEMPORARY_REDIRECT);
    }
}

#[tokio::test]
async fn proxy_is_used_except_for_loopback_and_no_proxy() {
    for (host, is_proxied) in [("far.test", true), ("a.near.test", false), ("127.0.0.1", false)] {
        // The listener is both the proxy and the server. A request to a proxy has an absolute URL.
        let (listener, address) = listen().await;
        let mut options = Options::new(Trust::Unverified);
        options.addresses = vec![(host.to_owned(), address)];
        options.proxies = Proxies::from_variables(&|name| match name {
            "http_proxy" => Some(address.to_string()),
            "NO_PROXY" => Some("*.near.test".to_owned()),
            _ => None,
        });
        let request = options
            .client()
            .unwrap()
            .get(format!("http://{host}:{}/", address.port()));
        let server = async { answer(listener.accept().await.unwrap().0, "200 OK").await };
        let ((head, _), response) = tokio::join!(server, request.send());
        response.unwrap();
        assert_eq!(head.starts_with("GET http://"), is_proxied, "{head}");
    }
}

/// Returns a client with one proxy variable, for which `far.test` is at `server`.
fn client_with(variable: &str, proxy: &str, server: SocketAddr) -> Client {
    let mut options = Options::new(Trust::Unverified);
    options.addresses = vec![("far.test".to_owned(), server)];
    options.proxies = Proxies::from_variables(&|name| (name == variable).then(|| proxy.to_owned()));
    options.client().unwrap()
}

#[tokio::test]
async fn failed_proxy_is_named_without_its_password() {
    for (variable, url) in [("HTTP_PROXY", "http://far.test"), ("ALL_PROXY", "https://far.test")] {
        let (listener, address) = listen().await;
        let client = client_with(variable, &format!("http://a:secret@{address}"), address);
        let proxy = async { answer(listener.accept().await.unwrap().0, "407 X").await };
        let refused = tokio::join!(proxy, client.send(client.get(url))).1.unwrap_err();
        assert!(
            refused.to_string().contains("(407)") && !refused.is_transient(),
            "{refused}"
        );

        // A socket that is bound but does not listen refuses connections, and keeps its port.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let dead_address = closed.local_addr().unwrap();
        let client = client_with(variable, &format!("http://a:secret@{dead_address}"), address);
        let dead = client.upload(client.post(url), Bytes::new()).await.unwrap_err();
        assert!(dead.is_transient(), "{dead}");

        for (error, address) in [(refused, address), (dead, dead_address)] {
            assert!(
                error.to_string().contains(&format!("proxy {address} from {variable}")),
                "{error}"
            );
            assert!(error.is_proxy() && !format!("{error} {error:?}").contains("secret"));
        }
    }
}

#[tokio::test]
async fn unusable_proxy_fails_only_the_requests_that_would_use_it() {
    let (listener, address) = listen().await;
    for proxy in [
        format!("http://a:secret#x@{address}"),
        format!("socks5://a:secret@{address}"),
    ] {
        let client = client_with("ALL_PROXY", &proxy, address);
        for scheme in ["http", "https"] {
            let request = || client.get(format!("{scheme}://far.test:{}", address.port()));
            let error = client.send(request()).await.unwrap_err();
            assert!(matches!(error, Error::UnusableProxy("ALL_PROXY")), "{error}");
            let error = Error::from(request().send().await.unwrap_err()).to_string();
            assert!(
                error.contains("ALL_PROXY is not") && !error.contains("secret"),
                "{error}"
            );
        }
        let server = async { answer(listener.accept().await.unwrap().0, "200 OK").await };
        let request = client.send(client.get(format!("http://{address}")));
        tokio::join!(server, request).1.unwrap();
    }
}

#[tokio::test]
async fn certificate_errors_are_in_plain_words() {
    use rustls::CertificateError::{Expired, NotValidYet, UnknownIssuer};

    for (cause, words) in [
        (UnknownIssuer, "unknown authority"),
        (Expired, "has expired"),
        (NotValidYet, "not valid yet"),
    ] {
        let text = rustls::Error::InvalidCertificate(cause).to_string();
        let described = Remedies::new("caFile").explain(&text).unwrap();
        assert!(described.contains(words), "{described}");
    }
    let error = get_self_signed("127.0.0.1", |_| Trust::Only(vec![self_signed("a.test").0]))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("is self-signed"), "{error}");
    let error = get_self_signed("other.test", |own| Trust::Only(vec![own]))
        .await
        .unwrap_err();
    assert!(
        error
            .to_string()
            .ends_with("127.0.0.1: it is only valid for other.test"),
        "{error}"
    );
}

#[tokio::test]
async fn tunnel_sends_the_proxys_credentials_and_skips_private_servers() {
    let (listener, address) = listen().await;
    let proxies = Proxies::only(format!("http://a:b@{address}")).unwrap();
    let private = format!("https://{address}").parse().unwrap();
    assert!(proxies.tunnel(&private).await.unwrap().is_none());

    let to = "https://vault.test:8200".parse().unwrap();
    let through = proxies.tunnel_proxy(&to).unwrap();
    for (status, is_open) in [("200 OK", true), ("403 Forbidden", false)] {
        let server = async { answer(listener.accept().await.unwrap().0, status).await };
        let ((head, _), stream) = tokio::join!(server, proxy::connect(&through, &to));
        assert!(head.starts_with("CONNECT vault.test:8200 ") && head.contains("Basic YTpi"));
        assert_eq!(stream.is_ok(), is_open);
    }
}

#[tokio::test(start_paused = true)]
async fn silent_proxy_leaves_time_for_a_direct_connection() {
    let (_listener, address) = listen().await;
    let to = "https://vault.test:8200".parse().unwrap();
    let proxies = Proxies::only(format!("http://{address}")).unwrap();
    let through = proxies.tunnel_proxy(&to).unwrap();
    let opened = tokio::time::timeout(Duration::from_secs(3), proxy::connect(&through, &to)).await;
    assert!(matches!(opened, Ok(Err(Error::TimedOut))), "{opened:?}");
}

#[test]
fn client_certificate_must_match_its_key_unless_it_is_version_1() {
    const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
        MIIBFTCBvQIUG0/6a/rqf5vW8MUKqnT9k52afO4wCgYIKoZIzj0EAwIwDjEMMAoG
        A1UEAwwDb2xkMB4XDTI3MDEwMzA4MTQzOFoXDTI3MDIwMjA4MTQzOFowDjEMMAoG
        A1UEAwwDb2xkMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEA9T/Y3jG/o9aJqaE
        F3m66TN+t98kb1INDIBGcXQ79w1RQFn/rqP7V2Dydj+BsUjoaE0se1f9jOfi7IEM
        /H+X7DAKBggqhkjOPQQDAgNHADBEAiASf4Ujb78DlpFA89BeHkZP3oUiQMUuarUv
        LZ1jnkcsJQIgC4itz0MnJd8eKkGGvbBi1Yi4NU4sy1MQdB1+hX3dL1g=
        -----END CERTIFICATE-----";
    let [own, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap());
    let loads = |chain: &str| Identity::from_pem(chain.as_bytes(), own.signing_key.serialize_pem().as_bytes()).is_ok();
    assert!(loads(&own.cert.pem()) && loads(VERSION_1));
    assert!(!loads(&other.cert.pem()) && !loads(""));
}
