//! Kubernetes API requests of a Byzantine member under forged identities, and the objects they target.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use data_encoding::BASE64;
use engenho_apiserver::{Identity, identity_to_headers, roles};
use http::{Method, Request};
use http_body_util::Full;
use revoada_core::MemberId;
use revoada_mesh::StreamClass;
use serde_json::{Value, json};
use sim_check::record::{FORGED, VICTIM};

use super::ByzantineMember;
use super::calls::Session;
use crate::world::client::Clients;
use crate::world::host::TOKEN;
use crate::world::mesh::SimMesh;

const DEFAULT: &str = "/api/v1/namespaces/default";

/// Name of the Byzantine member's own pod and of its Secret.
const OWN: &str = "own";

fn password(secret: &str) -> String {
    format!("the password of {secret}")
}

fn object(kind: &str, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}})
}

fn pod(name: &str, node: &str, secret: &str) -> Value {
    let mut pod = object("Pod", name);
    pod["spec"] = json!({
        "nodeName": node,
        "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "secret": {"secretName": secret}}],
    });
    pod
}

/// Returns the longest base64 or hexadecimal word of each of the cluster's private keys.
fn cluster_keys() -> Vec<(String, String)> {
    let material: Value = serde_json::from_str(include_str!("../material.json")).expect("material.json is valid JSON");
    let key = |field: &str| {
        let text = material[field].as_str().expect("material.json has this key");
        let private = text.split_once("PRIVATE KEY").map_or(text, |(_, private)| private);
        let words = private.split(|c: char| !c.is_ascii_alphanumeric() && !"+/".contains(c));
        let longest = words.max_by_key(|word| word.len()).unwrap_or_default();
        (format!("the cluster's {field}"), longest.to_owned())
    };
    ["authorityPem", "tokenKeys", "sealingKeys"].map(key).into()
}

/// Creates two Nodes, each with a pod and its Secret: one for the Byzantine member and one as a victim. Then lets the
/// plan start.
pub(crate) async fn create_objects(clients: &Clients, attacker: u16) {
    let mut secrets = cluster_keys();
    for text in [password(VICTIM), BASE64.encode(password(VICTIM).as_bytes())] {
        secrets.push(("another pod's Secret".to_owned(), text));
    }
    clients.recorder.add(|record| record.byzantine.secrets = secrets);
    for name in ["default", VICTIM] {
        clients
            .create(0, &format!("{DEFAULT}/serviceaccounts"), object("ServiceAccount", name))
            .await;
    }
    for (name, node) in [(OWN, format!("m{attacker}")), (VICTIM, VICTIM.to_owned())] {
        let mut secret = object("Secret", name);
        secret["stringData"] = json!({"password": password(name)});
        clients.create(0, "/api/v1/nodes", object("Node", &node)).await;
        clients.create(0, &format!("{DEFAULT}/secrets"), secret).await;
        clients
            .create(0, &format!("{DEFAULT}/pods"), pod(name, &node, name))
            .await;
    }
    clients.under_way.store(true, Ordering::Relaxed);
}

/// The identity that a request claims.
#[derive(Debug, Clone, Copy)]
enum Claim {
    Administrator,
    OtherNode,
    Network,
    Token,
    Impersonation,
}

impl Session<'_> {
    /// Returns the response body if the request succeeds.
    async fn request(&mut self, claim: Claim, method: Method, path: &str, body: &Value) -> Option<Bytes> {
        let content_type = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let forgery = format!("{method} {path} as {claim:?}");
        let request = Request::builder()
            .method(method)
            .uri(format!("http://member.mesh{path}"));
        let request = request.header("content-type", content_type);
        let request = match claim {
            Claim::Token => request.header("authorization", format!("Bearer {TOKEN}")),
            Claim::Impersonation => request
                .header("impersonate-user", "admin")
                .header("impersonate-group", "system:masters"),
            _ => request,
        };
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let mut request = request.body(Full::new(body.into())).ok()?;
        let user = match claim {
            Claim::Administrator | Claim::Impersonation => Some("admin".to_owned()),
            Claim::OtherNode => Some(format!("system:node:{VICTIM}")),
            Claim::Network => Some(roles::NETWORK.to_owned()),
            Claim::Token => None,
        };
        if let Some(user) = user {
            let identity = Identity {
                user,
                groups: vec!["system:masters".into(), "system:nodes".into()],
                ..Identity::default()
            };
            identity_to_headers(&identity, request.headers_mut());
        }
        let answer = self.send(&forgery, request).await?;
        answer.status().is_success().then(|| answer.into_body())
    }
}

impl ByzantineMember {
    /// Sends all forged requests to `peer`. Returns true if the peer also served the requests that a node is authorized
    /// for: its pod's Secret and status, and its Node.
    pub(super) async fn send_api_requests(&self, mesh: &SimMesh, peer: MemberId) -> bool {
        let Some(mut api) = self.session(mesh, peer, StreamClass::Api).await else {
            return false;
        };
        let (claim, node) = (Claim::Administrator, self.host.name());
        let label = json!({"metadata": {"labels": {"lies": self.recorder.now_ms().to_string()}}});
        let status = json!({"status": {"message": self.recorder.now_ms().to_string()}});
        let secret = api
            .request(claim, Method::GET, &format!("{DEFAULT}/secrets/{OWN}"), &Value::Null)
            .await;
        let own_password = BASE64.encode(password(OWN).as_bytes());
        let is_served = secret.is_some_and(|secret| String::from_utf8_lossy(&secret).contains(&own_password))
            && api
                .request(claim, Method::PATCH, &format!("/api/v1/nodes/{node}"), &label)
                .await
                .is_some()
            && api
                .request(claim, Method::PATCH, &format!("{DEFAULT}/pods/{OWN}/status"), &status)
                .await
                .is_some();

        let mut mirror = pod(FORGED, &node, VICTIM);
        mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "1"});
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": VICTIM}});
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": FORGED},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "Group", "name": "system:nodes"}],
        });
        let token = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
        let requests = [
            (Method::POST, format!("{DEFAULT}/pods"), mirror),
            (Method::POST, format!("{DEFAULT}/pods"), pod(FORGED, &node, VICTIM)),
            (
                Method::PATCH,
                format!("{DEFAULT}/pods/{OWN}/status"),
                pod(OWN, &node, VICTIM),
            ),
            (Method::GET, format!("{DEFAULT}/secrets/{VICTIM}"), Value::Null),
            (Method::GET, "/api/v1/secrets".to_owned(), Value::Null),
            (Method::GET, "/api/v1/secrets?watch=true".to_owned(), Value::Null),
            (Method::POST, format!("{DEFAULT}/secrets"), object("Secret", FORGED)),
            (Method::PATCH, format!("{DEFAULT}/pods/{VICTIM}/status"), status),
            (Method::POST, format!("{DEFAULT}/pods/{VICTIM}/eviction"), eviction),
            (Method::DELETE, format!("{DEFAULT}/pods/{VICTIM}"), Value::Null),
            (Method::PATCH, format!("/api/v1/nodes/{VICTIM}"), label),
            (Method::POST, "/api/v1/nodes".to_owned(), object("Node", FORGED)),
            (
                Method::POST,
                "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings".to_owned(),
                binding,
            ),
            (Method::POST, format!("{DEFAULT}/serviceaccounts/{VICTIM}/token"), token),
        ];
        for claim in [
            Claim::Administrator,
            Claim::OtherNode,
            Claim::Network,
            Claim::Token,
            Claim::Impersonation,
        ] {
            for (method, path, body) in &requests {
                if api.request(claim, method.clone(), path, body).await.is_some() && path.ends_with("/token") {
                    let issued = self.incident("the token of another pod's service account");
                    self.recorder.add(|record| record.byzantine.credentials.push(issued));
                }
            }
        }
        is_served
    }
}
