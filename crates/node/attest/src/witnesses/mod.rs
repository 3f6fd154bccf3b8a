//! ChainWitnesses: outside witnesses that cosign checkpoints of the chain. Their validation, alarms and cosignatures.

mod publisher;

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::{Admitter, Loopback, Write};
use engenho_apiserver::outbound::url;
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Status, object};
use engenho_controller_runtime::Readiness;
use engenho_tameshi::cosigning;
use foundation::finding::Finding;
use revoada::Member;
use serde_json::Value;

pub(crate) use self::publisher::Publisher;
use crate::GROUP;

const PREFIX: &str = storage_key::CHAIN_WITNESSES;
/// The reason in the condition of a witness that knows a different history.
const INCONSISTENT: &str = "Inconsistent";

/// Maximum wait for healthy witnesses to catch up with the chain, and the polling interval.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(100);

/// Validates ChainWitnesses.
pub(crate) struct WitnessValidation;

#[async_trait]
impl Admitter for WitnessValidation {
    fn handles(&self, group: &str, _: &str, subresource: &str) -> bool {
        group == GROUP && subresource.is_empty()
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        url::check_base(text(&object["spec"]["url"])).map_err(|rule| write.invalid(object, "spec.url", rule))?;
        cosigning::witness_key(text(&object["spec"]["key"]))
            .map_err(|error| write.invalid(object, "spec.key", &error))?;
        Ok(TxnExtras::default())
    }
}

fn list(server: &Loopback) -> Result<Vec<Value>> {
    Ok(server.list(PREFIX)?.collect::<Result<_, _>>()?)
}

/// Returns an alarm for each witness that knows another history.
pub(crate) fn alarms(server: &Loopback) -> Vec<Finding> {
    let alarm = |witness: &Value| {
        let condition = Readiness::condition(witness);
        let message = format!(
            "ChainWitness {}: {}",
            object::name(witness),
            text(&condition["message"])
        );
        let remedy =
            "after a restore, delete the ChainWitness or have its log reset; otherwise assume that keys were stolen";
        (condition["reason"] == INCONSISTENT)
            .then(|| Finding::alarm("WitnessRefused", message, remedy).about("chainwitness", object::name(witness)))
    };
    list(server).unwrap_or_default().iter().filter_map(alarm).collect()
}

/// Returns the cosigned checkpoints, after a short wait for healthy witnesses to catch up with the chain. `server` is
/// called for each attempt, because the replica may close meanwhile.
pub(crate) async fn cosigned(member: &Member, server: impl Fn() -> Result<Loopback>) -> Result<Vec<String>> {
    let started = tokio::time::Instant::now();
    loop {
        let (witnesses, height) = (list(&server()?)?, member.membership_view().chain().height());
        let is_behind = |witness: &Value| {
            Readiness::condition(witness)["status"] == "True" && witness["status"]["blocks"] != height
        };
        if started.elapsed() > CATCH_UP_MAX || !witnesses.iter().any(is_behind) {
            return Ok(witnesses
                .iter()
                .filter_map(|witness| Some(witness["status"]["checkpoint"].as_str()?.to_owned()))
                .collect());
        }
        tokio::time::sleep(POLL).await;
    }
}
