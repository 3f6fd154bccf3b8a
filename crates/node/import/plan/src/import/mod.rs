//! The plan of an import: the objects to skip, and the dispatch of the others to the rules of their subject.

mod addresses;
mod cluster;
mod control_plane;
mod host_paths;
mod ingress;
mod installers;
mod network;
mod nodes;
mod releases;
mod storage;
mod time_zone;
mod unsupported;
mod workloads;

use std::collections::BTreeSet;

use engenho_apimachinery::json::{is_empty, text};
use engenho_catalog::Catalog;
use serde_json::{Value, json};

use self::nodes::Nodes;
use crate::decision::{Decision, Edit, Reason, Rule, reason};
use crate::distribution::Distribution;
use crate::facts::{AnnotationCheck, Resource, Target};
use crate::generated::{self, Bootstrap};
use crate::object::*;
use crate::report::Report;
use crate::resources;
use crate::software::Software;
use crate::survey::{DEFAULT_INGRESS_CLASS, DEFAULT_STORAGE_CLASS, Survey};

const REPLACED: Reason = reason(
    "replaced",
    "it belongs to the source's own components, which engenho replaces",
);
const NOT_SERVED: Reason = reason("api-not-served", "engenho does not serve its API");
const OWNER: Reason = reason(
    "owner-removed",
    "it loses an owner that is not copied, so that it is not garbage collected",
);
const FINALIZER: Reason = reason(
    "finalizer-removed",
    "it loses a finalizer whose controller does not run here",
);
const FIELDS: Reason = reason("fields-removed", "it loses fields that this Kubernetes version lacks");

/// The rules for importing one cluster.
pub struct Plan {
    survey: Survey,
    target: Option<Target>,
    check_annotations: AnnotationCheck,
    catalog: &'static Catalog,
    bootstrap: Bootstrap,
    nodes: Nodes,
    resources: Vec<Resource>,
    /// The groups and kinds of which no object is copied.
    absent_kinds: BTreeSet<(String, String)>,
    report: Report,
}

impl Plan {
    /// Plans an import. Without a target, the findings describe the cluster to create.
    pub fn new(survey: Survey, target: Option<Target>, check_annotations: AnnotationCheck) -> Self {
        let catalog = resources::catalog(target.as_ref().map_or("", |target| &target.version));
        let (resources, mut report) = resources::select(&survey, catalog);
        let nodes = Nodes::new(&survey.nodes, target.as_ref(), &mut report);
        cluster::check(&survey, target.as_ref(), catalog.kubernetes_version(), &mut report);
        crate::settings::report(&survey, catalog.kubernetes_version(), &mut report);
        let kind = |resource: &Resource| (resource.group.clone(), resource.kind.clone());
        let mut absent_kinds = BTreeSet::from_iter(survey.source.resources.iter().map(kind));
        for resource in &resources {
            if is_served(&survey, catalog, resource) && !crate::distribution::is_own_group(&resource.group) {
                absent_kinds.remove(&kind(resource));
            }
        }
        let bootstrap = Bootstrap::new(catalog);
        Self {
            survey,
            target,
            check_annotations,
            catalog,
            bootstrap,
            nodes,
            resources,
            absent_kinds,
            report,
        }
    }

    /// Returns a new report with the findings on the whole cluster.
    pub fn report(&self) -> Report {
        self.report.clone()
    }

    /// Returns the resources to read, in the order of writing. Custom resources are in their storage version, if the
    /// source serves it.
    pub fn resources(&self) -> &[Resource] {
        &self.resources
    }

    /// Returns the source's distribution.
    pub fn distribution(&self) -> Distribution {
        self.survey.components.distribution
    }

    /// Returns the source's Nodes, with their names, labels, specs, addresses and `nodeInfo`.
    pub fn source_nodes(&self) -> &[Value] {
        &self.survey.nodes
    }

    /// Returns the target's Node that succeeds one of the source: that of the same name or machine, or the only one if
    /// both clusters have one.
    pub fn target_node(&self, source_name: &str) -> Option<&str> {
        self.nodes.successors.get(source_name).map(String::as_str)
    }

    /// Returns whether the built-in local-path provisioner takes over the volumes of another.
    pub fn replaces_provisioner(&self, name: &str) -> bool {
        match name {
            RANCHER_LOCAL_PATH => !self.runs(Software::LocalPath),
            storage::MICROK8S => self.distribution() == Distribution::MicroK8s,
            _ => name == OUR_LOCAL_PATH,
        }
    }

    /// Returns API paths and merge patches for the target's own objects. Apply them after the copy, where they exist.
    pub fn patches(&self) -> Vec<(String, Value)> {
        let mut patches = self.nodes.patches.clone();
        // Of several default classes the newest wins, which would be ours.
        let mut demote = |path: &str, key: &str| {
            patches.push((path.to_owned(), json!({"metadata": {"annotations": {key: "false"}}})));
        };
        let defaults = &self.survey.default_storage_classes;
        if !defaults.is_empty() && !defaults.contains("local-path") {
            demote(
                "/apis/storage.k8s.io/v1/storageclasses/local-path",
                DEFAULT_STORAGE_CLASS,
            );
        }
        let defaults = &self.survey.default_ingress_classes;
        if !defaults.contains(OUR_CLASS) && (!defaults.is_empty() || !ingress::serves_default(&self.survey)) {
            demote(
                "/apis/networking.k8s.io/v1/ingressclasses/engenho",
                DEFAULT_INGRESS_CLASS,
            );
        }
        patches.extend(installers::approvals(self));
        patches
    }

    /// Decides on one object, changes it in place, and counts it. It also gets its `apiVersion` and `kind`, and loses
    /// its `resourceVersion`. Unless it is skipped, it replaces the target's object of that name.
    pub fn decide(&self, resource: &Resource, object: &mut Value, report: &mut Report) -> Decision {
        self.decide_with(resource, object, report, &mut |_, _| Decision::Copy)
    }

    /// Like [`Self::decide`], with a further rule.
    pub fn decide_with(
        &self,
        resource: &Resource,
        object: &mut Value,
        report: &mut Report,
        rule: &mut Rule<'_>,
    ) -> Decision {
        let mut edit = Edit::new(resource, object, report);
        crate::dns::report(&self.survey, &mut edit);
        let is_dns = self.survey.dns.keeps_service(resource, edit.object);
        let skip = if is_dns { None } else { self.skip(&mut edit) };
        let skip = skip.or_else(|| self.adapt_metadata(&mut edit));
        if skip.is_none() {
            self.adapt(&mut edit);
        }
        edit.finish(skip, rule)
    }

    fn runs(&self, software: Software) -> bool {
        self.survey.software.contains(&software)
    }

    fn skip(&self, edit: &mut Edit<'_>) -> Option<Reason> {
        let resource = edit.resource;
        // The user's objects refer to these by name.
        let is_kept = matches!(
            resource.group_kind(),
            (STORAGE, "StorageClass") | (NETWORKING, "IngressClass") | (GATEWAY, _)
        );
        if self.survey.is_replaced(resource, edit.object) {
            if storage::is_config(edit) {
                return None;
            }
            if !is_kept {
                installers::report_lost_settings(self, edit);
                return Some(REPLACED);
            }
            ingress::take_over(edit);
            return None;
        }
        if installers::is_of_helm_controller(self, edit) {
            return Some(REPLACED);
        }
        if let Some(reason) = unsupported::skip(edit) {
            return Some(reason);
        }
        if let Some(reason) = generated::skip(&self.survey, &self.bootstrap, edit) {
            workloads::check_skipped_pod(edit);
            return Some(reason);
        }
        if !is_served(&self.survey, self.catalog, resource) {
            let version = self.catalog.kubernetes_version();
            let problem = format!(
                "{} {} is not served here at Kubernetes {version}",
                resource.api_version(),
                resource.kind
            );
            let remedy = match resources::catalog("").preferred(&resource.group, &resource.plural) {
                Some(ours) if ours.version == resource.version => cluster::upgrade_remedy(),
                Some(ours) => format!("apply these objects as {} after the import", ours.api_version()),
                None => "check that your workloads can do without these objects".to_owned(),
            };
            edit.warn(NOT_SERVED.code, &problem, &remedy);
            return Some(NOT_SERVED);
        }
        installers::report_manifest(self, edit);
        None
    }

    /// Removes owners and finalizers that stay behind. Returns a reason to skip an object that only those kept alive.
    fn adapt_metadata(&self, edit: &mut Edit<'_>) -> Option<Reason> {
        let is_absent = |owner: &Value| {
            let group = text(&owner["apiVersion"]).split_once('/').unwrap_or_default().0;
            match (group, text(&owner["kind"]), text(&owner["uid"])) {
                ("", "Pod", uid) => !self.survey.bare_pods.contains(uid),
                (group, kind, uid) => {
                    self.survey.replaced.contains(uid)
                        || self.absent_kinds.contains(&(group.to_owned(), kind.to_owned()))
                }
            }
        };
        edit.remove_items("metadata", "ownerReferences", &is_absent, OWNER);
        // Rancher, Fleet and others use wrangler's prefix too, and they move with their objects.
        let gone = match edit.resource.group_kind() {
            ("", "Service") if network::has_other_load_balancer(self, edit.object) => "svccontroller.k3s.cattle.io/*",
            ("", "Service") => "svccontroller.k3s.cattle.io/* service.kubernetes.io/load-balancer-cleanup",
            (HELM, _) if !self.runs(Software::HelmController) => "wrangler.cattle.io/*",
            _ => "",
        };
        edit.remove_items(
            "metadata",
            "finalizers",
            &|finalizer| is_in(gone, text(finalizer)),
            FINALIZER,
        );
        generated::keep_data(edit);
        if is_terminating(edit.object) {
            if is_empty(&edit.object["metadata"]["finalizers"]) && is_empty(&edit.object["spec"]["finalizers"]) {
                return Some(generated::TERMINATING);
            }
            edit.note(
                "terminating",
                "objects that wait for a finalizer are copied, and their deletion goes on here",
                "remove the finalizer if its controller no longer exists",
            );
        }
        None
    }

    fn adapt(&self, edit: &mut Edit<'_>) {
        self.prune(edit);
        workloads::check_pod_spec(self, edit);
        unsupported::report(edit);
        control_plane::report(self, edit);
        storage::check_config(self, edit);
        match edit.resource.group_kind() {
            ("", "Pod") => workloads::pod(self, edit),
            ("apps", _) | ("", "ReplicationController") => workloads::replicas(edit),
            ("batch", "Job") => workloads::job(edit),
            ("batch", "CronJob") => {
                workloads::cron_job(edit);
                time_zone::cron_job(self, edit);
            }
            ("resource.k8s.io", "ResourceClaim") => workloads::resource_claim(edit),
            ("", "Secret") => {
                generated::clear_token(edit);
                releases::check(self, edit);
            }
            ("", "ConfigMap") => releases::check(self, edit),
            (HELM, _) => installers::helm_chart(self, edit),
            ("", "Namespace") => network::namespace(self, edit),
            ("", "Service") => {
                if !network::has_other_load_balancer(self, edit.object) {
                    addresses::report_lost(self, edit);
                }
                network::service(self, edit);
            }
            ("", "Endpoints") | ("discovery.k8s.io", _) => network::endpoints(self, edit),
            (NETWORKING, "NetworkPolicy") => network::policy(self, edit),
            ("crd.projectcalico.org", "NetworkPolicy" | "GlobalNetworkPolicy") => network::calico_policy(self, edit),
            (NETWORKING, "Ingress") => ingress::ingress(self, edit),
            ("traefik.io" | "traefik.containo.us", _) => ingress::traefik_object(self, edit),
            (STORAGE, "StorageClass") => storage::class(self, edit),
            ("", "PersistentVolume") => storage::volume(self, edit),
            (SNAPSHOT, "VolumeSnapshotContent") => storage::snapshot(edit),
            _ => {}
        }
    }

    fn prune(&self, edit: &mut Edit<'_>) {
        let (resource, version) = (edit.resource, self.catalog.kubernetes_version());
        if resources::minor(&self.survey.source.version) == Some(version.minor()) {
            return;
        }
        let Some(schema) = self.catalog.schema(&resource.group, &resource.version, &resource.kind) else {
            return;
        };
        for field in engenho_patch::prune::prune(edit.object, &schema) {
            edit.record(true, FIELDS);
            if !field.starts_with("status.") {
                let problem = format!("Kubernetes {version} has no field {field}");
                edit.warn(FIELDS.code, &problem, "check that these objects work without it");
            }
        }
    }
}

fn is_served(survey: &Survey, catalog: &Catalog, resource: &Resource) -> bool {
    resources::is_built_in(catalog, resource)
        || survey.crds.contains_key(&resource.name())
        || is_ours(&resource.group)
        || [HELM, SNAPSHOT].contains(&&*resource.group)
}
