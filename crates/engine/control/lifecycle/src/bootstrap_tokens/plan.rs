//! Signatures of the ConfigMap `cluster-info`, with which a joining node verifies it.
//!
//! Each bootstrap token produces a detached JWS (RFC 7515, appendix F) with HMAC SHA-256, keyed with the token's
//! secret.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use ring::hmac;

/// Type of bootstrap token Secrets.
pub(super) const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
const SECRET_PREFIX: &str = "bootstrap-token-";
/// The ConfigMap key whose value is signed.
const KUBECONFIG: &str = "kubeconfig";
/// Prefix of the ConfigMap keys of signatures. The token ID follows.
const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";

fn text<'a>(secret: &'a Secret, key: &str) -> &'a str {
    let data = secret.data.as_ref().and_then(|data| data.get(key));
    data.and_then(|value| std::str::from_utf8(&value.0).ok())
        .unwrap_or_default()
}

/// Returns a token's expiry in Unix milliseconds, or `None` if it never expires. An unparseable expiry counts as
/// expired.
pub(super) fn expires_at(secret: &Secret) -> Option<u64> {
    let expiration = text(secret, "expiration");
    (!expiration.is_empty()).then(|| times::parse(expiration).unwrap_or(0))
}

/// Returns the ID and secret of a token that is currently valid for signing.
fn signing(secret: &Secret, now_unix_ms: u64) -> Option<(&str, &str)> {
    let (id, key) = (text(secret, "token-id"), text(secret, "token-secret"));
    let name = secret.metadata.name.as_deref()?;
    let is_fit = secret.type_.as_deref() == Some(SECRET_TYPE)
        && name.strip_prefix(SECRET_PREFIX) == Some(id)
        && !id.is_empty()
        && !key.is_empty()
        && expires_at(secret).is_none_or(|at| at > now_unix_ms)
        && text(secret, "usage-bootstrap-signing") == "true";
    is_fit.then_some((id, key))
}

/// Returns the detached JWS of `content`.
fn signature(content: &str, id: &str, key: &str) -> String {
    let header = format!(r#"{{"alg":"HS256","kid":"{id}"}}"#);
    let (header, content) = (
        URL_SAFE_NO_PAD.encode(header.as_bytes()),
        URL_SAFE_NO_PAD.encode(content.as_bytes()),
    );
    let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
    let tag = hmac::sign(&key, format!("{header}.{content}").as_bytes());
    format!("{header}..{}", URL_SAFE_NO_PAD.encode(tag.as_ref()))
}

/// Returns the ConfigMap with exactly the signatures of the valid tokens, or `None` if it is up to date.
pub(super) fn signed<'a>(
    info: &ConfigMap,
    secrets: impl Iterator<Item = &'a Secret>,
    now_unix_ms: u64,
) -> Option<ConfigMap> {
    let data = info.data.as_ref()?;
    let content = data.get(KUBECONFIG)?;
    let signatures = secrets.filter_map(|secret| signing(secret, now_unix_ms));
    let signatures = signatures.map(|(id, key)| (format!("{SIGNATURE_PREFIX}{id}"), signature(content, id, key)));
    let others = data.iter().filter(|(key, _)| !key.starts_with(SIGNATURE_PREFIX));
    let others = others.map(|(key, value)| (key.clone(), value.clone()));
    let wanted: BTreeMap<String, String> = others.chain(signatures).collect();
    (wanted != *data).then(|| ConfigMap {
        data: Some(wanted),
        ..info.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;
    use serde_json::{from_value, json};

    fn secret(id: &str, signs: &str, expiration: &str) -> Secret {
        let data = [
            ("token-id", id),
            ("token-secret", "0123456789abcdef"),
            ("usage-bootstrap-signing", signs),
            ("expiration", expiration),
        ];
        let mut secret: Secret =
            from_value(json!({"metadata": {"name": format!("bootstrap-token-{id}")}, "type": SECRET_TYPE}))
                .expect("one");
        let bytes = |text: &str| ByteString(text.as_bytes().to_vec());
        secret.data = Some(
            data.iter()
                .map(|(key, value)| ((*key).to_owned(), bytes(value)))
                .collect(),
        );
        secret
    }

    #[test]
    fn only_unexpired_signing_tokens_sign() {
        let old = json!({"data": {"kubeconfig": "foo", "jws-kubeconfig-old": "x", "other": "y"}});
        let info: ConfigMap = from_value(old).expect("a map");
        let now = 1_700_000_000_000;
        let secrets = [
            secret("abcdef", "true", ""),
            secret("ghijkl", "false", ""),
            secret("mnopqr", "true", "2023-11-14T22:13:20Z"),
            secret("stuvwx", "true", "2023-11-14T22:13:21Z"),
            secret("yz0123", "true", "tomorrow"),
        ];
        let signed_once = signed(&info, secrets.iter(), now).expect("a change");
        let data = signed_once.data.clone().expect("data");
        let keys: Vec<&str> = data.keys().map(String::as_str).collect();
        assert_eq!(
            keys,
            ["jws-kubeconfig-abcdef", "jws-kubeconfig-stuvwx", "kubeconfig", "other"]
        );
        assert_eq!(signed(&signed_once, secrets.iter(), now), None);
        let (header, tag) = data["jws-kubeconfig-abcdef"]
            .split_once("..")
            .expect("a detached signature");
        assert_eq!(
            URL_SAFE_NO_PAD.decode(header.as_bytes()).expect("a header"),
            br#"{"alg":"HS256","kid":"abcdef"}"#
        );
        assert_eq!(URL_SAFE_NO_PAD.decode(tag.as_bytes()).expect("a tag").len(), 32);
    }
}
