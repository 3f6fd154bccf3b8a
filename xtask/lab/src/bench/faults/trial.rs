//! One row: injects the fault, and watches the clients and the cluster's reactions.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use engenho_harness::StatusReport;
use serde_json::Value;

use super::clients::{TIMEOUT, seconds};
use super::cluster::{Cluster, DEADLINE, NODE, POLL, Pod};
use super::plan::{Aims, Case, Expect, Fault, Victim};
use super::results::{Outage, Row};
use crate::machine::{Impaired, Impairment, run};

/// A row ends after this time at the latest.
const WATCH_MAX_S: f64 = 45.0;
const OVERLAYFS_MAGIC: u64 = 0x794c_7630;

/// Measures a row on new machines. `busy` is the duration of [`Fault::Busy`].
pub(crate) async fn measure(cluster: &mut Cluster, case: Case, busy: Duration, root: &Path) -> anyhow::Result<Row> {
    let started = Instant::now();
    cluster.form(case, root).await.context("failed to form the cluster")?;
    cluster.deploy(case).await.context("failed to deploy the application")?;
    let clients = cluster.start_clients(case, root).await.context("before the fault")?;
    let (status, pods) = (cluster.settled().await?, cluster.pods().await?);
    let name = cluster.machines[cluster.victim].name().to_owned();
    let has_role = (status.leader_name() == Some(&name)) == (case.victim == Victim::Leader)
        && status.names_of("voter").contains(&name.as_str()) == (case.victim != Victim::Node);
    ensure!(
        has_role || case.fault == Fault::Busy,
        "the victim's role changed before the fault"
    );
    let (peer, observer) = (cluster.machines[cluster.peer].name(), &cluster.observer().name);
    let (setup, now) = (started.elapsed(), SystemTime::now().duration_since(UNIX_EPOCH)?);
    println!("set up in {setup:.1?}; victim {name}, peer {peer}, observer {observer}; fault at {now:.3?} Unix time");

    let (zero, impaired) = inject(cluster, case.fault).await?;
    let (aims, busy_loops) = (case.aims(), (case.fault == Fault::Busy).then(busy_loops));
    let before = Before { status, pods, zero };
    let (mut row, mut is_restart_due) = (Row::default(), case.fault == Fault::HungDiskThenLeaderRestart);
    loop {
        tokio::time::sleep(POLL).await;
        let observed = tokio::time::timeout(5 * TIMEOUT, observe(cluster, &before, &aims, &mut row)).await;
        let observed = observed.context("no answer in time").flatten();
        if let (true, Ok(status)) = (is_restart_due, &observed)
            && let Some(leader) = status.leader_name().filter(|leader| *leader != name)
        {
            let leader = cluster.index(Some(leader))?;
            let member = &mut cluster.machines[leader].member;
            member.stop(DEADLINE).await?;
            member.up()?;
            is_restart_due = false;
        }
        // Later requests may still be in flight.
        row.watched_s = seconds(zero.elapsed().saturating_sub(TIMEOUT));
        for (name, client) in &clients {
            row.clients
                .insert((*name).to_owned(), Outage::of(&client.since(zero), row.watched_s));
        }
        let is_over = match busy_loops {
            Some(_) => zero.elapsed() >= busy,
            None => row.watched_s >= WATCH_MAX_S || row.is_complete(&aims),
        };
        // Only an answer shows that nothing has moved.
        if is_over && observed.is_ok() {
            break;
        } else if is_over && zero.elapsed() > busy + Duration::from_secs_f64(WATCH_MAX_S + 15.0) {
            let is_result = case.fault == Fault::RebootWithoutQuorum;
            observed
                .map(drop)
                .or_else(|error| if is_result { Ok(()) } else { Err(error) })?;
            break;
        }
    }
    drop((clients, busy_loops));
    if let Ok(status) = cluster.observer().cli(&["status"]).await {
        println!("{}{}", status.stdout, status.stderr);
    }
    for impaired in &impaired {
        impaired.verify().await?;
    }
    row.compare(&aims);
    if is_restart_due {
        row.missed.push("leaderRestart".to_owned());
    }
    Ok(row)
}

/// Starts a fault, and returns the time from which its results count.
async fn inject(cluster: &mut Cluster, fault: Fault) -> anyhow::Result<(Instant, Vec<Impaired>)> {
    let (testbed, peer) = (&cluster.testbed, cluster.machines[cluster.peer].name().to_owned());
    let (mut zero, mut impaired) = (Instant::now(), Vec::new());
    let victim = &mut cluster.machines[cluster.victim];
    match fault {
        Fault::Impaired(impairment) => impaired.push(impairment.inject(testbed, victim, &peer)?),
        Fault::HungDiskThenLeaderRestart => impaired.push(Impairment::HungDisk.inject(testbed, victim, &peer)?),
        Fault::Busy => {
            for machine in &cluster.machines {
                impaired.push(Impairment::SlowDisk.inject(testbed, machine, &peer)?);
            }
        }
        Fault::Restart => {
            victim.member.stop(DEADLINE).await?;
            victim.start().await?;
        }
        Fault::Death => victim.power_off(testbed).await?,
        Fault::Overlayfs => {
            victim.power_off(testbed).await?;
            victim.power_on(testbed)?;
            let data = victim.member.data_dir();
            let [lower, upper, work] = ["lower", "upper", "work"].map(|name| victim.disk.root.join(name));
            fs::rename(data, &upper)?;
            [data, &lower, &work].into_iter().try_for_each(fs::create_dir)?;
            let [lower, upper, work] = [&lower, &upper, &work].map(|path| path.display());
            let layers = format!("-olowerdir={lower},upperdir={upper},workdir={work}");
            run(Command::new("mount").args(["-toverlay", &layers, "overlay"]).arg(data))?;
            let kind = run(victim.command("stat").args(["-fc%t"]).arg(data))?;
            ensure!(
                u64::from_str_radix(kind.trim(), 16) == Ok(OVERLAYFS_MAGIC),
                "the member does not see the overlay"
            );
            victim.member.up()?;
        }
        Fault::RebootWithoutQuorum => {
            // All at once, so that no member reacts to the loss of another.
            for machine in &cluster.machines {
                machine.member.signal(rustix::process::Signal::STOP)?;
            }
            for machine in &mut cluster.machines {
                machine.power_off(testbed).await?;
            }
            // A member without a replica serves only while it reaches one.
            let is_node = cluster.victim == NODE;
            for index in is_node.then_some(cluster.peer).into_iter().chain([cluster.victim]) {
                cluster.machines[index].power_on(testbed)?;
                cluster.machines[index].member.up()?;
            }
            (zero, cluster.observer) = (Instant::now(), cluster.victim);
        }
    }
    Ok((zero, impaired))
}

/// Keeps every processor busy until the result is dropped.
fn busy_loops() -> Arc<()> {
    let handle = Arc::new(());
    for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
        let handle = Arc::downgrade(&handle);
        std::thread::spawn(move || while handle.strong_count() > 0 {});
    }
    handle
}

/// The cluster at the time of the fault.
struct Before {
    status: StatusReport,
    pods: Vec<Pod>,
    zero: Instant,
}

/// Records the reactions that the observer shows, and returns its status.
async fn observe(cluster: &Cluster, before: &Before, aims: &Aims, row: &mut Row) -> anyhow::Result<StatusReport> {
    let victim = &cluster.machines[cluster.victim].member;
    let (name, now_s) = (victim.name.as_str(), || seconds(before.zero.elapsed()));
    // Without a quorum, the exit code is not 0.
    let output = cluster.observer().cli(&["status", "-o", "json"]).await?;
    let json: Value = serde_json::from_str(&output.stdout).context(output.stderr)?;
    let status: StatusReport = serde_json::from_value(json.clone())?;
    let mut shown = Vec::from_iter((!status.quorum).then_some("no quorum"));
    if status.member(name).is_some_and(|member| member.state == "dead") {
        shown.push("dead");
    }
    for alarm in json["alarms"].as_array().into_iter().flatten() {
        let [kind, message] = ["kind", "message"].map(|field| alarm[field].as_str().unwrap_or_default());
        row.alarms
            .entry(kind.to_owned())
            .or_insert((now_s(), message.to_owned()));
        shown.extend(
            message
                .split(|c: char| !c.is_alphanumeric())
                .any(|word| word == name)
                .then_some(kind),
        );
    }
    for warning in json["warnings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
    {
        let condition = warning.split_once(&format!(" on {name}: "));
        shown.extend(condition.map(|(condition, _)| condition));
    }
    if let Some(cause) = aims.causes.iter().find(|cause| shown.contains(cause)) {
        row.named.get_or_insert((now_s(), (*cause).to_owned()));
    }
    let (voters, old_voters) = (status.names_of("voter"), before.status.names_of("voter"));
    if voters != old_voters && (aims.voter == Expect::Never || voters.len() == 3 && !voters.contains(&name)) {
        row.voter_replaced_s.get_or_insert(now_s());
    }
    if cluster.observer == cluster.victim {
        return Ok(status);
    }

    // Without a leader, a list waits, which would delay the next status.
    let pods = tokio::time::timeout(TIMEOUT, cluster.pods()).await??;
    let is_in = |pod: &Pod, pods: &[Pod]| pods.iter().any(|other| other.name == pod.name);
    let (own, others): (Vec<_>, Vec<_>) = before
        .pods
        .iter()
        .filter(|pod| !is_in(pod, &pods))
        .partition(|pod| pod.node == name);
    row.wrongly_evicted = Vec::from_iter(others.iter().map(|pod| format!("{} on {}", pod.name, pod.node)));
    let is_replacement =
        |pod: &Pod| pod.name.starts_with("web") && pod.is_ready && pod.node != name && !is_in(pod, &before.pods);
    if pods.iter().any(is_replacement) || aims.pod == Expect::Never && !own.is_empty() {
        row.pod_replaced_s.get_or_insert(now_s());
    }
    Ok(status)
}
