//! The conversion and admission webhooks that both servers call. A response depends only on its request.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use foundation::task;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::{ServerConfig, crypto};

/// Start of the warnings in which webhooks and policies describe the request that they saw.
pub(crate) const SEEN: &str = "seen by ";

/// The fields of a Gadget that conversion renames: the section, the name in v1 and the name in v2.
const RENAMED: [(&str, &str, &str); 5] = [
    ("spec", "size", "class"),
    ("spec", "replicas", "count"),
    ("spec", "backup", "archive"),
    ("spec", "ports", "listeners"),
    ("status", "phase", "state"),
];

/// An HTTPS server on loopback. It ends with the runtime.
pub(crate) struct Webhooks {
    url: String,
    ca_bundle: String,
}

impl Webhooks {
    /// Starts the server.
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key)?;
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("https://{}", listener.local_addr()?);
        task::critical("webhook listener", async move {
            while let Ok((stream, _)) = listener.accept().await {
                let acceptor = acceptor.clone();
                // The API server reports a failed call in its response.
                task::isolated("webhook connection", async move {
                    stream.set_nodelay(true)?;
                    let stream = TokioIo::new(acceptor.accept(stream).await?);
                    http1::Builder::new()
                        .serve_connection(stream, service_fn(serve))
                        .await?;
                    anyhow::Ok(())
                })
                .spawn();
            }
        })
        .spawn();
        let ca_bundle = BASE64_STANDARD.encode(identity.cert.pem());
        Ok(Self { url, ca_bundle })
    }

    /// Replaces `$webhooks` and `$caBundle` in a fixture.
    pub(crate) fn fill(&self, fixture: &Value) -> anyhow::Result<Value> {
        let text = fixture.to_string().replace("$webhooks", &self.url);
        Ok(serde_json::from_str(&text.replace("$caBundle", &self.ca_bundle))?)
    }
}

async fn serve(call: hyper::Request<Incoming>) -> anyhow::Result<hyper::Response<Full<Bytes>>> {
    let (head, body) = call.into_parts();
    let mut review: Value = serde_json::from_slice(&body.collect().await?.to_bytes())?;
    let request = review["request"].take();
    review["response"] = match head.uri.path().trim_start_matches('/') {
        "convert" => convert(&request),
        webhook => admit(webhook, &request),
    };
    review["response"]["uid"] = request["uid"].clone();
    let response = hyper::Response::builder().header("content-type", "application/json");
    Ok(response.body(review.to_string().into())?)
}

fn convert(request: &Value) -> Value {
    let wanted = &request["desiredAPIVersion"];
    let mut objects = request["objects"].as_array().cloned().unwrap_or_default();
    for object in &mut objects {
        object["apiVersion"] = wanted.clone();
        for (section, v1, v2) in RENAMED {
            let (from, to) = if wanted == "example.com/v2" { (v1, v2) } else { (v2, v1) };
            if let Some(Value::Object(fields)) = object.get_mut(section)
                && let Some(value) = fields.remove(from)
            {
                fields.insert(to.to_owned(), value);
            }
        }
    }
    json!({"result": {"status": "Success"}, "convertedObjects": objects})
}

fn admit(webhook: &str, request: &Value) -> Value {
    let warning = format!("{SEEN}{webhook}: {}", describe(request));
    let mut response = json!({"allowed": webhook != "deny", "warnings": [warning]});
    let patch = match webhook {
        "patch" => request["userInfo"]["extra"]["patch"][0].as_str().map(str::to_owned),
        "stamp" => stamp(&request["object"]).map(|patch| BASE64_STANDARD.encode(patch.to_string())),
        _ => None,
    };
    if let Some(patch) = patch {
        (response["patchType"], response["patch"]) = (json!("JSONPatch"), json!(patch));
    }
    response
}

/// Lists a request's attributes. The objects' content is left out, because kube-apiserver may first try a write on a
/// stale object from its cache, and keeps the warnings of that attempt.
fn describe(request: &Value) -> String {
    let attributes = "operation namespace kind/kind kind/version requestKind/version resource/resource \
                      resource/version subResource dryRun options/kind object/apiVersion oldObject/apiVersion";
    let present = attributes.split(' ').filter_map(|name| {
        let value = request.pointer(&format!("/{name}"))?;
        Some(format!("{name}={value}").replace('"', ""))
    });
    present.collect::<Vec<_>>().join(" ")
}

/// Returns a patch that records the object's labels and `spec` fields in an annotation. It shows the object that the
/// webhook got, and whether the webhook was reinvoked after a later change.
fn stamp(object: &Value) -> Option<Value> {
    let metadata = object.get("metadata")?;
    let sections = [&metadata["labels"], &object["spec"]];
    let fields = sections.into_iter().filter_map(Value::as_object).flatten();
    let set = fields.filter(|(_, value)| ![Value::Null, json!([]), json!({})].contains(value));
    let mut names: Vec<&str> = set.map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    let mut annotations = metadata["annotations"].as_object().cloned().unwrap_or_default();
    annotations.insert("stamp".to_owned(), json!(names.join(" ")));
    Some(json!([{"op": "add", "path": "/metadata/annotations", "value": annotations}]))
}
