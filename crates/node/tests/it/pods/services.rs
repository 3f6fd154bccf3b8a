//! Services beyond the plain one, and addresses of both families.

use std::collections::BTreeSet;

use anyhow::ensure;
use serde_json::{Value, json};

use super::SOON;
use super::fleet::ships;
use super::objects::{questions, script, service};
use super::session::text;
use super::world::World;

/// A Service of the fleet.
fn of_fleet(name: &str, mut spec: Value) -> Value {
    (spec["selector"], spec["ports"]) = (json!({"app": "echo"}), json!([{"port": 8080, "targetPort": 80}]));
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

/// Affinity, traffic policies, load balancers and external addresses.
pub async fn kinds(world: &World) -> anyhow::Result<()> {
    let (session, ships) = (world.session(), ships(world).await?);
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
    let asker = ships[1].name.as_str();
    for (host, is_own) in [
        ("sticky", false),
        ("192.0.2.80", false),
        ("local", true),
        ("near", true),
    ] {
        let question = format!("http://{host}:8080/");
        session.until_asked(asker, &[(question.clone(), true)], SOON).await?;
        let answers = session.ask(asker, &vec![question; 20]).await?;
        let who = answers
            .iter()
            .map(|answer| Ok(answer.parts()?[0]))
            .collect::<anyhow::Result<BTreeSet<_>>>()?;
        ensure!(
            who.len() == 1 && (!is_own || who.contains(asker)),
            "{host}, asked by {asker}: {who:?}"
        );
    }
    let balanced = session.get("/api/v1/namespaces/default/services/balanced").await?;
    let mut clients = BTreeSet::new();
    for ship in &ships {
        let address = world.ground.host(&ship.host)?.address;
        let answers = world.until_answered(None, &[format!("http://{address}:8080/")]).await?;
        let [name, _, client] = answers[0].parts()?;
        ensure!(name == ship.name, "{answers:?}");
        clients.insert(client.to_owned());
        let health = format!(
            "wget -qO- http://{address}:{}/healthz | grep localEndpoints",
            balanced["spec"]["healthCheckNodePort"]
        );
        session.shell(asker, &health).await?;
    }
    ensure!(clients.len() == 1, "the client's address is not kept: {clients:?}");
    session.ok("delete service sticky local near balanced").await.map(drop)
}

/// A pod that may not send cannot do so before its address is in the API either.
pub async fn isolated_at_once(world: &World) -> anyhow::Result<()> {
    let (session, ships) = (world.session(), ships(world).await?);
    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "mute"},
        "spec": {"podSelector": {"matchLabels": {"app": "mute"}}, "policyTypes": ["Egress"]},
    });
    session.apply(&[policy]).await?;
    let line = format!("testserver ask udp://{}:7000 | grep failed", ships[0].address);
    session.succeeds(script("mute", &line, json!({}), json!({}))).await?;
    session.ok("delete networkpolicy mute").await.map(drop)
}

/// Pods and Services are reached, and named, in both families across hosts.
pub async fn dual_stack(world: &World) -> anyhow::Result<()> {
    let (session, ships) = (world.session(), ships(world).await?);
    let mut both = service("echo", "NodePort");
    both["spec"]["ipFamilyPolicy"] = "RequireDualStack".into();
    session.apply(&[both]).await?;
    let both = session.get("/api/v1/namespaces/default/services/echo").await?;
    let second = text(&both, "/spec/clusterIPs/1")?;
    let mut hosts = vec![text(&both, "/spec/clusterIP")?.to_owned(), format!("[{second}]")];
    for ship in &ships {
        hosts.extend([
            ship.address.clone(),
            format!("[{}]", text(&session.pod(&ship.name).await?, "/status/podIPs/1/ip")?),
        ]);
    }
    let wanted: Vec<_> = hosts
        .iter()
        .flat_map(|host| questions(host))
        .map(|question| (question, true))
        .collect();
    for ship in &ships {
        session.until_asked(&ship.name, &wanted, SOON).await?;
        let named = session.names(&ship.name, "AAAA", &["echo"]).await?;
        ensure!(named[0].result.as_deref() == Ok(second), "{named:?}");
        session.shell(&ship.name, "grep 1400 /sys/class/net/eth0/mtu").await?;
    }
    Ok(())
}
