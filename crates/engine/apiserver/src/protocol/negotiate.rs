//! Content negotiation: the `Accept` and `Content-Type` headers.

use http::{HeaderMap, header};

use crate::protocol::status::Status;

/// Media type of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Media {
    /// `application/json`
    Json,
    /// `application/yaml`
    Yaml,
    /// `application/vnd.kubernetes.protobuf`
    Protobuf,
}

impl Media {
    /// Returns the value of the `Content-Type` header.
    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => engenho_protobuf::MEDIA_TYPE,
        }
    }
}

/// Representation of an object in a response, chosen by the `as` parameter of `Accept`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// The object itself.
    Object,
    /// A `meta.k8s.io` Table of this version.
    Table(&'static str),
    /// PartialObjectMetadata of this version.
    Metadata(&'static str),
    /// PartialObjectMetadataList of this version.
    MetadataList(&'static str),
}

/// The outcome of negotiation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Output {
    /// Media type.
    pub media: Media,
    /// Representation.
    pub shape: Shape,
    /// True if JSON is indented.
    pub pretty: bool,
}

impl Output {
    /// Plain JSON.
    pub(crate) const JSON: Self = Self {
        media: Media::Json,
        shape: Shape::Object,
        pretty: false,
    };
}

/// Media types of objects, as listed in 406 messages.
pub(crate) const OBJECT_TYPES: &str = "application/json, application/yaml, application/vnd.kubernetes.protobuf";
/// Media types of collections, which can also be watched.
pub(crate) const LIST_TYPES: &str = "application/json, application/yaml, application/vnd.kubernetes.protobuf, application/json;stream=watch, application/vnd.kubernetes.protobuf;stream=watch";

/// Media types of watches. YAML cannot be streamed.
pub(crate) const STREAM_TYPES: &str = "application/json;stream=watch, application/vnd.kubernetes.protobuf;stream=watch";

/// One clause of an `Accept` header.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Clause<'a> {
    /// `type/subtype`.
    pub media: &'a str,
    /// Parameters without `q`.
    pub params: Vec<(&'a str, &'a str)>,
    quality: f32,
}

impl<'a> Clause<'a> {
    /// Returns a parameter's value, or an empty string.
    pub(crate) fn param(&self, name: &str) -> &'a str {
        self.params.iter().find(|(k, _)| *k == name).map_or("", |(_, v)| v)
    }

    /// Returns whether the clause asks for another kind, such as a Table.
    fn converts(&self) -> bool {
        self.params.iter().any(|(key, _)| matches!(*key, "as" | "g" | "v"))
    }
}

/// Parses an `Accept` header into clauses, highest quality first. Those with quality 0 are dropped.
pub(crate) fn clauses(accept: &str) -> Vec<Clause<'_>> {
    let mut out: Vec<Clause<'_>> = accept
        .split(',')
        .filter_map(|part| {
            let mut pieces = part.split(';').map(str::trim);
            let media = pieces.next().filter(|m| !m.is_empty())?;
            let mut clause = Clause {
                media,
                params: Vec::new(),
                quality: 1.0,
            };
            for piece in pieces {
                let (key, value) = piece.split_once('=').unwrap_or((piece, ""));
                match key.trim() {
                    "q" => clause.quality = value.trim().parse().unwrap_or(1.0),
                    key => clause.params.push((key, value.trim().trim_matches('"'))),
                }
            }
            Some(clause)
        })
        .filter(|c| c.quality > 0.0)
        .collect();
    out.sort_by(|a, b| b.quality.total_cmp(&a.quality));
    out
}

/// Returns all `Accept` headers, joined with commas.
pub(crate) fn accept(headers: &HeaderMap) -> String {
    let all: Vec<&str> = headers
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|v| v.to_str().ok())
        .collect();
    all.join(",")
}

/// The formats that a resource endpoint can serve.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Offer {
    /// True for a collection, which changes the text of the 406.
    pub list: bool,
    /// True if the objects have a protobuf encoding. Tables never have one, and PartialObjectMetadata always does.
    pub protobuf: bool,
    /// True if the endpoint can serve a Table.
    pub table: bool,
}

/// Negotiates the response of a resource endpoint.
pub(crate) fn object_output(headers: &HeaderMap, pretty: Option<bool>, offer: Offer) -> Result<Output, Status> {
    let accept = accept(headers);
    let browser = headers
        .get(header::USER_AGENT)
        .and_then(|v| v.to_str().ok())
        .is_some_and(|agent| {
            agent.starts_with("curl") || agent.starts_with("Wget") || agent.starts_with("Mozilla/5.0")
        });
    let pretty = pretty.unwrap_or(browser);
    if matches!(accept.trim(), "" | "application/json") {
        return Ok(Output { pretty, ..Output::JSON });
    }
    let clauses = clauses(&accept);
    let known = |c: &Clause<'_>| {
        matches!(
            c.media,
            "application/json" | "application/yaml" | "application/vnd.kubernetes.protobuf" | "*/*"
        )
    };
    if !clauses.iter().any(known) {
        return Err(Status::not_acceptable(if offer.list {
            LIST_TYPES
        } else {
            OBJECT_TYPES
        }));
    }
    for clause in &clauses {
        let media = match clause.media {
            "application/json" | "application/*" | "*/*" => Media::Json,
            "application/yaml" => Media::Yaml,
            engenho_protobuf::MEDIA_TYPE => Media::Protobuf,
            _ => continue,
        };
        let Some(shape) = shape(clause) else { continue };
        let encodable = match shape {
            Shape::Object => offer.protobuf,
            Shape::Table(_) if !offer.table => continue,
            Shape::Table(_) => false,
            Shape::Metadata(_) | Shape::MetadataList(_) => true,
        };
        if media == Media::Protobuf && !encodable {
            continue;
        }
        let pretty = if clause.param("pretty") == "1" { true } else { pretty };
        return Ok(Output { media, shape, pretty });
    }
    Err(Status::not_acceptable_text(format!(
        "only the following media types are accepted: {OBJECT_TYPES}"
    )))
}

fn shape(clause: &Clause<'_>) -> Option<Shape> {
    let kind = clause.param("as");
    if !clause.converts() {
        return Some(Shape::Object);
    }
    let version = match (clause.param("g"), clause.param("v")) {
        ("meta.k8s.io", "v1") => "v1",
        ("meta.k8s.io", "v1beta1") => "v1beta1",
        _ => return None,
    };
    match kind {
        "Table" => Some(Shape::Table(version)),
        "PartialObjectMetadata" => Some(Shape::Metadata(version)),
        "PartialObjectMetadataList" => Some(Shape::MetadataList(version)),
        _ => None,
    }
}

/// Negotiates the media type of a response that has no other representation: JSON, YAML, or protobuf if `protobuf`.
pub(crate) fn plain_output(headers: &HeaderMap, protobuf: bool) -> Result<Media, Status> {
    let accept = accept(headers);
    if matches!(accept.trim(), "" | "application/json") {
        return Ok(Media::Json);
    }
    for clause in clauses(&accept) {
        match clause.media {
            "application/json" | "*/*" => return Ok(Media::Json),
            "application/yaml" => return Ok(Media::Yaml),
            engenho_protobuf::MEDIA_TYPE if protobuf => return Ok(Media::Protobuf),
            _ => {}
        }
    }
    Err(Status::not_acceptable(OBJECT_TYPES))
}

/// Negotiates the media type of a Status. Clauses that ask for another kind do not apply to it.
pub(crate) fn error_output(headers: &HeaderMap) -> Media {
    let accept = accept(headers);
    let mut plain = clauses(&accept).into_iter().filter(|clause| !clause.converts());
    let found = plain.find_map(|clause| match clause.media {
        "application/json" | "*/*" => Some(Media::Json),
        "application/yaml" => Some(Media::Yaml),
        engenho_protobuf::MEDIA_TYPE => Some(Media::Protobuf),
        _ => None,
    });
    found.unwrap_or(Media::Json)
}

/// Returns the media type of `Content-Type` in lower case and without parameters, or an empty string.
pub(crate) fn content_type(headers: &HeaderMap) -> String {
    let text = headers
        .get(header::CONTENT_TYPE)
        .and_then(|v| v.to_str().ok())
        .unwrap_or_default();
    text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const OFFER: Offer = Offer {
        list: false,
        protobuf: true,
        table: true,
    };

    fn negotiate(accept: &'static str) -> Result<Output, u16> {
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, HeaderValue::from_static(accept));
        object_output(&headers, None, OFFER).map_err(|s| s.code)
    }

    #[test]
    fn accept_headers_of_common_clients_are_negotiated() {
        assert_eq!(negotiate("*/*"), Ok(Output::JSON));
        assert_eq!(
            negotiate("application/vnd.kubernetes.protobuf,application/json").map(|o| o.media),
            Ok(Media::Protobuf)
        );
        assert_eq!(
            negotiate("application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io,application/json"),
            Ok(Output::JSON)
        );
        assert_eq!(
            negotiate(
                "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;v=v1;g=meta.k8s.io,application/json"
            )
            .map(|o| (o.media, o.shape)),
            Ok((Media::Protobuf, Shape::Metadata("v1")))
        );
        assert_eq!(negotiate("text/html"), Err(406));
        assert_eq!(negotiate("application/*"), Err(406));
        assert_eq!(negotiate("application/json;as=Bogus;v=v1;g=meta.k8s.io"), Err(406));
        assert_eq!(
            negotiate("application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json")
                .map(|o| o.shape),
            Ok(Shape::Table("v1"))
        );
        assert_eq!(
            negotiate("application/json;q=0.5, application/yaml").map(|o| o.media),
            Ok(Media::Yaml)
        );
    }

    #[test]
    fn kind_without_protobuf_falls_back_to_json_if_accepted() {
        let negotiate = |accept: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT, HeaderValue::from_static(accept));
            object_output(
                &headers,
                None,
                Offer {
                    protobuf: false,
                    ..OFFER
                },
            )
            .map_err(|s| s.code)
        };
        assert_eq!(
            negotiate("application/vnd.kubernetes.protobuf,application/json"),
            Ok(Output::JSON)
        );
        assert_eq!(negotiate("application/vnd.kubernetes.protobuf"), Err(406));
    }
}
