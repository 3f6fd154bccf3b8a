//! API aggregation, admission webhooks and the TokenReview webhook, reached through a worker.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_apiserver::listener::server_config;
use engenho_apiserver::{Body, ServeOptions, body, serve_stream};
use engenho_harness::{Access, ApiClient, Cluster, eventually};
use engenho_member::os::OsClock;
use engenho_pki::{ClusterCa, ServingCertificate, ServingNames};
use http::{Method, Request, Response, StatusCode};
use revoada_core::env::Clock;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::support::{READY, SETTLED, binary, config_map, config_maps, side_by_side};

const PETS: &str = "/apis/pets.example.org/v1";
const HOME: &str = "/api/v1/namespaces/home";

/// A mock that serves the aggregated API and the webhooks.
#[derive(Default)]
struct MockServer {
    dog_is_gone: AtomicBool,
    is_broken: AtomicBool,
}

impl MockServer {
    async fn answer(self: Arc<Self>, asked: Request<Body>) -> Result<Response<Body>, Infallible> {
        let (head, sent) = asked.into_parts();
        let sent: Value = serde_json::from_slice(&body::read(sent, 1 << 20).await.unwrap()).unwrap_or_default();
        let answer = match head.uri.path().trim_start_matches(PETS) {
            _ if self.is_broken.load(Ordering::SeqCst) => None,
            "" => Some(
                json!({"kind": "APIResourceList", "groupVersion": "pets.example.org/v1", "resources": [
                {"name": "dogs", "namespaced": true, "kind": "Dog", "verbs": ["list", "delete"]}]}),
            ),
            "/namespaces/home/dogs" => {
                let dog = (!self.dog_is_gone.load(Ordering::SeqCst))
                    .then(|| json!({"metadata": {"name": "rex", "uid": "1"}}));
                Some(json!({"items": Vec::from_iter(dog)}))
            }
            "/namespaces/home/dogs/rex" if head.method == Method::DELETE => {
                self.dog_is_gone.store(true, Ordering::SeqCst);
                Some(json!({}))
            }
            "/admit" => Some(
                json!({"apiVersion": sent["apiVersion"], "kind": sent["kind"], "response": {
                "uid": sent["request"]["uid"], "allowed": sent["request"]["name"] != "unwanted"}}),
            ),
            "/tokens" => Some(
                json!({"apiVersion": sent["apiVersion"], "kind": sent["kind"], "status": {
                "authenticated": sent["spec"]["token"] == "of-ana", "user": {"username": "ana"}}}),
            ),
            _ => None,
        };
        let code = if answer.is_some() {
            StatusCode::OK
        } else {
            StatusCode::INTERNAL_SERVER_ERROR
        };
        let response = Response::builder()
            .status(code)
            .header("content-type", "application/json");
        Ok(response
            .body(body::full(answer.unwrap_or_default().to_string()))
            .unwrap())
    }

    /// Starts the server. Returns its port, and its CA as a `caBundle`.
    async fn start(self: Arc<Self>) -> anyhow::Result<(u16, String)> {
        let authority = ClusterCa::generate("others", OsClock.unix_ms())?;
        let mut names = ServingNames::api_server("cluster.local", &[])?;
        names.add_dns("pets.default.svc")?;
        let issued = authority.issue_serving("others", &names, Duration::from_secs(3600), OsClock.unix_ms())?;
        let tls =
            tokio_rustls::TlsAcceptor::from(Arc::new(server_config(Arc::new(ServingCertificate::new(&issued)?))?));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (accepted, server) = (tls.accept(stream), Arc::clone(&self));
                tokio::spawn(async move {
                    let Ok(stream) = accepted.await else { return };
                    let service = tower::service_fn(move |asked| Arc::clone(&server).answer(asked));
                    let _ = serve_stream(stream, service, &ServeOptions::default(), CancellationToken::new()).await;
                });
            }
        });
        Ok((
            port,
            data_encoding::BASE64.encode(authority.certificate_pem().as_bytes()),
        ))
    }
}

async fn admission(api: &ApiClient, port: u16, bundle: &str) -> anyhow::Result<()> {
    let hooks = json!({"metadata": {"name": "picky"}, "webhooks": [{
        "name": "picky.example.org", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"url": format!("https://localhost:{port}/admit"), "caBundle": bundle},
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "default"}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}]}]});
    api.post(
        "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
        &hooks,
    )
    .await?
    .want(201)?;
    api.post(&config_maps(""), &config_map("wanted", "")).await?.want(201)?;
    let refusal = api.post(&config_maps(""), &config_map("unwanted", "")).await?.text();
    ensure!(
        refusal.contains("picky.example.org") && refusal.contains("denied"),
        "{refusal}"
    );
    Ok(())
}

/// Namespace deletion waits for an unavailable aggregated API, then deletes that API's objects.
async fn aggregation(api: &ApiClient, server: &MockServer, port: u16, bundle: &str) -> anyhow::Result<()> {
    let service = json!({"metadata": {"name": "pets"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    api.post("/api/v1/namespaces/default/services", &service)
        .await?
        .want(201)?;
    let pets = json!({"metadata": {"name": "v1.pets.example.org"}, "spec": {
        "group": "pets.example.org", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 15,
        "service": {"namespace": "default", "name": "pets", "port": port}, "caBundle": bundle}});
    api.post("/apis/apiregistration.k8s.io/v1/apiservices", &pets)
        .await?
        .want(201)?;
    api.post("/api/v1/namespaces", &json!({"metadata": {"name": "home"}}))
        .await?
        .want(201)?;
    let says = async |path: &str, part: &str| {
        eventually(part, SETTLED, async || {
            let text = api.get(path).await?.json()?.to_string();
            text.contains(part).then_some(()).context(text)
        })
        .await
    };
    says(&format!("{PETS}/namespaces/home/dogs"), "rex").await?;
    server.is_broken.store(true, Ordering::SeqCst);
    api.delete(HOME).await?.want(200)?;
    says(HOME, "Discovery failed for some groups, 1 failing: pets.example.org/v1").await?;
    server.is_broken.store(false, Ordering::SeqCst);
    says(HOME, "NotFound").await?;
    ensure!(
        server.dog_is_gone.load(Ordering::SeqCst),
        "the aggregated object outlived its namespace"
    );
    Ok(())
}

#[test]
fn webhooks_and_aggregated_apis_are_called() {
    side_by_side(async || {
        let server = Arc::new(MockServer::default());
        let (port, bundle) = Arc::clone(&server).start().await?;
        let mut cluster = Cluster::empty(binary())?;
        let write = |name: &str, content: Value| {
            let path = cluster.root().join(name);
            std::fs::write(&path, content.to_string()).map(|()| format!("--{name}={}", path.display()))
        };
        let webhook = json!({"apiVersion": "v1", "kind": "Config", "current-context": "a",
            "clusters": [{"name": "a", "cluster": {
                "server": format!("https://localhost:{port}/tokens"), "certificate-authority-data": bundle}}],
            "users": [{"name": "a", "user": {}}], "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}]});
        let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata", "users": ["ana"]}]});
        let authorizers = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration",
            "authorizers": [{"type": "Node", "name": "node"}, {"type": "RBAC", "name": "rbac"}]});
        let flags = [
            write("authentication-token-webhook-config-file", webhook)?,
            write("audit-policy", policy)?,
            write("authorization-config", authorizers)?,
        ];
        let flags = flags.each_ref().map(String::as_str);
        cluster.add(&flags).await?;
        cluster.members[0]
            .cli(&["formation", "set", "--voters", "1", "--standbys", "0"])
            .await?
            .ok()?;
        cluster.add(&flags).await?;
        let worker = &cluster.members[1];

        let ana = worker.api_as(Access::Token("of-ana".into()))?;
        let refusal = ana.get(&config_maps("")).await?.want(403)?.text();
        ensure!(refusal.contains("ana"), "{refusal}");
        worker
            .api_as(Access::Token("of-nobody".into()))?
            .get(&config_maps(""))
            .await?
            .want(401)?;
        eventually("the refusal is in the audit log", READY, async || {
            let mut log = String::new();
            for member in &cluster.members {
                for file in std::fs::read_dir(member.data_dir().join("audit"))? {
                    log += &std::fs::read_to_string(file?.path())?;
                }
            }
            log.contains(r#""code":403"#).then_some(()).context(log)
        })
        .await?;
        admission(&worker.api()?, port, &bundle).await?;
        aggregation(&worker.api()?, &server, port, &bundle).await?;
        cluster.finish().await
    });
}
