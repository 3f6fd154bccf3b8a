//! `/etc/hosts` of pods.

use std::net::IpAddr;

use crate::context::PodContext;
use crate::error::SpecError;
use crate::hostname::PodHostname;
use crate::pods;

const OWN_HEADER: &str = "# Kubernetes-managed hosts file.\n";
const HOST_HEADER: &str = "# Kubernetes-managed hosts file (host network).\n";
const LOOPBACK: &str = "127.0.0.1\tlocalhost\n\
    ::1\tlocalhost ip6-localhost ip6-loopback\n\
    fe00::0\tip6-localnet\n\
    fe00::0\tip6-mcastprefix\n\
    fe00::1\tip6-allnodes\n\
    fe00::2\tip6-allrouters\n";

/// Returns the `/etc/hosts` of a pod with the given IPs. A host-network pod gets the host's file, `of_host`, which is
/// otherwise unused. The pod's `hostAliases` are appended in both cases.
///
/// # Errors
/// The pod's hostname is invalid.
pub fn hosts_file(context: &PodContext<'_>, addresses: &[IpAddr], of_host: &str) -> Result<String, SpecError> {
    let mut file = if pods::has_host_network(context.pod) {
        format!("{HOST_HEADER}{of_host}")
    } else {
        let PodHostname { host, domain } = PodHostname::new(context)?;
        let names = match domain.as_str() {
            "" => host,
            domain => format!("{host}.{domain}\t{host}"),
        };
        let own: String = addresses
            .iter()
            .map(|address| format!("{address}\t{names}\n"))
            .collect();
        format!("{OWN_HEADER}{LOOPBACK}{own}")
    };
    let aliases = pods::spec(context.pod).host_aliases.as_deref().unwrap_or_default();
    if !aliases.is_empty() {
        file.push_str("\n# Entries added by HostAliases.\n");
    }
    for alias in aliases {
        let names = alias.hostnames.as_deref().unwrap_or_default().join("\t");
        file.push_str(&format!("{}\t{names}\n", alias.ip));
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::settings::NodeSettings;

    fn file(spec: Value) -> String {
        let mut spec = spec;
        spec["containers"] = json!([]);
        let pod = json!({"metadata": {"name": "web-0", "namespace": "ns"}, "spec": spec});
        let pod = serde_json::from_value(pod).unwrap();
        let node = NodeSettings::new(engenho_features::Features::V1_34);
        let addresses = ["10.1.0.5".parse().unwrap(), "fd00::5".parse().unwrap()];
        hosts_file(&PodContext::new(&pod, &node), &addresses, "127.0.0.1 localhost\n").unwrap()
    }

    #[test]
    fn hosts_file_lists_pod_ips_and_aliases() {
        let aliases = json!([{"ip": "192.0.2.1", "hostnames": ["a.org", "b.org"]}]);
        assert_eq!(
            file(json!({"subdomain": "web", "hostAliases": aliases})),
            "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
             fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n\
             10.1.0.5\tweb-0.web.ns.svc.cluster.local\tweb-0\nfd00::5\tweb-0.web.ns.svc.cluster.local\tweb-0\n\
             \n# Entries added by HostAliases.\n192.0.2.1\ta.org\tb.org\n"
        );
        assert!(file(json!({})).ends_with("fe00::2\tip6-allrouters\n10.1.0.5\tweb-0\nfd00::5\tweb-0\n"));
        assert_eq!(
            file(json!({"hostNetwork": true})),
            "# Kubernetes-managed hosts file (host network).\n127.0.0.1 localhost\n"
        );
    }
}
