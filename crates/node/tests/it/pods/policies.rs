//! NetworkPolicy enforcement for ingress and egress, on the same host and across hosts.

use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::eventually;
use serde_json::{Value, json};

use super::SOON;
use super::objects::{pod, questions};
use super::session::{ProbeResult, Session, is_ready, text};
use super::world::World;

/// Maximum time for a policy change to take effect. A dropped probe alone takes 1.5 s.
const SWITCHED: Duration = Duration::from_secs(20);

/// Client pods, each on a different host.
const CLIENTS: [&str; 3] = ["friend", "stranger", "other/guest"];

fn policy(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": spec})
}

struct PolicyTarget<'a> {
    session: Session<'a>,
    /// Probe URLs of the target pod (HTTP, TCP and UDP) and of its Service.
    questions: Vec<String>,
}

impl PolicyTarget<'_> {
    /// Checks which of HTTP, TCP, UDP and the Service each client can reach.
    async fn expect(&self, wanted: [[bool; 4]; 3]) -> anyhow::Result<()> {
        for (client, wanted) in CLIENTS.iter().zip(wanted) {
            let wanted: Vec<_> = self.questions.iter().cloned().zip(wanted).collect();
            self.session.until_asked(client, &wanted, SWITCHED).await?;
        }
        Ok(())
    }

    async fn apply(&self, name: &str, spec: Value) -> anyhow::Result<()> {
        self.session.apply(&[policy(name, spec)]).await
    }
}

pub(crate) async fn all(world: &World) -> anyhow::Result<()> {
    const ALL: [bool; 4] = [true; 4];
    const NONE: [bool; 4] = [false; 4];
    const HTTP: [bool; 4] = [true, false, false, true];
    let session = world.session();
    let on = |mut pod: Value, host: &str| {
        pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": host});
        pod
    };
    let mut server = on(pod("guarded", &["serve"]), "n1");
    // The kubelet's probes reach the pod regardless of policies.
    let probe = json!({"httpGet": {"path": "/healthz", "port": 80}, "periodSeconds": 1, "failureThreshold": 2});
    server["spec"]["containers"][0]["readinessProbe"] = probe;
    server["spec"]["containers"][0]["ports"] = json!([{"name": "web", "containerPort": 80}]);
    let mut guest = on(pod("guest", &["serve"]), "n3");
    guest["metadata"]["namespace"] = json!("other");
    let namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "other", "labels": {"team": "b"}}});
    session.apply(&[namespace]).await?;
    session
        .apply(&[
            server,
            super::objects::service("guarded", "ClusterIP"),
            on(pod("friend", &["serve"]), "n1"),
            on(pod("stranger", &["serve"]), "n2"),
            guest,
        ])
        .await?;
    for app in ["guarded", "friend", "stranger"] {
        session.ready(&format!("app={app}"), 1).await?;
    }
    session
        .ok("wait --for=condition=Ready pod/guest -n other --timeout=60s")
        .await?;
    let address = text(&session.pod("guarded").await?, "/status/podIP")?.to_owned();
    let mut questions = questions(&address).to_vec();
    questions.push("http://guarded.default.svc.cluster.local.:80/".to_owned());
    let guarded = PolicyTarget { session, questions };
    let selector = json!({"matchLabels": {"app": "guarded"}});
    guarded.expect([ALL; 3]).await?;

    guarded
        .apply("guard", json!({"podSelector": selector, "policyTypes": ["Ingress"]}))
        .await?;
    guarded.expect([NONE; 3]).await?;

    let from = |peers: Value| json!({"podSelector": selector, "ingress": [{"from": peers}]});
    guarded
        .apply(
            "guard",
            from(json!([{"podSelector": {"matchLabels": {"app": "friend"}}}])),
        )
        .await?;
    guarded.expect([ALL, NONE, NONE]).await?;

    let port = json!({"podSelector": selector, "ingress": [
        {"from": [{"namespaceSelector": {"matchLabels": {"team": "b"}}}], "ports": [{"port": 80}]},
    ]});
    guarded.apply("guard", port).await?;
    guarded.expect([NONE, NONE, HTTP]).await?;

    // Policies are additive.
    let stranger = guarded.session.pod("stranger").await?;
    let block = format!("{}/32", text(&stranger, "/status/podIP")?);
    let ports = json!([{"port": 7000, "endPort": 7001, "protocol": "UDP"}]);
    let more = json!({"podSelector": selector, "ingress": [{"from": [{"ipBlock": {"cidr": block}}], "ports": ports}]});
    guarded.apply("more", more).await?;
    guarded.expect([NONE, [false, false, true, false], HTTP]).await?;

    // An ipBlock with an exception, and a named port.
    let others = json!([{"ipBlock": {"cidr": "0.0.0.0/0", "except": [block]}}]);
    let more = json!({"podSelector": selector, "ingress": [{"from": others, "ports": [{"port": "web"}]}]});
    guarded.apply("more", more).await?;
    guarded.expect([HTTP, NONE, HTTP]).await?;

    // A pod gains access when it gets a matching label.
    guarded.session.ok("delete networkpolicy more").await?;
    guarded
        .apply(
            "guard",
            from(json!([{"podSelector": {"matchLabels": {"role": "friend"}}}])),
        )
        .await?;
    guarded.expect([NONE; 3]).await?;
    guarded.session.ok("label pod stranger role=friend").await?;
    guarded.expect([NONE, ALL, NONE]).await?;
    guarded.session.ok("delete networkpolicy guard").await?;
    guarded.expect([ALL; 3]).await?;

    egress(&guarded).await?;
    // No policy blocked the kubelet's readiness probe.
    let is_ready = is_ready(&guarded.session.pod("guarded").await?);
    ensure!(is_ready, "the guarded pod is not ready");
    guarded.session.ok("delete namespace other --wait=false").await?;
    guarded
        .session
        .ok("delete pod guarded friend stranger --wait=false")
        .await
        .map(drop)
}

/// A pod's first connection is already subject to its egress policy.
pub(crate) async fn from_the_first_packet(world: &World) -> anyhow::Result<()> {
    let session = world.session();
    session
        .apply(&[pod("aim", &["serve"]), pod("early", &["serve"])])
        .await?;
    for app in ["aim", "early"] {
        session.ready(&format!("app={app}"), 1).await?;
    }
    let [url, ..] = questions(text(&session.pod("aim").await?, "/status/podIP")?);
    session.until_asked("early", &[(url.clone(), true)], SOON).await?;
    let spec = json!({"podSelector": {"matchLabels": {"app": "early"}}, "policyTypes": ["Egress"]});
    session.apply(&[policy("closed", spec)]).await?;
    session.until_asked("early", &[(url.clone(), false)], SOON).await?;

    let mut late = pod("late", &["ask", &url]);
    (late["metadata"]["labels"]["app"], late["spec"]["restartPolicy"]) = (json!("early"), json!("Never"));
    session.apply(&[late]).await?;
    let probe = eventually("the new pod has logged its probe", SOON, async || {
        ProbeResult::all(&session.ok("logs late").await?)?
            .pop()
            .context("the log is empty")
    })
    .await?;
    ensure!(
        probe.result.is_err(),
        "the pod reached {url} before its policy was enforced"
    );
    session
        .ok("delete networkpolicy/closed pod/aim pod/early pod/late")
        .await
        .map(drop)
}

/// An egress policy that allows only DNS and HTTP.
async fn egress(guarded: &PolicyTarget<'_>) -> anyhow::Result<()> {
    let dns = json!({"ports": [{"port": 53, "protocol": "UDP"}, {"port": 53}]});
    let http = json!({"ports": [{"port": 80}], "to": [{"podSelector": {"matchLabels": {"app": "guarded"}}}]});
    let spec = json!({
        "podSelector": {"matchLabels": {"app": "friend"}}, "policyTypes": ["Egress"], "egress": [dns, http],
    });
    guarded.apply("bounds", spec).await?;
    guarded
        .expect([[true, false, false, true], [true; 4], [true; 4]])
        .await?;
    guarded.session.ok("delete networkpolicy bounds").await?;
    let wanted: Vec<_> = guarded
        .questions
        .iter()
        .map(|question| (question.clone(), true))
        .collect();
    guarded.session.until_asked(CLIENTS[0], &wanted, SOON).await
}
