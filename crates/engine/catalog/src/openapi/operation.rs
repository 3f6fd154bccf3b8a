//! Model of paths and operations, shared by OpenAPI v2 and v3.

use crate::Str;
use crate::resource::GroupVersionKind;

/// HTTP method, by its OpenAPI name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Get,
    Put,
    Post,
    Delete,
    Options,
    Head,
    Patch,
}

impl Method {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Method::Get => "get",
            Method::Put => "put",
            Method::Post => "post",
            Method::Delete => "delete",
            Method::Options => "options",
            Method::Head => "head",
            Method::Patch => "patch",
        }
    }
}

/// A parameter. Path parameters are required.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Parameter {
    pub name: Str,
    pub in_path: bool,
    pub ty: &'static str,
}

/// Schema of a request or response body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// A named definition.
    Definition(String),
    /// Plain text or an arbitrary stream.
    Text,
}

/// Media types of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Produces {
    /// JSON, YAML and protobuf.
    Object,
    /// Those of `Object`, and watch streams.
    ObjectOrStream,
    /// Those of `Object`, and plain text.
    ObjectOrText,
    /// Any media type, for proxied responses.
    Anything,
    /// JSON and YAML, for custom resources.
    Custom,
    /// JSON only.
    Json,
    /// A JSON web key set.
    KeySet,
}

impl Produces {
    pub(super) const fn types(self) -> &'static [&'static str] {
        const OBJECT: [&str; 3] = [
            "application/json",
            "application/yaml",
            "application/vnd.kubernetes.protobuf",
        ];
        match self {
            Produces::Object => &OBJECT,
            Produces::ObjectOrStream => &[
                OBJECT[0],
                OBJECT[1],
                OBJECT[2],
                "application/json;stream=watch",
                "application/vnd.kubernetes.protobuf;stream=watch",
            ],
            Produces::ObjectOrText => &["text/plain", OBJECT[0], OBJECT[1], OBJECT[2]],
            Produces::Anything => &["*/*"],
            Produces::Custom => &["application/json", "application/yaml"],
            Produces::Json => &["application/json"],
            Produces::KeySet => &["application/jwk-set+json"],
        }
    }
}

/// Media types of a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consumes {
    /// Any media type.
    Anything,
    /// Not specified.
    Unstated,
    /// The four patch types.
    Patches,
    /// JSON and YAML, for custom resources.
    Custom,
    /// The patch types of custom resources, which lack strategic merge patch.
    CustomPatches,
    /// JSON, YAML and protobuf, for discovery paths.
    Plain,
    /// JSON only.
    Json,
}

impl Consumes {
    pub(super) const fn types(self) -> &'static [&'static str] {
        match self {
            Consumes::Anything => &["*/*"],
            Consumes::Unstated => &[],
            Consumes::Patches => &[
                "application/json-patch+json",
                "application/merge-patch+json",
                "application/strategic-merge-patch+json",
                "application/apply-patch+yaml",
            ],
            Consumes::Custom => &["application/json", "application/yaml"],
            Consumes::CustomPatches => &[
                "application/json-patch+json",
                "application/merge-patch+json",
                "application/apply-patch+yaml",
            ],
            Consumes::Plain => &[
                "application/json",
                "application/yaml",
                "application/vnd.kubernetes.protobuf",
            ],
            Consumes::Json => &["application/json"],
        }
    }
}

/// An OpenAPI operation.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub method: Method,
    pub tag: String,
    pub id: String,
    /// `x-kubernetes-action`; `None` for discovery and other non-resource paths.
    pub action: Option<&'static str>,
    pub kind: Option<GroupVersionKind>,
    /// Query parameters, by name.
    pub parameters: Vec<Parameter>,
    /// The request body, and whether it is required.
    pub body: Option<(Body, bool)>,
    pub consumes: Consumes,
    pub response: Body,
    pub produces: Produces,
    /// HTTP status codes on success.
    pub codes: &'static [u16],
}

/// A path with its operations.
#[derive(Clone, Debug)]
pub(super) struct PathItem {
    pub path: String,
    pub operations: Vec<Operation>,
    /// Parameters that all operations share, by name.
    pub parameters: Vec<Parameter>,
}

impl PathItem {
    /// Creates a path item. As upstream, parameters common to all operations are moved to the path.
    pub(super) fn new(path: String, mut operations: Vec<Operation>, own: Vec<Parameter>) -> PathItem {
        let mut parameters = own;
        if let Some((first, rest)) = operations.split_first() {
            let everywhere = |parameter: &&Parameter| rest.iter().all(|other| other.parameters.contains(parameter));
            let shared: Vec<_> = first.parameters.iter().filter(everywhere).cloned().collect();
            for operation in &mut operations {
                operation.parameters.retain(|parameter| !shared.contains(parameter));
            }
            parameters.extend(shared);
        }
        parameters.sort_by(|a, b| (&a.name, !a.in_path).cmp(&(&b.name, !b.in_path)));
        PathItem {
            path,
            operations,
            parameters,
        }
    }

    /// Creates a non-resource path, such as a discovery path, with a single GET operation.
    pub(super) fn document(path: &str, tag: &str, id: String, response: Body, produces: Produces) -> PathItem {
        let operation = Operation {
            method: Method::Get,
            tag: tag.to_owned(),
            id,
            action: None,
            kind: None,
            parameters: Vec::new(),
            body: None,
            consumes: match (produces, &response) {
                (Produces::Object, _) => Consumes::Plain,
                (_, Body::Definition(_)) => Consumes::Json,
                (_, Body::Text) => Consumes::Unstated,
            },
            response,
            produces,
            codes: &[200],
        };
        PathItem {
            path: path.to_owned(),
            operations: vec![operation],
            parameters: Vec::new(),
        }
    }
}
