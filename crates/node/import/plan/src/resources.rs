//! The choice of resources to read, with their versions and order.

use std::collections::BTreeMap;

use engenho_catalog::Catalog;
use engenho_features::KubernetesVersion;

use crate::facts::Resource;
use crate::object::is_in;
use crate::report::{Finding, Report, Severity};
use crate::survey::Survey;

/// Resources that describe the running cluster and its machines.
pub(crate) const TRANSIENT: &str = "events events.events.k8s.io nodes componentstatuses *.coordination.k8s.io *.metrics.k8s.io \
    ipaddresses.networking.k8s.io csinodes.storage.k8s.io csistoragecapacities.storage.k8s.io \
    volumeattachments.storage.k8s.io resourceslices.resource.k8s.io certificatesigningrequests.certificates.k8s.io \
    podcertificaterequests.certificates.k8s.io *.internal.apiserver.k8s.io *.revoada.engenho.io *.storage.engenho.io \
    *.storagemigration.k8s.io *.tameshi.engenho.io backups.backup.engenho.io";

/// The stages in which objects can be created through an API. Unlisted built-in resources belong to [`SETTINGS`], and
/// custom ones to [`CUSTOM`]. Everything that can reject or alter another object comes last.
const STAGES: [&str; 9] = [
    "customresourcedefinitions.apiextensions.k8s.io",
    "namespaces",
    "serviceaccounts servicecidrs.networking.k8s.io persistentvolumes *classes.storage.k8s.io \
     ingressclasses.networking.k8s.io roles.rbac.authorization.k8s.io clusterroles.rbac.authorization.k8s.io",
    "",
    "",
    "deployments.apps statefulsets.apps daemonsets.apps cronjobs.batch replicationcontrollers",
    "replicasets.apps controllerrevisions.apps jobs.batch pods",
    "limitranges resourcequotas apiservices.apiregistration.k8s.io *policies.admissionregistration.k8s.io",
    "*.admissionregistration.k8s.io",
];
const SETTINGS: usize = 3;
const CUSTOM: usize = 4;

/// Returns the minor number of a version such as `v1.34.1+k3s1`.
pub(crate) fn minor(version: &str) -> Option<u32> {
    let rest = version.trim_start_matches('v').strip_prefix("1.")?;
    rest.split(|char: char| !char.is_ascii_digit()).next()?.parse().ok()
}

/// Returns the catalog of a version, or of the default one if it is unknown.
pub(crate) fn catalog(version: &str) -> &'static Catalog {
    let known = KubernetesVersion::KNOWN
        .iter()
        .find(|known| Some(known.minor()) == minor(version));
    Catalog::for_version(known.copied().unwrap_or(KubernetesVersion::DEFAULT))
}

pub(crate) fn is_built_in(catalog: &Catalog, resource: &Resource) -> bool {
    catalog
        .resource(&resource.group, &resource.version, &resource.plural)
        .is_some()
}

pub(crate) fn stage(catalog: &Catalog, resource: &Resource) -> usize {
    let name = resource.name();
    match is_built_in(catalog, resource) {
        true => STAGES.iter().position(|stage| is_in(stage, &name)).unwrap_or(SETTINGS),
        false => CUSTOM,
    }
}

/// Returns the resources to read, and a report of the others.
pub(crate) fn select(survey: &Survey, catalog: &Catalog) -> (Vec<Resource>, Report) {
    let mut chosen = BTreeMap::<String, &Resource>::new();
    for resource in &survey.source.resources {
        let name = resource.name();
        // The storage version needs no conversion webhook, on either side.
        let rank = |resource: &Resource| match (
            survey.crds.get(&name),
            catalog.preferred(&resource.group, &resource.plural),
        ) {
            (Some(crd), _) if crd.storage_version == resource.version => 0,
            (_, Some(ours)) if ours.version == resource.version => 0,
            _ if is_built_in(catalog, resource) => 1,
            _ => 2,
        };
        if chosen.get(&name).is_none_or(|other| rank(resource) < rank(other)) {
            chosen.insert(name, resource);
        }
    }
    let (mut resources, mut not_read) = (Vec::new(), Vec::new());
    for (name, &resource) in &chosen {
        let is_transient = is_in(TRANSIENT, name) || survey.aggregated_groups.contains(&resource.group);
        match is_transient && !survey.crds.contains_key(name) {
            true => not_read.push(name.clone()),
            false => resources.push(resource.clone()),
        }
    }
    resources.sort_by_cached_key(|resource| stage(catalog, resource));

    let mut report = Report::new(survey.components.distribution, &survey.source.version, not_read);
    for api in &survey.source.unavailable {
        let group = api.split('/').next().unwrap_or_default();
        if group != "metrics.k8s.io" && !survey.aggregated_groups.contains(group) {
            let problem = "the source failed to describe an API, so its objects would be missing";
            let remedy = "repeat the command when `kubectl api-resources` succeeds there";
            report.add_for(Finding::new(Severity::Blocker, "api-unavailable", problem, remedy), api);
        }
    }
    for group in survey
        .aggregated_groups
        .iter()
        .filter(|group| !group.ends_with("metrics.k8s.io"))
    {
        let problem = "the objects of an aggregated API are not copied, only its server";
        let remedy = "move that server's storage too, if it is outside the cluster";
        report.add_for(Finding::new(Severity::Note, "aggregated-api", problem, remedy), group);
    }
    for crd in survey.crds.keys().filter(|crd| !chosen.contains_key(*crd)) {
        let problem = "the source serves no version of a CRD, so its objects cannot be read";
        let remedy = "set `served: true` on its storage version, and repeat the command";
        report.add_for(Finding::new(Severity::Warning, "crd-not-served", problem, remedy), crd);
    }
    (resources, report)
}
