//! Registry of the strategies of all kinds, by group and resource.

mod apps;
mod autoscaling;
mod batch;
mod certificates;
mod cluster;
mod core;
mod extensions;
mod networking;
pub(crate) mod pod;
mod resource;
mod storage;

use engenho_catalog::Resource;

use crate::kind::Kind;

/// Returns the description of a resource's kind.
pub(crate) fn of(resource: &Resource) -> &'static Kind {
    if resource.is_custom() {
        return match resource.subresource("status") {
            Some(_) => &extensions::CUSTOM_RESOURCE_WITH_STATUS,
            None => &extensions::CUSTOM_RESOURCE,
        };
    }
    match (&*resource.group, &*resource.plural) {
        ("", "endpoints") => &networking::ENDPOINTS,
        ("", "events") => &core::EVENT,
        ("", "limitranges") => &core::LIMIT_RANGE,
        ("", "namespaces") => &core::NAMESPACE,
        ("", "nodes") => &core::NODE,
        ("", "persistentvolumeclaims") => &storage::PERSISTENT_VOLUME_CLAIM,
        ("", "persistentvolumes") => &storage::PERSISTENT_VOLUME,
        ("", "pods") => &pod::POD,
        ("", "podtemplates") => &apps::POD_TEMPLATE,
        ("", "replicationcontrollers") => &apps::REPLICATION_CONTROLLER,
        ("", "resourcequotas") => &Kind::WITH_STATUS,
        ("", "secrets") => &core::SECRET,
        ("", "serviceaccounts") => &core::SERVICE_ACCOUNT,
        ("", "services") => &networking::SERVICE,
        ("admissionregistration.k8s.io", "validatingadmissionpolicies") => &extensions::ADMISSION_POLICY,
        ("admissionregistration.k8s.io", "validatingadmissionpolicybindings") => &extensions::ADMISSION_POLICY_BINDING,
        ("admissionregistration.k8s.io", "mutatingwebhookconfigurations" | "validatingwebhookconfigurations") => {
            &extensions::WEBHOOK_CONFIGURATION
        }
        ("apiextensions.k8s.io", "customresourcedefinitions") => &extensions::CUSTOM_RESOURCE_DEFINITION,
        ("apiregistration.k8s.io", "apiservices") => &extensions::API_SERVICE,
        ("apps", "daemonsets") => &apps::DAEMON_SET,
        ("apps", "deployments") => &apps::DEPLOYMENT,
        ("apps", "replicasets") => &apps::REPLICA_SET,
        ("apps", "statefulsets") => &apps::STATEFUL_SET,
        ("autoscaling", "horizontalpodautoscalers") if resource.version == "v1" => &autoscaling::V1,
        ("autoscaling", "horizontalpodautoscalers") => &autoscaling::V2,
        ("batch", "cronjobs") => &batch::CRON_JOB,
        ("batch", "jobs") => &batch::JOB,
        ("certificates.k8s.io", "certificatesigningrequests") => &certificates::SIGNING_REQUEST,
        ("coordination.k8s.io", "leases") => &cluster::LEASE,
        ("discovery.k8s.io", "endpointslices") => &networking::ENDPOINT_SLICE,
        ("events.k8s.io", "events") => &core::EVENT_V1,
        ("flowcontrol.apiserver.k8s.io", _) => &cluster::FLOW_CONTROL,
        ("networking.k8s.io", "ingresses") => &networking::INGRESS,
        ("networking.k8s.io", "ingressclasses" | "networkpolicies") => &networking::SPEC_ONLY,
        ("networking.k8s.io", "servicecidrs") => &networking::SERVICE_CIDR,
        ("node.k8s.io", "runtimeclasses") => &cluster::RUNTIME_CLASS,
        ("policy", "poddisruptionbudgets") => &cluster::POD_DISRUPTION_BUDGET,
        ("rbac.authorization.k8s.io", _) => &cluster::RBAC,
        ("resource.k8s.io", "deviceclasses") => &resource::DEVICE_CLASS,
        ("resource.k8s.io", "resourceclaims") => &resource::RESOURCE_CLAIM,
        ("resource.k8s.io", "resourceclaimtemplates") => &resource::RESOURCE_CLAIM_TEMPLATE,
        ("resource.k8s.io", "resourceslices") => &resource::RESOURCE_SLICE,
        ("scheduling.k8s.io", "priorityclasses") => &cluster::PRIORITY_CLASS,
        ("storage.k8s.io", "csidrivers") => &storage::CSI_DRIVER,
        ("storage.k8s.io", "csinodes" | "csistoragecapacities") => &storage::CSI_REPORT,
        ("storage.k8s.io", "volumeattachments") => &storage::VOLUME_ATTACHMENT,
        // ConfigMaps, ControllerRevisions, IPAddresses, StorageClasses, VolumeAttributesClasses, and reviews.
        _ => &Kind::DEFAULT,
    }
}
