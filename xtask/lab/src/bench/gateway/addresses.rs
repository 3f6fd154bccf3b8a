//! The outage of a virtual IP when its holder fails.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::Context;
use engenho_harness::{
    ApiClient, Cluster, ClusterBuilder, NetnsTestbed, POLL_INTERVAL, Samples, eventually_every, web,
};
use serde_json::json;

use super::peers::{Certificate, Program};
use super::{Args, BACKEND_PORT, DEADLINE, SITE, configure};
use crate::bench::api::progress;
use crate::bench::report::Row;

pub(crate) const HOSTS: u8 = 3;
const WEB: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 100);
const API: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 99);
const TARGET: Duration = Duration::from_secs(3);
/// Time after which a client gives up on one attempt.
const ATTEMPT: Duration = Duration::from_millis(200);
/// Time for which the clients are watched after a fault. The outage may begin late.
const WATCH: Duration = Duration::from_secs(4);

pub(crate) async fn measure(args: &Args, ground: &NetnsTestbed, cluster: &mut Cluster) -> anyhow::Result<Vec<Row>> {
    ClusterBuilder::on(ground)
        .flags([format!("--lb-pool={WEB}"), format!("--api-vip={API}")])
        .grow(cluster, HOSTS.into())
        .await?;
    let _backend = Program::backend(cluster.root(), (ground.outside_address(), BACKEND_PORT).into())?;
    configure(
        &cluster.members[0].api()?,
        ground.outside_address(),
        &Certificate::write(cluster.root())?,
    )
    .await?;
    let kubeconfig = cluster.root().join("vip.yaml");
    cluster.members[0]
        .cli(&["kubeconfig", "--out", &kubeconfig.to_string_lossy()])
        .await?
        .ok()?;
    let serves = async |address: Ipv4Addr| match address {
        WEB => web::expect(SocketAddr::from((WEB, 8080)), SITE, 200).await.map(drop),
        _ => {
            let (api, change) = (
                ApiClient::from_kubeconfig(&kubeconfig)?,
                json!({"metadata": {"labels": {"at": rand::random::<u32>().to_string()}}}),
            );
            api.merge_patch("/api/v1/namespaces/default/secrets/site", &change)
                .await?
                .want(200)
                .map(drop)
        }
    };
    let mut rows = Vec::new();
    for (what, address) in [("Gateway", WEB), ("API", API)] {
        for (fault, is_cut) in [("killed", false), ("cut off", true)] {
            let (name, mut outages) = (format!("outage of the {what} address, holder {fault}"), Vec::new());
            progress(&name);
            for _ in 0..args.rounds {
                cluster.settled(DEADLINE).await?;
                eventually_every("the address is served", DEADLINE, POLL_INTERVAL, async || {
                    serves(address).await
                })
                .await?;
                let holder = web::holder(&cluster.members[0].api()?, address).await?;
                match is_cut {
                    true => ground.link(&holder, false)?,
                    false => cluster.member_mut(&holder)?.kill().await?,
                }
                outages.push(outage(async || serves(address).await).await?);
                ground.link(&holder, true)?;
                cluster.restart_all().await?;
            }
            rows.push(Row::times(
                &name,
                &outages.into_iter().collect::<Samples>(),
                Some(TARGET),
            ));
        }
    }
    Ok(rows)
}

/// Returns the time from now until the first success after the last failure.
async fn outage(attempt: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<Duration> {
    let (started, mut outage) = (Instant::now(), Duration::ZERO);
    let bounded = async || tokio::time::timeout(ATTEMPT, attempt()).await.context("no answer")?;
    while started.elapsed() < WATCH {
        if bounded().await.is_err() {
            eventually_every("the address is served again", DEADLINE, POLL_INTERVAL, &bounded).await?;
            outage = started.elapsed();
        }
        tokio::time::sleep(ATTEMPT / 4).await;
    }
    Ok(outage)
}
