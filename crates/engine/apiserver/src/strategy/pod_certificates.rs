//! Hooks of PodCertificateRequests: the checks of a status update that need the user or the clock.

use async_trait::async_trait;
use engenho_apimachinery::json::{items, same, text};
use engenho_apimachinery::quote::go_quoted;
use engenho_apimachinery::time;
use serde_json::Value;

use super::Hooks;
use crate::context::Context;
use crate::protocol::status::FieldError;

/// A certificate's `notBefore` must be nearer than this to the API server's time.
const SKEW_MS_MAX: u64 = 5 * 60 * 1000;

/// Hooks of PodCertificateRequests.
pub(super) struct PodCertificateRequests;

#[async_trait]
impl Hooks for PodCertificateRequests {
    async fn authorize_fields(&self, context: &Context, new: &Value, old: &Value) -> Vec<FieldError> {
        let status = &new["status"];
        if same(status, &old["status"]) {
            return Vec::new();
        }
        let signer = text(&old["spec"]["signerName"]);
        if !context
            .may_any(&engenho_admission::signer_attributes("sign", signer))
            .await
        {
            let user = go_quoted(&context.identity.user);
            let detail = format!(
                "User {user} is not permitted to \"sign\" for signer {}",
                go_quoted(signer)
            );
            return vec![FieldError::forbidden("spec.signerName", &detail)];
        }
        let is_issued = items(&old["status"]["conditions"]).is_empty() && status["conditions"][0]["type"] == "Issued";
        let not_before = text(&status["notBefore"]);
        let skew_ms = context
            .server
            .deps
            .clock
            .unix_ms()
            .abs_diff(time::parse(not_before).unwrap_or_default());
        if is_issued && !not_before.is_empty() && skew_ms >= SKEW_MS_MAX {
            let detail = "must be set to within 5 minutes of kube-apiserver's current time";
            return vec![FieldError::invalid("status.notBefore", not_before, detail)];
        }
        Vec::new()
    }
}
