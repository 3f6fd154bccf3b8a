//! Validation of object names by resource. The general checks are re-exported from `engenho-apimachinery`.

pub use engenho_apimachinery::names::*;

/// Validates the name of a CronJob, which must leave room for the suffix of its Jobs.
pub fn cron_job(name: &str) -> Vec<String> {
    let mut errors = dns_subdomain(name);
    if name.len() > 52 {
        errors.push(too_many_characters(52));
    }
    errors
}

/// Returns the check for the names of a resource's objects.
pub fn check_of(group: &str, resource: &str) -> NameCheck {
    match (group, resource) {
        ("", "namespaces") | ("apps", "statefulsets") => dns_label,
        ("", "services") => dns_1035_label,
        ("batch", "cronjobs") => cron_job,
        ("rbac.authorization.k8s.io" | "apiregistration.k8s.io", _)
        // A bundle's name depends on its signer, and is validated with its spec.
        | ("certificates.k8s.io", "certificatesigningrequests" | "clustertrustbundles")
        | ("", "events") => path_segment,
        ("networking.k8s.io", "ipaddresses") => ip_address,
        _ => dns_subdomain,
    }
}
