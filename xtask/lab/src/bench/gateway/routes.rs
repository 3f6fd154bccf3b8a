//! The memory of many routes, and the time until a change of one is served.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use engenho_harness::web::{self, Browser, Visitors};
use engenho_harness::{MemberProcess, POLL_INTERVAL, Samples, eventually_every, rss_bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;

use super::{DEADLINE, GATEWAY_API, SITE, route};
use crate::bench::api::progress;
use crate::bench::report::Row;

const ROUTES: usize = 5_000;
const CHANGES: usize = 1_000;
const WRITERS: usize = 16;
const CHANGE_TARGET: Duration = Duration::from_millis(100);
const MEMORY_TARGET_MB: f64 = 100.0;

pub(crate) async fn measure(member: &MemberProcess, gateway: SocketAddr, data_plane: u32) -> anyhow::Result<Vec<Row>> {
    progress(&format!("creating {ROUTES} routes"));
    let (api, routes, member_before) = (member.api()?, format!("{GATEWAY_API}/httproutes"), member.rss_bytes()?);
    let visitors = Visitors::start(gateway, SITE);
    let create = async |number: usize| {
        api.post(&routes, &route(&format!("r{number}"), &format!("r{number}.example")))
            .await?
            .want(201)
            .map(drop)
    };
    stream::iter(0..ROUTES)
        .map(create)
        .buffer_unordered(WRITERS)
        .try_collect::<()>()
        .await?;
    for number in 0..ROUTES {
        let has_status = async || {
            ensure!(api.get(&format!("{routes}/r{number}")).await?.json()?["status"]["parents"][0].is_object());
            web::expect(gateway, &format!("r{number}.example"), 200).await
        };
        eventually_every(
            "the route is served and has a status",
            DEADLINE,
            POLL_INTERVAL,
            has_status,
        )
        .await?;
    }
    let member_growth = member.rss_bytes()?.saturating_sub(member_before);

    progress(&format!("changing a route {CHANGES} times"));
    let (mut browser, mut times) = (Browser::connect(gateway).await?, Vec::new());
    for change in 0..CHANGES {
        let (host, started) = (format!("change{change}.example"), Instant::now());
        api.merge_patch(&format!("{routes}/site"), &json!({"spec": {"hostnames": [SITE, host]}}))
            .await?
            .want(200)?;
        let is_live = async || {
            ensure!(browser.get(&host, "/").await?.status() == 200);
            Ok(started.elapsed())
        };
        times.push(eventually_every("the change is served", DEADLINE, Duration::from_millis(1), is_live).await?);
    }
    let (requests, times): (_, Samples) = (visitors.stop().await?, times.into_iter().collect());
    Ok(vec![
        Row::single(
            &format!("{ROUTES} routes: RSS of the data plane"),
            rss_bytes(data_plane)? as f64 / 1e6,
            "MB",
            Some(MEMORY_TARGET_MB),
        ),
        Row::single(
            &format!("{ROUTES} routes: growth of the member's RSS"),
            member_growth as f64 / 1e6,
            "MB",
            None,
        ),
        Row::times("from a route's update until it is served", &times, Some(CHANGE_TARGET)),
        Row::single(
            "requests meanwhile, of which none failed",
            requests as f64,
            "requests",
            None,
        ),
    ])
}
