//! Formatting of the cluster status as a table, as the stable JSON output, and as a list of changes.

use engenho_admin::api::{FullStatus, UpgradeStatus};
use engenho_admin::findings::is_alarm;
use engenho_admin::kubernetes::KubernetesStatus;
use foundation::finding::{Finding, Severity};
use revoada::member::{LinkStatus, MemberStatus, Status, TransitionStatus};
use revoada_core::MemberId;
use serde_json::{Value, json};

use super::exceptions::{describe_missing, exceptions, verdict};
use super::{bytes, duration, plural, rfc3339, table};
use super::{clean, formation};

/// Returns the status as JSON, with the start times of transitions in RFC 3339.
pub fn status_json(status: &FullStatus) -> Result<Value, serde_json::Error> {
    let mut value = serde_json::to_value(status)?;
    let transitions = value.get_mut("transitions").and_then(Value::as_array_mut);
    for transition in transitions.into_iter().flatten().filter_map(Value::as_object_mut) {
        if let Some(since) = transition.remove("sinceMs") {
            let text = since.as_u64().map_or(Value::Null, |since| json!(rfc3339(since)));
            transition.insert("since".to_owned(), text);
        }
    }
    Ok(value)
}

/// Formats the status as a table. `now_ms` is the current time in milliseconds since the Unix epoch.
pub fn status_table(
    status: &FullStatus,
    kubernetes: Option<&KubernetesStatus>,
    links: &[LinkStatus],
    wide: bool,
    now_ms: u64,
) -> String {
    let cluster = &status.cluster;
    let mut lines = vec![head("Verdict", &verdict(status))];
    lines.extend(exceptions(status).iter().map(|it| head(it.label, &it.text)));
    lines.extend([
        head(
            "Cluster",
            &format!(
                "{}, epoch {}, term {}",
                cluster.cluster_id.short(),
                cluster.epoch,
                cluster.term
            ),
        ),
        head(
            "Leader",
            &format!(
                "{}, quorum {}",
                leader_name(cluster),
                if cluster.quorum { "yes" } else { "no" }
            ),
        ),
        head("Formation", &formation::summary(cluster)),
        head(
            "Chain",
            &format!(
                "{}, {} sealed, head {}",
                plural(cluster.chain.height as usize, "block"),
                cluster.chain.sealed,
                cluster.chain.head.short()
            ),
        ),
    ]);
    if let Some(KubernetesStatus { version, pending, .. }) = kubernetes {
        let text = match pending.is_empty() {
            true => version.clone(),
            false => format!("{version}, not yet on {}", pending.join(", ")),
        };
        lines.push(head("Kubernetes", &clean(&text)));
    }
    if status.replica {
        let store = &status.store;
        lines.push(head(
            "Store",
            &format!(
                "revision {}, {} keys, {}",
                store.revision,
                store.keys,
                bytes(store.bytes)
            ),
        ));
    }
    if let Some(encryption) = &status.pod_encryption {
        let text = match &encryption.off[..] {
            [] => "encrypted between all members".to_owned(),
            off => format!("encrypted, except to and from {}", clean(&off.join(", "))),
        };
        lines.push(head("Pod network", &text));
    }
    if let Some(saved) = &status.snapshot.last {
        let (age, path) = (
            duration(now_ms.saturating_sub(saved.created_ms)),
            saved.path.to_string_lossy(),
        );
        lines.push(head("Snapshot", &format!("{age} ago, {}", clean(&path))));
    }
    if let Some(point) = &status.recovery_point {
        let text = format!(
            "{} ago, {} recovery point {:.8} with {} and {}",
            duration(now_ms.saturating_sub(point.time_ms)),
            if point.lacking == 0 { "complete" } else { "incomplete" },
            point.id,
            plural(point.claims as usize, "claim"),
            plural(point.images as usize, "image")
        );
        lines.push(head("Backup", &text));
    }
    if let Some(upgrade) = status.upgrade.as_ref().filter(|upgrade| upgrade.phase != "Completed") {
        lines.push(head("Upgrade", &upgrade_words(upgrade)));
    }
    for transition in &cluster.transitions {
        let age = duration(now_ms.saturating_sub(transition.since_ms));
        lines.push(head(
            "Transition",
            &format!("{}, for {age}", describe_transition(cluster, transition)),
        ));
    }
    let mut header = vec!["NAME", "ID", "ROLE", "STATE", "API", "READY", "LAG", "ZONE", "VERSION"];
    if wide {
        header.extend(["APPLIED", "HOLD", "ADDRESSES", "FULL ID"]);
    }
    header.extend(links.first().map(|_| "LINK"));
    let linked_row = |member: &MemberStatus| {
        let mut row = row(cluster, member, wide);
        row.extend(
            links
                .first()
                .map(|_| match links.iter().find(|link| link.member == member.id) {
                    Some(link) if link.rtt_ms == 0 => format!("{}, <1 ms", path(cluster, link)),
                    Some(link) => format!("{}, {} ms", path(cluster, link), link.rtt_ms),
                    None => "-".to_owned(),
                }),
        );
        row
    };
    let rows = cluster.members.iter().map(linked_row).collect();
    format!("{}\n\n{}\n", lines.join("\n"), table(&header, rows))
}

/// Describes an upgrade in one line.
pub fn upgrade_words(upgrade: &UpgradeStatus) -> String {
    let mut line = format!("to {}: {}", upgrade.version, upgrade.phase.to_lowercase());
    if let Some(reason) = &upgrade.reason {
        line += &format!(" ({reason})");
    }
    let restarting = upgrade.restarting.as_slice();
    for (label, names) in [
        ("done", &upgrade.done[..]),
        ("restarting", restarting),
        ("opted out", &upgrade.skipped),
    ] {
        if !names.is_empty() {
            line += &format!("; {label}: {}", names.join(", "));
        }
    }
    clean(&line)
}

fn head(title: &str, text: &str) -> String {
    format!("{title:<12}{text}")
}

fn row(cluster: &Status, member: &MemberStatus, wide: bool) -> Vec<String> {
    let dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let leads = cluster.leader == Some(member.id);
    let mut row = vec![
        format!("{}{}", clean(&member.name), if member.is_self { "*" } else { "" }),
        member.id.short(),
        match member.class {
            _ if leads => format!("{} (leader)", member.role),
            revoada_core::Class::Node => format!("{} (node)", member.role),
            _ => member.role.to_string(),
        },
        clean(&member.state),
        dash(clean(&member.api)),
        if member.api_ready { "yes" } else { "no" }.to_owned(),
        match member.role.is_replica() {
            true => member.lag.to_string(),
            false => "-".to_owned(),
        },
        dash(clean(&member.zone)),
        match member.commit.as_str() {
            "" => dash(clean(&member.version)),
            commit => clean(&format!("{}+{commit:.7}", member.version)),
        },
    ];
    if wide {
        let addresses: Vec<_> = member.addresses.iter().map(ToString::to_string).collect();
        row.extend([
            member.applied_index.to_string(),
            dash(member.hold.clone().unwrap_or_default()),
            dash(addresses.join(",")),
            member.id.to_string(),
        ]);
    }
    row
}

fn name_of(cluster: &Status, id: &MemberId) -> String {
    let member = cluster.members.iter().find(|member| member.id == *id);
    member.map_or_else(|| id.short(), |member| clean(&member.name))
}

fn path(cluster: &Status, link: &LinkStatus) -> String {
    match &link.via {
        Some(relay) => format!("relayed by {}", name_of(cluster, relay)),
        None => "direct".to_owned(),
    }
}

/// Returns one line for each link that has got another relay, or no longer needs one.
pub(crate) fn link_changes(cluster: &Status, before: &[LinkStatus], after: &[LinkStatus]) -> Vec<String> {
    let relay_before = |link: &LinkStatus| before.iter().find(|was| was.member == link.member)?.via;
    let line = |link: &LinkStatus| {
        format!(
            "the link to {} is {}",
            name_of(cluster, &link.member),
            path(cluster, link)
        )
    };
    after
        .iter()
        .filter(|link| link.via != relay_before(link))
        .map(line)
        .collect()
}

fn leader_name(cluster: &Status) -> String {
    cluster
        .leader
        .map_or_else(|| "unknown".to_owned(), |id| name_of(cluster, &id))
}

fn describe_transition(cluster: &Status, transition: &TransitionStatus) -> String {
    format!(
        "{}: {} -> {}, {} ({})",
        name_of(cluster, &transition.member),
        transition.from,
        transition.to,
        transition.phase,
        clean(&transition.reason)
    )
}

/// Returns one line per difference between two statuses, ignoring counters that change constantly.
pub fn changes(before: &FullStatus, after: &FullStatus) -> Vec<String> {
    let mut lines = Vec::new();
    let (old, new) = (&before.cluster, &after.cluster);
    if old.epoch != new.epoch {
        lines.push(format!("epoch {}: the cluster was recovered", new.epoch));
    }
    if old.quorum != new.quorum {
        lines.push(match new.quorum {
            true => "quorum restored".to_owned(),
            false if after.missing.is_empty() => "quorum lost".to_owned(),
            false => format!("quorum lost; {}", describe_missing(after)),
        });
    }
    if old.leader != new.leader {
        lines.push(match new.leader {
            Some(id) => format!("{} is the leader in term {}", name_of(new, &id), new.term),
            None => "there is no leader".to_owned(),
        });
    }
    for member in &new.members {
        match old.members.iter().find(|was| was.id == member.id) {
            Some(was) => member_changes(was, member, &mut lines),
            None => lines.push(format!("{} is admitted as {}", clean(&member.name), member.role)),
        }
    }
    for gone in old
        .members
        .iter()
        .filter(|was| new.members.iter().all(|member| member.id != was.id))
    {
        lines.push(format!("{} is no longer a member", clean(&gone.name)));
    }
    for transition in &new.transitions {
        let same = |was: &&TransitionStatus| {
            (was.member, was.to, &was.phase) == (transition.member, transition.to, &transition.phase)
        };
        if !old.transitions.iter().any(|was| same(&was)) {
            lines.push(describe_transition(new, transition));
        }
    }
    if verdict(before) != verdict(after) {
        lines.push(verdict(after));
    }
    let alarms = after.findings.iter().filter(|finding| is_alarm(finding));
    for alarm in alarms.filter(|alarm| !before.findings.contains(alarm)) {
        lines.push(format!("alarm: {}", clean(&alarm.to_string())));
    }
    // The message of a workload's problem changes while it lasts.
    let is_known = |new: &Finding| (before.findings.iter()).any(|it| it.code == new.code && it.subject == new.subject);
    let warnings = after
        .findings
        .iter()
        .filter(|it| it.severity == Severity::Warning && !is_known(it));
    lines.extend(warnings.map(|warning| format!("warning: {}", clean(&warning.to_string()))));
    if let Some(upgrade) = after.upgrade.as_ref().filter(|_| before.upgrade != after.upgrade) {
        lines.push(format!("upgrade {}", upgrade_words(upgrade)));
    }
    if before.halted != after.halted
        && let Some(reason) = &after.halted
    {
        lines.push(format!("this member is halted: {}", clean(reason)));
    }
    lines
}

fn member_changes(was: &MemberStatus, member: &MemberStatus, lines: &mut Vec<String>) {
    let name = clean(&member.name);
    if was.role != member.role {
        lines.push(format!("{name} is now a {} (was a {})", member.role, was.role));
    }
    if was.state != member.state {
        lines.push(format!("{name} is {}", clean(&member.state)));
    }
    if was.api_ready != member.api_ready {
        lines.push(match member.api_ready {
            true => format!("{name} serves the API at {}", clean(&member.api)),
            false => format!("{name} stopped serving the API at {}", clean(&member.api)),
        });
    }
    if was.hold != member.hold {
        lines.push(match &member.hold {
            Some(hold) => format!("{name} is held as {}", clean(hold)),
            None => format!("{name} is released"),
        });
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use revoada::member::{ChainStatus, FormationStatus};
    use revoada_core::{ClusterId, Hash32, Role};

    use super::*;
    use engenho_admin::api::StoreStatus;

    fn member(n: u8, role: Role) -> MemberStatus {
        MemberStatus {
            id: MemberId([n; 32]),
            name: format!("n{n}"),
            is_self: n == 1,
            role,
            state: "alive".into(),
            addresses: vec![([127, 0, 0, 1], 7440 + u16::from(n)).into()],
            zone: if n == 1 { "a".into() } else { String::new() },
            api: format!("https://127.0.0.1:644{n}"),
            api_ready: n != 3,
            applied_index: 812,
            lag: u64::from(n) - 1,
            version: "0.1.0".into(),
            commit: String::new(),
            format_levels: Default::default(),
            state_hash: None,
            hold: None,
            class: revoada_core::Class::Control,
        }
    }

    pub fn status() -> FullStatus {
        FullStatus {
            findings: Vec::new(),
            pods_not_ready: None,
            pod_encryption: None,
            cluster: Status {
                cluster_id: ClusterId([0xc1; 32]),
                epoch: 1,
                term: 4,
                leader: Some(MemberId([2; 32])),
                quorum: true,
                formation: FormationStatus { voters: 3, standbys: 1 },
                members: vec![member(1, Role::Voter), member(2, Role::Voter), member(3, Role::Worker)],
                transitions: vec![TransitionStatus {
                    member: MemberId([3; 32]),
                    from: Role::Worker,
                    to: Role::Voter,
                    phase: "Learning".into(),
                    reason: "too few voters".into(),
                    since_ms: 1_760_000_000_000,
                }],
                chain: ChainStatus {
                    height: 9,
                    head: Hash32([0xab; 32]),
                    sealed: 8,
                },
                format_level: 1,
            },
            store: StoreStatus {
                revision: 1200,
                keys: 310,
                bytes: 412_345,
            },
            replica: true,
            missing: vec![],
            controllers: vec![],
            halted: None,
            snapshot: Default::default(),
            upgrade: None,
            kubernetes: None,
            recovery_point: None,
            volume_backups: Vec::new(),
            backup_verifications: Vec::new(),
            volumes: Vec::new(),
            release: None,
            links: Vec::new(),
            unhealthy: Vec::new(),
            survives: Some(engenho_survival::Report {
                verdict: engenho_survival::Verdict::No,
                summary: "the cluster does not survive the loss of n1 or n2".into(),
                unchecked: Vec::new(),
                machines: Vec::new(),
            }),
            workloads: None,
        }
    }

    #[test]
    fn table_lists_the_summary_and_members() {
        let want = "\
Verdict     the cluster does not survive the loss of n1 or n2
Cluster     c1c1c1c1c1, epoch 1, term 4
Leader      n2, quorum yes
Formation   3 voters, 1 standby wanted; now 2 voters, 0 standbys
Chain       9 blocks, 8 sealed, head ababababab
Store       revision 1200, 310 keys, 402.6 KiB
Transition  n3: worker -> voter, Learning (too few voters), for 12 s

NAME  ID          ROLE            STATE  API                     READY  LAG  ZONE  VERSION
n1*   0101010101  voter           alive  https://127.0.0.1:6441  yes    0    a     0.1.0
n2    0202020202  voter (leader)  alive  https://127.0.0.1:6442  yes    1    -     0.1.0
n3    0303030303  worker          alive  https://127.0.0.1:6443  no     -    -     0.1.0
";
        assert_eq!(status_table(&status(), None, &[], false, 1_760_000_012_345), want);
        let wide = status_table(&status(), None, &[], true, 0);
        assert!(wide.contains("ADDRESSES") && wide.contains("127.0.0.1:7441") && wide.contains(&"03".repeat(32)));
    }

    #[test]
    fn links_show_their_path_and_round_trip() {
        let (status, n2, n3) = (status(), "02".repeat(32), "03".repeat(32));
        let links = json!([
            {"member": n2, "path": "direct", "address": "203.0.113.7:7443", "rttMs": 0},
            {"member": n3, "path": "relayed", "via": n2, "rttMs": 48},
        ]);
        let links: Vec<LinkStatus> = serde_json::from_value(links).unwrap();
        let text = status_table(&status, None, &links, false, 0);
        for end in [
            "  LINK\n",
            "  -\nn2 ",
            "  direct, <1 ms\nn3 ",
            "  relayed by n2, 48 ms\n",
        ] {
            assert!(text.contains(end), "{text}");
        }
        assert_eq!(
            link_changes(&status.cluster, &[], &links),
            ["the link to n3 is relayed by n2"]
        );
        assert!(link_changes(&status.cluster, &links, &links).is_empty());
    }

    #[test]
    fn table_reports_lost_quorum_and_halt() {
        let mut status = status();
        status.cluster.quorum = false;
        status.cluster.leader = None;
        status.missing = vec!["n2".into(), "n3".into()];
        status.cluster.members[1].state = "dead".into();
        status.halted = Some("split\u{1b} brain".into());
        let text = status_table(&status, None, &[], false, 0);
        assert!(text.contains("Leader      unknown, quorum no\n"));
        assert!(text.contains("Problem     no quorum, so writes fail; unreachable: n2; unable to store writes: n3\n"));
        assert!(text.contains("Warning     this is the last known state"));
        assert!(text.contains("Problem     this member is halted: split  brain\n"));
    }

    #[test]
    fn json_has_the_documented_fields() {
        let value = status_json(&status()).unwrap();
        let keys = |value: &Value| value.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        for key in [
            "clusterId",
            "epoch",
            "term",
            "leader",
            "quorum",
            "formation",
            "members",
            "transitions",
            "chain",
            "store",
        ] {
            assert!(keys(&value).contains(&key.to_owned()), "{key}");
        }
        let member = &value["members"][0];
        for key in [
            "id",
            "name",
            "self",
            "role",
            "state",
            "addresses",
            "zone",
            "api",
            "apiReady",
            "appliedIndex",
            "lag",
            "version",
        ] {
            assert!(keys(member).contains(&key.to_owned()), "{key}");
        }
        assert_eq!(value["leader"], json!("02".repeat(32)));
        assert_eq!(value["transitions"][0]["since"], json!("2025-10-09T08:53:20Z"));
        assert!(value["transitions"][0].get("sinceMs").is_none());
        assert_eq!(
            value["chain"],
            json!({"height": 9, "head": "ab".repeat(32), "sealed": 8})
        );
        assert_eq!(value["store"], json!({"revision": 1200, "keys": 310, "bytes": 412_345}));
        assert_eq!(value["formation"], json!({"voters": 3, "standbys": 1}));
        let mut alone = status();
        alone.cluster.leader = None;
        assert_eq!(status_json(&alone).unwrap()["leader"], Value::Null);
    }

    #[test]
    fn changes_lists_one_line_per_difference() {
        let before = status();
        assert_eq!(changes(&before, &before), Vec::<String>::new());
        let mut after = before.clone();
        after.cluster.members[2].role = Role::Voter;
        after.cluster.members[2].api_ready = true;
        after.cluster.members[1].state = "dead".into();
        after.cluster.leader = Some(MemberId([1; 32]));
        after.cluster.term = 5;
        after.cluster.transitions[0].phase = "Joint".into();
        after.cluster.members.push(member(4, Role::Worker));
        after.cluster.members[0].applied_index += 9;
        assert_eq!(
            changes(&before, &after),
            [
                "n1 is the leader in term 5",
                "n2 is dead",
                "n3 is now a voter (was a worker)",
                "n3 serves the API at https://127.0.0.1:6443",
                "n4 is admitted as worker",
                "n3: worker -> voter, Joint (too few voters)",
            ]
        );
        assert_eq!(
            changes(&after, &before).last().map(String::as_str),
            Some("n3: worker -> voter, Learning (too few voters)")
        );
        assert!(changes(&after, &before).contains(&"n4 is no longer a member".to_owned()));
    }
}
