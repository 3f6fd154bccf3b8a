//! Continue tokens, in upstream's form.

use engenho_patch::decode;
use serde_json::{Value, json};

use crate::base::base64;
use crate::protocol::status::Status;

/// Position of the next page.
pub(super) struct Token {
    /// Start key, without the collection's prefix.
    pub start: String,
    /// Revision of the whole list; `None` for the latest.
    pub revision: Option<u64>,
}

impl Token {
    /// Returns the token of the page that starts after `key`.
    pub(crate) fn after(key: &[u8], prefix: &str, revision: u64) -> Self {
        let rest = key.get(prefix.len()..).unwrap_or_default();
        Self {
            start: format!("{}\0", String::from_utf8_lossy(rest)),
            revision: Some(revision),
        }
    }

    pub(crate) fn encode(&self) -> String {
        let rv = self.revision.map_or(json!(-1), |r| json!(r));
        base64::encode_url(
            json!({"v": "meta.k8s.io/v1", "rv": rv, "start": self.start})
                .to_string()
                .as_bytes(),
        )
    }

    pub(crate) fn decode(text: &str) -> Result<Self, Status> {
        let refuse = |what: String| Status::bad_request(format!("invalid continue token: {what}"));
        let bytes = base64::decode_url(text).map_err(|at| {
            refuse(format!(
                "continue key is not valid: illegal base64 data at input byte {at}"
            ))
        })?;
        let value = decode::json(&bytes)
            .map_err(|e| refuse(format!("continue key is not valid: {e}")))?
            .value;
        if value["v"] != "meta.k8s.io/v1" {
            return Err(refuse(format!(
                "continue key is not valid: server does not recognize this encoded version {}",
                value["v"]
            )));
        }
        let start = value["start"].as_str().unwrap_or_default().to_owned();
        if start.is_empty() || start.contains("..") {
            return Err(refuse(
                "continue key is not valid: encoded start key empty (version meta.k8s.io/v1)".into(),
            ));
        }
        let revision = match &value["rv"] {
            Value::Number(n) => n.as_u64().filter(|r| *r > 0),
            _ => {
                return Err(refuse(
                    "continue key is not valid: incorrect encoded start resourceVersion".into(),
                ));
            }
        };
        Ok(Self { start, revision })
    }
}
