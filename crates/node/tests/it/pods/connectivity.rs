//! Connectivity and DNS between pods, Services, hosts and the outside, with an echo pod on each host.

use std::collections::BTreeMap;
use std::process::{Child, Command};

use anyhow::{Context, ensure};
use engenho_harness::eventually;
use serde_json::{Value, json};

use super::SOON;
use super::objects::{questions, script, service, spec};
use super::session::text;
use super::world::World;

/// A DNS record that only the upstream resolver has.
const ELSEWHERE: (&str, &str) = ("elsewhere.example", "192.0.2.7");

/// A pod of the `echo` DaemonSet.
pub(crate) struct EchoPod {
    pub host: String,
    pub name: String,
    pub address: String,
}

/// Applies the `echo` DaemonSet, the NodePort Service `echo` and the headless Service `each`, and waits for the pods.
pub(crate) async fn start(world: &World) -> anyhow::Result<()> {
    let labels = json!({"app": "echo"});
    let fleet = json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "echo"},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": spec(&["serve"])},
        },
    });
    let mut each = service("each", "ClusterIP");
    each["spec"]["selector"] = labels;
    each["spec"]["clusterIP"] = json!("None");
    let session = world.session();
    let mut alias = service("alias", "ExternalName");
    alias["spec"]["externalName"] = json!("echo.default.svc.cluster.local");
    session
        .apply(&[fleet, service("echo", "NodePort"), each, alias])
        .await?;
    session.ready("app=echo", world.ground.hosts().len()).await.map(drop)
}

/// Returns the echo pods, sorted by host name.
pub(crate) async fn echo_pods(world: &World) -> anyhow::Result<Vec<EchoPod>> {
    start(world).await?;
    let pods = world.session().pods("app=echo").await?;
    let echo = |pod: &Value| {
        Ok(EchoPod {
            host: text(pod, "/spec/nodeName")?.to_owned(),
            name: text(pod, "/metadata/name")?.to_owned(),
            address: text(pod, "/status/podIP")?.to_owned(),
        })
    };
    let mut echo_pods = pods.iter().map(echo).collect::<anyhow::Result<Vec<_>>>()?;
    echo_pods.sort_by(|a, b| a.host.cmp(&b.host));
    Ok(echo_pods)
}

/// Connects from pods, hosts and the outside to pod IPs, a ClusterIP and each host's NodePort.
pub(crate) async fn matrix(world: &World) -> anyhow::Result<()> {
    let echo_pods = echo_pods(world).await?;
    let session = world.session();
    let service = session.get("/api/v1/namespaces/default/services/echo").await?;
    let cluster_ip = text(&service, "/spec/clusterIP")?;
    let node_port = &service["spec"]["ports"][0]["nodePort"];
    let hosts = world.ground.hosts().iter();
    let node_ports: Vec<String> = hosts
        .map(|host| format!("http://{}:{node_port}/", host.address))
        .collect();
    let mut all: Vec<String> = echo_pods.iter().flat_map(|echo| questions(&echo.address)).collect();
    let to_pods = all.len();
    all.extend(questions(cluster_ip));
    all.extend(node_ports.clone());

    for echo in &echo_pods {
        let wanted: Vec<_> = all.iter().map(|question| (question.clone(), true)).collect();
        session.until_asked(&echo.name, &wanted, SOON).await?;
        for (number, answer) in session.ask(&echo.name, &all[..to_pods]).await?.iter().enumerate() {
            let [name, _, client] = answer.parts()?;
            let asked = &echo_pods[number / 3];
            ensure!(
                name == asked.name && client == echo.address,
                "{} on {} asked {} on {}: {answer:?}",
                echo.name,
                echo.host,
                asked.name,
                asked.host
            );
        }
        world
            .until_answered(Some(&echo.host), &all)
            .await
            .with_context(|| format!("from the host {}", echo.host))?;
    }
    world.until_answered(None, &node_ports).await.context("from outside")?;

    // A path that was down, as during a switch of encryption, is avoided for some seconds more. No request may fail.
    let questions = vec![format!("http://{cluster_ip}/"); 60];
    eventually("the Service balances requests over all pods", SOON, async || {
        let answers = session.ask(&echo_pods[0].name, &questions).await?;
        if let Some(failed) = answers.iter().find(|answer| answer.result.is_err()) {
            return Ok(Err(anyhow::anyhow!("{failed:?}")));
        }
        let mut shares: BTreeMap<String, u32> = BTreeMap::new();
        for answer in answers {
            *shares.entry(answer.parts()?[0].to_owned()).or_default() += 1;
        }
        ensure!(shares.len() == echo_pods.len(), "{shares:?}");
        Ok(Ok(()))
    })
    .await?
}

/// The upstream DNS resolver in the hosts' resolv.conf. Stops when dropped.
struct Resolver(Child);

impl Drop for Resolver {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Resolves Service, endpoint, pod and external DNS names on each host.
pub(crate) async fn names(world: &World) -> anyhow::Result<()> {
    let echo_pods = echo_pods(world).await?;
    let session = world.session();
    let service = session.get("/api/v1/namespaces/default/services/echo").await?;
    let cluster_ip = text(&service, "/spec/clusterIP")?;
    let reversed = |address: &str| address.split('.').rev().collect::<Vec<_>>().join(".") + ".in-addr.arpa.";
    let mut addresses: Vec<&str> = echo_pods.iter().map(|echo| echo.address.as_str()).collect();
    addresses.sort_unstable();
    let dashed = addresses[0].replace('.', "-");
    let of_pod = format!("{dashed}.default.pod.cluster.local.");
    let srv: Vec<String> = echo_pods
        .iter()
        .map(|echo| format!("80:{}.each.default.svc.cluster.local.", echo.address.replace('.', "-")))
        .collect();

    let resolver = world.ground.resolver().map(|resolver| {
        let pair = format!("{}={}", ELSEWHERE.0, ELSEWHERE.1);
        let started = Command::new(&world.images.server)
            .args(["answer", &format!("{resolver}:53"), &pair])
            .spawn();
        started.map(Resolver)
    });
    let resolver = resolver.transpose()?;
    if resolver.is_none() {
        eprintln!("skipped: /etc/resolv.conf has only loopback resolvers, so external DNS names are not checked");
    }
    let mut wanted = vec![
        ("A", "echo", Ok(cluster_ip.to_owned())),
        ("A", "echo.default", Ok(cluster_ip.to_owned())),
        ("A", "echo.default.svc.cluster.local.", Ok(cluster_ip.to_owned())),
        ("A", "alias", Ok(cluster_ip.to_owned())),
        ("A", "each", Ok(addresses.join(" "))),
        ("A", of_pod.as_str(), Ok(addresses[0].to_owned())),
        ("AAAA", "echo", Err("no record")),
        ("A", "nobody", Err("NXDOMAIN")),
        ("A", "nobody.default.svc.cluster.local.", Err("NXDOMAIN")),
    ];
    let pointer = reversed(cluster_ip);
    wanted.push((
        "PTR",
        pointer.as_str(),
        Ok("echo.default.svc.cluster.local.".to_owned()),
    ));
    if resolver.is_some() {
        wanted.push(("A", ELSEWHERE.0, Ok(ELSEWHERE.1.to_owned())));
    }
    for echo in &echo_pods {
        for (kind, name, wanted) in &wanted {
            eventually(&format!("{kind} {name} on {}", echo.host), SOON, async || {
                let answers = session.names(&echo.name, kind, &[name]).await?;
                let answer = &answers.first().context("no answer")?.result;
                let is_right = match (answer, wanted) {
                    (Ok(answer), Ok(wanted)) => answer == wanted,
                    (Err(reason), Err(wanted)) => reason.contains(wanted),
                    _ => false,
                };
                ensure!(is_right, "{answer:?}, want {wanted:?}");
                Ok(())
            })
            .await?;
        }
        let found = session.names(&echo.name, "SRV", &["_http._tcp.each"]).await?;
        let found = found[0]
            .result
            .as_ref()
            .map_err(|reason| anyhow::anyhow!("SRV: {reason}"))?;
        let mut sorted = srv.clone();
        sorted.sort();
        ensure!(*found == sorted.join(" "), "{found}, want {sorted:?}");
    }
    let own = json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.53"]}});
    session
        .succeeds(script(
            "own-names",
            r#"test "$(cat /etc/resolv.conf)" = "nameserver 192.0.2.53""#,
            json!({}),
            own,
        ))
        .await
}
