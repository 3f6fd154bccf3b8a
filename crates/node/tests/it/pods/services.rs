//! Service features: session affinity, traffic policies, topology, UDP conntrack cleanup and dual-stack.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::ensure;
use engenho_harness::eventually;
use serde_json::{Value, json};

use super::SOON;
use super::connectivity::echo_pods;
use super::objects::{pod, questions, script, service};
use super::session::{ProbeResult, text};
use super::world::World;

/// Returns a Service that selects the echo pods.
fn of_fleet(name: &str, mut spec: Value) -> Value {
    (spec["selector"], spec["ports"]) = (json!({"app": "echo"}), json!([{"port": 8080, "targetPort": 80}]));
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

/// Session affinity, traffic policies, LoadBalancers and externalIPs.
pub(crate) async fn kinds(world: &World) -> anyhow::Result<()> {
    let (session, echo_pods) = (world.session(), echo_pods(world).await?);
    session
        .apply(&[
            of_fleet(
                "sticky",
                json!({"sessionAffinity": "ClientIP", "externalIPs": ["192.0.2.80"]}),
            ),
            of_fleet("local", json!({"internalTrafficPolicy": "Local"})),
            of_fleet("near", json!({"trafficDistribution": "PreferSameNode"})),
            of_fleet(
                "balanced",
                json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}),
            ),
        ])
        .await?;
    let asker = echo_pods[1].name.as_str();
    for (host, is_own) in [
        ("sticky", false),
        ("192.0.2.80", false),
        ("local", true),
        ("near", true),
    ] {
        let question = format!("http://{host}:8080/");
        session.until_asked(asker, &[(question.clone(), true)], SOON).await?;
        let answers = session.ask(asker, &vec![question; 20]).await?;
        let who = answerers(&answers)?;
        ensure!(
            who.len() == 1 && (!is_own || who.contains(asker)),
            "{host}, asked by {asker}: {who:?}"
        );
    }
    let balanced = session.get("/api/v1/namespaces/default/services/balanced").await?;
    let mut clients = BTreeSet::new();
    for echo in &echo_pods {
        let address = world.ground.host(&echo.host)?.address;
        let answers = world.until_answered(None, &[format!("http://{address}:8080/")]).await?;
        let [name, _, client] = answers[0].parts()?;
        ensure!(name == echo.name, "{answers:?}");
        clients.insert(client.to_owned());
        let health = format!(
            "wget -qO- http://{address}:{}/healthz | grep localEndpoints",
            balanced["spec"]["healthCheckNodePort"]
        );
        // The port opens after the rules are in force.
        eventually("the health check passes", SOON, async || {
            session.shell(asker, &health).await
        })
        .await?;
    }
    ensure!(clients.len() == 1, "the client's address is not kept: {clients:?}");
    session.ok("delete service sticky local near balanced").await.map(drop)
}

/// A UDP flow follows its Service's changing endpoints. Connections are rejected while there are none.
pub(crate) async fn emptied(world: &World) -> anyhow::Result<()> {
    let session = world.session();
    session.apply(&[service("moving", "ClusterIP")]).await?;
    let moving = session.get("/api/v1/namespaces/default/services/moving").await?;
    let address = text(&moving, "/spec/clusterIP")?;
    let asker = &echo_pods(world).await?[0].name;
    eventually("connections are refused", SOON, async || {
        let answers = session.ask(asker, &[format!("tcp://{address}:7000")]).await?;
        let is_refused = answers[0].result.as_ref().is_err_and(|why| why.contains("refused"));
        ensure!(is_refused, "{answers:?}");
        Ok(())
    })
    .await?;
    let flow = world
        .ground
        .host("n1")?
        .netns
        .run(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    flow.set_read_timeout(Some(Duration::from_millis(200)))?;
    for name in ["first", "second"] {
        session.apply(&[pod(name, &["serve"])]).await?;
        let selector = json!({"spec": {"selector": {"app": name}}});
        session.ok(&format!("patch service moving -p {selector}")).await?;
        // The flow never idles long enough for its conntrack entry to expire.
        eventually(&format!("the flow reaches {name}"), SOON, async || {
            let mut answer = [0; 100];
            flow.send_to(b"?", (address, 7000))?;
            let length = flow.recv(&mut answer)?;
            ensure!(answer[..length].starts_with(name.as_bytes()), "another pod answers");
            Ok(())
        })
        .await?;
    }
    session.ok("delete service/moving pod/first pod/second").await.map(drop)
}

/// A Service with `PreferClose` routes only to pods in the client's zone.
pub(crate) async fn zones(world: &World) -> anyhow::Result<()> {
    let (session, echo_pods) = (world.session(), echo_pods(world).await?);
    for (nodes, zone) in [("n1", "a"), ("n2 n3", "b")] {
        session
            .ok(&format!("label node {nodes} topology.kubernetes.io/zone={zone}"))
            .await?;
    }
    session
        .apply(&[of_fleet("zoned", json!({"trafficDistribution": "PreferClose"}))])
        .await?;
    eventually("the pods of the zone answer", SOON, async || {
        let answers = session
            .ask(&echo_pods[1].name, &vec!["http://zoned:8080/".to_owned(); 40])
            .await?;
        let who = answerers(&answers)?;
        ensure!(
            who == BTreeSet::from([&*echo_pods[1].name, &*echo_pods[2].name]),
            "{who:?}"
        );
        Ok(())
    })
    .await?;
    session.ok("delete service zoned").await.map(drop)
}

fn answerers(answers: &[ProbeResult]) -> anyhow::Result<BTreeSet<&str>> {
    answers.iter().map(|answer| Ok(answer.parts()?[0])).collect()
}

/// An egress policy applies from a pod's start, before its IP address is in the API.
pub(crate) async fn isolated_at_once(world: &World) -> anyhow::Result<()> {
    let (session, echo_pods) = (world.session(), echo_pods(world).await?);
    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "mute"},
        "spec": {"podSelector": {"matchLabels": {"app": "mute"}}, "policyTypes": ["Egress"]},
    });
    session.apply(&[policy]).await?;
    let line = format!("testserver ask udp://{}:7000 | grep failed", echo_pods[0].address);
    session.succeeds(script("mute", &line, json!({}), json!({}))).await?;
    session.ok("delete networkpolicy mute").await.map(drop)
}

/// Pods and Services are reachable and resolvable over IPv4 and IPv6 across hosts.
pub(crate) async fn dual_stack(world: &World) -> anyhow::Result<()> {
    let (session, echo_pods) = (world.session(), echo_pods(world).await?);
    let mut both = service("echo", "NodePort");
    both["spec"]["ipFamilyPolicy"] = "RequireDualStack".into();
    session.apply(&[both]).await?;
    let both = session.get("/api/v1/namespaces/default/services/echo").await?;
    let second = text(&both, "/spec/clusterIPs/1")?;
    let mut hosts = vec![text(&both, "/spec/clusterIP")?.to_owned(), format!("[{second}]")];
    for echo in &echo_pods {
        hosts.extend([
            echo.address.clone(),
            format!("[{}]", text(&session.pod(&echo.name).await?, "/status/podIPs/1/ip")?),
        ]);
    }
    let wanted: Vec<_> = hosts
        .iter()
        .flat_map(|host| questions(host))
        .map(|question| (question, true))
        .collect();
    for echo in &echo_pods {
        session.until_asked(&echo.name, &wanted, SOON).await?;
        // DNS and the proxy follow the Service independently.
        eventually("DNS has the second address", SOON, async || {
            let named = session.names(&echo.name, "AAAA", &["echo"]).await?;
            ensure!(named[0].result.as_deref() == Ok(second), "{named:?}");
            Ok(())
        })
        .await?;
        session.shell(&echo.name, "grep 1400 /sys/class/net/eth0/mtu").await?;
    }
    Ok(())
}

/// Repeats [`dual_stack`] after switching from direct routes to the VXLAN overlay while the pods run.
pub(crate) async fn tunnelled(world: &mut World) -> anyhow::Result<()> {
    // All members restart at once, which is quicker than in turn.
    let unset = ["config", "unset", "direct-routes", "--no-wait"];
    world.cluster.members[0].cli(&unset).await?.ok()?;
    for member in &mut world.cluster.members {
        member.flags.retain(|flag| flag != "--direct-routes");
    }
    world.cluster.kill_all().await?;
    world.restart_all().await?;
    for host in world.ground.hosts() {
        eventually("routes use the VXLAN overlay", SOON, async || {
            let routes = host.netns.command("ip").args(["-6", "route"]).output()?.stdout;
            let routes = String::from_utf8(routes)?;
            let others = routes
                .lines()
                .filter(|line| line.starts_with("fd00:244") && line.contains("engenho-vx"));
            ensure!(others.count() >= world.ground.hosts().len() - 1, "{routes}");
            Ok(())
        })
        .await?;
    }
    dual_stack(world).await
}
