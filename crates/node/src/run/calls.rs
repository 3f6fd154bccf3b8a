//! Dispatch of the unary RPCs that other members make over the mesh.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use engenho_admin_service::controllers;
use engenho_member::api::LocalApi;
use engenho_member::keys::{self, KeyStore};
use engenho_member::{certificates, rotation};
use revoada::{CallHandler, Member};
use revoada_core::MemberId;

use super::VERSION;
use crate::settings::{self, Settings};

/// Dispatches calls by method.
pub(crate) struct MeshCallHandler {
    pub member: OnceLock<Member>,
    pub local: OnceLock<Arc<LocalApi>>,
    pub key_store: Arc<KeyStore>,
    pub attestation: OnceLock<Arc<engenho_attest::Attestation>>,
    pub settings: OnceLock<Arc<Settings>>,
    pub data_dir: PathBuf,
    pub traffic: Arc<engenho_traffic::Leader>,
    pub kubelet: OnceLock<Arc<engenho_pods::KubeletSlot>>,
}

#[async_trait::async_trait]
impl CallHandler for MeshCallHandler {
    fn is_public(&self, method: &str) -> bool {
        [
            keys::METHOD_INFO,
            controllers::METHOD_CONTROLLERS,
            engenho_upgrade::METHOD_PART,
            settings::METHOD_FOLLOW,
            engenho_traffic::METHOD_POLL,
            engenho_traffic::METHOD_REPORT,
            engenho_pods::METHOD_READINESS,
            revoada::member::METHOD_SUPERSEDED,
        ]
        .contains(&method)
    }

    async fn call(&self, peer: MemberId, method: &str, payload: Bytes) -> Result<Bytes, String> {
        let member = self.member.get().ok_or("this member is still starting")?;
        let answer = match method {
            keys::METHOD_MATERIAL | keys::METHOD_INFO => self.key_store.answer(member, peer, method)?,
            controllers::METHOD_CONTROLLERS => {
                let local = self.local.get().ok_or("this member is still starting")?;
                serde_json::to_vec(&controllers::own(local)).map_err(|error| error.to_string())?
            }
            controllers::METHOD_EXPLAIN => {
                let local = self.local.get().ok_or("this member is still starting")?;
                controllers::answer_explain(local, &payload)?
            }
            engenho_traffic::METHOD_POLL => self.traffic.answer(member, peer, &payload).await?,
            engenho_traffic::METHOD_REPORT => self
                .traffic
                .accept_report(member, peer, &payload)
                .map(|()| Vec::new())
                .map_err(|error| error.to_string())?,
            engenho_traffic::METHOD_STORED => self.traffic.stored().answer(member, peer, &payload).await?,
            engenho_pods::METHOD_READINESS => {
                let kubelet = self.kubelet.get().ok_or("this member is still starting")?;
                engenho_pods::answer_readiness(kubelet).map_err(|error| error.to_string())?
            }
            engenho_attest::METHOD => {
                let attestation = self.attestation.get().ok_or("this member is still starting")?;
                attestation
                    .answer(&payload)
                    .await
                    .map_err(|error| format!("{error:#}"))?
            }
            revoada::member::METHOD_SUPERSEDED => member.accept_superseded(&payload).map(|()| Vec::new())?,
            settings::METHOD_FOLLOW
            | settings::METHOD_ADMIN
            | settings::METHOD_CHECK
            | settings::METHOD_REPORT
            | settings::METHOD_IN_USE => {
                let settings = self.settings.get().ok_or("this member is still starting")?;
                settings.answer(peer, method, &payload).await?
            }
            rotation::METHOD_KEY_VERSION => rotation::answer_version(&self.key_store)?,
            certificates::METHOD_SIGN => certificates::answer_sign(&self.key_store, member, peer, &payload)?,
            engenho_upgrade::METHOD_PART => engenho_upgrade::answer_part(&self.data_dir, &payload)
                .await
                .map_err(|error| format!("{error:#}"))?,
            _ => {
                return Err(format!("unknown method {method:?}: this member runs engenho {VERSION}"));
            }
        };
        Ok(Bytes::from(answer))
    }
}
