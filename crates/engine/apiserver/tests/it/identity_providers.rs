//! OIDC and TokenReview webhook authentication, over TLS.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use engenho_apiserver::body::full;
use engenho_apiserver::outbound::Https;
use engenho_apiserver::{Endpoint, OidcTokens, TokenAuthenticator, TokenError, WebhookSettings, WebhookTokens};
use engenho_authn::TokenKeys;
use engenho_authn::structured::AuthenticationConfig;
use engenho_features::Features;
use engenho_store::StoreClient;
use foundation::Wait;
use futures_util::FutureExt as _;
use http::Response;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::it::harness::{self, ManualClock, World};
use crate::it::tls_server::TlsServer;
use crate::it::versions::VERSIONS;

const NOW_S: u64 = 1_700_000_000;

fn clock() -> Arc<ManualClock> {
    Arc::new(ManualClock(AtomicU64::new(NOW_S * 1000)))
}

fn reason(result: Result<engenho_authn::Accepted, TokenError>) -> String {
    match result {
        Err(TokenError::Invalid { reason }) => reason,
        other => panic!("{other:?}"),
    }
}

/// Starts an OIDC provider that serves these keys and counts its requests.
async fn provider(served: Arc<Mutex<TokenKeys>>, counted: Arc<AtomicUsize>) -> TlsServer {
    provider_of(move || served.lock().jwks(), counted).await
}

async fn provider_of(
    jwks: impl Fn() -> String + Clone + Send + Sync + 'static,
    counted: Arc<AtomicUsize>,
) -> TlsServer {
    TlsServer::start(&["127.0.0.1"], move |request| {
        counted.fetch_add(1, Ordering::SeqCst);
        let host = request.headers()["host"].to_str().expect("text").to_owned();
        let url = format!("https://{host}");
        let response = match request.uri().path() {
            "/.well-known/openid-configuration" => {
                json!({"issuer": url, "jwks_uri": format!("{url}/keys")}).to_string()
            }
            "/keys" => jwks(),
            _ => String::new(),
        };
        async move { Response::new(full(response)) }
    })
    .await
}

fn authenticator(url: &str, ca_pem: &str, clock: Arc<ManualClock>) -> OidcTokens {
    let text = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthenticationConfiguration",
        "jwt": [{
            "issuer": {"url": url, "audiences": ["web"], "certificateAuthority": ca_pem},
            "claimMappings": {"username": {"claim": "sub", "prefix": "idp:"}},
        }],
    });
    let mut config = AuthenticationConfig::parse(&text.to_string(), &[]).expect("a configuration");
    OidcTokens::new(config.jwt.remove(0), Arc::new(Https::new()), clock)
}

#[tokio::test]
async fn reload_checks_a_new_provider_and_keeps_the_keys_of_an_unchanged_one() {
    let keys = Arc::new(Mutex::new(TokenKeys::generate().expect("keys")));
    let server = provider(keys.clone(), Arc::default()).await;
    let url = format!("https://127.0.0.1:{}", server.port);
    let previous = [Arc::new(authenticator(&url, &server.ca_pem, clock()))];
    assert_eq!(previous[0].take_over(&[]).await, Ok(()));

    let other = provider(keys.clone(), Arc::default()).await;
    for (url, ca_pem) in [(&format!("{url}/typo"), &server.ca_pem), (&url, &other.ca_pem)] {
        let refused = authenticator(url, ca_pem, clock()).take_over(&previous).await;
        assert!(refused.expect_err(url).to_string().contains(url.as_str()));
    }

    let unchanged = authenticator(&url, &server.ca_pem, clock());
    drop(server);
    assert_eq!(unchanged.take_over(&previous).await, Ok(()));
    assert_eq!(unchanged.jwks_fetches(), previous[0].jwks_fetches());
    let claims = json!({"iss": url, "aud": "web", "sub": "jane", "exp": NOW_S + 60});
    let token = keys.lock().sign(&claims).expect("a token");
    let jane = unchanged.authenticate(&token, &[]).await.expect("accepted");
    assert_eq!(jane.identity.user, "idp:jane");
}

#[tokio::test]
async fn jwks_is_cached_and_refetched_after_key_rotation() {
    let keys = Arc::new(Mutex::new(TokenKeys::generate().expect("keys")));
    let fetched = Arc::new(AtomicUsize::new(0));
    let server = provider(keys.clone(), fetched.clone()).await;
    let url = format!("https://127.0.0.1:{}", server.port);
    let clock = clock();
    let tokens = authenticator(&url, &server.ca_pem, clock.clone());
    let token = |sub: &str| {
        let claims = json!({"iss": url, "aud": "web", "sub": sub, "exp": NOW_S + 6000});
        keys.lock().sign(&claims).expect("a token")
    };
    let send_request = async |token: &str| tokens.authenticate(token, &[]).await;

    let jane = send_request(&token("jane")).await.expect("accepted");
    assert_eq!(jane.identity.user, "idp:jane");
    send_request(&token("joe")).await.expect("accepted");
    assert_eq!(fetched.load(Ordering::SeqCst), 2, "the JWKS is cached");

    let new = TokenKeys::generate().expect("keys");
    *keys.lock() = new;
    let signature = "oidc: verify token: failed to verify signature: failed to verify id token signature";
    assert_eq!(
        reason(send_request(&token("jane")).await),
        signature,
        "JWKS fetches are rate-limited"
    );
    clock.0.fetch_add(10_000, Ordering::SeqCst);
    send_request(&token("jane")).await.expect("accepted");
    assert_eq!(fetched.load(Ordering::SeqCst), 4);
    let foreign = issue("https://elsewhere");
    assert_eq!(send_request(&foreign).await, Err(TokenError::Unknown));

    drop(server);
    *keys.lock() = TokenKeys::generate().expect("keys");
    clock.0.fetch_add(10_000, Ordering::SeqCst);
    assert_eq!(reason(send_request(&token("jane")).await), signature);

    let (w, tokens) = (World::new().await, Arc::new(tokens));
    for (version, is_new) in VERSIONS {
        let store = StoreClient::new(w.store.clone(), w.consensus.clone());
        let mut deps = harness::deps(store, engenho_apiserver::Options::new(Features::for_version(version)));
        deps.further_tokens.push(tokens.clone());
        let api = engenho_apiserver::ApiServer::new(deps);
        let response = api.handle(harness::request("GET", "/metrics", "", None)).await;
        let bytes = response.into_body().collect().await.expect("a body").to_bytes();
        let series = String::from_utf8_lossy(&bytes).matches("jwt_issuer_hash=").count();
        assert_eq!(series, if is_new { 3 } else { 0 }, "success, failure and the key set");
    }
}

#[tokio::test]
async fn key_replaced_under_its_id_is_fetched_once_although_clients_hang_up() {
    let [old, new] = [(); 2].map(|()| TokenKeys::generate().expect("keys"));
    let served = Arc::new(Mutex::new(old.jwks().replace(old.signing_id(), new.signing_id())));
    let (fetched, jwks) = (Arc::new(AtomicUsize::new(0)), served.clone());
    let server = provider_of(move || jwks.lock().clone(), fetched.clone()).await;
    let (url, clock) = (format!("https://127.0.0.1:{}", server.port), clock());
    let tokens = authenticator(&url, &server.ca_pem, clock.clone());
    let claims = json!({"iss": url, "aud": "web", "sub": "jane", "exp": NOW_S + 600});
    let token = new.sign(&claims).expect("a token");
    for _ in 0..3 {
        assert!(reason(tokens.authenticate(&token, &[]).await).contains("failed to verify signature"));
    }
    assert_eq!(fetched.load(Ordering::SeqCst), 2, "one discovery and one JWKS");

    *served.lock() = new.jwks();
    clock.0.fetch_add(10_000, Ordering::SeqCst);
    assert!(tokens.authenticate(&token, &[]).now_or_never().is_none());
    let is_fetched = || fetched.load(Ordering::SeqCst) == 4;
    let waiting = Wait::new("the fetch of the cancelled request", Duration::from_secs(60));
    waiting.until_true(is_fetched).await.expect("a fetch");
    tokens.authenticate(&token, &[]).await.expect("accepted");
    assert!(is_fetched());
}

fn issue(issuer: &str) -> String {
    let keys = TokenKeys::generate().expect("keys");
    keys.sign(&json!({"iss": issuer})).expect("a token")
}

#[tokio::test]
async fn token_review_responses_are_cached() {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let server = TlsServer::start(&["127.0.0.1"], move |request| {
        counted.fetch_add(1, Ordering::SeqCst);
        async move {
            assert_eq!(request.headers()["authorization"], "Bearer own");
            let body = request.into_body().collect().await.expect("a body").to_bytes();
            let review: Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!(review["apiVersion"], "authentication.k8s.io/v1");
            let status = match review["spec"]["token"].as_str() {
                Some("good") => json!({"authenticated": true, "user": {"username": "jane"}}),
                Some("old") => json!({"authenticated": false, "error": "too old"}),
                _ => json!({"authenticated": false}),
            };
            Response::new(full(json!({"status": status}).to_string()))
        }
    })
    .await;
    let settings = WebhookSettings {
        endpoint: Endpoint {
            url: format!("https://127.0.0.1:{}/review", server.port),
            certificate_authority: Some(server.ca()),
            token: Some("own".to_owned()),
            ..Endpoint::default()
        },
        version: "v1".to_owned(),
        cache_ttl_ms: 1000,
    };
    let (clock, api) = (clock(), vec!["api".to_owned()]);
    let tokens = WebhookTokens::new(settings, api.clone(), Arc::new(Https::new()), clock.clone()).expect("a URL");
    for _ in 0..2 {
        let jane = tokens.authenticate("good", &api).await.expect("accepted");
        assert_eq!((jane.identity.user.as_str(), &jane.audiences), ("jane", &api));
    }
    assert_eq!(calls.load(Ordering::SeqCst), 1);
    assert_eq!(reason(tokens.authenticate("old", &api).await), "too old");
    assert_eq!(tokens.authenticate("none", &api).await, Err(TokenError::Unknown));
    clock.0.fetch_add(1000, Ordering::SeqCst);
    drop(server);
    reason(tokens.authenticate("good", &api).await);
}
