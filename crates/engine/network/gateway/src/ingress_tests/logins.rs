//! Tests of floods of logins, and of the certificates of outside login servers.

use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::tables::external::Fault;
use crate::tls::{Resolver, server_config};

#[tokio::test]
async fn flooding_client_has_two_requests_at_the_login_server_and_another_passes_it() {
    // The server reports the client of each request, and holds those without a cookie.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap();
    let (report, mut arrivals) = mpsc::channel(256);
    let release = Arc::new(Semaphore::new(0));
    let gate = Arc::clone(&release);
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let report = report.clone();
        let gate = Arc::clone(&gate);
        async move {
            report.send(request.headers()["x-real-ip"].clone()).await.unwrap();
            if !request.headers().contains_key("cookie") {
                let _ = gate.acquire().await;
            }
            answer(request).await
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let builder = hyper::server::conn::http1::Builder::new();
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service.clone()));
        }
    });
    let edge = json!({"trustedProxies": ["127.0.0.0/8"], "clientHeader": "X-Forwarded-For"});
    let guards = json!({"forward": {"backend": "sso", "host": "sso", "target": "/oauth2/auth"}});
    let site = Site::start("http", edge, json!({"guards": guards})).await;
    site.change(json!({"sso": {"backend": {"endpoints": [endpoint]}}}));

    let mut flood = JoinSet::new();
    for _ in 0..40 {
        flood.spawn(exchange(site.connect().await, "/", "X-Forwarded-For: 192.0.2.1\n"));
    }
    for _ in 0..2 {
        assert_eq!(arrivals.recv().await.unwrap(), "192.0.2.1");
    }
    let user = "X-Forwarded-For: 192.0.2.2\nCookie: 200\n";
    expect(site.get("/", user).await, 200, &[]);
    assert_eq!(arrivals.recv().await.unwrap(), "192.0.2.2");
    release.close();
    for response in flood.join_all().await {
        expect(response, 401, &[]);
    }
}

/// Returns a self-signed certificate for `sso` that is marked as a CA, as OpenSSL makes them.
fn self_signed(last_year: i32) -> KeyPair {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["sso".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    KeyPair {
        chain_pem: params.self_signed(&key).unwrap().pem(),
        key_pem: key.serialize_pem(),
    }
}

async fn tls_upstream(pair: &KeyPair) -> SocketAddr {
    let mut resolver = Resolver::default();
    resolver.add(&Certificate::parse(pair).unwrap(), &[]);
    let acceptor = TlsAcceptor::from(server_config(resolver, None, false).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                let builder = hyper::server::conn::http1::Builder::new();
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), hyper::service::service_fn(answer)));
            }
        }
    });
    address
}

#[tokio::test]
async fn outside_login_server_needs_a_trusted_and_current_certificate_for_its_name() {
    let [own, other, expired] = [2200, 2200, 2001].map(self_signed);
    for (served, trusted, name, status) in [
        (&own, &own, "sso", 200),
        (&own, &other, "sso", 500),
        (&own, &own, "elsewhere", 500),
        (&expired, &expired, "sso", 500),
    ] {
        let forward = json!({"backend": "external", "host": name, "target": "/oauth2/auth", "isTls": true});
        let site = Site::guarded(json!({"forward": forward})).await;
        let tls = json!({"hostname": name, "caPem": trusted.chain_pem});
        site.change(json!({"external": {"backend": {"external": {"host": name, "port": 443}, "tls": tls}}}));
        site.resolve_to(&[tls_upstream(served).await], &[]).await;
        expect(site.get("/", "Cookie: 200\n").await, status, &[]);
        site.expect_fault((status == 500).then_some(Fault::Untrusted));
    }
}
