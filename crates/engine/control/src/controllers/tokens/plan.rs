//! Desired state of a ServiceAccount token Secret.

use engenho_apimachinery::token_secret::{self, ACCOUNT_NAME, ACCOUNT_UID};
use engenho_authn::{data, legacy};
use serde_json::{Value, json};

/// The next action for a Secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Keep,
    Delete,
    Fill { needs_token: bool },
}

const CA: &str = "ca.crt";
const NAMESPACE: &str = "namespace";

/// Returns the ServiceAccount name of a token Secret, or `None` for any other Secret.
pub(super) fn account(secret: &Value) -> Option<&str> {
    let name = secret["metadata"]["annotations"][ACCOUNT_NAME].as_str()?;
    // A name with a slash is invalid, and would form the storage key of another object.
    let is_name = !name.is_empty() && !name.contains('/');
    (secret["type"] == token_secret::TYPE && is_name).then_some(name)
}

/// Returns the next action for a token Secret. `account` is its ServiceAccount, if that exists.
pub(super) fn next(secret: &Value, account: Option<&Value>, root_ca_pem: &str) -> Step {
    let wanted = secret["metadata"]["annotations"][ACCOUNT_UID]
        .as_str()
        .unwrap_or_default();
    let account = account.filter(|account| wanted.is_empty() || account["metadata"]["uid"] == wanted);
    if account.is_none() {
        return Step::Delete;
    }
    let has = |key: &str| data(secret, key).is_some_and(|value| !value.is_empty());
    let needs_ca = !root_ca_pem.is_empty() && data(secret, CA).as_deref() != Some(root_ca_pem.as_bytes());
    let needs_token = !has(legacy::TOKEN_KEY);
    if needs_ca || needs_token || !has(NAMESPACE) {
        Step::Fill { needs_token }
    } else {
        Step::Keep
    }
}

/// Returns the Secret with its CA bundle, namespace and token populated.
pub(super) fn fill(secret: &Value, account: Option<&Value>, root_ca_pem: &str, token: Option<&str>) -> Value {
    let mut filled = secret.clone();
    let mut put = |key: &str, value: &str| {
        if !filled["data"].is_object() {
            filled["data"] = json!({});
        }
        filled["data"][key] = engenho_authn::encode(value.as_bytes()).into();
    };
    if !root_ca_pem.is_empty() {
        put(CA, root_ca_pem);
    }
    if data(secret, NAMESPACE).is_none_or(|value| value.is_empty()) {
        put(NAMESPACE, secret["metadata"]["namespace"].as_str().unwrap_or_default());
    }
    if let Some(token) = token {
        put(legacy::TOKEN_KEY, token);
    }
    if let Some(account) = account {
        filled["metadata"]["annotations"][ACCOUNT_NAME] = account["metadata"]["name"].clone();
        filled["metadata"]["annotations"][ACCOUNT_UID] = account["metadata"]["uid"].clone();
    }
    filled
}

/// Returns the ServiceAccount without its reference to `secret`, or `None` if it has no such reference.
pub(super) fn without_reference(account: &Value, secret: &str) -> Option<Value> {
    let references = account["secrets"].as_array()?;
    let mut changed = account.clone();
    let left: Vec<Value> = references.iter().filter(|r| r["name"] != secret).cloned().collect();
    (left.len() < references.len()).then(|| {
        changed["secrets"] = left.into();
        changed
    })
}
