//! Non-resource URLs: discovery, `/version`, health checks, OpenAPI, `/metrics` and the path index.

use std::sync::Arc;

use bytes::Bytes;
use engenho_catalog::discovery::{self, AggregatedRoot, AggregatedVersion};
use engenho_features::{Feature, Features};
use engenho_protobuf::{OPENAPI_V2_MEDIA_TYPE, OPENAPI_V3_MEDIA_TYPE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use serde_json::{Value, json};

use crate::context::ServerState;
use crate::discovery::documents::Document;
use crate::handlers::{aggregate, health, openid, zpages};
use crate::protocol::body::{self, Body};
use crate::protocol::negotiate::{self, Media};
use crate::protocol::request::RequestInfo;
use crate::protocol::respond::{self, text};
use crate::protocol::status::Status;

/// Content type of most documents.
const JSON: &str = "application/json";
/// Content type of the `/openapi/v3` index.
const INDEX_TYPE: &str = "text/plain; charset=utf-8";

pub(crate) async fn handle(
    server: &Arc<ServerState>,
    info: &RequestInfo,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let (method, headers) = (request.method(), request.headers());
    let path = info.path.trim_end_matches('/');
    let parts: Vec<&str> = path.split('/').skip(1).collect();
    match parts.as_slice() {
        [] => Ok(respond::bytes(StatusCode::OK, "application/json", paths(server)?)),
        [".well-known", "openid-configuration"] | ["openid", "v1", "jwks"] => {
            openid::handle(server, path, method, headers).unwrap_or_else(|| Ok(not_found()))
        }
        ["healthz" | "livez" | "readyz", ..] => Ok(health::handle(server, path, &info.query).unwrap_or_else(not_found)),
        ["flagz"] if server.features().enabled(Feature::ComponentFlagz) => Ok(zpages::flagz(server, headers)),
        ["statusz"] if server.features().enabled(Feature::ComponentStatusz) => Ok(zpages::statusz(server, headers)),
        ["metrics", "slis"] => Ok(super::metrics::slis(server)),
        ["metrics"] => Ok(super::metrics::handle(server)),
        ["debug", "api_priority_and_fairness", name] => {
            let details = !info.query.get("includeRequestDetails").is_empty();
            let table = server.flowcontrol.dump(name, details);
            Ok(table.map_or_else(not_found, |table| text(StatusCode::OK, table)))
        }
        ["version"] => {
            only_get(method)?;
            let media = json_only(headers)?;
            let version = serde_json::to_value(&server.deps.version).map_err(Status::internal)?;
            let output = negotiate::Output {
                media,
                shape: negotiate::Shape::Object,
                pretty: true,
            };
            Ok(respond::value(StatusCode::OK, &version, &output, server.protobuf()))
        }
        ["openapi", "v2"] => {
            let names = [
                OPENAPI_V2_MEDIA_TYPE,
                "application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
            ];
            let content_type = document_type(headers, names).ok_or_else(|| Status::not_acceptable(JSON))?;
            let served = server.served();
            let document = match content_type {
                OPENAPI_V2_MEDIA_TYPE => served.documents.v2_protobuf(&served.catalog),
                _ => served.documents.v2(&served.catalog),
            };
            Ok(document.map_or_else(not_found, |d| openapi(&d, content_type, headers, false)))
        }
        ["openapi", "v3"] => {
            let served = server.served();
            let mut index = served.documents.index(&served.catalog).clone();
            let remotes = server.aggregator.current(&server.storage)?;
            if !remotes.is_empty()
                && let Some(bytes) = Box::pin(aggregate::schema_index(server, &remotes, &index.bytes)).await
            {
                index.bytes = bytes;
            }
            Ok(openapi(&index, INDEX_TYPE, headers, false))
        }
        ["openapi", "v3", rest @ ..] => {
            let names = [
                OPENAPI_V3_MEDIA_TYPE,
                "application/com.github.proto-openapi.spec.v3@v1.0+protobuf",
            ];
            let Some(content_type) = document_type(headers, names) else {
                let mut refused = Response::new(body::empty());
                *refused.status_mut() = StatusCode::NOT_ACCEPTABLE;
                return Ok(refused);
            };
            let (served, path) = (server.served(), rest.join("/"));
            let document = match content_type {
                JSON => served.documents.v3(&served.catalog, &path),
                _ => served.documents.v3_protobuf(&served.catalog, &path),
            };
            Ok(document.map_or_else(not_found, |d| {
                let fixed = info.query.find("hash").is_some_and(|hash| hash == d.hash);
                openapi(&d, content_type, headers, fixed)
            }))
        }
        ["api" | "apis", ..] => discover(server, &parts, method, headers).await,
        _ => Ok(not_found()),
    }
}

pub(crate) fn not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

fn only_get(method: &Method) -> Result<(), Status> {
    if method == Method::GET {
        Ok(())
    } else {
        Err(Status::method_not_allowed())
    }
}

/// Negotiates the media type of an OpenAPI document: JSON, or protobuf under its current or its deprecated name.
fn document_type(headers: &HeaderMap, [protobuf, old]: [&'static str; 2]) -> Option<&'static str> {
    let accept = negotiate::accept(headers);
    if accept.trim().is_empty() {
        return Some(JSON);
    }
    let mut clauses = negotiate::clauses(&accept).into_iter();
    clauses.find_map(|clause| match clause.media {
        JSON | "application/*" | "*/*" => Some(JSON),
        media if media == protobuf || media == old => Some(protobuf),
        _ => None,
    })
}

fn json_only(headers: &HeaderMap) -> Result<Media, Status> {
    negotiate::plain_output(headers, false)
}

async fn discover(
    server: &ServerState,
    parts: &[&str],
    method: &Method,
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let catalog = server.catalog();
    let remotes = server.aggregator.current(&server.storage)?;
    let of_others = |group: &str| aggregate::group(&remotes, group, None).is_some();
    let known = match parts {
        ["api"] | ["apis"] => true,
        ["api", version] => catalog.group_version("", version).is_some(),
        ["apis", group] => catalog.group(group).is_some() || of_others(group),
        ["apis", group, version] => catalog.group_version(group, version).is_some(),
        _ => false,
    };
    if !known {
        return Ok(not_found());
    }
    only_get(method)?;
    if let ["api"] | ["apis"] = parts
        && let Some(version) = aggregated(headers, server.features())?
    {
        let root = if parts[0] == "api" {
            AggregatedRoot::Core
        } else {
            AggregatedRoot::Groups
        };
        let mut bytes = discovery::aggregated(&catalog, root, version);
        if root == AggregatedRoot::Groups
            && !remotes.is_empty()
            && let Some(all) = Box::pin(aggregate::groups_aggregated(server, &remotes, &bytes)).await
        {
            bytes = all;
        }
        return Ok(tagged(bytes, version.content_type(), headers));
    }
    let media = negotiate::plain_output(headers, true)?;
    let document = match parts {
        ["api"] => Some(discovery::api_versions(&catalog, &server.deps.options.addresses)),
        ["apis"] => Some(discovery::group_list(&catalog)),
        ["api", version] => discovery::resource_list(&catalog, "", version),
        ["apis", group] => discovery::group(&catalog, group),
        ["apis", group, version] => discovery::resource_list(&catalog, group, version),
        _ => None,
    };
    let document = match parts {
        ["apis"] if !remotes.is_empty() => document.and_then(|own| aggregate::groups(server.builtin(), &remotes, &own)),
        ["apis", group] if of_others(group) => aggregate::group(&remotes, group, document.as_ref()),
        _ => document,
    };
    let Some(document) = document else {
        return Ok(not_found());
    };
    match media {
        Media::Json => Ok(respond::bytes(StatusCode::OK, media.content_type(), document)),
        Media::Yaml | Media::Protobuf => {
            let mut value: Value = serde_json::from_slice(&document).map_err(Status::internal)?;
            // The legacy discovery documents have no `apiVersion` in JSON, but the protobuf envelope needs one.
            if media == Media::Protobuf && value.get("apiVersion").is_none() {
                value["apiVersion"] = "v1".into();
            }
            let output = negotiate::Output {
                media,
                shape: negotiate::Shape::Object,
                pretty: false,
            };
            Ok(respond::value(StatusCode::OK, &value, &output, server.protobuf()))
        }
    }
}

/// Returns the version of aggregated discovery, if the client prefers it to the legacy documents.
fn aggregated(headers: &HeaderMap, features: Features) -> Result<Option<AggregatedVersion>, Status> {
    let accept = negotiate::accept(headers);
    let clauses = negotiate::clauses(&accept);
    let mut removed = 0;
    for clause in clauses.iter().filter(|clause| clause.media == JSON) {
        match (clause.param("as"), clause.param("g"), clause.param("v")) {
            ("APIGroupDiscoveryList", "apidiscovery.k8s.io", "v2") => return Ok(Some(AggregatedVersion::V2)),
            ("APIGroupDiscoveryList", "apidiscovery.k8s.io", "v2beta1") => {
                if !features.enabled(Feature::AggregatedDiscoveryRemoveBetaType) {
                    return Ok(Some(AggregatedVersion::V2Beta1));
                }
                removed += 1;
            }
            ("", _, _) => return Ok(None),
            _ => {}
        }
    }
    if removed > 0 && removed == clauses.len() {
        return Err(Status::not_acceptable_text(format!(
            "only the following media types are accepted: {}",
            negotiate::OBJECT_TYPES
        )));
    }
    Ok(None)
}

/// Builds a response with an ETag, or a 304 if `If-None-Match` matches.
fn tagged(bytes: Bytes, content_type: &'static str, headers: &HeaderMap) -> Response<Body> {
    let hash = blake3::hash(&bytes).to_hex();
    let etag = format!("\"{}\"", hash.to_uppercase());
    let mut response = respond::bytes(StatusCode::OK, content_type, bytes);
    set_etag(&mut response, &etag, headers);
    response
        .headers_mut()
        .insert(header::VARY, HeaderValue::from_static("Accept"));
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("public"));
    response
}

fn set_etag(response: &mut Response<Body>, etag: &str, headers: &HeaderMap) {
    let matches = headers
        .get(header::IF_NONE_MATCH)
        .and_then(|v| v.to_str().ok())
        .is_some_and(|have| have.split(',').any(|one| one.trim().trim_start_matches("W/") == etag));
    if let Ok(value) = HeaderValue::from_str(etag) {
        response.headers_mut().insert(header::ETAG, value);
    }
    if matches {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        *response.body_mut() = crate::protocol::body::empty();
    }
}

/// Builds the response for an OpenAPI document. A document requested by its hash (`fixed`) is immutable.
fn openapi(document: &Document, content_type: &'static str, headers: &HeaderMap, fixed: bool) -> Response<Body> {
    let mut response = respond::bytes(StatusCode::OK, content_type, document.bytes.clone());
    // The index has no ETag.
    if content_type != INDEX_TYPE {
        set_etag(&mut response, &format!("\"{}\"", document.hash), headers);
        response
            .headers_mut()
            .insert(header::VARY, HeaderValue::from_static("Accept"));
        let caching = if fixed {
            "public, immutable"
        } else {
            "no-cache, private"
        };
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));
    }
    response
}

/// Returns the path index served at `/`.
fn paths(server: &ServerState) -> Result<Bytes, Status> {
    let catalog = server.catalog();
    let mut paths: Vec<String> = [
        "/api",
        "/api/v1",
        "/apis",
        "/apis/",
        "/healthz",
        "/livez",
        "/metrics",
        "/metrics/slis",
        "/openapi/v2",
        "/openapi/v3",
        "/readyz",
        "/version",
    ]
    .map(str::to_owned)
    .into();
    for (path, gate) in [
        ("/flagz", Feature::ComponentFlagz),
        ("/statusz", Feature::ComponentStatusz),
    ] {
        if server.features().enabled(gate) {
            paths.push(path.to_owned());
        }
    }
    if server.deps.issuer.is_some() {
        paths.extend([openid::CONFIGURATION, openid::KEYS].map(str::to_owned));
    }
    for kind in ["healthz", "livez", "readyz"] {
        paths.extend(health::check_names(kind).map(|check| format!("/{kind}/{check}")));
    }
    for group in catalog.groups().iter().filter(|g| !g.name.is_empty()) {
        paths.push(format!("/apis/{}", group.name));
        paths.extend(
            group
                .versions
                .iter()
                .map(|version| format!("/apis/{}/{version}", group.name)),
        );
    }
    for (group, version) in server.aggregator.current(&server.storage)?.all.keys() {
        paths.extend([format!("/apis/{group}"), format!("/apis/{group}/{version}")]);
    }
    paths.sort();
    paths.dedup();
    let mut text = serde_json::to_vec_pretty(&json!({ "paths": paths })).unwrap_or_default();
    text.push(b'\n');
    Ok(text.into())
}
