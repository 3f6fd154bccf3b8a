//! The admission plugin. It validates an object, and the objects that it would become.

use std::collections::BTreeSet;

use async_trait::async_trait;
use engenho_apimachinery::json::text;
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Status, tenants};
use http::Method;
use serde_json::Value;

use crate::GROUP;
use crate::controller::store;
use crate::plan::spec::{Caixa, Kind};
use crate::plan::validate::validate;
use crate::plan::{Namespace, Network, OwnedKind, plan, pod_template};

/// Validates writes of the five kinds.
pub struct Validation;

#[async_trait]
impl Admitter for Validation {
    fn handles(&self, group: &str, _: &str, subresource: &str) -> bool {
        group == GROUP && subresource.is_empty()
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        let kind = Kind::ALL
            .into_iter()
            .find(|kind| kind.plural() == write.resource().plural);
        let Some(kind) = kind.filter(|_| write.old.is_none_or(|old| old["spec"] != object["spec"])) else {
            return Ok(TxnExtras::default());
        };
        let caixa =
            Caixa::new(kind, object.clone()).map_err(|error| write.invalid(object, "spec", &error.to_string()))?;
        let server = write.server();
        let (others, mut before) = store::caixas(&server, caixa.namespace(), Some(&caixa))?
            .map_err(|excess| write.forbidden(object, &excess.message))?;
        let mut after = before.clone();
        after.add(&caixa);
        let old = write.old.and_then(|old| Caixa::new(kind, old.clone()).ok());
        if let Some(old) = &old {
            before.add(old);
        }
        if let Some(reason) = after.refusal(&before) {
            return Err(write.forbidden(object, &reason));
        }
        validate(&caixa, &others).map_err(|(field, reason)| write.invalid(object, &field, &reason))?;
        drop(others);
        warn_of_open_callees(write, &caixa, old.as_ref());

        let generated = plan(&caixa, &Namespace::default(), &Network::default(), 0).objects;
        for (kind, generated) in generated.iter().filter(|(kind, _)| *kind != OwnedKind::NetworkPolicy) {
            let path = format!("{}?dryRun=All&fieldValidation=Strict", kind.path(caixa.namespace()));
            let (code, status) = server
                .request(
                    ("system:engenho:control", "system:masters"),
                    Method::POST,
                    &path,
                    generated,
                )
                .await?;
            // Other refusals, such as a quota's, can pass. The status reports them.
            if matches!(code, 400 | 422) {
                return Err(write.invalid(
                    object,
                    "spec",
                    &format!("its {kind:?} is refused: {}", text(&status["message"])),
                ));
            }
        }
        // The plan above has no pods while a dependency is missing.
        if let Some(template) =
            pod_template(&caixa).filter(|new| old.as_ref().and_then(pod_template).as_ref() != Some(new))
        {
            tenants::check_template(write, object, &template).await?;
        }
        Ok(TxnExtras::default())
    }
}

/// Returns the members that are called over HTTP. Their NetworkPolicies admit the nodes, on which the gateway runs.
fn http_callees(caixa: &Caixa) -> BTreeSet<&str> {
    let contracts = caixa.spec.application.contratos.iter();
    contracts
        .filter(|contract| contract.is_http())
        .map(|contract| contract.ends().1)
        .collect()
}

fn warn_of_open_callees(write: &Write<'_>, new: &Caixa, old: Option<&Caixa>) {
    let known = old.map(http_callees).unwrap_or_default();
    let added = Vec::from_iter(http_callees(new).difference(&known).copied());
    if !added.is_empty() {
        write.warn(format!(
            "programs on the nodes, hostNetwork pods and other gateway routes can reach the callee of an HTTP contract \
             without its checks: {}",
            added.join(", ")
        ));
    }
}
