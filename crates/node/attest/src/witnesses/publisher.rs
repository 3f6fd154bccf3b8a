//! The controller that sends each new checkpoint of the chain to the ChainWitnesses, and keeps their cosignatures.
//!
//! Checkpoints are signed with one key of the cluster, so that a witness needs no change when members come and go.

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::json::text;
use engenho_apiserver::extension::VERSION;
use engenho_apiserver::{ApiServer, object};
use engenho_controller_runtime::{Client, ControlError, Key, Readiness, Reconciler, Requeue, Watches};
use engenho_tameshi::cosigning;
use foundation::Backoff;
use futures_util::future::join_all;
use revoada::{Member, MembershipView};
use revoada_core::chain::{Checkpoint, checkpoint};
use revoada_core::key::SecretKey;
use serde_json::{Value, json};
use tokio::sync::{Mutex, watch};

use super::{INCONSISTENT, PREFIX};
use crate::GROUP;

const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Publisher {
    member: Member,
    client: Client,
    height: watch::Receiver<u64>,
    backoff: Mutex<Backoff>,
}

fn failure(reason: &'static str, message: impl ToString) -> Readiness {
    Readiness {
        is_ready: false,
        reason,
        message: message.to_string(),
    }
}

impl Reconciler for Publisher {
    const NAME: &'static str = "chain-witnesses";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(PREFIX).signal(self.height.clone());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let listing = self.client.listing(PREFIX, |_| true)?;
        let view = self.member.membership_view();
        let total = listing.objects.len() + listing.errors.len();
        if total == 0 {
            return Ok(Requeue::OnChange);
        }
        let key = SecretKey::from_bytes(&self.client.cluster_key("engenho-checkpoint-key").await?);
        let results = join_all(listing.objects.iter().map(|witness| self.sync(witness, &view, &key))).await;
        let is_pending = results.iter().any(|result| matches!(result, Ok(false)));
        let errors = results.into_iter().filter_map(Result::err).chain(listing.errors);
        if let Some(error) = ControlError::partial("ChainWitnesses", total, errors.collect()) {
            return Err(error);
        }
        let mut backoff = self.backoff.lock().await;
        if is_pending {
            return Ok(Requeue::After(backoff.next_delay()));
        }
        backoff.reset();
        Ok(Requeue::OnChange)
    }
}

impl Publisher {
    /// Creates the controller. `height` signals each new block.
    pub(crate) fn new(member: Member, client: Client, height: watch::Receiver<u64>) -> Self {
        Self {
            member,
            client,
            height,
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX).into(),
        }
    }

    /// Returns whether the witness has cosigned the whole chain.
    async fn sync(&self, witness: &Value, view: &MembershipView, key: &SecretKey) -> Result<bool, ControlError> {
        let log_key = checkpoint::log_key(self.member.cluster(), key.member_id());
        let mut status = json!({"origin": log_key.name(), "logKey": log_key.to_string()});
        let readiness = match self.cosigned(witness, view, key).await {
            Ok(note) => {
                (status["checkpoint"], status["blocks"]) = (note.into(), view.chain().height().into());
                Readiness {
                    is_ready: true,
                    reason: "Cosigned",
                    message: String::new(),
                }
            }
            Err(failure) => failure,
        };
        let path = format!("/apis/{GROUP}/{VERSION}/chainwitnesses/{}", object::name(witness));
        if self.client.report(&path, witness, status, &readiness).await? && !readiness.is_ready {
            tracing::warn!(
                witness = object::name(witness),
                reason = readiness.message,
                "failed to get a cosignature"
            );
        }
        Ok(readiness.is_ready)
    }

    async fn cosigned(&self, witness: &Value, view: &MembershipView, key: &SecretKey) -> Result<String, Readiness> {
        let (spec, last) = (&witness["spec"], text(&witness["status"]["checkpoint"]));
        let witness_key = cosigning::witness_key(text(&spec["key"])).map_err(|error| failure("Invalid", error))?;
        if cosigning::verify(&[last.to_owned()], view.chain(), &witness_key).is_ok() {
            return Ok(last.to_owned());
        }
        let mut checkpoint = Checkpoint::new(view.chain());
        checkpoint.sign(key).map_err(|error| failure("Invalid", error))?;
        let leaves = cosigning::leaves(view.chain().genesis_block(), view.state().blocks());
        let mut old_size = Checkpoint::parse(last)
            .map_or(0, |last| last.size() as usize)
            .min(leaves.len());
        let forked = |detail: &str| {
            failure(
                INCONSISTENT,
                format!("the witness has cosigned {detail}: this cluster was restored, recovered or copied"),
            )
        };
        // The first answer may only correct the old size.
        for _ in 0..2 {
            let request = http::Request::post(format!("{}/add-checkpoint", text(&spec["url"]).trim_end_matches('/')));
            let request = request
                .body(cosigning::request(&checkpoint, &leaves, old_size).into())
                .map_err(|error| failure("Invalid", error))?;
            let response = ApiServer::of(self.client.api())
                .loopback()
                .fetch(request, text(&spec["caBundle"]), TIMEOUT)
                .await;
            let response = response.map_err(|error| failure("Unreachable", error))?;
            let body = String::from_utf8_lossy(response.body());
            match (response.status().as_u16(), body.trim().parse::<usize>()) {
                (200, _) => {
                    let cosigned = cosigning::accept(&checkpoint, &body, &witness_key);
                    return cosigned
                        .map(|note| note.to_string())
                        .map_err(|error| failure("BadSignature", format!("{error}: check spec.key")));
                }
                (409, Ok(size)) if size <= leaves.len() => old_size = size,
                (409, Ok(_)) => return Err(forked("a longer history")),
                (409 | 422, _) => return Err(forked("a different history")),
                (403 | 404, _) => {
                    return Err(failure(
                        "UnknownLog",
                        "check spec.url, and give status.origin and status.logKey to the witness's operator",
                    ));
                }
                _ => {
                    return Err(failure(
                        "Refused",
                        format!("the witness answered {}", response.status()),
                    ));
                }
            }
        }
        Err(failure(
            "Refused",
            "the witness keeps reporting a conflict: another cluster may be using this log",
        ))
    }
}
