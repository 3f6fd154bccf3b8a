//! The findings that ask the user for the source's settings.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::duration;
use engenho_features::{Features, GateOverrides, KubernetesVersion};

use super::Flag;
use super::flags::{self, Action, GATES, K3S};
use crate::distribution::Distribution;
use crate::object::{label, name};
use crate::report::Severity::{Note, Warning};
use crate::report::{Finding, Report};
use crate::survey::Survey;

/// Number of settings in the text of one finding, whose length is limited.
const NAMED_MAX: usize = 8;
/// The texts that mark a name or a value as secret.
const SECRET_MARKS: &str = "auth bearer cred key pass private psk pwd secret token";
const SERVICE_LB: &str = "svccontroller.k3s.cattle.io/enablelb";
const NO_EQUIVALENT: &str = "engenho has no equivalent: check that you can do without";

/// The settings that share a remedy, and their Nodes.
#[derive(Default)]
struct Group<'a> {
    settings: BTreeSet<String>,
    nodes: BTreeSet<&'a String>,
}

pub(crate) fn report(survey: &Survey, version: KubernetesVersion, report: &mut Report) {
    let settings = &survey.settings;
    let stored = &survey.inputs.stored_settings;
    let mut assignments = BTreeMap::new();
    let mut of_cluster = BTreeSet::new();
    let mut groups = BTreeMap::<(&'static str, String), Group<'_>>::new();
    for (flag, nodes) in &settings.flags {
        let action = match flag.name == GATES && flag.component != flags::ETCD {
            true => gate_action(&flag.value, version),
            false => flags::action(flag),
        };
        let of_k3s = || survey.inputs.k3s_advice.filter(|_| flag.component == K3S)?(&flag.name);
        let key = match action.or_else(|| of_k3s().map(Action::Advice)) {
            Some(Action::Nothing) => continue,
            Some(Action::Set(default)) => {
                if stored.get(&flag.name).is_none_or(|ours| is_same(ours, default)) && !is_same(&flag.value, default) {
                    assignments.insert(flag.name.as_str(), flag.value.as_str());
                    of_cluster.insert(format!("{} {}", flag.component, flag.name));
                }
                continue;
            }
            Some(Action::File(key)) if stored.get(key).is_some_and(|file| !file.is_empty()) => continue,
            Some(Action::File(key)) => (
                "source-setting",
                format!("store a file with the same effect: `engenho config set {key} FILE`"),
            ),
            Some(Action::Advice(advice)) => ("source-setting", advice.to_owned()),
            None => ("unsupported-setting", NO_EQUIVALENT.to_owned()),
        };
        let group = groups.entry(key).or_default();
        group.settings.insert(describe(flag));
        group.nodes.extend(nodes);
    }
    if !assignments.is_empty() {
        let pairs = Vec::from_iter(assignments.iter().map(|(key, value)| format!("{key}={value}")));
        let problem = format!("the source sets {}", Vec::from_iter(of_cluster).join(", "));
        let remedy = format!("run `engenho config set {}`", pairs.join(" "));
        report.add(Finding::new(Warning, "cluster-setting", problem, remedy));
    }
    for ((code, remedy), group) in groups {
        for part in Vec::from_iter(group.settings).chunks(NAMED_MAX) {
            let finding = Finding::new(Warning, code, format!("the source sets {}", part.join(", ")), &remedy);
            report.add(finding.clone());
            for node in &group.nodes {
                report.add_for(finding.clone(), &format!("Node {node}"));
            }
        }
    }
    for (node, fields) in &settings.kubelets {
        let fields = Vec::from_iter(fields.iter().map(|(field, value)| format!("{field}: {value}")));
        let problem = format!("the source's kubelet has {}", fields.join(", "));
        let remedy = "put these fields into a KubeletConfiguration, and run its member with `--kubelet-config FILE`";
        report.add_for(
            Finding::new(Warning, "kubelet-setting", problem, remedy),
            &format!("Node {node}"),
        );
    }
    report_service_lb(survey, report);
    report_unread(survey, report);
}

/// Compares two values of a setting, which may be durations.
fn is_same(one: &str, other: &str) -> bool {
    one == other || duration::parse(one).is_some_and(|one| duration::parse(other) == Some(one))
}

fn gate_action(gate: &str, version: KubernetesVersion) -> Option<Action> {
    let gates = gate.parse::<GateOverrides>().ok()?;
    let usual = Features::for_version(version);
    if gates.iter().all(|(feature, is_on)| usual.enabled(feature) == is_on) {
        return Some(Action::Nothing);
    }
    let advice = Action::Advice("create the cluster with the same `--feature-gates`");
    Features::with_gates(version, &gates).ok().map(|_| advice)
}

/// Names come in every case and with any separator, and a value can have named parts of its own.
fn may_be_secret(name: &str, value: &str) -> bool {
    let text = format!("{name} {value}").to_ascii_lowercase();
    let is_nested = value.contains('{');
    is_nested || value.contains(['@', '?']) || SECRET_MARKS.split(' ').any(|mark| text.contains(mark))
}

/// Names a setting, with its value unless that may be a secret.
fn describe(flag: &Flag) -> String {
    let Flag { component, name, value } = flag;
    match may_be_secret(name, value) || value == "true" {
        true => format!("{component} {name}"),
        false => format!("{component} {name}={value:.100}"),
    }
}

/// Once a Node has k3s's label, only those with the value `true` serve LoadBalancer Services.
fn report_service_lb(survey: &Survey, report: &mut Report) {
    if !survey.has_service_lb || survey.nodes.iter().all(|node| label(node, SERVICE_LB).is_empty()) {
        return;
    }
    for node in survey.nodes.iter().filter(|node| label(node, SERVICE_LB) != "true") {
        let problem = format!("the label {SERVICE_LB} keeps LoadBalancer Services off some Nodes, but not here");
        let remedy = "label those Nodes with node.kubernetes.io/exclude-from-external-load-balancers=true";
        report.add_for(
            Finding::new(Warning, "source-setting", problem, remedy),
            &format!("Node {}", name(node)),
        );
    }
}

fn report_unread(survey: &Survey, report: &mut Report) {
    let settings = &survey.settings;
    let place = match survey.distribution() {
        Distribution::K3s => "/etc/rancher/k3s/config.yaml and the flags of its service",
        Distribution::K0s => "/etc/k0s/k0s.yaml",
        Distribution::MicroK8s => "the files in /var/snap/microk8s/current/args",
        Distribution::Engenho => "the output of `engenho config get` there",
        _ => "its configuration",
    };
    if !settings.knows_control_plane {
        let problem =
            "the source's API does not show the flags of its control plane, such as those for OIDC or auditing";
        let remedy = format!("look through {place}, and repeat your own with `engenho config set`");
        report.add(Finding::new(Warning, "settings-unread", problem, remedy));
    }
    for node in settings.nodes.difference(&settings.read_kubelets) {
        let problem = "a kubelet of the source did not show its configuration, so its settings may be missing here";
        let remedy = "repeat the command while it runs, with the permission to get nodes/proxy";
        report.add_for(
            Finding::new(Note, "settings-unread", problem, remedy),
            &format!("Node {node}"),
        );
    }
}
