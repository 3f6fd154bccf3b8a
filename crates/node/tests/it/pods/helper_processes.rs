//! Helper processes that die or hang are replaced.

use anyhow::{Context, Result, ensure};
use engenho_harness::eventually;
use rustix::process::{Pid, Signal, kill_process};

use super::SOON;
use super::tasks::{start_site, until_kubelet_is_ready, until_site_is_served};
use super::world::{HostKind, World, on_hosts};
use crate::support::READY;
use crate::tasks::{require_logged, restart};

/// Returns the running process of this name on the host n1.
fn find(world: &World, name: &str) -> Result<Pid> {
    let has_name = |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|own| own.trim() == name);
    let pid = world.ground.host("n1")?.processes().into_iter().find(has_name);
    pid.and_then(|pid| Pid::from_raw(pid.cast_signed()))
        .with_context(|| format!("no process {name}"))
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
        let session = world.session();
        session
            .ok("create ingress other --class engenho --rule other.example/*=shop:80")
            .await?;
        let address = (world.ground.host("n1")?.address, 80).into();
        eventually("the new route is served", SOON, async || {
            engenho_harness::web::expect(address, "other.example", 200).await
        })
        .await?;
        kill_until_replaced(world, "engenho-gateway").await?;
        until_site_is_served(world).await?;
        require_logged(world.cluster.member("n1")?, "helper process no longer answers")
    });
}
