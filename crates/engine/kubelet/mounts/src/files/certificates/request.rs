//! One PodCertificateRequest, from its creation to the signer's answer.

use std::sync::Arc;
use std::time::Duration;

use engenho_client::{Selector, Subscription, Watch, WatchEvent};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{PodCertificateRequest, PodCertificateRequestSpec};
use k8s_openapi::api::core::v1::{Node, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use tokio::time::timeout;

use super::key::{KeyType, NewKey};
use super::state::{Credential, Outcome, Refusal};
use super::{Issuer, Origin};
use crate::api::with_timeout;
use crate::blocking::blocking;
use crate::files::pem;
use crate::{VolumeError, pods};

/// Time after which a request is given up, in case its deletion was missed. The cleaner deletes it after 15 minutes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// The signer's answer.
pub(super) enum Answer {
    Issued(Arc<Credential>),
    /// With the request's namespace and name.
    Refused(Refusal, String),
}

impl Issuer {
    /// Generates a key. RSA keys take turns, so that pods cannot occupy more than one core with them.
    async fn new_key(&self) -> Result<NewKey, VolumeError> {
        let key_type = self.source.key_type;
        let turn = match key_type {
            KeyType::Rsa(_) => Some(self.rsa_turn.clone().lock_owned().await),
            _ => None,
        };
        blocking(move || {
            let _turn = turn;
            key_type
                .generate()
                .map_err(|error| VolumeError::Invalid(error.to_string()))
        })
        .await
    }

    /// Requests a certificate for `key`, which is generated if there is none yet. The node's requests are watched only
    /// during this call.
    ///
    /// # Errors
    /// The request could not be created, or ended without an answer.
    pub(super) async fn request(&self, key: &mut Option<NewKey>) -> Result<Answer, VolumeError> {
        let Origin {
            client,
            kubernetes,
            node_name,
            ..
        } = &*self.origin;
        let namespace = pods::namespace(&self.pod);
        let account_name = self
            .pod
            .spec
            .as_ref()
            .and_then(|spec| spec.service_account_name.as_deref());
        let account_name = account_name.unwrap_or("default");
        let account = with_timeout(client.namespaced::<ServiceAccount>(namespace).get(account_name)).await?;
        let node = with_timeout(client.all::<Node>().get(node_name)).await?;
        let key = match key {
            Some(key) => key,
            None => key.insert(self.new_key().await?),
        };
        let projection = &self.source.projection;
        let owner = OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Pod".to_owned(),
            name: pods::name(&self.pod).to_owned(),
            uid: pods::uid(&self.pod).to_owned(),
            ..OwnerReference::default()
        };
        let request = PodCertificateRequest {
            spec: PodCertificateRequestSpec {
                signer_name: projection.signer_name.clone(),
                pod_name: owner.name.clone(),
                pod_uid: owner.uid.clone(),
                service_account_name: account_name.to_owned(),
                service_account_uid: account.metadata.uid.unwrap_or_default(),
                node_name: node_name.clone(),
                node_uid: node.metadata.uid.unwrap_or_default(),
                max_expiration_seconds: projection.max_expiration_seconds,
                stub_pkc_s10_request: ByteString(key.stub_request.clone()),
                unverified_user_annotations: projection.user_annotations.clone(),
            },
            metadata: ObjectMeta {
                generate_name: Some("req-".to_owned()),
                owner_references: Some(vec![owner]),
                ..ObjectMeta::default()
            },
            status: None,
        };
        let of_node = Watch::new(Selector::fields(&format!("spec.nodeName={node_name}")));
        let events = client.gated(*kubernetes, "").watch(of_node);
        let created = with_timeout(client.gated(*kubernetes, namespace).create(&request)).await?;
        let name = format!("{namespace}/{}", created.metadata.name.unwrap_or_default());
        match timeout(ANSWER_TIMEOUT, answered(events, created.metadata.uid)).await {
            Ok(Some(answered)) => read(&answered, name, &key.private),
            _ => Err(VolumeError::Timeout(format!(
                "signer {} did not answer PodCertificateRequest {name}",
                projection.signer_name
            ))),
        }
    }
}

/// Waits until the request with this UID has a condition. Returns `None` if it is deleted first.
async fn answered(
    mut events: Subscription<PodCertificateRequest>,
    uid: Option<String>,
) -> Option<Arc<PodCertificateRequest>> {
    loop {
        let (request, is_deleted) = match events.next().await {
            WatchEvent::Listed(list) => {
                let own = list.objects().find(|request| request.metadata.uid == uid);
                (own.map(Arc::new), false)
            }
            WatchEvent::Applied(request) => (Some(request), false),
            WatchEvent::Deleted(request) => (Some(request), true),
            WatchEvent::Failed(error) => {
                tracing::debug!(%error, "failed to watch PodCertificateRequests; retrying");
                continue;
            }
        };
        let Some(request) = request.filter(|request| request.metadata.uid == uid) else {
            continue;
        };
        let conditions = request.status.as_ref().and_then(|status| status.conditions.as_ref());
        if conditions.is_some_and(|conditions| !conditions.is_empty()) {
            return Some(request);
        }
        if is_deleted {
            return None;
        }
    }
}

/// Reads an answered request. The API server has checked the certificate against the key and the times.
fn read(request: &PodCertificateRequest, name: String, private_key: &[u8]) -> Result<Answer, VolumeError> {
    let status = request.status.clone().unwrap_or_default();
    for condition in status.conditions.into_iter().flatten() {
        let outcome = match condition.type_.as_str() {
            "Denied" => Outcome::Denied,
            "Failed" => Outcome::Failed,
            _ => continue,
        };
        let detail = format!("reason={:?} message={:?}", condition.reason, condition.message);
        return Ok(Answer::Refused(Refusal { outcome, detail }, name));
    }
    match (status.certificate_chain, status.begin_refresh_at, status.not_after) {
        (Some(chain), Some(begin_refresh_at), Some(not_after)) => Ok(Answer::Issued(Arc::new(Credential::new(
            pem::encode("PRIVATE KEY", private_key),
            pem::certificates(&chain).collect(),
            begin_refresh_at.0,
            not_after.0,
        )))),
        _ => Err(VolumeError::Api(format!(
            "PodCertificateRequest {name} has no certificate"
        ))),
    }
}
