use serde_json::{Value, json};

use super::*;

fn node(change: impl FnOnce(&mut Value)) -> Node {
    let allocatable = json!({"cpu": "2", "memory": "4Gi", "pods": "3", "example.com/gpu": "1"});
    let mut node = json!({"metadata": {"name": "n1", "labels": {"disk": "ssd"}}, "spec": {},
        "status": {"allocatable": allocatable}});
    change(&mut node);
    serde_json::from_value(node).unwrap()
}

fn pod(uid: &str, spec: Value) -> Pod {
    let mut spec = spec;
    if spec["containers"].is_null() {
        spec["containers"] = json!([{"name": "c"}]);
    }
    let metadata = json!({"name": uid, "namespace": "ns", "uid": uid});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

fn asking(uid: &str, cpu: &str, memory: &str) -> Pod {
    let requests = json!({"requests": {"cpu": cpu, "memory": memory}});
    pod(uid, json!({"containers": [{"name": "c", "resources": requests}]}))
}

fn refused(pod: &Pod, others: &[&Pod], node: &Node) -> (String, String) {
    let refusal = admit(pod, others, node, &NodeSettings::new(engenho_features::Features::V1_34)).unwrap_err();
    (refusal.reason, refusal.message)
}

#[test]
fn pods_that_fit_are_admitted() {
    let node = node(|_| {});
    let others = [&asking("a", "500m", "1Gi"), &asking("b", "1", "1Gi")];
    assert_eq!(
        admit(
            &asking("c", "500m", "2Gi"),
            &others,
            &node,
            &NodeSettings::new(engenho_features::Features::V1_34)
        ),
        Ok(())
    );
    // The pod is not counted against itself.
    assert_eq!(
        admit(
            &asking("b", "1500m", "1Gi"),
            &others,
            &node,
            &NodeSettings::new(engenho_features::Features::V1_34)
        ),
        Ok(())
    );
    let elsewhere = json!({"requests": {"example.com/other": "5"}});
    let elsewhere = pod("d", json!({"containers": [{"name": "c", "resources": elsewhere}]}));
    assert_eq!(
        admit(
            &elsewhere,
            &others,
            &node,
            &NodeSettings::new(engenho_features::Features::V1_34)
        ),
        Ok(())
    );
}

#[test]
fn rejection_names_the_insufficient_resource() {
    let node = node(|_| {});
    let (a, b, c) = (
        asking("a", "500m", "1Gi"),
        asking("b", "1", "1Gi"),
        asking("c", "0", "0"),
    );
    let gpu = |uid: &str| {
        let gpu = json!({"requests": {"example.com/gpu": "1"}, "limits": {"example.com/gpu": "1"}});
        pod(uid, json!({"containers": [{"name": "c", "resources": gpu}]}))
    };
    let enough = "Node didn't have enough resource:";
    let table = [
        (
            asking("x", "600m", "1Gi"),
            vec![&a, &b],
            "OutOfcpu",
            "cpu, requested: 600, used: 1500, capacity: 2000",
        ),
        (
            asking("x", "100m", "3Gi"),
            vec![&a, &b],
            "OutOfmemory",
            "memory, requested: 3221225472, used: 2147483648, capacity: 4294967296",
        ),
        (
            asking("x", "1m", "1"),
            vec![&a, &b, &c],
            "OutOfpods",
            "pods, requested: 1, used: 3, capacity: 3",
        ),
    ];
    for (pod, others, reason, message) in table {
        assert_eq!(
            refused(&pod, &others, &node),
            (reason.to_owned(), format!("{enough} {message}"))
        );
    }
    let message = format!("{enough} example.com/gpu, requested: 1, used: 1, capacity: 1");
    assert_eq!(
        refused(&gpu("x"), &[&gpu("y")], &node),
        ("OutOfexample.com/gpu".to_owned(), message)
    );
}

#[test]
fn affinity_ports_and_taints_are_checked() {
    let tainted = |node: &mut Value| node["spec"]["taints"] = json!([{"key": "k", "effect": "NoExecute"}]);
    let port = |ip: &str| json!({"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80, "hostIP": ip}]}]});
    let with_port = pod("p", port("192.0.2.1"));
    let required =
        json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "In", "values": ["hdd"]}]}]});
    let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}});
    let affinity_message = "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
    let ports = "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
    let table = [
        (
            json!({"nodeSelector": {"disk": "hdd"}}),
            "NodeAffinity",
            affinity_message,
        ),
        (json!({"affinity": affinity}), "NodeAffinity", affinity_message),
        (
            json!({"nodeName": "n2"}),
            "NodeName",
            "Predicate NodeName failed: node(s) didn't match the requested node name",
        ),
        (port("0.0.0.0"), "NodePorts", ports),
        (port("192.0.2.1"), "NodePorts", ports),
        (
            json!({"os": {"name": "windows"}}),
            "PodOSNotSupported",
            "Failed to admit pod as the OS field doesn't match node OS",
        ),
        (
            json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}}),
            "SupplementalGroupsPolicyNotSupported",
            "SupplementalGroupsPolicy=Strict is not supported in this node",
        ),
        (
            json!({"securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}}}),
            "AppArmor",
            "Cannot enforce AppArmor: AppArmor is not enabled on the host",
        ),
    ];
    for (spec, reason, message) in table {
        let refused = refused(&pod("x", spec), &[&with_port], &node(|_| {}));
        assert_eq!(refused, (reason.to_owned(), message.to_owned()));
    }
    let free = pod("x", port("192.0.2.2"));
    assert_eq!(
        admit(
            &free,
            &[&with_port],
            &node(|_| {}),
            &NodeSettings::new(engenho_features::Features::V1_34)
        ),
        Ok(())
    );
    let (reason, _) = refused(&pod("x", json!({})), &[], &node(tainted));
    assert_eq!(reason, "TaintToleration");
    let tolerant = pod("x", json!({"tolerations": [{"operator": "Exists"}]}));
    assert_eq!(
        admit(
            &tolerant,
            &[],
            &node(tainted),
            &NodeSettings::new(engenho_features::Features::V1_34)
        ),
        Ok(())
    );
}

#[test]
fn node_pressure_rejects_non_critical_pods() {
    let under = |types: &[&str]| {
        let conditions: Vec<Value> = types
            .iter()
            .map(|name| json!({"type": name, "status": "True"}))
            .collect();
        node(|node| node["status"]["conditions"] = json!(conditions))
    };
    let (free, burstable) = (pod("x", json!({})), asking("y", "1m", "1"));
    let memory = under(&["MemoryPressure"]);
    let message = "The node had condition: [MemoryPressure]. ".to_owned();
    assert_eq!(refused(&free, &[], &memory), ("Evicted".to_owned(), message));
    assert_eq!(
        admit(
            &burstable,
            &[],
            &memory,
            &NodeSettings::new(engenho_features::Features::V1_34)
        ),
        Ok(())
    );
    let both = under(&["DiskPressure", "MemoryPressure"]);
    let (_, message) = refused(&burstable, &[], &both);
    assert_eq!(message, "The node had condition: [MemoryPressure DiskPressure]. ");
    let critical = pod("z", json!({"priority": 2_000_000_000}));
    assert_eq!(
        admit(
            &critical,
            &[],
            &both,
            &NodeSettings::new(engenho_features::Features::V1_34)
        ),
        Ok(())
    );
}

#[test]
fn unlisted_and_host_sysctls_are_forbidden() {
    let node = node(|_| {});
    let settings = NodeSettings {
        allowed_sysctls: vec!["net.core.*".to_owned(), "kernel.msgmax".to_owned(), "vm.*".to_owned()],
        ..NodeSettings::new(engenho_features::Features::V1_34)
    };
    let told = |name: &str, spec: Value| {
        let mut spec = spec;
        spec["securityContext"] = json!({"sysctls": [{"name": name, "value": "1"}]});
        let refusal = admit(&pod("x", spec), &[], &node, &settings).err();
        refusal.map(|refusal| (refusal.reason, refusal.message))
    };
    let forbidden = |why: &str| Some(("SysctlForbidden".to_owned(), format!("forbidden sysctl: {why}")));
    for name in [
        "net.ipv4.tcp_syncookies",
        "net/core/somaxconn",
        "kernel.msgmax",
        "net.ipv4.tcp_rmem",
    ] {
        assert_eq!(told(name, json!({})), None, "{name}");
    }
    assert_eq!(
        told("vm.swappiness", json!({})),
        forbidden("\"vm.swappiness\" not allowlisted")
    );
    assert_eq!(
        told("net.ipv4.ip_forward", json!({})),
        forbidden("\"net.ipv4.ip_forward\" not allowlisted")
    );
    assert_eq!(
        told("net.core.somaxconn", json!({"hostNetwork": true})),
        forbidden("\"net.core.somaxconn\" not allowed with host Net enabled")
    );
    assert_eq!(
        told("kernel.shm_rmid_forced", json!({"hostIPC": true})),
        forbidden("\"kernel.shm_rmid_forced\" not allowed with host IPC enabled")
    );
}

#[test]
fn critical_pod_preempts_others() {
    let node = node(|_| {});
    let free = pod("free", json!({}));
    let (small, large) = (asking("small", "500m", "1Gi"), asking("large", "1500m", "1Gi"));
    let others = [&free, &small, &large];
    let mut critical = asking("critical", "400m", "1Gi");
    critical.spec.as_mut().unwrap().priority = Some(2_000_000_000);
    let refusal = admit(
        &critical,
        &others,
        &node,
        &NodeSettings::new(engenho_features::Features::V1_34),
    )
    .unwrap_err();
    assert_eq!((refusal.reason.as_str(), refusal.shortages.len()), ("OutOfpods", 2));
    let ended = pods_to_preempt(&critical, &others, &refusal.shortages).unwrap();
    assert_eq!(ended.iter().map(|pod| pods::name(pod)).collect::<Vec<_>>(), ["small"]);
    let without_room = pods_to_preempt(&critical, &[&free], &refusal.shortages);
    assert_eq!(without_room, None);
    critical.spec.as_mut().unwrap().node_selector = Some([("disk".to_owned(), "hdd".to_owned())].into());
    let refusal = admit(
        &critical,
        &others,
        &node,
        &NodeSettings::new(engenho_features::Features::V1_34),
    )
    .unwrap_err();
    assert_eq!((refusal.reason.as_str(), refusal.shortages.len()), ("NodeAffinity", 0));
}

#[test]
fn extended_resource_from_dra_needs_no_allocatable() {
    let (node, resources) = (node(|_| {}), json!({"requests": {"example.com/gpu": "2"}}));
    let mut pod = pod("a", json!({"containers": [{"name": "c", "resources": resources}]}));
    assert_eq!(refused(&pod, &[], &node).0, "OutOfexample.com/gpu");
    let mapping = json!({"containerName": "c", "resourceName": "example.com/gpu", "requestName": "r"});
    let claim = json!({"resourceClaimName": "e", "requestMappings": [mapping]});
    pod.status = serde_json::from_value(json!({"extendedResourceClaimStatus": claim})).unwrap();
    assert_eq!(
        admit(&pod, &[], &node, &NodeSettings::new(engenho_features::Features::V1_34)),
        Ok(())
    );
}
