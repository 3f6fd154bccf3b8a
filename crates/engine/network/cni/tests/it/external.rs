//! External CNI plugins, faked by scripts that log their invocations.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use engenho_cni::{CniInstall, ExternalCni, Network, PortMapping, Protocol};
use serde_json::{Value, json};

use crate::it::api::Nodes;
use crate::it::node::Node;
use crate::it::testbed::{Testbed, eventually};

/// Creates a plugin that logs each invocation to a file in `log`, and runs `answer` for `ADD`.
fn script(dir: &Path, name: &str, answer: &str) {
    let log = dir.join("log");
    fs::create_dir_all(&log).unwrap();
    fs::create_dir_all(dir.join("bin")).unwrap();
    let text = format!(
        "#!/bin/sh\nn=$(ls {log} | wc -l)\n{{ echo \"$CNI_COMMAND {name} $CNI_IFNAME $CNI_ARGS\"; cat; }} > {log}/$n\n\
         [ $CNI_COMMAND != ADD ] || {{ {answer}; }}\n",
        log = log.display(),
    );
    let path = dir.join("bin").join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Returns the logged invocations: the first line and the configuration of each.
fn calls(dir: &Path) -> Vec<(String, Value)> {
    let read = |number: usize| {
        let text = fs::read_to_string(dir.join("log").join(number.to_string())).ok()?;
        let (line, configuration) = text.split_once('\n')?;
        Some((line.to_owned(), serde_json::from_str(configuration).unwrap()))
    };
    (0..).map_while(read).collect()
}

#[test]
fn plugin_chain_runs_in_order_for_add_and_in_reverse_for_del() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a] = testbed.machines(["a"]);
    let node = Node::start(&a, "a", &Nodes::new(&[]), |options, dir| {
        let dir = dir.path();
        let result = json!({
            "cniVersion": "1.0.0",
            "interfaces": [{"name": "br0"}, {"name": "eth0", "sandbox": "/x"}],
            "ips": [{"address": "10.5.0.1/16", "interface": 0}, {"address": "10.5.0.7/16", "interface": 1}],
        });
        script(dir, "first", &format!("echo '{result}'"));
        script(dir, "second", &format!("echo '{result}'"));
        script(
            dir,
            "broken",
            "echo '{\"code\": 11, \"msg\": \"no more\", \"details\": \"addresses\"}'; exit 1",
        );
        options.foreign = Some(ExternalCni {
            conf_dir: dir.join("net.d"),
            bin_dirs: vec![dir.join("nowhere"), dir.join("bin")],
        });
        fs::create_dir(dir.join("net.d")).unwrap();
        configure(dir, &["first", "second"]);
    });
    let dir = node.dir.path();
    let pod = node.attach(testbed.netns("pod"), &[], &[]).unwrap();
    assert_eq!(pod.addresses, ["10.5.0.7".parse::<std::net::IpAddr>().unwrap()]);
    // The configuration changes after the pod was attached.
    configure(dir, &["first", "broken"]);
    node.detach(&pod);
    let calls_of_pod = calls(dir);
    let lines: Vec<&str> = calls_of_pod
        .iter()
        .map(|(line, _)| line.rsplit_once(" eth0 ").unwrap().0)
        .collect();
    assert_eq!(lines, ["ADD first", "ADD second", "DEL second", "DEL first"]);
    assert!(
        calls_of_pod[0]
            .0
            .contains(&format!("K8S_POD_NAMESPACE=default;K8S_POD_NAME={}", pod.id))
    );
    let previous = |at: usize| calls_of_pod[at].1["prevResult"]["ips"][1]["address"].as_str();
    assert_eq!(
        [0, 1, 2, 3].map(previous),
        [None, Some("10.5.0.7/16"), Some("10.5.0.7/16"), Some("10.5.0.7/16")]
    );
    assert_eq!(calls_of_pod[1].1["name"], "net");

    let failed = node.attach(testbed.netns("late"), &[], &[]).err().unwrap();
    assert_eq!(failed.to_string(), "CNI plugin broken: no more: addresses");
    let rest: Vec<String> = calls(dir)[4..]
        .iter()
        .map(|(line, _)| line.split(" eth0 ").next().unwrap().to_owned())
        .collect();
    assert_eq!(rest, ["ADD first", "ADD broken", "DEL broken", "DEL first"]);
}

#[test]
fn chained_plugin_runs_after_the_built_in_network_and_only_for_its_own_pods() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a] = testbed.machines(["a"]);
    let nodes = Nodes::new(&[("a", "10.244.1.0/24", "192.168.9.1")]);
    let mut node = Node::start(&a, "a", &nodes, |_, _| {});
    let earlier = node.attach(testbed.netns("old"), &[], &[]).unwrap();
    node.stop();
    assert!(Network::open_chained(node.options.clone()).is_err());

    // This binary is engenho's plugin, without the lines of the test harness.
    let dir = node.dir.path().to_owned();
    let (program, tests) = (dir.join("engenho"), std::env::current_exe().unwrap());
    let entry = "--quiet --ignored --exact it::plugin::entry --nocapture | sed -n '/^{/,/^}/p'";
    fs::write(&program, format!("#!/bin/sh\n'{}' {entry}\n", tests.display())).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    script(&dir, "mesh", r#"echo '{"ips": [{"address": "10.244.1.3/32"}]}'"#);
    fs::create_dir_all(dir.join("net.d/engenho")).unwrap();
    fs::write(dir.join("net.d/engenho/mesh.conf"), r#"{"type": "mesh"}"#).unwrap();
    node.options.install = Some(CniInstall {
        program,
        conf_dir: dir.join("net.d"),
        bin_dirs: vec![dir.join("bin")],
    });
    node.network = Network::open_chained(node.options.clone()).unwrap();
    node.run(&nodes);
    eventually("the conflist is installed", || {
        let found = fs::metadata(dir.join("net.d/10-engenho.conflist"));
        found.map(drop).map_err(|error| error.to_string())
    });

    let pod = node.attach(testbed.netns("pod"), &[], &[]).unwrap();
    assert_eq!(earlier.netns.ask("10.244.1.3", 80), "10.244.1.2");
    node.detach(&earlier);
    node.detach(&pod);
    assert_eq!(node.ports(), Vec::<String>::new());
    let _left = node.attach(testbed.netns("left"), &[], &[]).unwrap();
    node.stop();
    a.block_on(async || engenho_cni::reset(&node.options).await).unwrap();

    let calls = calls(&dir);
    let commands: Vec<&str> = calls.iter().map(|(line, _)| &line[..3]).collect();
    assert_eq!(commands, ["ADD", "DEL", "ADD", "DEL"]);
    assert_eq!(calls[0].1["prevResult"]["ips"][0]["address"], "10.244.1.3/32");
    assert_eq!(calls[0].1["cniVersion"], "0.4.0");
}

/// Uses the CNI reference plugins if they are installed (Debian's `containernetworking-plugins`).
#[test]
fn reference_plugins_attach_a_pod_with_a_host_port() {
    let bin_dir = Path::new("/usr/lib/cni");
    if !["bridge", "host-local", "portmap"]
        .iter()
        .all(|name| bin_dir.join(name).exists())
    {
        println!("skipped: there are no plugins in {}", bin_dir.display());
        return;
    }
    let Some(mut testbed) = Testbed::new() else { return };
    let [a, world] = testbed.machines(["a", "world"]);
    let node = Node::start(&a, "a", &Nodes::new(&[]), |options, dir| {
        let conf_dir = dir.path().join("net.d");
        fs::create_dir(&conf_dir).unwrap();
        let ipam = json!({
            "type": "host-local", "dataDir": dir.path().join("leases"),
            "ranges": [[{"subnet": "10.5.0.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}],
        });
        let list = json!({"cniVersion": "1.0.0", "name": "usual", "plugins": [
            {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true, "ipam": ipam},
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ]});
        fs::write(conf_dir.join("10-usual.conflist"), list.to_string()).unwrap();
        options.foreign = Some(ExternalCni {
            conf_dir,
            bin_dirs: vec![bin_dir.to_owned()],
        });
    });
    let ports = [Protocol::Tcp, Protocol::Udp].map(|protocol| PortMapping {
        host_ip: None,
        host_port: 8080,
        protocol,
        container_port: 80,
    });
    let pod = node.attach(testbed.netns("pod"), &ports, &[]).unwrap();
    assert_eq!(pod.addresses, ["10.5.0.2".parse::<std::net::IpAddr>().unwrap()]);
    assert_eq!(node.netns.ask("10.5.0.2", 80), "10.5.0.1");
    assert_eq!(world.ask("192.168.9.1", 8080), "192.168.9.2");
    node.detach(&pod);
    assert!(!pod.netns.ip("link").contains("eth0"));
    assert!(!node.dir.path().join("leases/usual/10.5.0.2").exists());
}

#[test]
fn service_addresses_move_to_an_interface_that_calico_ignores() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a] = testbed.machines(["a"]);
    let node = Node::start(&a, "a", &Nodes::new(&[]), |options, dir| {
        options.foreign = Some(ExternalCni {
            conf_dir: dir.path().join("net.d"),
            bin_dirs: vec![dir.path().join("bin")],
        });
        fs::create_dir(dir.path().join("net.d")).unwrap();
        script(dir.path(), "first", "true");
        configure(dir.path(), &["first"]);
    });
    node.netns.ip("link add engenho-dns type bridge");
    let addresses = ["10.96.0.10".parse().unwrap()];
    node.netns
        .block_on(async || node.network.bind_service_addresses(&addresses).await)
        .unwrap();
    assert!(node.netns.ip("addr show cni-engenho-dns").contains("10.96.0.10"));
    assert!(!node.netns.ip("link").contains(" engenho-dns"));
}

fn configure(dir: &Path, plugins: &[&str]) {
    let plugins: Vec<Value> = plugins.iter().map(|plugin| json!({"type": plugin})).collect();
    let list = json!({"cniVersion": "1.0.0", "name": "net", "plugins": plugins});
    fs::write(dir.join("net.d/10-net.conflist"), list.to_string()).unwrap();
}
