//! Service benchmark: time to program many Services, to sync them on a new host, and to apply one endpoint change.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{ApiClient, NetNamespace, Samples};
use serde_json::{Value, json};

use super::{NAMESPACE, Testbed, median_ms};
use crate::bench::api::{create_all, progress};
use crate::bench::report::Row;

const ENDPOINTS: usize = 3;
const CHANGES: usize = 20;
const CLIENTS: u32 = 8;
/// Timeout for a Service to become reachable.
const DEADLINE: Duration = Duration::from_secs(60);
/// Timeout of one connection attempt. Many attempts fail before a Service is programmed.
const CONNECT: Duration = Duration::from_millis(100);

/// Creates `count` Services backed by existing pods, and runs the measurements.
pub(crate) async fn measure(testbed: &mut Testbed, count: u32, rows: &mut Vec<Row>) -> anyhow::Result<()> {
    let api = testbed.api()?;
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
    ensure!(addresses.len() == ENDPOINTS, "only {} pods have an IP", addresses.len());

    progress(&format!("creating {count} services"));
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
    let first = testbed.ground.hosts()[0].netns.clone();
    wait_until_reachable(&first, &targets)?;
    let after = created.elapsed().as_secs_f64();
    rows.push(Row::single(
        &format!("{count} Services created to all reachable"),
        after,
        "s",
        None,
    ));

    let changes = changes(&api, &first, &slices, &targets, &addresses).await?;
    rows.push(Row::single(
        "endpoint change to effect, p50",
        median_ms(&changes),
        "ms",
        Some(50.0),
    ));

    progress("joining a second host");
    testbed.add_host().await?;
    let joined = Instant::now();
    let second = testbed.ground.hosts()[1].netns.clone();
    // The nftables rules are installed in one transaction. Probe only two Services first, because probing all takes
    // client time.
    wait_until_reachable(&second, &[targets[0], targets[targets.len() - 1]])?;
    let works = joined.elapsed().as_secs_f64();
    wait_until_reachable(&second, &targets)?;
    let asked = joined.elapsed().as_secs_f64();
    rows.extend([
        Row::single(
            &format!("new host ready to {count} Services reachable"),
            works,
            "s",
            Some(1.0),
        ),
        Row::single("new host ready to each Service probed", asked, "s", None),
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

/// Returns the address of each Service, indexed by its number.
async fn targets(api: &ApiClient, path: &str, count: u32) -> anyhow::Result<Vec<SocketAddr>> {
    let mut found = vec![None; count as usize];
    let list = api.get(path).await?.want(200)?.json()?;
    for service in list["items"].as_array().into_iter().flatten() {
        let name = service["metadata"]["name"].as_str().unwrap_or_default();
        let number: usize = name.trim_start_matches('s').parse()?;
        let ip: IpAddr = service["spec"]["clusterIP"].as_str().context("no address")?.parse()?;
        *found.get_mut(number).context("unexpected Service")? = Some(SocketAddr::new(ip, 80));
    }
    found.into_iter().collect::<Option<_>>().context("a service is missing")
}

/// Waits until every target is reachable from `host`.
fn wait_until_reachable(host: &NetNamespace, targets: &[SocketAddr]) -> anyhow::Result<()> {
    host.run(|| {
        let began = Instant::now();
        for target in targets {
            while probe(target).is_err() {
                ensure!(
                    began.elapsed() < DEADLINE,
                    "{target} is not reachable after {} s",
                    DEADLINE.as_secs()
                );
            }
        }
        Ok(())
    })
}

/// Sends an HTTP request and returns the name of the pod that responds.
pub(crate) fn probe(target: &SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(target, CONNECT)?;
    stream.set_read_timeout(Some(CONNECT))?;
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let body = answer.rsplit("\r\n\r\n").next().unwrap_or_default();
    Ok(body.split(' ').next().unwrap_or_default().to_owned())
}

/// Switches Services to a different single endpoint, one at a time, and measures the time until it serves traffic.
async fn changes(
    api: &ApiClient,
    host: &NetNamespace,
    slices: &str,
    targets: &[SocketAddr],
    addresses: &[String],
) -> anyhow::Result<Samples> {
    let mut samples = Samples::default();
    for (number, target) in targets.iter().enumerate().take(CHANGES) {
        let path = format!("{slices}/s{number}");
        let mut names = Vec::new();
        // Set one endpoint and then another. Each response names the pod that served it.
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

/// Waits until a pod other than `before` responds. Without `before`, waits for 20 identical responses in a row.
fn settled(target: &SocketAddr, before: Option<&str>) -> anyhow::Result<String> {
    let began = Instant::now();
    let mut same = (String::new(), 0);
    while began.elapsed() < DEADLINE {
        let Ok(name) = probe(target) else { continue };
        match before {
            Some(before) if before != name => return Ok(name),
            Some(_) => {}
            None if same.0 == name => same.1 += 1,
            None => same = (name, 1),
        }
        // With three endpoints, the chance of this many identical responses is about one in a billion.
        if same.1 == 20 {
            return Ok(same.0);
        }
    }
    anyhow::bail!(
        "the endpoint change of {target} has no effect after {} s",
        DEADLINE.as_secs()
    )
}
