//! Redirects of registries and token servers, and the hosts that receive credentials.

use std::sync::Arc;

use engenho_content::{ContentError, Credentials};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::it::store;

/// `someone:secret`
const PASSWORD: &str = "c29tZW9uZTpzZWNyZXQ=";

/// An HTTP server on loopback that records its requests.
struct Server {
    host: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// `respond` gets the server's host and a request, and returns the status, one header and the body. The status 0
    /// drops the connection.
    async fn start(respond: impl Fn(&str, &str) -> (u16, String, &'static str) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (host, requests) = (
            listener.local_addr().unwrap().to_string(),
            Arc::<Mutex<Vec<_>>>::default(),
        );
        let (own, seen) = (host.clone(), requests.clone());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = String::new();
                // A token request's form ends with its scope.
                while !request.contains(if request.starts_with("POST") {
                    "&scope="
                } else {
                    "\r\n\r\n"
                }) {
                    let mut buffer = [0; 4096];
                    let count = stream.read(&mut buffer).await.unwrap();
                    assert!(count > 0, "incomplete request {request:?}");
                    request += &String::from_utf8_lossy(&buffer[..count]);
                }
                let (status, header, body) = respond(&own, &request);
                seen.lock().push(request);
                if status == 0 {
                    continue;
                }
                let length = body.len();
                let head = format!("HTTP/1.1 {status} -\r\n{header}\r\nconnection: close\r\ncontent-length: {length}");
                let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await;
            }
        });
        Self { host, requests }
    }

    fn saw(&self, text: &str) -> bool {
        self.requests.lock().iter().any(|request| request.contains(text))
    }

    async fn pull(&self, credentials: Credentials) -> ContentError {
        let name = format!("{}/thing:1", self.host);
        store().1.pull(&name, Some(credentials), None).await.unwrap_err()
    }
}

fn challenge(host: &str) -> (u16, String, &'static str) {
    (
        401,
        format!("www-authenticate: Bearer realm=\"http://{host}/token\""),
        "",
    )
}

fn redirect(host: &str, path: &str) -> (u16, String, &'static str) {
    (307, format!("location: http://{host}{path}"), "")
}

fn answer(status: u16, body: &'static str) -> (u16, String, &'static str) {
    (status, "content-type: application/json".to_owned(), body)
}

fn all_credentials() -> [Credentials; 3] {
    let basic = Credentials::Basic {
        username: "someone".to_owned(),
        password: "secret".to_owned(),
    };
    [
        basic,
        Credentials::IdentityToken("secret".to_owned()),
        Credentials::RegistryToken("secret".to_owned()),
    ]
}

#[tokio::test]
async fn target_of_a_redirect_gets_only_an_anonymous_token_of_its_own() {
    let storage = Server::start(|own, request| match request {
        _ if request.contains(" /token") => answer(200, r#"{"token":"anonymous"}"#),
        _ if request.contains("Bearer anonymous") => answer(404, ""),
        _ => challenge(own),
    });
    let storage = storage.await;
    let target = storage.host.clone();
    let registry = Server::start(move |own, request| match request {
        _ if request.contains(" /token") => answer(200, r#"{"token":"secret"}"#),
        _ if request.contains("Bearer secret") => redirect(&target, "/stored"),
        _ => challenge(own),
    });
    let registry = registry.await;
    for credentials in all_credentials() {
        let error = registry.pull(credentials).await;
        assert!(matches!(error, ContentError::NotFound { .. }), "{error}");
    }
    assert!(registry.saw(PASSWORD) && registry.saw("refresh_token=secret") && !registry.saw("anonymous"));
    assert!(!storage.saw(PASSWORD) && !storage.saw("secret"));
}

#[tokio::test]
async fn redirect_of_a_token_server_carries_credentials_only_within_its_origin() {
    let other = Server::start(|_, _| answer(401, "")).await;
    let target = other.host.clone();
    let registry = Server::start(move |own, request| match request {
        _ if request.contains(" /token") => redirect(own, "/moved"),
        _ if request.contains(" /moved") && (request.contains(PASSWORD) || request.contains("=secret")) => {
            redirect(&target, "/elsewhere")
        }
        _ => challenge(own),
    });
    let registry = registry.await;
    let [basic, identity, _] = all_credentials();
    registry.pull(basic).await;
    let error = registry.pull(identity).await.to_string();
    assert!(error.contains("refusing to send the identity token"), "{error}");
    assert!(other.saw("GET /elsewhere") && !other.saw(PASSWORD) && !other.saw("secret"));
}

#[tokio::test]
async fn only_a_refusal_by_a_registry_is_denied_access() {
    const DENIED: &str = r#"{"errors":[{"code":"DENIED"}]}"#;
    for (is_redirected, status, body, is_denied) in [
        (true, 403, "<Error><Code>AccessDenied</Code></Error>", false),
        (true, 403, r#"{"status":403,"message":"invalid URL signature"}"#, false),
        (true, 401, "", false),
        (true, 403, DENIED, true),
        (false, 403, "<!DOCTYPE html>", false),
        (false, 403, DENIED, true),
        (false, 403, "", true),
    ] {
        let refusing = Server::start(move |_, _| answer(status, body)).await;
        let target = refusing.host.clone();
        let redirecting = Server::start(move |_, _| redirect(&target, "/stored?signature=secret")).await;
        let [basic, ..] = all_credentials();
        let error = if is_redirected { &redirecting } else { &refusing }.pull(basic).await;
        assert_eq!(matches!(error, ContentError::Unauthorized { .. }), is_denied, "{error}");
        let text = error.to_string();
        assert!(
            is_denied || text.contains(&refusing.host) && !text.contains("secret"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn dropped_connection_is_retried() {
    let left = Mutex::new(2_u32);
    let registry = Server::start(move |_, request| {
        if request.starts_with("HEAD") {
            return answer(404, "");
        }
        let mut left = left.lock();
        let status = if *left > 0 { 0 } else { 404 };
        *left = left.saturating_sub(1);
        answer(status, "")
    });
    let [basic, ..] = all_credentials();
    let error = registry.await.pull(basic).await;
    assert!(matches!(error, ContentError::NotFound { .. }), "{error}");
}

#[tokio::test]
async fn redirect_loop_fails() {
    let registry = Server::start(|own, _| redirect(own, "/again")).await;
    let [basic, ..] = all_credentials();
    let error = registry.pull(basic).await.to_string();
    assert!(error.contains("more than 10 redirects"), "{error}");
}

#[tokio::test]
async fn password_is_posted_to_a_token_server_without_get() {
    let registry = Server::start(|own, request| match request {
        _ if request.starts_with("GET /token") => answer(405, ""),
        _ if request.contains("username=someone&password=secret") => answer(200, r#"{"access_token":"t"}"#),
        _ if request.contains("Bearer t") => answer(404, ""),
        _ => challenge(own),
    });
    let [basic, ..] = all_credentials();
    let error = registry.await.pull(basic).await;
    assert!(matches!(error, ContentError::NotFound { .. }), "{error}");
}

#[tokio::test]
async fn manifest_that_is_missing_by_digest_is_fetched_as_a_blob() {
    let registry = Server::start(|_, request| match request.contains("/blobs/") {
        true => answer(200, "{}"),
        false => answer(404, ""),
    });
    let (registry, (_dir, images)) = (registry.await, store());
    let name = format!("{}/thing@{}", registry.host, engenho_content::Digest::of(b"{}"));
    let error = images.pull(&name, None, None).await.unwrap_err().to_string();
    assert!(error.contains("neither `layers` nor `manifests`"), "{error}");
}
