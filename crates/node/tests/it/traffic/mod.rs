//! Virtual IPs, Gateways, certificates and logins. The backend and the clients are outside the hosts.

mod acme;
mod addresses;
mod login;

use std::net::Ipv4Addr;

use engenho_harness::{ApiClient, Cluster, ClusterBuilder, NetnsTestbed, eventually, with_hosts};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::support::{SETTLED, binary, slot};

const SITE: &str = "site.example";
const GATEWAY_API: &str = "/apis/gateway.networking.k8s.io/v1/namespaces/default";

/// Runs a test against three members with these flags.
fn on_three_hosts(flags: &[&str], test: impl AsyncFnOnce(&NetnsTestbed, &mut Cluster) -> anyhow::Result<()> + Send) {
    on_hosts(3, flags, test);
}

fn on_hosts(
    count: u8,
    flags: &[&str],
    test: impl AsyncFnOnce(&NetnsTestbed, &mut Cluster) -> anyhow::Result<()> + Send,
) {
    if let Some(reason) = NetnsTestbed::missing() {
        return eprintln!("skipped: {reason}");
    }
    let _slot = slot();
    let result = with_hosts(binary(), count, async |ground, cluster| {
        ClusterBuilder::on(ground)
            .flags(flags)
            .grow(cluster, count.into())
            .await?;
        cluster.settled(SETTLED).await?;
        test(ground, cluster).await
    });
    if let Err(error) = result {
        panic!("{error:#}");
    }
}

/// Starts a server that answers every request with 200, and returns its port.
async fn backend(address: Ipv4Addr) -> anyhow::Result<u16> {
    let listener = TcpListener::bind((address, 0)).await?;
    let port = listener.local_addr()?.port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (reader, mut writer) = stream.split();
                let mut lines = BufReader::new(reader).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    if line.is_empty() {
                        let _ = writer.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
                    }
                }
            });
        }
    });
    Ok(port)
}

/// Creates a Gateway with these annotations and listeners, and a route to a new backend.
async fn create_site(
    api: &ApiClient,
    ground: &NetnsTestbed,
    annotations: Value,
    listeners: Value,
) -> anyhow::Result<()> {
    let (address, version) = (ground.outside_address(), "gateway.networking.k8s.io/v1");
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": "site"}},
        "addressType": "IPv4", "ports": [{"port": backend(address).await?}], "endpoints": [{"addresses": [address]}],
    });
    let gateway = json!({
        "apiVersion": version, "kind": "Gateway", "metadata": {"annotations": annotations},
        "spec": {"gatewayClassName": "engenho", "listeners": listeners},
    });
    let route = json!({
        "apiVersion": version, "kind": "HTTPRoute",
        "spec": {"parentRefs": [{"name": "site"}], "rules": [{"backendRefs": [{"name": "site", "port": 80}]}]},
    });
    for (path, mut object) in [
        (
            "/api/v1/namespaces/default/services".to_owned(),
            json!({"spec": {"ports": [{"port": 80}]}}),
        ),
        (
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices".to_owned(),
            slice,
        ),
        (format!("{GATEWAY_API}/gateways"), gateway),
        (format!("{GATEWAY_API}/httproutes"), route),
    ] {
        object["metadata"]["name"] = "site".into();
        create(api, &path, &object).await?;
    }
    Ok(())
}

/// Creates an object in the collection at `path`, with retries.
async fn create(api: &ApiClient, path: &str, object: &Value) -> anyhow::Result<()> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    eventually(path, SETTLED, async || {
        let reply = api.post(path, object).await?;
        // An earlier attempt that failed or timed out may have been applied.
        match reply.status {
            409 => api.get(&format!("{path}/{name}")).await?.want(200),
            _ => reply.want(201),
        }
    })
    .await?;
    Ok(())
}
