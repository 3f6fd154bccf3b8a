//! Audit events (`audit.k8s.io/v1` `Event`).

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use crate::policy::{Level, Stage};

/// An audit event.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Event {
    kind: &'static str,
    api_version: &'static str,
    /// The audit level.
    pub level: Level,
    /// ID of the request, shared by all of its events.
    #[serde(rename = "auditID")]
    pub audit_id: String,
    /// The stage at which the event was generated.
    pub stage: Stage,
    /// The request URI as sent by the client.
    #[serde(rename = "requestURI")]
    pub request_uri: String,
    /// The API verb or, for a non-resource request, the lower-case HTTP method.
    pub verb: String,
    /// The authenticated user.
    pub user: UserInfo,
    /// The impersonated user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impersonated_user: Option<UserInfo>,
    /// Details of the authentication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authentication_metadata: Option<AuthenticationMetadata>,
    /// Source IPs of the client and of intermediate proxies.
    #[serde(rename = "sourceIPs", skip_serializing_if = "Vec::is_empty")]
    pub source_ips: Vec<String>,
    /// The client's `User-Agent`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user_agent: String,
    /// The object that the request targets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_ref: Option<ObjectReference>,
    /// The response status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_status: Option<ResponseStatus>,
    /// The request body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_object: Option<Value>,
    /// The response body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_object: Option<Value>,
    /// Time at which the request was received.
    pub request_received_timestamp: String,
    /// Time at which the stage was reached.
    pub stage_timestamp: String,
    /// Audit annotations added while the request was handled.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// Details of a request's authentication.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AuthenticationMetadata {
    /// The verb that allowed a constrained impersonation, such as `impersonate:user-info`.
    pub impersonation_constraint: String,
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct UserInfo {
    /// Name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub username: String,
    /// UID.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// Groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Extra attributes from the authenticator.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
}

impl From<&engenho_authz::Identity> for UserInfo {
    fn from(identity: &engenho_authz::Identity) -> Self {
        Self {
            username: identity.user.clone(),
            uid: identity.uid.clone(),
            groups: identity.groups.clone(),
            extra: identity.extra.clone(),
        }
    }
}

/// The object that a request targets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectReference {
    /// Plural resource name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub resource: String,
    /// Namespace.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// Name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// UID, if the body has one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// API group.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_group: String,
    /// API version.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_version: String,
    /// Resource version, if the body has one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub resource_version: String,
    /// Subresource.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subresource: String,
}

/// The audited fields of a `Status`.
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
pub struct ResponseStatus {
    metadata: EmptyMetadata,
    /// `Success` or `Failure`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub status: String,
    /// Human-readable message.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Machine-readable reason.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Details.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<Value>,
    /// HTTP status code.
    pub code: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
struct EmptyMetadata {}

impl ResponseStatus {
    /// Returns a status with only an HTTP status code.
    pub fn code(code: u16) -> Self {
        Self {
            code,
            ..Self::default()
        }
    }

    /// Extracts the audited fields of `object`. Returns `None` if it is not a `Status`.
    pub fn of(object: &Value, code: u16) -> Option<Self> {
        if object["kind"] != "Status" || object["apiVersion"] != "v1" {
            return None;
        }
        let text = |key: &str| object[key].as_str().unwrap_or_default().to_owned();
        Some(Self {
            metadata: EmptyMetadata {},
            status: text("status"),
            message: text("message"),
            reason: text("reason"),
            details: object.get("details").cloned(),
            code,
        })
    }
}

impl Event {
    /// Creates an event at the `RequestReceived` stage.
    pub fn received(level: Level, audit_id: String, timestamp: String) -> Self {
        Self {
            kind: "Event",
            api_version: "audit.k8s.io/v1",
            level,
            audit_id,
            stage: Stage::RequestReceived,
            request_uri: String::new(),
            verb: String::new(),
            user: UserInfo::default(),
            impersonated_user: None,
            authentication_metadata: None,
            source_ips: Vec::new(),
            user_agent: String::new(),
            object_ref: None,
            response_status: None,
            request_object: None,
            response_object: None,
            request_received_timestamp: timestamp.clone(),
            stage_timestamp: timestamp,
            annotations: BTreeMap::new(),
        }
    }
}

/// Removes `managedFields` from an object, or from the objects in a list or table.
pub fn without_managed_fields(mut value: Value) -> Value {
    let strip = |object: &mut Value| {
        if let Some(Value::Object(meta)) = object.get_mut("metadata") {
            meta.remove("managedFields");
        }
    };
    strip(&mut value);
    for key in ["items", "rows"] {
        if let Some(Value::Array(entries)) = value.get_mut(key) {
            for entry in entries {
                strip(entry);
                if let Some(object) = entry.get_mut("object") {
                    strip(object);
                }
            }
        }
    }
    value
}
