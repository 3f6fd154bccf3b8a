//! Throughput and latency between pods on two hosts, with and without `--pod-encryption`.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use engenho_harness::{POLL_INTERVAL, Samples, eventually_every};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::{Value, json};

use super::{NAMESPACE, Testbed, pods};
use crate::bench::api::progress;
use crate::bench::report::Row;

const DEADLINE: Duration = Duration::from_secs(60);
const STREAM_TIME: Duration = Duration::from_secs(10);
const ROUND_TRIPS: usize = 5_000;

/// A running pod.
struct Pod {
    address: IpAddr,
    netns: File,
}

/// Sets `pod-encryption`, and waits until each host routes to its peer through `interface`.
async fn switch(testbed: &Testbed, value: &str, interface: &str, peers: [&Pod; 2]) -> Result<()> {
    let set = ["config", "set", "pod-encryption", value];
    testbed.cluster.members[0].cli(&set).await?.ok()?;
    eventually_every("both hosts have switched", DEADLINE, POLL_INTERVAL, async || {
        for (host, peer) in testbed.ground.hosts().iter().zip(peers) {
            let mut command = host.netns.command("ip");
            let route = command.args(["route", "get", &peer.address.to_string()]).output()?;
            let route = String::from_utf8_lossy(&route.stdout);
            ensure!(route.contains(interface), "{route}");
        }
        Ok(())
    })
    .await
}

/// Adds a second host, and measures the same two pods before and after encryption is turned on.
pub(crate) async fn measure(testbed: &mut Testbed, rows: &mut Vec<Row>) -> Result<()> {
    testbed.add_host().await?;
    testbed.ready("n2").await?;
    let (client, server) = (start(testbed, "n1").await?, start(testbed, "n2").await?);
    switch(testbed, "off", "engenho-vx", [&server, &client]).await?;
    progress("measuring VXLAN");
    let plain = traffic(&client, &server).await?;
    switch(testbed, "on", "engenho-wg", [&server, &client]).await?;
    progress("measuring WireGuard");
    let encrypted = traffic(&client, &server).await?;

    for (name, (mbit_s, round_trips)) in [("VXLAN", &plain), ("WireGuard", &encrypted)] {
        rows.push(Row::single(&format!("{name}: one TCP stream"), *mbit_s, "Mbit/s", None));
        for percent in [50, 99] {
            let micros = round_trips.percentile(percent).unwrap_or_default().as_secs_f64() * 1e6;
            rows.push(Row::single(
                &format!("{name}: round trip, p{percent}"),
                micros,
                "µs",
                None,
            ));
        }
    }
    let ratio = encrypted.0 / plain.0;
    rows.push(Row::single("WireGuard / VXLAN throughput", ratio, "x", None));
    Ok(())
}

async fn start(testbed: &Testbed, node: &str) -> Result<Pod> {
    let (api, path) = (testbed.api()?, format!("/api/v1/namespaces/{NAMESPACE}/pods"));
    let mut pod = pods::pod(node);
    pod["spec"]["nodeName"] = json!(node);
    api.post(&path, &pod).await?.want(201)?;
    eventually_every("the pod runs", DEADLINE, POLL_INTERVAL, async || {
        let pod: Value = api.get(&format!("{path}/{node}")).await?.want(200)?.json()?;
        ensure!(pod["status"]["phase"] == "Running", "{}", pod["status"]);
        let uid = pod["metadata"]["uid"].as_str().context("no uid")?;
        let mut processes = fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
        let process = processes.find(|dir| fs::read_to_string(dir.join("cgroup")).is_ok_and(|text| text.contains(uid)));
        Ok(Pod {
            address: pod["status"]["podIP"].as_str().context("no address")?.parse()?,
            netns: File::open(process.context("no process in the pod's cgroup")?.join("ns/net"))?,
        })
    })
    .await
}

impl Pod {
    /// Creates a socket in the pod's network namespace.
    fn open<T: Send>(&self, create: impl FnOnce() -> std::io::Result<T> + Send) -> Result<T> {
        let job = || {
            move_into_link_name_space(self.netns.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(create()?)
        };
        std::thread::scope(|scope| scope.spawn(job).join())
            .map_err(|_| anyhow!("the thread in the pod's network namespace panicked"))?
    }
}

/// Returns the throughput of one TCP stream in Mbit/s, and the round-trip times of one-byte messages.
async fn traffic(client: &Pod, server: &Pod) -> Result<(f64, Samples)> {
    let listener = server.open(|| TcpListener::bind((server.address, 0)))?;
    let address = listener.local_addr()?;
    let mut near = eventually_every("the pods reach each other", DEADLINE, POLL_INTERVAL, async || {
        client.open(|| TcpStream::connect_timeout(&address, Duration::from_secs(1)))
    })
    .await?;
    let (mut far, _) = listener.accept()?;
    for stream in [&near, &far] {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.set_write_timeout(Some(DEADLINE))?;
    }
    let receiver = std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 18];
        for _ in 0..ROUND_TRIPS {
            far.read_exact(&mut buffer[..1])?;
            far.write_all(&buffer[..1])?;
        }
        let (began, mut bytes) = (Instant::now(), 0);
        loop {
            match far.read(&mut buffer)? {
                0 => return std::io::Result::Ok(bytes as f64 * 8e-6 / began.elapsed().as_secs_f64()),
                count => bytes += count,
            }
        }
    });
    let (mut buffer, mut round_trips) = (vec![0; 1 << 18], Samples::default());
    for _ in 0..ROUND_TRIPS {
        let began = Instant::now();
        near.write_all(&buffer[..1])?;
        near.read_exact(&mut buffer[..1])?;
        round_trips.add(began.elapsed());
    }
    let began = Instant::now();
    while began.elapsed() < STREAM_TIME {
        near.write_all(&buffer)?;
    }
    drop(near);
    let rate = receiver.join().map_err(|_| anyhow!("the receiver panicked"))??;
    Ok((rate, round_trips))
}
