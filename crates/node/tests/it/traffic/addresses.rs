//! Virtual IPs and `engenho forward` when a member fails. `cargo xtask bench gateway` measures the outages.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::{ApiClient, Cluster, NetnsTestbed, eventually, web};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{SITE, create_site, on_three_hosts};
use crate::support::{SETTLED, create};

const WEB: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 100);
const API: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 99);

/// Returns the hosts that have an address on an interface.
fn hosts_with(ground: &NetnsTestbed, address: &str) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for host in ground.hosts() {
        let listed = host
            .netns
            .command("ip")
            .args(["address", "show", "to", address])
            .output()?;
        found.extend((!listed.stdout.is_empty()).then(|| host.name.clone()));
    }
    Ok(found)
}

/// Waits until exactly one host has the address, and it is not `failed`.
async fn holder(ground: &NetnsTestbed, address: &str, failed: &str) -> anyhow::Result<String> {
    eventually("one live host has the address", SETTLED, async || {
        match &hosts_with(ground, address)?[..] {
            [holder] if holder != failed => Ok(holder.clone()),
            others => anyhow::bail!("{address} is on {others:?}"),
        }
    })
    .await
}

async fn write_through(kubeconfig: &Path, name: &str) -> anyhow::Result<()> {
    let write = async || create(&ApiClient::from_kubeconfig(kubeconfig)?, name).await;
    eventually("a write succeeds", SETTLED, async || {
        tokio::time::timeout(Duration::from_secs(5), write()).await?
    })
    .await
}

async fn kubeconfig(cluster: &Cluster, flags: &[&str]) -> anyhow::Result<std::path::PathBuf> {
    let path = cluster.root().join("client.yaml");
    cluster.members[0]
        .cli(&[&["kubeconfig", "--out", &path.to_string_lossy()], flags].concat())
        .await?
        .ok()?;
    Ok(path)
}

#[test]
fn addresses_leave_a_holder_that_is_killed_or_cut_off() {
    const WEB_V6: &str = "fd00:77::100";
    on_three_hosts(
        &[&format!("--lb-pool={WEB},{WEB_V6}"), &format!("--api-vip={API}")],
        async |ground, cluster| {
            let add = |netns: &engenho_harness::NetNamespace, link: &str, number: usize| {
                let added = netns
                    .command("ip")
                    .args(["address", "add", &format!("fd00:77::{number}/64"), "dev", link, "nodad"])
                    .status()?;
                ensure!(added.success(), "failed to add an IPv6 address");
                Ok(())
            };
            add(ground.outside(), "bridge", 9)?;
            ground
                .hosts()
                .iter()
                .zip(1..)
                .try_for_each(|(host, number)| add(&host.netns, "eth0", number))?;
            create_site(
                &cluster.members[0].api()?,
                ground,
                json!({}),
                json!([{"name": "http", "protocol": "HTTP", "port": 80}]),
            )
            .await?;
            let client = kubeconfig(cluster, &[]).await?;
            ensure!(ApiClient::from_kubeconfig(&client)?.address().ip() == API);

            let faults = [
                (WEB.to_string(), true),
                (API.to_string(), false),
                (WEB_V6.to_owned(), false),
                (API.to_string(), true),
            ];
            for (round, (address, is_cut)) in faults.iter().enumerate() {
                let serves = async |name: &str| {
                    for site in [SocketAddr::from((WEB, 80)), SocketAddr::new(WEB_V6.parse()?, 80)] {
                        eventually("the site is served", SETTLED, async || {
                            web::expect(site, SITE, 200).await
                        })
                        .await?;
                    }
                    write_through(&client, &format!("{name}-{round}")).await
                };
                serves("before").await?;
                let failed = holder(ground, address, "").await?;
                match is_cut {
                    true => ground.link(&failed, false)?,
                    false => cluster.member_mut(&failed)?.kill().await?,
                }
                holder(ground, address, &failed).await?;
                serves("after").await?;
                ground.link(&failed, true)?;
                cluster.restart_all().await?;
                cluster.settled(SETTLED).await?;
            }
            Ok(())
        },
    );
}

#[test]
fn forwarded_kubeconfig_survives_its_member() {
    on_three_hosts(&[], async |ground, cluster| {
        let client = kubeconfig(cluster, &["--forwarded"]).await?;
        let mut command = tokio::process::Command::new(crate::support::binary());
        command
            .args(["forward", "--kubeconfig"])
            .arg(&client)
            .stdout(std::process::Stdio::piped());
        let mut forwarder = command.kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(forwarder.stdout.take().context("no output")?).lines();
        let mut next_member = async || loop {
            let line = tokio::time::timeout(SETTLED, lines.next_line())
                .await??
                .context("the forwarder has exited")?;
            if let Some(host) = ground
                .hosts()
                .iter()
                .find(|host| line.contains(&format!("to {}:", host.address)))
            {
                return anyhow::Ok(host.name.clone());
            }
        };
        let first = next_member().await?;
        write_through(&client, "before").await?;
        ground.link(&first, false)?;
        next_member().await?;
        write_through(&client, "after").await
    });
}
