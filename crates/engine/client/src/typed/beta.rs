//! Access to the beta version of a [gated kind](engenho_catalog::gated) through its `v1` type.

use std::borrow::Cow;

use engenho_catalog::gated;
use engenho_catalog::resource::api_version;
use engenho_features::KubernetesVersion;
use k8s_openapi::Resource;
use serde_json::Value;

use super::Kind;

/// Returns the `apiVersion` under which a Kubernetes version serves `T`, if that is not `T`'s own.
pub fn served_instead<T: Resource>(kubernetes: KubernetesVersion) -> Option<String> {
    let version = gated::find(T::GROUP, T::URL_PATH_SEGMENT)?.served_version(kubernetes);
    (version != T::VERSION).then(|| api_version(T::GROUP, version))
}

/// Encodes an object without `apiVersion`, which the API server then takes from the request's path.
pub fn to_json<T: Kind>(object: &T) -> serde_json::Result<String> {
    let mut fields: serde_json::Map<String, Value> = serde_json::from_str(&object.to_json()?)?;
    fields.remove("apiVersion");
    serde_json::to_string(&fields)
}

/// Gives an object of a gated kind the `apiVersion` of `T`, because k8s-openapi rejects any other.
pub(super) fn as_stable<T: Resource>(json: &[u8]) -> serde_json::Result<Cow<'_, [u8]>> {
    if gated::find(T::GROUP, T::URL_PATH_SEGMENT).is_none() {
        return Ok(Cow::Borrowed(json));
    }
    let mut fields: serde_json::Map<String, Value> = serde_json::from_slice(json)?;
    fields.insert("apiVersion".to_owned(), T::API_VERSION.into());
    serde_json::to_vec(&fields).map(Cow::Owned)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, ClusterTrustBundle};

    use super::*;

    #[test]
    fn only_gated_kinds_have_a_beta_version() {
        assert_eq!(
            served_instead::<ClusterTrustBundle>(KubernetesVersion::V1_36).as_deref(),
            Some("certificates.k8s.io/v1beta1")
        );
        assert_eq!(served_instead::<ClusterTrustBundle>(KubernetesVersion::V1_37), None);
        assert_eq!(
            served_instead::<CertificateSigningRequest>(KubernetesVersion::V1_36),
            None
        );
    }

    #[test]
    fn beta_object_round_trips_through_the_stable_type() {
        let json = br#"{"apiVersion":"certificates.k8s.io/v1beta1","kind":"ClusterTrustBundle","metadata":{"name":"a"},
            "spec":{"trustBundle":"b"}}"#;
        let sent = to_json(&ClusterTrustBundle::from_json(json).unwrap()).unwrap();
        let sent: Value = serde_json::from_str(&sent).unwrap();
        assert!(sent.get("apiVersion").is_none());
        assert_eq!(sent["spec"]["trustBundle"], "b");
    }
}
