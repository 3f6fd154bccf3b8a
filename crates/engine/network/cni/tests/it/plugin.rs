//! The CNI plugin as runtimes invoke it: a separate process, environment variables, and JSON on stdin.

use std::io::Write;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::it::api::Nodes;
use crate::it::node::Node;
use crate::it::testbed::{Netns, Testbed};

/// Entry point of the plugin: the tests below re-execute this test binary.
#[test]
#[ignore = "other tests run it as a CNI plugin"]
fn entry() -> ExitCode {
    if std::env::var_os("CNI_COMMAND").is_none() {
        return ExitCode::SUCCESS;
    }
    engenho_cni::cni_main(std::io::stdin(), |name| std::env::var(name).ok())
}

/// A fake container runtime on a node.
struct Runtime<'a> {
    node: &'a Node,
    /// The network configuration passed to the plugin.
    configuration: Value,
}

impl Runtime<'_> {
    fn command(&self, command: &str, pod: &Netns) -> Command {
        let mut process = Command::new("nsenter");
        process
            .arg(format!("--net={}", self.node.netns.path().display()))
            .arg(std::env::current_exe().unwrap())
            .args(["--ignored", "--exact", "it::plugin::entry", "--nocapture"])
            .env("CNI_COMMAND", command)
            .env("CNI_CONTAINERID", pod.path().file_name().unwrap())
            .env("CNI_NETNS", pod.path())
            .env("CNI_IFNAME", "eth0")
            .env("CNI_ARGS", "IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web")
            .env("CNI_PATH", "/opt/cni/bin")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        process
    }

    /// Invokes the plugin, and extracts its JSON from the test harness's output.
    fn call_with(&self, command: &str, pod: &Netns, more: &[(&str, Value)]) -> Result<Value, Value> {
        let mut configuration = self.configuration.clone();
        for (key, value) in more {
            configuration[*key] = value.clone();
        }
        let mut child = self.command(command, pod).spawn().unwrap();
        child
            .stdin
            .take()
            .unwrap()
            .write_all(configuration.to_string().as_bytes())
            .unwrap();
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let answer = match (text.find('{'), text.rfind('}')) {
            (Some(first), Some(last)) => serde_json::from_str(&text[first..=last]).unwrap(),
            _ => Value::Null,
        };
        if output.status.success() {
            Ok(answer)
        } else {
            Err(answer)
        }
    }

    fn call(&self, command: &str, pod: &Netns) -> Result<Value, Value> {
        self.call_with(command, pod, &[])
    }

    /// Returns the number of IPAM leases.
    fn leases(&self) -> usize {
        let files = std::fs::read_dir(&self.node.options.state_dir).unwrap();
        let paths = files.map(|entry| entry.unwrap().path());
        let is = |path: &std::path::PathBuf| path.file_name().unwrap().to_string_lossy().starts_with("leases-");
        let leases = paths.filter(is).map(|path| std::fs::read(path).unwrap());
        let leases = leases.map(|text| serde_json::from_slice::<Value>(&text).unwrap());
        leases.map(|leases| leases["held"].as_object().unwrap().len()).sum()
    }
}

fn node(testbed: &mut Testbed) -> Node {
    let [a] = testbed.machines(["a"]);
    let nodes = Nodes::new(&[("a", "10.244.1.0/24 fd44::/64", "192.168.9.1")]);
    Node::start(&a, "a", &nodes, |_, _| {})
}

fn runtime(node: &Node) -> Runtime<'_> {
    let ports = json!([
        {"HostPort": 8080, "ContainerPort": 80, "Protocol": "tcp", "HostIP": ""},
        {"HostPort": 8080, "ContainerPort": 80, "Protocol": "udp", "HostIP": ""},
    ]);
    let configuration = json!({
        "cniVersion": "1.1.0", "name": "engenho", "type": "engenho", "stateDir": node.options.state_dir,
        "runtimeConfig": {"portMappings": ports, "bandwidth": {"EgressRate": 80000000, "EgressBurst": 4294967295_u32}},
    });
    Runtime { node, configuration }
}

#[test]
fn add_check_del_and_gc_manage_an_attachment() {
    let Some(mut testbed) = Testbed::new() else { return };
    let (node, pod) = (node(&mut testbed), testbed.netns("pod"));
    let runtime = runtime(&node);
    assert_eq!(runtime.call("VERSION", &pod).unwrap()["cniVersion"], "1.1.0");
    runtime.call("STATUS", &pod).unwrap();

    let added = runtime.call("ADD", &pod).unwrap();
    assert_eq!(added["ips"][0]["address"], "10.244.1.2/32", "{added}");
    assert_eq!(added["interfaces"][2]["sandbox"], json!(pod.path()));
    pod.serve("::", 80);
    assert_eq!(node.netns.ask("10.244.1.2", 80), "10.244.1.1");
    assert_eq!(node.netns.ask("127.0.0.1", 8080), "10.244.1.1");
    let previous = [("prevResult", added)];
    assert_eq!(runtime.call_with("CHECK", &pod, &previous), Ok(Value::Null));
    let again = runtime.call("ADD", &pod).unwrap_err();
    assert!(
        again["details"]
            .as_str()
            .unwrap()
            .contains("interface eth0 already exists"),
        "{again}"
    );
    assert_eq!(node.netns.ask("10.244.1.2", 80), "10.244.1.1", "it is still there");

    pod.ip("addr del 10.244.1.2/32 dev eth0");
    let damaged = runtime.call_with("CHECK", &pod, &previous).unwrap_err();
    assert!(damaged["details"].as_str().unwrap().contains("10.244.1.2"), "{damaged}");
    runtime.call("DEL", &pod).unwrap();
    runtime.call("DEL", &pod).unwrap();
    assert_eq!((runtime.leases(), node.ports().len()), (0, 0));

    runtime.call("ADD", &pod).unwrap();
    let valid = |ids: &[&str]| {
        let valid: Vec<Value> = ids
            .iter()
            .map(|id| json!({"containerID": id, "ifname": "eth0"}))
            .collect();
        [("cni.dev/valid-attachments", json!(valid))]
    };
    let id = pod.path().file_name().unwrap().to_string_lossy().into_owned();
    runtime.call_with("GC", &pod, &valid(&[&id])).unwrap();
    assert_eq!(runtime.leases(), 1);
    runtime.call_with("GC", &pod, &valid(&["other"])).unwrap();
    assert_eq!((runtime.leases(), node.ports().len()), (0, 0));
}

#[test]
fn loopback_plugin_brings_up_lo() {
    let Some(mut testbed) = Testbed::new() else { return };
    let (node, pod) = (node(&mut testbed), testbed.netns("pod"));
    pod.ip("link set lo down");
    let runtime = Runtime {
        node: &node,
        configuration: json!({"cniVersion": "0.3.1", "name": "cni-loopback", "type": "loopback"}),
    };
    let added = runtime.call("ADD", &pod).unwrap();
    assert_eq!(
        (&added["ips"][0]["address"], &added["ips"][0]["version"]),
        (&json!("127.0.0.1/8"), &json!("4"))
    );
    assert!(pod.ip("link show lo").contains("UP"));
    runtime.call("DEL", &pod).unwrap();
}

#[test]
fn del_cleans_up_after_a_killed_add() {
    let Some(mut testbed) = Testbed::new() else { return };
    let node = node(&mut testbed);
    let runtime = runtime(&node);
    let mut half = 0;
    for delay_ms in (0..90).step_by(3) {
        let pod = testbed.netns(&format!("pod{delay_ms}"));
        let mut child = runtime.command("ADD", &pod).spawn().unwrap();
        child
            .stdin
            .take()
            .unwrap()
            .write_all(runtime.configuration.to_string().as_bytes())
            .unwrap();
        std::thread::sleep(Duration::from_millis(delay_ms));
        child.kill().unwrap();
        child.wait().unwrap();
        half += usize::from(runtime.leases() > 0);
        runtime.call("DEL", &pod).unwrap();
        assert_eq!(
            (runtime.leases(), node.ports()),
            (0, Vec::new()),
            "killed after {delay_ms} ms"
        );
        assert!(!pod.ip("link").contains("eth0"));
    }
    println!("{half} of 30 were killed after they had begun");
    let pod = testbed.netns("last");
    runtime.call("ADD", &pod).expect("the host ports are free");
    pod.serve("::", 80);
    assert_eq!(node.netns.ask("192.168.9.1", 8080), "192.168.9.1");
}
