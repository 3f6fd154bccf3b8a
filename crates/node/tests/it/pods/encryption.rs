//! Pod encryption: packet captures on the link, a blocked port, NAT traversal, and switching it with running pods.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};
use engenho_harness::{Capture, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::SOON;
use super::connectivity::{self, EchoPod};
use super::objects::questions;
use super::world::{HostKind, Parts, World, on_hosts};
use crate::support::binary;

const WIREGUARD_PORT: u16 = 8473;
/// Sent in the path of HTTP requests.
const PAYLOAD: &str = "a-secret-of-the-pods";

#[test]
fn pod_traffic_is_encrypted() {
    let hosts = [HostKind::RunsPods, HostKind::RunsPods, HostKind::IsNode];
    on_hosts(&hosts, Some(1), async |world: &mut World| {
        let echo_pods = connectivity::echo_pods(world).await?;
        let before = containers(world).await?;
        let mut parts = Parts::default();
        parts.run("encryption: by default", is_on(world, &echo_pods)).await;
        parts.run("encryption: turned off", turned_off(world, &echo_pods)).await;
        parts.run("encryption: turned on", turned_on(world, &echo_pods)).await;
        parts
            .run("encryption: port blocked", port_blocked(world, &echo_pods))
            .await;
        parts.run("encryption: behind NAT", behind_nat(world, &echo_pods)).await;
        parts.run("encryption: processes die", crashes(world, &echo_pods)).await;
        ensure!(containers(world).await? == before, "pods were restarted");
        parts.run("encryption: reset", reset(world)).await;
        parts.end()
    });
}

async fn turned_on(world: &World, echo_pods: &[EchoPod]) -> anyhow::Result<()> {
    set(world, "on").await?;
    is_on(world, echo_pods).await
}

async fn is_on(world: &World, echo_pods: &[EchoPod]) -> anyhow::Result<()> {
    until_status(world, json!({"on": ["n1", "n2", "n3"], "off": []})).await?;
    for host in ["n1", "n2", "n3"] {
        until_routes(world, host, 2).await?;
    }
    never_visible(world, &echo_pods[2], &echo_pods[0]).await?;
    until_mtu(world, &echo_pods[2], 1420).await
}

/// n2's firewall drops WireGuard's port for a while.
async fn port_blocked(world: &World, echo_pods: &[EchoPod]) -> anyhow::Result<()> {
    if std::process::Command::new("nft").arg("--version").output().is_err() {
        eprintln!("skipped: there is no nft to block the port");
        return Ok(());
    }
    let nft = |script: &str| {
        let output = world.ground.host("n2")?.netns.command("nft").arg(script).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    let (capture, seen) = start_capture()?;
    nft("table inet test { chain in { type filter hook input priority 0; iifname eth0 udp dport 8473 drop; }; }")?;
    let talk = async || send(world, &echo_pods[0], &echo_pods[1]).await;
    eventually("the pods talk through the mesh", SOON, talk).await?;
    drop(capture);
    ensure!(!seen.payload.load(Ordering::Relaxed), "the payload is visible");
    nft("delete table inet test")?;
    never_visible(world, &echo_pods[0], &echo_pods[1]).await
}

async fn behind_nat(world: &World, echo_pods: &[EchoPod]) -> anyhow::Result<()> {
    if std::process::Command::new("nft").arg("--version").output().is_err() {
        eprintln!("skipped: there is no nft to set up NAT");
        return Ok(());
    }
    world.ground.put_behind_nat("n3")?;
    // These packets give the peers n3's new address and port. Otherwise its next keepalive would.
    for echo in &echo_pods[..2] {
        world.until_answered(Some("n3"), &questions(&echo.address)).await?;
    }
    for echo in &echo_pods[..2] {
        never_visible(world, echo, &echo_pods[2]).await?;
    }
    let direct = format!("tcp://{}:10250", world.ground.host("n3")?.address);
    let answers = world.ask_from(Some("n1"), &[direct])?;
    let is_unreachable = |reason: &String| reason.contains("in time") || reason.contains("No route");
    ensure!(answers[0].result.as_ref().is_err_and(is_unreachable), "{answers:?}");
    Ok(())
}

/// Traffic continues when the member is killed, and the member replaces a killed or hung WireGuard helper.
async fn crashes(world: &mut World, echo_pods: &[EchoPod]) -> anyhow::Result<()> {
    // There are no helpers with in-kernel WireGuard.
    for pid in helpers(world, "n3")? {
        kill_process(Pid::from_raw(pid.try_into()?).context("no pid")?, Signal::KILL)?;
    }
    world
        .until_answered(Some("n2"), &questions(&echo_pods[2].address))
        .await?;
    for pid in helpers(world, "n3")? {
        kill_process(Pid::from_raw(pid.try_into()?).context("no pid")?, Signal::STOP)?;
        eventually("the hung helper is killed", SOON, async || {
            ensure!(!helpers(world, "n3")?.contains(&pid), "it still runs");
            Ok(())
        })
        .await?;
    }
    world
        .until_answered(Some("n2"), &questions(&echo_pods[2].address))
        .await?;
    world.cluster.member_mut("n2")?.kill().await?;
    world
        .until_answered(Some("n1"), &questions(&echo_pods[1].address))
        .await?;
    Ok(())
}

async fn turned_off(world: &World, echo_pods: &[EchoPod]) -> anyhow::Result<()> {
    set(world, "off").await?;
    until_visible(world, &echo_pods[0], &echo_pods[1]).await?;
    until_mtu(world, &echo_pods[1], 1450).await?;
    until_removed(world, "n2").await
}

async fn reset(world: &mut World) -> anyhow::Result<()> {
    world.cluster.member_mut("n3")?.kill().await?;
    let host = world.ground.host("n3")?;
    let mut command = host.netns.command(binary());
    let output = command
        .args(["reset", "--yes", "--data-dir"])
        .arg(&host.data_dir)
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    until_removed(world, "n3").await
}

pub(crate) async fn set(world: &World, value: &str) -> anyhow::Result<()> {
    let command = ["config", "set", "pod-encryption", value];
    world.cluster.members[0].cli(&command).await?.ok().map(drop)
}

/// Returns the container IDs of the echo pods.
async fn containers(world: &World) -> anyhow::Result<Vec<Value>> {
    let pods = world.session().ready("app=echo", 3).await?;
    let id = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();
    Ok(pods.iter().map(id).collect())
}

fn helpers(world: &World, host: &str) -> anyhow::Result<Vec<u32>> {
    let mut processes = world.ground.host(host)?.processes();
    processes
        .retain(|pid| std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "engenho-wg\n"));
    Ok(processes)
}

/// Runs a program on a host and returns its output, which is empty if the program is not installed.
fn output(world: &World, host: &str, program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = world
        .ground
        .host(host)?
        .netns
        .command(program)
        .args(arguments)
        .output()?;
    Ok(String::from_utf8(output.stdout)?)
}

async fn until_status(world: &World, wanted: Value) -> anyhow::Result<()> {
    eventually("the status lists the members without encryption", SOON, async || {
        let status = world.cluster.members[0].cli(&["status", "-o", "json"]).await?.ok()?;
        let shown = serde_json::from_str::<Value>(&status)?["podEncryption"].take();
        ensure!(shown == wanted, "{shown}");
        Ok(())
    })
    .await
}

async fn until_routes(world: &World, host: &str, count: usize) -> anyhow::Result<()> {
    eventually(&format!("routes of {host} lead into WireGuard"), SOON, async || {
        let routes = output(world, host, "ip", &["route"])?;
        ensure!(routes.matches("engenho-wg").count() == count, "{routes}");
        Ok(())
    })
    .await
}

async fn until_mtu(world: &World, echo: &EchoPod, mtu: u32) -> anyhow::Result<()> {
    let check = format!("grep {mtu} /sys/class/net/eth0/mtu");
    eventually("a running pod has the new MTU", SOON, async || {
        world.session().shell(&echo.name, &check).await.map(drop)
    })
    .await
}

async fn until_removed(world: &World, host: &str) -> anyhow::Result<()> {
    eventually(&format!("nothing of WireGuard is left on {host}"), SOON, async || {
        let left = output(world, host, "ip", &["link"])? + &output(world, host, "nft", &["list", "tables"])?;
        ensure!(!left.contains("engenho-w"), "{left}");
        ensure!(helpers(world, host)?.is_empty(), "the helper still runs");
        Ok(())
    })
    .await
}

/// Sends the payload from one pod to another, and fails if there is no response.
async fn send(world: &World, from: &EchoPod, to: &EchoPod) -> anyhow::Result<()> {
    let question = format!("http://{}:80/{PAYLOAD}", to.address);
    let answers = world.session().ask(&from.name, &[question]).await?;
    let [name, _, client] = answers.first().context("no answer")?.parts()?;
    ensure!(name == to.name && client == from.address, "{answers:?}");
    Ok(())
}

async fn until_visible(world: &World, from: &EchoPod, to: &EchoPod) -> anyhow::Result<()> {
    let (_capture, seen) = start_capture()?;
    eventually("the payload is visible on the link", SOON, async || {
        send(world, from, to).await?;
        ensure!(seen.payload.load(Ordering::Relaxed), "the payload is not visible");
        Ok(())
    })
    .await
}

async fn never_visible(world: &World, from: &EchoPod, to: &EchoPod) -> anyhow::Result<()> {
    let (capture, seen) = start_capture()?;
    eventually("the pods talk through WireGuard", SOON, async || {
        send(world, from, to).await?;
        ensure!(
            seen.wireguard.load(Ordering::Relaxed),
            "no WireGuard packet was captured"
        );
        Ok(())
    })
    .await?;
    drop(capture);
    let is_visible = seen.payload.load(Ordering::Relaxed);
    ensure!(!is_visible, "the payload from {} to {} is visible", from.host, to.host);
    Ok(())
}

/// Starts a capture of the link between the hosts.
fn start_capture() -> anyhow::Result<(Capture, Arc<CaptureState>)> {
    let seen = Arc::new(CaptureState::default());
    let shared = Arc::clone(&seen);
    Ok((Capture::start(move |frame| shared.look_at(frame))?, seen))
}

#[derive(Default)]
struct CaptureState {
    payload: AtomicBool,
    /// A WireGuard data packet that is not a keepalive.
    wireguard: AtomicBool,
}

impl CaptureState {
    fn look_at(&self, frame: &[u8]) {
        /// Offset of the UDP header, after the Ethernet and IPv4 headers.
        const UDP: usize = 14 + 20;
        const KEEPALIVE_BYTES: usize = UDP + 8 + 32;
        let has_payload = String::from_utf8_lossy(frame).contains(PAYLOAD);
        self.payload.fetch_or(has_payload, Ordering::Relaxed);
        let is_wireguard = frame.len() > KEEPALIVE_BYTES
            && frame[UDP..UDP + 4]
                .chunks(2)
                .any(|port| port == WIREGUARD_PORT.to_be_bytes())
            && frame[UDP + 8..UDP + 12] == [4, 0, 0, 0];
        self.wireguard.fetch_or(is_wireguard, Ordering::Relaxed);
    }
}
