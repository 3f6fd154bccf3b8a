//! Test topology: a node with two pods, a node with one pod, and an external client. Each node runs its own proxy.

use std::net::IpAddr;

use engenho_client::fake::FakeApi;
use engenho_nft::testing::netns::{Netns, eventually};
use engenho_proxy::{Proxy, ProxySetup};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

/// `10.1.1.1` and `10.1.1.2` are pods of node `one`, `10.1.2.1` is a pod of node `two`, each also as `fd01:...`. The
/// nodes are `192.0.2.1` and `192.0.2.2`, the client `192.0.2.9`.
pub(crate) struct Testbed {
    pub api: FakeApi,
    pub client: Netns,
    pub one: Netns,
    pub two: Netns,
    pub a: Netns,
    pub b: Netns,
    pub c: Netns,
}

/// A proxy with its own runtime.
pub(crate) struct Running {
    pub proxy: Proxy,
    runtime: Runtime,
    stop: CancellationToken,
}

impl Running {
    /// Stops the proxy as the daemon does. The rules stay in the kernel.
    pub(crate) fn stop(self) {
        self.stop.cancel();
        self.runtime.block_on(self.proxy.stopped());
    }

    /// Waits for a pod's NetworkPolicies, as the runtime does before it starts containers.
    pub(crate) fn isolate(&self, name: &str, address: &str) {
        let addresses = [address.parse::<IpAddr>().unwrap()];
        let isolated = self.proxy.isolate("default", name, &addresses);
        let isolated = async { tokio::time::timeout(std::time::Duration::from_secs(10), isolated).await };
        self.runtime.block_on(isolated).expect("policies in time").unwrap();
    }
}

impl Testbed {
    /// Creates the topology. Prints the reason and returns `None` if network namespaces are unavailable.
    pub(crate) fn new() -> Option<Self> {
        let netns = || Netns::new().map_err(|reason| println!("skipped: {reason}")).ok();
        let testbed = Self {
            api: FakeApi::default(),
            client: netns()?,
            one: netns()?,
            two: netns()?,
            a: netns()?,
            b: netns()?,
            c: netns()?,
        };
        testbed.connect();
        for (pod, name, address) in [
            (&testbed.a, "a", "1.1"),
            (&testbed.b, "b", "1.2"),
            (&testbed.c, "c", "2.1"),
        ] {
            let (v4, v6) = (
                format!("10.1.{address}"),
                format!("fd01::{}", address.replace('.', ":")),
            );
            pod.serve(&format!("{v4}:80"), name);
            pod.serve(&format!("[{v6}]:80"), name);
        }
        let node = |name: &str, address: &str| json!({"kind": "Node", "metadata": {"name": name}, "status": {"addresses": [{"type": "InternalIP", "address": address}]}});
        testbed
            .api
            .put_all([node("one", "192.0.2.1"), node("two", "192.0.2.2")]);
        let namespace = json!({"kind": "Namespace", "metadata": {"name": "default", "labels": {"name": "default"}}});
        testbed.api.put_all([
            namespace,
            pod("a", "one", "1.1"),
            pod("b", "one", "1.2"),
            pod("c", "two", "2.1"),
        ]);
        Some(testbed)
    }

    fn connect(&self) {
        let join = |pod: &Netns, node: &Netns, port: &str, net: u8, last: u8| {
            let (v4, v6) = (format!("10.1.{net}.{last}/32"), format!("fd01::{net}:{last}/128"));
            pod.join("eth0", &[&v4, &v6], node, port, &["169.254.1.1/32", "fe80::1/64"]);
            pod.ip("route add 169.254.1.1 dev eth0\nroute add default via 169.254.1.1\n-6 route add default via fe80::1 dev eth0");
            node.ip(&format!("route add {v4} dev {port}\n-6 route add {v6} dev {port}"));
        };
        join(&self.a, &self.one, "pod-a", 1, 1);
        join(&self.b, &self.one, "pod-b", 1, 2);
        join(&self.c, &self.two, "pod-c", 2, 1);
        // The nodes and the client share an Ethernet segment, bridged in the client's namespace.
        self.client
            .ip("link add switch type bridge\nlink set switch up\naddr add 192.0.2.9/24 dev switch");
        self.client.ip("addr add 2001:db8::9/64 dev switch nodad");
        for (node, port, last) in [(&self.one, "port-1", 1), (&self.two, "port-2", 2)] {
            let (v4, v6) = (format!("192.0.2.{last}/24"), format!("2001:db8::{last}/64"));
            node.join("eth0", &[&v4, &v6], &self.client, port, &[]);
            self.client.ip(&format!("link set {port} master switch"));
            let other = 3 - last;
            node.ip(&format!(
                "route add 10.1.{other}.0/24 via 192.0.2.{other}\n-6 route add fd01::{other}:0/112 via 2001:db8::{other}"
            ));
            // The Service CIDR needs some route, as the default route provides on real hosts.
            node.ip("route add default via 192.0.2.9\n-6 route add default via 2001:db8::9");
            node.sysctl(&["net/ipv4/ip_forward=1", "net/ipv6/conf/all/forwarding=1"]);
        }
        self.client.ip("route add 10.96.0.0/16 via 192.0.2.1");
    }

    /// Starts the proxy of a node.
    pub(crate) fn start(&self, node: &str) -> Running {
        let (netns, address) = match node {
            "one" => (&self.one, "192.0.2.1"),
            _ => (&self.two, "192.0.2.2"),
        };
        let (api, node_name) = (self.api.clone(), node.to_owned());
        netns.run(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap();
            let stop = CancellationToken::new();
            let guard = runtime.enter();
            let mut options = ProxySetup::new(api.client(), node_name, stop.clone());
            options.node_addresses = vec![address.parse().unwrap()];
            options.pod_cidrs = vec!["10.1.0.0/16".parse().unwrap(), "fd01::/64".parse().unwrap()];
            let proxy = Proxy::start(options).unwrap();
            drop(guard);
            Running { proxy, runtime, stop }
        })
    }
}

/// Builds a running pod with the IP `10.1.{address}`.
pub(crate) fn pod(name: &str, node: &str, address: &str) -> Value {
    let ip = format!("10.1.{address}");
    let ips = json!([{"ip": ip}, {"ip": format!("fd01::{}", address.replace('.', ":"))}]);
    json!({
        "kind": "Pod", "metadata": {"namespace": "default", "name": name, "labels": {"name": name}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": [{"name": "http", "containerPort": 80}]}]},
        "status": {"phase": "Running", "podIP": ip, "podIPs": ips},
    })
}

/// Builds a Service with TCP and UDP port 80.
pub(crate) fn service(name: &str, addresses: &[&str], more: Value) -> Value {
    let mut spec = json!({"clusterIPs": addresses, "ports": [
        {"name": "tcp", "port": 80, "nodePort": 30080}, {"name": "udp", "port": 80, "protocol": "UDP", "nodePort": 30080}]});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    json!({"kind": "Service", "metadata": {"namespace": "default", "name": name}, "spec": spec})
}

/// Builds an EndpointSlice from pairs of node and pod IP, all of one IP family.
pub(crate) fn slice(service: &str, endpoints: &[(&str, &str)]) -> Value {
    let version = if endpoints.iter().any(|(_, address)| address.contains(':')) {
        "IPv6"
    } else {
        "IPv4"
    };
    let endpoint = |(node, address): &(&str, &str)| json!({"addresses": [address], "nodeName": node});
    json!({
        "kind": "EndpointSlice", "addressType": version, "endpoints": endpoints.iter().map(endpoint).collect::<Vec<_>>(),
        "metadata": {"namespace": "default", "name": format!("{service}-{version}").to_lowercase(),
            "labels": {"kubernetes.io/service-name": service}},
        "ports": [{"name": "tcp", "port": 80}, {"name": "udp", "port": 80, "protocol": "UDP"}],
    })
}

/// Connects over TCP until the reply is `answer`. A timeout counts as `none`.
pub(crate) fn expect(from: &Netns, to: &str, answer: &str) {
    eventually(&answer.to_owned(), || outcome(from.ask(to)));
}

/// Like [`expect`], over UDP.
pub(crate) fn expect_udp(from: &Netns, to: &str, answer: &str) {
    eventually(&answer.to_owned(), || outcome(from.ask_udp(to)));
}

/// Returns the reply, `refused` for a rejected connection, or `none` for any other error.
pub(crate) fn outcome(answer: std::io::Result<String>) -> String {
    answer.unwrap_or_else(|error| match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "refused".to_owned(),
        _ => "none".to_owned(),
    })
}
