//! Desired state of the ClusterTrustBundle that verifies the API server.

use k8s_openapi::api::certificates::v1::{ClusterTrustBundle, ClusterTrustBundleSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pem::{EncodeConfig, LineEnding, Pem};
use ring::digest::{SHA256, digest};

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// Number of bytes of the content's hash in the bundle's name.
const HASH_BYTES: usize = 12;

/// Returns the bundle of the distinct CA certificates in `root_ca_pem`, or `None` if it has none. That of a standalone API
/// server also has its serving certificate, which a bundle must not.
pub(super) fn serving_bundle(root_ca_pem: &str) -> Option<ClusterTrustBundle> {
    let mut anchors: Vec<Pem> = Vec::new();
    for block in pem::parse_many(root_ca_pem).ok()? {
        let is_ca = x509_parser::parse_x509_certificate(block.contents()).is_ok_and(|(_, parsed)| parsed.is_ca());
        if is_ca && !anchors.contains(&block) {
            anchors.push(block);
        }
    }
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    let trust_bundle = String::from_iter(anchors.iter().map(|anchor| pem::encode_config(anchor, config)));
    let hash = digest(&SHA256, trust_bundle.as_bytes());
    let hash = String::from_iter(hash.as_ref()[..HASH_BYTES].iter().map(|byte| format!("{byte:02x}")));
    (!anchors.is_empty()).then(|| ClusterTrustBundle {
        metadata: ObjectMeta {
            name: Some(format!("{}:{hash}", SIGNER.replace('/', ":"))),
            ..ObjectMeta::default()
        },
        spec: ClusterTrustBundleSpec {
            signer_name: Some(SIGNER.to_owned()),
            trust_bundle,
        },
    })
}
