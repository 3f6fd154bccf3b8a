//! Many Services: until they work, until they work on a new host, and until one change does.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{ApiClient, Samples, Space};
use serde_json::{Value, json};

use super::{NAMESPACE, Site, median_ms};
use crate::bench::api::{create_all, say};
use crate::bench::report::Row;

const ENDPOINTS: usize = 3;
const CHANGES: usize = 20;
const CLIENTS: u32 = 8;
/// How long a Service may take to work.
const DEADLINE: Duration = Duration::from_secs(60);
/// How long one connection may take: many are refused or lost until then.
const CONNECT: Duration = Duration::from_millis(100);

/// Creates them in front of pods that are there.
pub async fn measure(site: &mut Site, count: u32, rows: &mut Vec<Row>) -> anyhow::Result<()> {
    let api = site.api()?;
    let pods = api
        .get(&format!("/api/v1/namespaces/{NAMESPACE}/pods"))
        .await?
        .want(200)?
        .json()?;
    let pods = pods["items"].as_array().into_iter().flatten();
    let addresses: Vec<String> = pods
        .filter_map(|pod| pod["status"]["podIP"].as_str().map(str::to_owned))
        .take(ENDPOINTS)
        .collect();
    ensure!(addresses.len() == ENDPOINTS, "{} pods have an address", addresses.len());

    say(&format!("creating {count} services"));
    let connection = [api.connection().await?];
    let (services, slices) = (
        format!("/api/v1/namespaces/{NAMESPACE}/services"),
        format!("/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"),
    );
    let of_all = Arc::new(addresses.clone());
    create_all(&connection, CLIENTS, 0, count, &slices, move |number| {
        slice(number, &of_all)
    })
    .await?;
    create_all(&connection, CLIENTS, 0, count, &services, service).await?;
    let created = Instant::now();
    let targets = targets(&api, &services, count).await?;
    let first = site.ground.hosts()[0].space.clone();
    all_answer(&first, &targets)?;
    let after = created.elapsed().as_secs_f64();
    rows.push(Row::figure(
        &format!("{count} services created until all work"),
        after,
        "s",
        None,
    ));

    let changes = changes(&api, &first, &slices, &targets, &addresses).await?;
    rows.push(Row::figure(
        "one changed endpoint until it works, p50",
        median_ms(&changes),
        "ms",
        Some(50.0),
    ));

    say("another host joins");
    let mut member = [site.cluster.next_member()];
    "embedded".clone_into(&mut member[0].runtime);
    site.ground.join(&site.cluster.members[0], &mut member).await?;
    let joined = Instant::now();
    let second = site.ground.hosts()[1].space.clone();
    // Rules come in one transaction. Asking every Service takes a time of its own, which is not the host's.
    all_answer(&second, &[targets[0], targets[targets.len() - 1]])?;
    let works = joined.elapsed().as_secs_f64();
    all_answer(&second, &targets)?;
    let asked = joined.elapsed().as_secs_f64();
    site.cluster.members.extend(member);
    rows.extend([
        Row::figure(
            &format!("new host ready until {count} services work"),
            works,
            "s",
            Some(1.0),
        ),
        Row::figure("the same until each was asked, one by one", asked, "s", None),
    ]);
    Ok(())
}

fn service(number: u32) -> Value {
    json!({"metadata": {"name": format!("s{number}")}, "spec": {"ports": [{"name": "http", "port": 80}]}})
}

fn slice(number: u32, addresses: &[String]) -> Value {
    let endpoints: Vec<Value> = addresses
        .iter()
        .map(|address| json!({"addresses": [address], "conditions": {"ready": true}}))
        .collect();
    json!({
        "metadata": {"name": format!("s{number}"), "labels": {"kubernetes.io/service-name": format!("s{number}")}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 80}], "endpoints": endpoints,
    })
}

/// Where the Services are, by their numbers.
async fn targets(api: &ApiClient, path: &str, count: u32) -> anyhow::Result<Vec<SocketAddr>> {
    let mut found = vec![None; count as usize];
    let list = api.get(path).await?.want(200)?.json()?;
    for service in list["items"].as_array().into_iter().flatten() {
        let name = service["metadata"]["name"].as_str().unwrap_or_default();
        let number: usize = name.trim_start_matches('s').parse()?;
        let ip: IpAddr = service["spec"]["clusterIP"].as_str().context("no address")?.parse()?;
        *found.get_mut(number).context("a service too many")? = Some(SocketAddr::new(ip, 80));
    }
    found.into_iter().collect::<Option<_>>().context("a service is missing")
}

/// Waits until each Service was answered for on a host.
fn all_answer(host: &Space, targets: &[SocketAddr]) -> anyhow::Result<()> {
    host.run(|| {
        let began = Instant::now();
        for target in targets {
            while ask(target).is_err() {
                ensure!(
                    began.elapsed() < DEADLINE,
                    "{target} does not work after {} s",
                    DEADLINE.as_secs()
                );
            }
        }
        Ok(())
    })
}

/// The name of the pod that answers.
fn ask(target: &SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(target, CONNECT)?;
    stream.set_read_timeout(Some(CONNECT))?;
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let body = answer.rsplit("\r\n\r\n").next().unwrap_or_default();
    Ok(body.split(' ').next().unwrap_or_default().to_owned())
}

/// Gives Services a single other endpoint, one after another, and waits for each to be the one that answers.
async fn changes(
    api: &ApiClient,
    host: &Space,
    slices: &str,
    targets: &[SocketAddr],
    addresses: &[String],
) -> anyhow::Result<Samples> {
    let mut samples = Samples::default();
    for (number, target) in targets.iter().enumerate().take(CHANGES) {
        let path = format!("{slices}/s{number}");
        let mut names = Vec::new();
        // First one alone, then another: each answer tells which it is.
        for address in &addresses[..2] {
            let patch = json!({"endpoints": [{"addresses": [address], "conditions": {"ready": true}}]});
            let before = names.last().cloned();
            api.merge_patch(&path, &patch).await?.want(200)?;
            let changed = Instant::now();
            let name = host.run(|| settled(target, before.as_deref()))?;
            if before.is_some() {
                samples.add(changed.elapsed());
            }
            names.push(name);
        }
    }
    Ok(samples)
}

/// Waits for another than `before` to answer; without it until several answers in a row are the same.
fn settled(target: &SocketAddr, before: Option<&str>) -> anyhow::Result<String> {
    let began = Instant::now();
    let mut same = (String::new(), 0);
    while began.elapsed() < DEADLINE {
        let Ok(name) = ask(target) else { continue };
        match before {
            Some(before) if before != name => return Ok(name),
            Some(_) => {}
            None if same.0 == name => same.1 += 1,
            None => same = (name, 1),
        }
        // By chance, three endpoints give the same answer so often in a row once in a billion times.
        if same.1 == 20 {
            return Ok(same.0);
        }
    }
    anyhow::bail!(
        "a changed endpoint of {target} does not work after {} s",
        DEADLINE.as_secs()
    )
}
