//! Findings on the settings of the whole cluster: version, address ranges, domain and access.

use std::net::IpAddr;

use engenho_features::KubernetesVersion;
use ipnet::IpNet;

use crate::distribution::Distribution;
use crate::facts::Target;
use crate::report::Severity::{Blocker, Note, Warning};
use crate::report::{Finding, Report};
use crate::resources::minor;
use crate::survey::{Survey, cidrs};

const DEFAULT_SERVICE_CIDR: &str = "10.96.0.0/12";
const DEFAULT_DOMAIN: &str = "cluster.local";

pub(crate) fn check(survey: &Survey, target: Option<&Target>, version: KubernetesVersion, report: &mut Report) {
    let create = if target.is_some() {
        "create the engenho cluster again"
    } else {
        "create the engenho cluster"
    };
    if let Some(theirs) = minor(&survey.source.version).filter(|theirs| *theirs > version.minor()) {
        let problem = format!("the source runs Kubernetes 1.{theirs}, which is newer than {version} here");
        let remedy = match version < KubernetesVersion::DEFAULT {
            true => upgrade_remedy(),
            false if KubernetesVersion::SERVED.iter().any(|other| other.minor() == theirs) => format!(
                "check that your charts and operators support {version}, or {create} with `--kubernetes-version 1.{theirs}`"
            ),
            false => format!("check that your charts and operators support {version}"),
        };
        report.add(Finding::new(Warning, "newer-version", problem, remedy));
    }
    if let Some(theirs) = minor(&survey.source.version).filter(|theirs| *theirs < version.minor()) {
        let steps = version.minor() - theirs;
        let unit = if steps == 1 { "version" } else { "versions" };
        let problem = format!("the import raises Kubernetes by {steps} minor {unit}, from 1.{theirs} to {version}");
        let mut served = KubernetesVersion::SERVED.iter();
        let nearer = served.find(|other| (theirs..version.minor()).contains(&other.minor()));
        let nearer = nearer.map(|other| format!(", or {create} with `--kubernetes-version {other}`"));
        let remedy = format!(
            "check that your operators and files support {version}{}",
            nearer.unwrap_or_default()
        );
        report.add(Finding::new(Warning, "older-version", problem, remedy));
    }
    check_service_ranges(survey, target, create, report);
    let ours = target.map_or(DEFAULT_DOMAIN, |target| &target.domain);
    if let Some(theirs) = survey.domain.as_ref().filter(|theirs| *theirs != ours) {
        let problem = format!("names under {theirs} will not resolve, because the cluster domain here is {ours}");
        let remedy = format!("{create} with `--cluster-domain {theirs}`");
        report.add(Finding::new(Warning, "cluster-domain", problem, remedy));
    }
    if survey.domain.is_none() {
        let problem = format!("the source's cluster domain could not be read, and that of engenho is {ours}");
        let remedy = format!("if they differ, {create} with `--cluster-domain`");
        report.add(Finding::new(Note, "cluster-domain-unknown", problem, remedy));
    }
    if let Some(moved) = survey.pod_cidrs.iter().find(|range| !keeps_pod_range(target, range)) {
        let problem = format!("pods get new addresses, which may be outside the source's ranges, such as {moved}");
        let remedy =
            format!("if firewalls or lists of trusted proxies name those, {create} with the same `--pod-cidr`");
        report.add(Finding::new(Note, "pod-range", problem, remedy));
    }
    report.add(Finding::new(
        Note,
        "credentials",
        "the source's kubeconfigs are not valid here, and its registry settings are not copied",
        "issue kubeconfigs with `engenho kubeconfig`, and store a registries.yaml with `engenho config set registries FILE`",
    ));
    match survey.components.distribution {
        Distribution::MicroK8s => report.add(Finding::new(
            Warning,
            "rbac",
            "engenho always enforces RBAC, and MicroK8s only with its add-on `rbac`",
            "give a Role to each ServiceAccount that uses the API",
        )),
        Distribution::Talos => report.add(Finding::new(
            Warning,
            "pod-security",
            "Talos enforces the Pod Security level `baseline` by default, and engenho does not",
            "set that default with `engenho config set admission-control-config-file`",
        )),
        _ => {}
    }
}

pub(crate) fn upgrade_remedy() -> String {
    format!(
        "run `engenho upgrade kubernetes {}` before the import",
        KubernetesVersion::DEFAULT
    )
}

/// Returns whether the target is known to have a pod range of the source.
pub(crate) fn keeps_pod_range(target: Option<&Target>, range: &IpNet) -> bool {
    let ours = cidrs(target.iter().flat_map(|target| &target.pod_cidrs).map(String::as_str));
    ours.iter().any(|ours| ours.contains(range) || range.contains(ours))
}

fn check_service_ranges(survey: &Survey, target: Option<&Target>, create: &str, report: &mut Report) {
    let (severity, ours) = match target {
        Some(target) => (Blocker, cidrs(target.service_cidrs.iter().map(String::as_str))),
        None => (Warning, cidrs([DEFAULT_SERVICE_CIDR].into_iter())),
    };
    let list = |ranges: &[IpNet]| Vec::from_iter(ranges.iter().map(IpNet::to_string)).join(",");
    let theirs = service_ranges(survey);
    let dual = if theirs.len() > 1 {
        ", and a `--pod-cidr` with both IP families"
    } else {
        ""
    };
    let outside = Finding::new(
        severity,
        "service-range",
        format!(
            "Services keep their cluster IPs, which are outside engenho's range {}",
            list(&ours)
        ),
        format!("{create} with `--service-cidr {}`{dual}", list(&theirs)),
    );
    let taken = Finding::new(
        severity,
        "service-address",
        "a Service has the first or tenth address of the range, which belong to the API and to DNS here",
        "give that Service another cluster IP in the source",
    );
    let primary = if target.is_some() { ours.first() } else { theirs.first() };
    let is_reserved = |ip: &IpAddr| {
        primary.is_some_and(|range| range.contains(ip) && matches!(bits(*ip) - bits(range.network()), 1 | 10))
    };
    for ip in &survey.cluster_ips {
        if !ours
            .iter()
            .chain(&survey.added_service_cidrs)
            .any(|range| range.contains(ip))
        {
            report.add_for(outside.clone(), &ip.to_string());
        }
        if is_reserved(ip) && !survey.dns.addresses.contains(ip) {
            report.add_for(taken.clone(), &ip.to_string());
        }
    }
}

fn bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

/// Returns ranges that hold all of the source's Services, IPv4 first. Before Kubernetes 1.33 the API lacks them,
/// so they grow from the usual size around the addresses in use.
fn service_ranges(survey: &Survey) -> Vec<IpNet> {
    let mut ranges = survey.service_cidrs.clone();
    let ips = survey.api_ip.iter().chain(&survey.cluster_ips);
    for ip in ips.filter(|ip| !survey.added_service_cidrs.iter().any(|range| range.contains(*ip))) {
        if let Some(range) = ranges.iter_mut().find(|range| range.addr().is_ipv4() == ip.is_ipv4()) {
            while let Some(wider) = range.supernet().filter(|_| !range.contains(ip)) {
                *range = wider;
            }
        } else {
            let prefix = match ip {
                IpAddr::V4(ip) if ip.octets()[2] == 0 => 16,
                IpAddr::V4(_) => 24,
                IpAddr::V6(_) => 112,
            };
            ranges.extend(IpNet::new(*ip, prefix).map(|range| range.trunc()));
        }
    }
    ranges.sort();
    ranges
}
