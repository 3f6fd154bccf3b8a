//! Helper processes that die, hang or run an old binary are replaced.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use engenho_harness::{eventually, web};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::SOON;
use super::tasks::{start_site, until_kubelet_is_ready, until_site_is_served};
use super::world::{HostKind, World, on_hosts};
use crate::support::{READY, binary};
use crate::tasks::{require_logged, restart};

const HELPERS: [&str; 3] = ["engenho-vip", "engenho-dns", "engenho-gateway"];
const VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 120);

/// Returns the running processes of this name on the host n1.
fn find_all(world: &World, name: &str) -> Result<Vec<Pid>> {
    let pids = world.ground.host("n1")?.processes_named(&[name]).into_iter();
    Ok(pids.filter_map(|pid| Pid::from_raw(pid.cast_signed())).collect())
}

fn find(world: &World, name: &str) -> Result<Pid> {
    let first = find_all(world, name)?.into_iter().next();
    first.with_context(|| format!("no process {name}"))
}

async fn until_replaced(world: &World, name: &str, old: Pid) -> Result<()> {
    eventually("another process runs", SOON, async || {
        ensure!(find(world, name)? != old, "the old {name} still runs");
        Ok(())
    })
    .await
}

async fn kill_until_replaced(world: &World, name: &str) -> Result<()> {
    let old = eventually("the process runs", SOON, async || find(world, name)).await?;
    kill_process(old, Signal::KILL)?;
    until_replaced(world, name, old).await
}

#[test]
fn dead_and_hung_helpers_are_replaced() {
    on_hosts(&[HostKind::RunsPods], Some(1), async |world: &mut World| {
        start_site(world).await?;
        kill_until_replaced(world, "engenho-dns").await?;
        world.cluster.member_mut("n1")?.kill().await?;
        until_site_is_served(world).await.context("while the member is down")?;

        // The stand-in now holds the DNS port.
        let hung = find(world, "engenho-dns")?;
        kill_process(hung, Signal::STOP)?;
        let member = world.cluster.member_mut("n1")?;
        restart(member, None).await?;
        member.ready(READY).await?;
        until_kubelet_is_ready(member).await?;
        until_replaced(world, "engenho-dns", hung).await?;

        // This gateway is no child of the member. A new route shows that the member has taken it over.
        create_route(world).await?;
        until_route_is_served(world.ground.host("n1")?.address).await?;
        kill_until_replaced(world, "engenho-gateway").await?;
        until_site_is_served(world).await?;
        require_logged(world.cluster.member("n1")?, "helper process no longer answers")?;

        Box::pin(hang_while_the_member_runs(world)).await?;
        Box::pin(upgrade_replaces_the_speaker(world)).await?;
        Box::pin(reset_kills_hung_helpers(world)).await
    });
}

async fn create_route(world: &World) -> Result<()> {
    let command = "create ingress other --class engenho --rule other.example/*=shop:80";
    world.session().ok(command).await.map(drop)
}

async fn until_route_is_served(address: Ipv4Addr) -> Result<()> {
    eventually("the route is served", SOON, async || {
        web::expect((address, 80).into(), "other.example", 200).await.map(drop)
    })
    .await
}

fn hang_all(world: &World) -> Result<Vec<Pid>> {
    let hang = |name| -> Result<Pid> {
        let pid = find(world, name)?;
        kill_process(pid, Signal::STOP)?;
        Ok(pid)
    };
    HELPERS.into_iter().map(hang).collect()
}

/// Makes a helper look like one of a release without pid files.
fn remove_pid_file(world: &World, name: &str) -> Result<()> {
    Ok(std::fs::remove_file(
        world.ground.host("n1")?.data_dir.join("gateway").join(name),
    )?)
}

async fn hang_while_the_member_runs(world: &World) -> Result<()> {
    // From here on, the gateway listens only on the virtual IP.
    let pool = format!("-n kube-system create configmap engenho-addresses --from-literal lb-pool={VIP}");
    world.session().ok(&pool).await?;
    until_route_is_served(VIP).await?;
    remove_pid_file(world, "gateway.sock.pid")?;
    for (name, hung) in HELPERS.into_iter().zip(hang_all(world)?) {
        until_replaced(world, name, hung).await?;
    }
    until_route_is_served(VIP).await
}

async fn upgrade_replaces_the_speaker(world: &mut World) -> Result<()> {
    let old = [find(world, "engenho-vip")?, find(world, "engenho-gateway")?];
    remove_pid_file(world, "addresses.sock.pid")?;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let copy = dir.path().join("engenho");
    // Another test's fork would inherit a file that this process writes, and make its exec fail.
    ensure!(Command::new("cp").arg(binary()).arg(&copy).status()?.success());
    let member = world.cluster.member_mut("n1")?;
    member.binary = copy;
    restart(member, None).await?;
    member.ready(READY).await?;
    until_kubelet_is_ready(member).await?;
    member.binary = binary().to_owned();
    until_replaced(world, "engenho-vip", old[0]).await?;
    until_replaced(world, "engenho-gateway", old[1]).await?;
    until_route_is_served(VIP).await
}

/// Returns a connection on which the gateway waits for the rest of a request.
async fn unfinished_request() -> Result<TcpStream> {
    let mut stream = TcpStream::connect((VIP, 80)).await?;
    stream.write_all(b"GET / HTTP/1.1\r\n").await?;
    // Connections are accepted in order.
    until_route_is_served(VIP).await?;
    Ok(stream)
}

/// Leaves a hung gateway that was draining, beside a new one.
async fn hang_a_draining_gateway(world: &World) -> Result<()> {
    let (session, host) = (world.session(), world.ground.host("n1")?);
    let old = find(world, "engenho-gateway")?;
    let _request = unfinished_request().await?;
    session.ok("delete ingress --all").await?;
    eventually("the gateway drains", SOON, async || {
        ensure!(!host.data_dir.join("gateway/gateway.sock").exists());
        Ok(())
    })
    .await?;
    kill_process(old, Signal::STOP).context("the gateway did not wait for its connection")?;
    create_route(world).await?;
    until_route_is_served(VIP).await
}

async fn reset_kills_hung_helpers(world: &mut World) -> Result<()> {
    hang_a_draining_gateway(world).await?;
    world.cluster.member_mut("n1")?.kill().await?;
    for name in HELPERS {
        for pid in find_all(world, name)? {
            kill_process(pid, Signal::STOP)?;
        }
    }
    let host = world.ground.host("n1")?;
    let mut command = host.netns.command(binary());
    let output = command
        .args(["reset", "--yes", "--data-dir"])
        .arg(&host.data_dir)
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    for name in HELPERS {
        ensure!(find(world, name).is_err(), "{name} still runs");
    }
    Ok(())
}
