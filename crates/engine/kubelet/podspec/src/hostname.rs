//! Pod hostname, subdomain and FQDN.

use engenho_apimachinery::names::dns_subdomain;
use engenho_features::Feature;

use crate::context::PodContext;
use crate::error::SpecError;
use crate::pods;

/// Maximum length of a DNS label, and so of a short hostname.
const LABEL_MAX: usize = 63;
/// Maximum length of a hostname in the kernel.
const KERNEL_MAX: usize = 64;

const LABEL_FORM: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and \
    must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is \
    '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
const LABEL_LENGTH: &str = "must be no more than 63 characters";

/// A pod's hostname and domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodHostname {
    /// A single DNS label, unless it comes from `hostnameOverride`.
    pub host: String,
    /// Empty for a pod without a subdomain.
    pub domain: String,
}

impl PodHostname {
    /// Uses `hostnameOverride` or `hostname` if set, and otherwise the pod's name truncated to 63 characters.
    pub(crate) fn new(context: &PodContext<'_>) -> Result<Self, SpecError> {
        let spec = pods::spec(context.pod);
        if let Some(name) = &spec.hostname_override
            && context.node.features.enabled(Feature::HostnameOverride)
        {
            if !dns_subdomain(name).is_empty() {
                return Err(SpecError::Hostname {
                    pod: pods::name(context.pod).to_owned(),
                    value: name.clone(),
                });
            }
            return Ok(Self {
                host: cut(name)?,
                domain: String::new(),
            });
        }
        let given = |name: &Option<String>| name.clone().filter(|name| !name.is_empty());
        let host = match given(&spec.hostname) {
            Some(name) => checked("Hostname", name)?,
            None => cut(pods::name(context.pod))?,
        };
        let domain = match given(&spec.subdomain) {
            Some(name) => {
                let subdomain = checked("Subdomain", name)?;
                let namespace = pods::namespace(context.pod);
                format!("{subdomain}.{namespace}.svc.{}", context.node.cluster_domain)
            }
            None => String::new(),
        };
        Ok(Self { host, domain })
    }

    /// Returns the hostname for the UTS namespace: the FQDN if `setHostnameAsFQDN` is set.
    pub(crate) fn for_kernel(self, with_domain: Option<bool>) -> Result<String, SpecError> {
        if with_domain != Some(true) || self.domain.is_empty() {
            return Ok(self.host);
        }
        let full = format!("{}.{}", self.host, self.domain);
        if full.len() > KERNEL_MAX {
            return Err(SpecError::LongHostname(full));
        }
        Ok(full)
    }
}

/// Validates `value` as a DNS label.
fn checked(field: &'static str, value: String) -> Result<String, SpecError> {
    let is_inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = value.as_bytes();
    let well_formed = bytes.iter().all(|&byte| is_inner(byte) || byte == b'-')
        && [bytes.first(), bytes.last()]
            .into_iter()
            .all(|end| end.is_some_and(|&byte| is_inner(byte)));
    let reason = if !well_formed {
        LABEL_FORM
    } else if value.len() > LABEL_MAX {
        LABEL_LENGTH
    } else {
        return Ok(value);
    };
    Err(SpecError::Label { field, value, reason })
}

/// Truncates a name to one label's length and trims trailing `-` and `.`.
fn cut(name: &str) -> Result<String, SpecError> {
    if name.len() <= LABEL_MAX {
        return Ok(name.to_owned());
    }
    let short = name[..name.floor_char_boundary(LABEL_MAX)].trim_end_matches(['-', '.']);
    if short.is_empty() {
        let name = name.to_owned();
        return Err(SpecError::Hostname {
            pod: name.clone(),
            value: name,
        });
    }
    Ok(short.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::NodeSettings;
    use engenho_features::{Features, KubernetesVersion};
    use serde_json::{Value, json};

    fn names(name: &str, spec: Value) -> Result<(String, String), String> {
        let mut spec = spec;
        spec["containers"] = json!([]);
        let pod = json!({"metadata": {"name": name, "namespace": "ns"}, "spec": spec});
        let pod = serde_json::from_value(pod).unwrap();
        let node = NodeSettings::new(engenho_features::Features::V1_34);
        let names = PodHostname::new(&PodContext::new(&pod, &node)).map_err(|error| error.to_string())?;
        let domain = names.domain.clone();
        let with_domain = pods::spec(&pod).set_hostname_as_fqdn;
        let host = names.for_kernel(with_domain).map_err(|error| error.to_string())?;
        Ok((host, domain))
    }

    #[test]
    fn hostname_and_domain_follow_the_pod_spec() {
        let expected = |host: &str, domain: &str| Ok((host.to_owned(), domain.to_owned()));
        assert_eq!(names("web-0", json!({})), expected("web-0", ""));
        assert_eq!(names("web-0", json!({"hostname": "a"})), expected("a", ""));
        let subdomain = json!({"subdomain": "web"});
        assert_eq!(names("web-0", subdomain), expected("web-0", "web.ns.svc.cluster.local"));
        let full = json!({"subdomain": "web", "setHostnameAsFQDN": true});
        let domain = "web.ns.svc.cluster.local";
        assert_eq!(
            names("web-0", full.clone()),
            expected(&format!("web-0.{domain}"), domain)
        );
        let long = format!("{}-{}", "a".repeat(62), "b".repeat(9));
        assert_eq!(names(&long, json!({})), expected(&"a".repeat(62), ""));
        let error = names(&long, full).unwrap_err();
        assert!(
            error.contains("is too long (64 characters is the max, 87 characters requested)"),
            "{error}"
        );
        let error = names("p", json!({"hostname": "A"})).unwrap_err();
        assert!(
            error.starts_with("pod Hostname \"A\" is not a valid DNS label: a lowercase RFC 1123"),
            "{error}"
        );
    }

    #[test]
    fn hostname_override_replaces_hostname_and_subdomain_from_1_36() {
        let spec = json!({"containers": [], "hostname": "a", "subdomain": "b", "hostnameOverride": "x.example"});
        assert_eq!(names("p", spec.clone()).unwrap().0, "a");
        let pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
        let node = NodeSettings::new(Features::for_version(KubernetesVersion::V1_36));
        let found = PodHostname::new(&PodContext::new(&pod, &node)).unwrap();
        assert_eq!((found.host.as_str(), found.domain.as_str()), ("x.example", ""));
    }
}
