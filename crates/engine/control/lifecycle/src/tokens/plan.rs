//! Signatures of the cluster's public information, by which a joining machine knows that it is true.
//!
//! Each token signs it: a detached JWS (RFC 7515, appendix F) with HMAC SHA-256, keyed with the token's secret part.

use std::collections::BTreeMap;

use data_encoding::BASE64URL_NOPAD;
use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use ring::hmac;

/// Type of the Secrets that hold tokens.
pub(super) const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
const SECRET_PREFIX: &str = "bootstrap-token-";
/// What is signed.
const KUBECONFIG: &str = "kubeconfig";
/// What the keys of signatures begin with; the token's id follows.
const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";

fn text<'a>(secret: &'a Secret, key: &str) -> &'a str {
    let data = secret.data.as_ref().and_then(|data| data.get(key));
    data.and_then(|value| std::str::from_utf8(&value.0).ok())
        .unwrap_or_default()
}

/// When a token ends, Unix milliseconds; `None` if it doesn't. One whose end is unreadable has ended.
pub(super) fn ends_at(secret: &Secret) -> Option<u64> {
    let expiration = text(secret, "expiration");
    (!expiration.is_empty()).then(|| times::parse(expiration).unwrap_or(0))
}

/// Id and secret of a token that may sign now.
fn signing(secret: &Secret, now_unix_ms: u64) -> Option<(&str, &str)> {
    let (id, key) = (text(secret, "token-id"), text(secret, "token-secret"));
    let name = secret.metadata.name.as_deref()?;
    let is_fit = secret.type_.as_deref() == Some(SECRET_TYPE)
        && name.strip_prefix(SECRET_PREFIX) == Some(id)
        && !id.is_empty()
        && !key.is_empty()
        && ends_at(secret).is_none_or(|at| at > now_unix_ms)
        && text(secret, "usage-bootstrap-signing") == "true";
    is_fit.then_some((id, key))
}

/// The detached signature of `content`.
fn signature(content: &str, id: &str, key: &str) -> String {
    let header = format!(r#"{{"alg":"HS256","kid":"{id}"}}"#);
    let (header, content) = (
        BASE64URL_NOPAD.encode(header.as_bytes()),
        BASE64URL_NOPAD.encode(content.as_bytes()),
    );
    let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
    let tag = hmac::sign(&key, format!("{header}.{content}").as_bytes());
    format!("{header}..{}", BASE64URL_NOPAD.encode(tag.as_ref()))
}

/// The information with the signatures of these tokens and no others; `None` if it has them.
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
    fn tokens_sign_as_long_as_they_live() {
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
            BASE64URL_NOPAD.decode(header.as_bytes()).expect("a header"),
            br#"{"alg":"HS256","kid":"abcdef"}"#
        );
        assert_eq!(BASE64URL_NOPAD.decode(tag.as_bytes()).expect("a tag").len(), 32);
    }
}
