//! Table tests of attach and detach decisions.

use serde_json::{Value, json};

use super::*;

const DRIVER: &str = "d.example.com";
const NOW: u64 = 1_700_000_000_000;

fn attachment(handle: &str, more: &Value) -> Arc<VolumeAttachment> {
    let name = names::attachment(DRIVER, handle, "n1");
    let mut attachment = json!({"metadata": {"name": name, "uid": handle}, "spec": {"attacher": DRIVER, "nodeName": "n1",
        "source": {"persistentVolumeName": handle}}, "status": {"attached": true}});
    if let Some(deleted) = more.get("deletionTimestamp") {
        attachment["metadata"]["deletionTimestamp"] = deleted.clone();
    }
    if let Some(status) = more.get("status") {
        attachment["status"] = status.clone();
    }
    Arc::new(serde_json::from_value(attachment).expect("an attachment"))
}

fn pod(name: &str, namespace: &str) -> Arc<Pod> {
    let pod = json!({"metadata": {"name": name, "namespace": namespace, "uid": name}});
    Arc::new(serde_json::from_value(pod).expect("a Pod"))
}

fn wanted(handle: &str, elsewhere: Option<Vec<Arc<Pod>>>) -> (String, Wanted) {
    let wanted = Wanted {
        driver: DRIVER.into(),
        handle: handle.into(),
        volume: handle.into(),
        pods: vec![pod("p", "n")],
        elsewhere,
    };
    (names::attachment(DRIVER, handle, "n1"), wanted)
}

/// Builds a Node with these volumes in `volumesAttached` and `volumesInUse`.
fn node(attached: &[&str], mounted: &[&str], ready: &str, taint: Option<&str>) -> Node {
    let unique = |handle: &&str| names::unique(DRIVER, handle);
    let attached: Vec<Value> = attached
        .iter()
        .map(|a| json!({"name": unique(a), "devicePath": ""}))
        .collect();
    let mounted: Vec<String> = mounted.iter().map(unique).collect();
    let taints: Vec<Value> = taint
        .iter()
        .map(|key| json!({"key": key, "effect": "NoExecute"}))
        .collect();
    let node = json!({"metadata": {"name": "n1"}, "spec": {"taints": taints}, "status": {
        "volumesAttached": attached, "volumesInUse": mounted, "conditions": [{"type": "Ready", "status": ready}]}});
    serde_json::from_value(node).expect("a node")
}

/// Formats a plan as lines of text.
fn lines(plan: &Plan) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    if let Some(attached) = &plan.attached {
        let names: Vec<&str> = attached
            .iter()
            .map(|volume| volume.name.rsplit('^').next().unwrap())
            .collect();
        lines.push(format!("report {}", names.join(",")));
    }
    let forced = |detach: &Detach| if detach.is_forced { "force" } else { "detach" };
    lines.extend(
        plan.detach
            .iter()
            .map(|detach| format!("{} {}", forced(detach), detach.uid)),
    );
    let volume = |made: &VolumeAttachment| made.spec.source.persistent_volume_name.clone().unwrap();
    lines.extend(plan.attach.iter().map(|made| format!("attach {}", volume(made))));
    lines.extend(
        plan.events
            .iter()
            .map(|event| format!("{}: {}", event.reason, event.message)),
    );
    lines.extend(plan.again_ms.map(|wait| format!("again after {wait}")));
    lines
}

#[test]
fn volumes_are_attached_and_safely_detached() {
    let minute = 60_000;
    let none = || Vec::new();
    let there = |more: Value| vec![attachment("a", &more)];
    let up = |attached: &[&str], mounted: &[&str]| Some(node(attached, mounted, "True", None));
    let down = |taint: Option<&str>| Some(node(&["a"], &["a"], "Unknown", taint));
    let attached = "SuccessfulAttachVolume: AttachVolume.Attach succeeded for volume \"a\"";
    let cases: Vec<(
        &str,
        Option<Node>,
        Vec<(String, Wanted)>,
        Vec<Arc<VolumeAttachment>>,
        u64,
        Vec<&str>,
    )> = vec![
        (
            "wanted",
            up(&[], &[]),
            vec![wanted("a", None)],
            none(),
            0,
            vec!["attach a"],
        ),
        (
            "attached",
            up(&[], &[]),
            vec![wanted("a", None)],
            there(json!({})),
            0,
            vec!["report a", attached],
        ),
        (
            "at rest",
            up(&["a"], &["a"]),
            vec![wanted("a", None)],
            there(json!({})),
            0,
            vec![],
        ),
        (
            "not attached yet",
            up(&[], &[]),
            vec![wanted("a", None)],
            there(json!({"status": {"attached": false}})),
            0,
            vec![],
        ),
        (
            "the driver fails",
            up(&[], &[]),
            vec![wanted("a", None)],
            there(json!({"status": {"attached": false, "attachError": {"message": "no slot"}}})),
            0,
            vec!["FailedAttachVolume: AttachVolume.Attach failed for volume \"a\" : no slot"],
        ),
        (
            "another node has it",
            up(&[], &[]),
            vec![wanted("a", Some(vec![pod("q", "n"), pod("r", "m")]))],
            none(),
            0,
            vec![
                "FailedAttachVolume: Multi-Attach error for volume \"a\" Volume is already used by pod(s) q and 1 pod(s) \
                 in different namespaces",
            ],
        ),
        (
            "another node does not let go of it yet",
            up(&[], &[]),
            vec![wanted("a", Some(vec![]))],
            none(),
            0,
            vec![
                "FailedAttachVolume: Multi-Attach error for volume \"a\" Volume is already exclusively attached to one \
                 node and can't be attached to another",
            ],
        ),
        (
            "not needed",
            up(&["a"], &[]),
            vec![],
            there(json!({})),
            0,
            vec!["report ", "detach a"],
        ),
        (
            "still mounted",
            up(&["a"], &["a"]),
            vec![],
            there(json!({})),
            60 * minute,
            vec![],
        ),
        (
            "being detached",
            up(&["a"], &[]),
            vec![],
            there(json!({"deletionTimestamp": "2023-11-14T22:13:20Z"})),
            0,
            vec!["report "],
        ),
        (
            "the node is silent",
            down(None),
            vec![],
            there(json!({})),
            minute,
            vec!["again after 300000"],
        ),
        (
            "for too long",
            down(None),
            vec![],
            there(json!({})),
            6 * minute,
            vec!["report ", "force a"],
        ),
        (
            "the node is off for good",
            down(Some("node.kubernetes.io/out-of-service")),
            vec![],
            there(json!({})),
            0,
            vec!["report ", "force a"],
        ),
        (
            "the node is gone",
            None,
            vec![],
            there(json!({})),
            0,
            vec!["again after 360000"],
        ),
        (
            "and stays so",
            None,
            vec![],
            there(json!({})),
            7 * minute,
            vec!["force a"],
        ),
    ];
    for (case, node, wanted, attachments, unwanted_ms, expected) in cases {
        let since = attachments
            .iter()
            .map(|found| (name(&found.metadata).to_owned(), NOW - unwanted_ms));
        let view = View {
            node_name: "n1",
            node: node.as_ref(),
            wanted: wanted.into_iter().collect(),
            unwanted_since: if unwanted_ms == 0 {
                BTreeMap::new()
            } else {
                since.collect()
            },
            attachments: &attachments,
        };
        assert_eq!(lines(&view.plan(NOW)), expected, "{case}");
    }
}

#[test]
fn mounted_volume_of_an_unhealthy_member_is_not_force_detached() {
    let attachments = [attachment("a", &json!({}))];
    let after_an_hour = |reason: &str, taint: Option<&str>| {
        let mut node = node(&["a"], &["a"], "False", taint);
        node.status.as_mut().unwrap().conditions.as_mut().unwrap()[0].reason = Some(reason.to_owned());
        let view = View {
            node_name: "n1",
            node: Some(&node),
            wanted: BTreeMap::new(),
            attachments: &attachments,
            unwanted_since: BTreeMap::from([(names::attachment(DRIVER, "a", "n1"), NOW - 3_600_000)]),
        };
        lines(&view.plan(NOW))
    };
    for reason in ["DiskStalled", "DiskFailed", "RuntimeFailed"] {
        assert!(after_an_hour(reason, None).is_empty(), "{reason}");
    }
    assert_eq!(after_an_hour("KubeletNotReady", None), ["report ", "force a"]);
    assert_eq!(
        after_an_hour("DiskStalled", Some(OUT_OF_SERVICE)),
        ["report ", "force a"]
    );
}

#[test]
fn foreign_attachments_are_ignored() {
    let mut foreign = (*attachment("a", &json!({}))).clone();
    foreign.metadata.name = Some("mine".into());
    let node = node(&[], &[], "True", None);
    let view = View {
        node_name: "n1",
        node: Some(&node),
        wanted: BTreeMap::new(),
        attachments: &[Arc::new(foreign)],
        unwanted_since: BTreeMap::new(),
    };
    assert!(lines(&view.plan(NOW)).is_empty());
}
