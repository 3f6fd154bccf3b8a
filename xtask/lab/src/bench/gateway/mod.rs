//! Gateway benchmark. One host runs engenho, nginx and Traefik. The backend and the clients are outside it.

mod addresses;
mod peers;
mod rates;
mod routes;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use engenho_harness::{
    ApiClient, Cluster, ClusterBuilder, Host, NetnsTestbed, POLL_INTERVAL, eventually_every, web, with_hosts,
};
use serde_json::{Value, json};

use self::peers::{Certificate, Program};
use self::rates::Proxy;
use super::report::{Report, Row};

const SITE: &str = "site.example";
const BACKEND_PORT: u16 = 9000;
pub(crate) const GATEWAY_API: &str = "/apis/gateway.networking.k8s.io/v1/namespaces/default";
const DEADLINE: Duration = Duration::from_secs(120);

/// Arguments of `bench gateway`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The Traefik binary. nginx and h2load must be in PATH
    #[arg(long, value_name = "FILE", default_value = "traefik")]
    traefik: PathBuf,
    /// Duration of each load, in seconds
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of rounds; the report has the medians
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=50))]
    rounds: u8,
}

/// Runs all loads.
pub(crate) fn measure(binary: &Path, args: &Args) -> anyhow::Result<Report> {
    if let Some(reason) = NetnsTestbed::missing() {
        bail!("cannot create hosts on this machine: {reason}");
    }
    let mut rows = with_hosts(binary, 1, async |ground, cluster| run(args, ground, cluster).await)?;
    rows.extend(with_hosts(binary, addresses::HOSTS, async |ground, cluster| {
        addresses::measure(args, ground, cluster).await
    })?);
    Ok(Report::new(rows))
}

async fn run(args: &Args, ground: &NetnsTestbed, cluster: &mut Cluster) -> anyhow::Result<Vec<Row>> {
    ClusterBuilder::on(ground).grow(cluster, 1).await?;
    let (root, host, api) = (cluster.root(), &ground.hosts()[0], cluster.members[0].api()?);
    let (certificate, backend) = (
        Certificate::write(root)?,
        SocketAddr::from((ground.outside_address(), BACKEND_PORT)),
    );
    let _backend = Program::backend(root, backend)?;
    let nginx = Program::nginx(root, host, backend, [8081, 8444])?;
    let traefik = Program::traefik(&args.traefik, root, host, backend, [8082, 8445])?;
    configure(&api, ground.outside_address(), &certificate).await?;
    for port in [8080, 8081, 8082] {
        eventually_every("the proxy serves", DEADLINE, POLL_INTERVAL, async || {
            web::expect((host.address, port).into(), SITE, 200).await
        })
        .await?;
    }
    let data_plane = data_plane(host)?;
    let proxy = |name, ports, pids| Proxy { name, ports, pids };
    let proxies = [
        proxy("engenho", [8080, 8443], vec![data_plane]),
        proxy("nginx", [8081, 8444], nginx.pids()?),
        proxy("Traefik", [8082, 8445], traefik.pids()?),
    ];
    let mut rows = rates::compare(args, root, host.address, &proxies).await?;
    drop((nginx, traefik));
    rows.extend(routes::measure(&cluster.members[0], (host.address, 8080).into(), data_plane).await?);
    Ok(rows)
}

fn data_plane(host: &Host) -> anyhow::Result<u32> {
    let is_gateway =
        |pid: &u32| std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"engenho-gateway\n");
    host.processes()
        .into_iter()
        .find(is_gateway)
        .context("the data plane is not running")
}

pub(crate) fn route(name: &str, host: &str) -> Value {
    json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": name},
        "spec": {"parentRefs": [{"name": "site"}], "hostnames": [host], "rules": [{"backendRefs": [{"name": "site", "port": 80}]}]},
    })
}

async fn configure(api: &ApiClient, backend: Ipv4Addr, certificate: &Certificate) -> anyhow::Result<()> {
    let secret =
        json!({"type": "kubernetes.io/tls", "stringData": {"tls.crt": certificate.chain, "tls.key": certificate.key}});
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "site"}},
        "addressType": "IPv4", "ports": [{"port": BACKEND_PORT}], "endpoints": [{"addresses": [backend]}],
    });
    let gateway = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
        "spec": {"gatewayClassName": "engenho", "listeners": [
            {"name": "http", "protocol": "HTTP", "port": 8080},
            {"name": "https", "protocol": "HTTPS", "port": 8443, "tls": {"certificateRefs": [{"name": "site"}]}},
        ]},
    });
    let objects = [
        ("/api/v1/namespaces/default/secrets".to_owned(), secret),
        (
            "/api/v1/namespaces/default/services".to_owned(),
            json!({"spec": {"ports": [{"port": 80}]}}),
        ),
        (
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices".to_owned(),
            slice,
        ),
        (format!("{GATEWAY_API}/gateways"), gateway),
        (format!("{GATEWAY_API}/httproutes"), route("site", SITE)),
    ];
    for (path, mut object) in objects {
        object["metadata"]["name"] = "site".into();
        eventually_every(&path, DEADLINE, POLL_INTERVAL, async || {
            api.post(&path, &object).await?.want(201)
        })
        .await?;
    }
    Ok(())
}
