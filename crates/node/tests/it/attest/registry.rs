//! docker-registry with cosign and crane. A proxy adds the referrers API to the repository `referrers`, and requires a
//! password of engenho for `private`.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use engenho_content::Digest;
use engenho_harness::eventually;
use engenho_harness::images::TestImage;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::Shell;
use crate::support::READY;

pub(crate) const PROGRAMS: [&str; 3] = ["cosign", "crane", "docker-registry"];
pub(crate) const HOST: &str = "127.0.0.1:5000";
/// cosign's flags for a Sigstore bundle, and for its legacy tags. Neither uses a public service.
pub(crate) const BUNDLE: &str = "-y --trusted-root root.json --signing-config config.json";
pub(crate) const LEGACY: &str =
    "-y --trusted-root root.json --use-signing-config=false --tlog-upload=false --new-bundle-format=false";

const SETUP: &str = r#"
    echo '{version: 0.1, storage: {inmemory: {}}, http: {addr: "127.0.0.1:5001"}}' >registry.yaml
    echo '{"mediaType":"application/vnd.dev.sigstore.signingconfig.v0.2+json","rekorTlogConfig":{},"tsaConfig":{}}' >config.json
    echo '{"mediaType":"application/vnd.dev.sigstore.trustedroot+json;version=0.1"}' >root.json
    for name in good other; do cosign generate-key-pair --output-key-prefix $name; done
"#;

/// Starts the registry, which runs until the result is dropped, and creates the key pairs `good` and `other`.
pub(crate) async fn start(shell: &Shell) -> Result<impl Sized + use<>> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    shell.run(SETUP).await?;
    let (process, listener) = (
        shell.start("docker-registry serve registry.yaml")?,
        tokio::net::TcpListener::bind(HOST).await?,
    );
    let (client, referrers) = (reqwest::Client::builder().no_proxy().build()?, Arc::default());
    let proxy = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (client, referrers) = (client.clone(), Arc::clone(&referrers));
            let service =
                hyper::service::service_fn(move |request| proxy(client.clone(), Arc::clone(&referrers), request));
            tokio::spawn(
                hyper::server::conn::http1::Builder::new()
                    .serve_connection(hyper_util::rt::TokioIo::new(stream), service),
            );
        }
    });
    eventually("the registry listens", READY, async || {
        Ok(tokio::net::TcpStream::connect("127.0.0.1:5001").await?)
    })
    .await?;
    Ok((process, AbortOnDropHandle::new(proxy)))
}

async fn proxy(
    client: reqwest::Client,
    referrers: Arc<Mutex<Vec<Value>>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let (path, body) = (head.uri.path(), body.collect().await?.to_bytes());
    let has = |name: &str, start: &str| {
        head.headers
            .get(name)
            .is_some_and(|value| value.as_bytes().starts_with(start.as_bytes()))
    };
    if path.starts_with("/v2/private/") && has("user-agent", "engenho") && !has("authorization", "Basic YW5hOnB3") {
        return Ok(Response::builder()
            .status(401)
            .header("www-authenticate", "Basic realm=\"a\"")
            .body(Full::default())?);
    }
    if path.starts_with("/v2/referrers/referrers/") {
        let kind = "application/vnd.oci.image.index.v1+json";
        let index = json!({"schemaVersion": 2, "mediaType": kind, "manifests": *referrers.lock()});
        return Ok(Response::builder()
            .header("content-type", kind)
            .body(index.to_string().into())?);
    }
    let manifest: Value = serde_json::from_slice(&body).unwrap_or_default();
    if path.starts_with("/v2/referrers/manifests/") && manifest["subject"].is_object() {
        referrers
            .lock()
            .push(json!({"mediaType": manifest["mediaType"], "digest": Digest::of(&body), "size": body.len()}));
    }
    let answer = client
        .request(head.method, format!("http://127.0.0.1:5001{}", head.uri))
        .headers(head.headers)
        .body(body)
        .send()
        .await?;
    let (head, body) = Response::from(answer).into_parts();
    Ok(Response::from_parts(head, body.collect().await?.to_bytes().into()))
}

/// Pushes an image as `REPOSITORY:1`, and signs it with these flags unless they are empty. Returns its digest.
pub(crate) async fn push(shell: &Shell, image: &TestImage, repository: &str, signing: &str) -> Result<String> {
    TestImage::write_layout(&shell.0.join("layout"), &[(image, None)])?;
    shell
        .run(&format!("crane push layout {HOST}/{repository}:1; rm -r layout"))
        .await?;
    if !signing.is_empty() {
        shell
            .run(&format!("cosign sign {signing} {HOST}/{repository}@{}", image.manifest))
            .await?;
    }
    Ok(image.manifest.to_string())
}

/// Returns the policy that requires the key `good` for the whole registry.
pub(crate) async fn policy(shell: &Shell) -> Result<Value> {
    Ok(json!({
        "apiVersion": "sekiban.engenho.io/v1alpha1", "kind": "ImagePolicy", "metadata": {"name": "signed"},
        "spec": {"images": [{"glob": format!("{HOST}/**")}], "authorities": [{"key": {"data": shell.run("cat good.pub").await?}}]},
    }))
}
