//! The rules of a route: matches, filters, backends and timeouts.

use std::collections::BTreeSet;

use engenho_apimachinery::duration;
use engenho_gateway_config::{self as config, Filter, HeaderChanges, PathMatch, PathRewrite, ValueMatch};

use super::Cluster;
use super::backends::{self, BackendId, Port};
use super::budget::Meter;
use super::closure::{blocking, widened_path};
use super::context::Grants;
use super::report::Problem;
use crate::api::route::{self as api, Condition, GrpcMethod, HeaderModifier, Method, PathModifier, Route};
use crate::api::{Id, Kind, Object, Reference};

const REGEX: &str = "RegularExpression";

#[derive(Default)]
pub(crate) struct Rules {
    pub rules: Vec<config::Rule>,
    pub backends: BTreeSet<BackendId>,
    /// The first reference that could not be resolved.
    pub unresolved: Option<Problem>,
    /// The fault of each invalid rule.
    pub invalid: Vec<String>,
}

struct Translation<'a> {
    route: &'a Id,
    grants: &'a Grants,
    cluster: &'a dyn Cluster,
    meter: &'a Meter,
    out: Rules,
}

/// Translates the rules. An invalid rule fails its requests, if its matches can still be applied. If they cannot, and it
/// has a filter that may restrict access, it fails all requests that they could have meant.
pub(crate) fn translate(route: &Object<Route>, grants: &Grants, cluster: &dyn Cluster, meter: &Meter) -> Rules {
    let mut translation = Translation {
        route: &route.id,
        grants,
        cluster,
        meter,
        out: Rules::default(),
    };
    for (at, rule) in route.spec.rules.iter().enumerate().take_while(|_| !meter.is_exceeded()) {
        let matches = match rule.matches[..] {
            [] => Ok(vec![config::Match::default()]),
            _ => rule.matches.iter().map(|of| matched(of, meter)).collect(),
        };
        let translated = translation.rule(rule);
        if let Some(fault) = matches.as_ref().err().or(translated.as_ref().err()) {
            translation.out.invalid.push(format!("rules[{at}]: {fault}"));
        }
        translation.out.rules.push(match matches {
            Ok(matches) => config::Rule {
                matches,
                ..translated.unwrap_or_default()
            },
            Err(_) if may_restrict_access(rule) => blocking(widened(rule, meter)),
            Err(_) => config::Rule::default(),
        });
    }
    translation.out
}

/// Returns rules that block all requests of a route.
pub(crate) fn blocked(route: &Object<Route>, meter: &Meter) -> Rules {
    let matches = route.spec.rules.iter().flat_map(|rule| widened(rule, meter));
    Rules {
        rules: vec![blocking(matches.collect())],
        ..Rules::default()
    }
}

/// Returns whether a rule has a filter whose effect is unknown.
pub(crate) fn may_restrict_access(rule: &api::Rule) -> bool {
    const KNOWN: [&str; 6] = [
        "RequestHeaderModifier",
        "ResponseHeaderModifier",
        "RequestRedirect",
        "URLRewrite",
        "RequestMirror",
        "CORS",
    ];
    let mut filters = rule
        .filters
        .iter()
        .chain(rule.backend_refs.iter().flat_map(|backend| &backend.filters));
    filters.any(|filter| !KNOWN.contains(&filter.r#type.as_str()))
}

/// Returns matches for at least the requests of a rule, without compiling its regular expressions.
fn widened(rule: &api::Rule, meter: &Meter) -> Vec<config::Match> {
    let is_regex = |condition: &Condition| condition.r#type.as_deref() == Some(REGEX);
    let widen = |of: &api::Match| {
        let mut of = of.clone();
        of.headers.retain(|condition| !is_regex(condition));
        of.query_params.retain(|condition| !is_regex(condition));
        of.method.take_if(|method| matches!(method, Method::Grpc(grpc) if grpc.r#type.as_deref() == Some(REGEX) || grpc.service.is_none()));
        let expression = of.path.take_if(|path| is_regex(path)).and_then(|path| path.value);
        let matched = matched(&of, meter).unwrap_or_default();
        match expression {
            Some(expression) => config::Match {
                path: widened_path(&expression, meter),
                ..matched
            },
            None => matched,
        }
    };
    match rule.matches[..] {
        [] => vec![config::Match::default()],
        _ => rule.matches.iter().map(widen).collect(),
    }
}

impl Translation<'_> {
    fn rule(&mut self, rule: &api::Rule) -> Result<config::Rule, String> {
        if rule.session_persistence.is_some() {
            return Err("sessionPersistence is not supported".to_owned());
        }
        let mut backends = Vec::new();
        for backend in &rule.backend_refs {
            backends.push(config::BackendRef {
                key: self.backend(&backend.target),
                weight: backend.weight.unwrap_or(1),
                filters: self.filters(&backend.filters)?,
            });
        }
        let (request, attempt) = (millis(&rule.timeouts.request)?, millis(&rule.timeouts.backend_request)?);
        let is_grpc = self.route.kind == Kind::GrpcRoute;
        let retry = |retry: &api::Retry| {
            Ok::<_, String>(config::Retry {
                attempts: retry.attempts.unwrap_or(1),
                codes: retry.codes.clone(),
                backoff_ms: millis(&retry.backoff)?.unwrap_or(0),
            })
        };
        Ok(config::Rule {
            filters: self.filters(&rule.filters)?,
            backends,
            timeouts: config::Timeouts {
                request_ms: request.unwrap_or(0),
                attempt_ms: attempt.unwrap_or(0),
                // gRPC has deadlines of its own, and streams that are silent for a long time.
                idle_ms: (is_grpc || request.or(attempt).is_some()).then_some(0),
                connect_ms: None,
            },
            retry: rule.retry.as_ref().map(retry).transpose()?,
            http2: is_grpc,
            ..config::Rule::default()
        })
    }

    /// Returns the entry of a backend, or records why there is none.
    fn backend(&mut self, reference: &Reference) -> Option<config::Key> {
        let resolve = || {
            if !reference.is_core("Service") {
                return Err(Problem::new(
                    "InvalidKind",
                    format!("the backend {} must be a Service", reference.name),
                ));
            }
            let service = reference.key(&self.route.key.namespace);
            self.grants.check(self.route, "Service", &service)?;
            let protocol = if self.route.kind == Kind::UdpRoute {
                "UDP"
            } else {
                "TCP"
            };
            backends::resolve(
                self.cluster,
                service,
                Port::Number(reference.port.unwrap_or(0).into()),
                protocol,
                self.meter,
            )
        };
        let id = resolve()
            .map_err(|problem| self.out.unresolved.get_or_insert(problem))
            .ok()?;
        let key = id.key();
        self.out.backends.insert(id);
        Some(key)
    }

    fn filters(&mut self, filters: &[api::Filter]) -> Result<Vec<Filter>, String> {
        let mut out = Vec::new();
        for filter in filters {
            let kind = filter.r#type.as_str();
            let missing = || format!("the filter {kind} has no settings");
            match kind {
                "RequestHeaderModifier" => out.push(Filter::RequestHeaders(changes(
                    filter.request_header_modifier.as_ref().ok_or_else(missing)?,
                )?)),
                "ResponseHeaderModifier" => out.push(Filter::ResponseHeaders(changes(
                    filter.response_header_modifier.as_ref().ok_or_else(missing)?,
                )?)),
                "RequestRedirect" => {
                    let redirect = filter.request_redirect.as_ref().ok_or_else(missing)?;
                    out.push(Filter::Redirect(config::Redirect {
                        status: redirect.status_code.unwrap_or(302),
                        location: None,
                        scheme: redirect.scheme.clone(),
                        hostname: redirect.hostname.clone(),
                        port: redirect.port,
                        path: redirect.path.as_ref().map(rewrite).transpose()?,
                    }));
                }
                "URLRewrite" => {
                    let wanted = filter.url_rewrite.as_ref().ok_or_else(missing)?;
                    out.extend(wanted.hostname.clone().map(Filter::RewriteHost));
                    out.extend(wanted.path.as_ref().map(rewrite).transpose()?.map(Filter::RewritePath));
                }
                "RequestMirror" => {
                    let mirror = filter.request_mirror.as_ref().ok_or_else(missing)?;
                    let fraction = mirror
                        .fraction
                        .as_ref()
                        .map(|of| (of.numerator, of.denominator.unwrap_or(100)));
                    let fraction = fraction.unwrap_or((mirror.percent.unwrap_or(100), 100));
                    out.extend(
                        self.backend(&mirror.backend_ref)
                            .map(|backend| Filter::Mirror(config::Mirror { backend, fraction })),
                    );
                }
                "CORS" => {
                    let cors = filter.cors.as_ref().ok_or_else(missing)?;
                    out.push(Filter::Cors(config::Cors {
                        origins: cors.allow_origins.clone(),
                        methods: cors.allow_methods.clone(),
                        headers: cors.allow_headers.clone(),
                        exposed: cors.expose_headers.clone(),
                        credentials: cors.allow_credentials,
                        max_age_s: cors.max_age.unwrap_or(5),
                    }));
                }
                "ExtensionRef" => {
                    self.out
                        .unresolved
                        .get_or_insert(Problem::new("InvalidKind", "this controller has no extension filters"));
                    out.push(Filter::Respond(500));
                }
                _ => return Err(format!("the filter {kind} is not supported")),
            }
        }
        Ok(out)
    }
}

fn millis(text: &Option<String>) -> Result<Option<u64>, String> {
    let parse = |text: &String| {
        let nanos = duration::parse(text).and_then(|nanos| u64::try_from(nanos).ok());
        nanos
            .map(|nanos| nanos.div_ceil(1_000_000))
            .ok_or_else(|| format!("{text:?} is not a duration"))
    };
    text.as_ref().map(parse).transpose()
}

fn changes(modifier: &HeaderModifier) -> Result<HeaderChanges, String> {
    let pair = |header: &api::Header| match (
        header.name.parse::<http::HeaderName>(),
        header.value.parse::<http::HeaderValue>(),
    ) {
        (Ok(_), Ok(_)) => Ok((header.name.clone(), header.value.clone())),
        _ => Err(format!("the header {:?} has an invalid name or value", header.name)),
    };
    Ok(HeaderChanges {
        set: modifier.set.iter().map(pair).collect::<Result<_, _>>()?,
        add: modifier.add.iter().map(pair).collect::<Result<_, _>>()?,
        remove: modifier.remove.clone(),
    })
}

fn rewrite(modifier: &PathModifier) -> Result<PathRewrite, String> {
    match (&modifier.replace_full_path, &modifier.replace_prefix_match) {
        (Some(path), _) => check_path(path).map(PathRewrite::Full),
        (_, Some(prefix)) => check_path(prefix).map(PathRewrite::Prefix),
        _ => Err("the type of the path modifier is not supported".to_owned()),
    }
}

/// Checks that a replacement can be part of a request's target.
pub(crate) fn check_path(path: &str) -> Result<String, String> {
    let is_valid = !path.contains('#') && format!("/{path}").parse::<http::uri::PathAndQuery>().is_ok();
    is_valid
        .then(|| path.to_owned())
        .ok_or_else(|| format!("{path:?} is not a valid path"))
}

fn regex_path(parts: &[&str], pattern: String, meter: &Meter) -> Result<PathMatch, String> {
    let rank = pattern.len();
    meter
        .regex(parts, pattern)
        .map(|pattern| PathMatch::Regex { pattern, rank })
}

fn matched(of: &api::Match, meter: &Meter) -> Result<config::Match, String> {
    let path = of
        .path
        .as_ref()
        .map(|path| (path.r#type.as_deref(), path.value.as_deref().unwrap_or("/")));
    let (path, method) = match (&of.method, path.unwrap_or((None, "/"))) {
        (Some(Method::Grpc(method)), _) => (grpc_path(method, meter)?, None),
        (method, (kind, value)) => {
            let path = match kind {
                None | Some("PathPrefix") => PathMatch::Prefix(value.to_owned()),
                Some("Exact") => PathMatch::Exact(value.to_owned()),
                Some(REGEX) => regex_path(&[], value.to_owned(), meter)?,
                Some(other) => return Err(format!("the path type {other} is not supported")),
            };
            (
                path,
                if let Some(Method::Http(method)) = method {
                    Some(method.clone())
                } else {
                    None
                },
            )
        }
    };
    Ok(config::Match {
        path,
        method,
        headers: values(&of.headers, str::to_ascii_lowercase, meter)?,
        query: values(&of.query_params, str::to_owned, meter)?,
        ..config::Match::default()
    })
}

fn grpc_path(of: &GrpcMethod, meter: &Meter) -> Result<PathMatch, String> {
    const ANY: &str = "[^/]+";
    Ok(
        match (of.r#type.as_deref(), of.service.as_deref(), of.method.as_deref()) {
            (Some(REGEX), service, method) => {
                let (service, method) = (service.unwrap_or(ANY), method.unwrap_or(ANY));
                regex_path(&[service, method], format!("/(?:{service})/(?:{method})"), meter)?
            }
            (_, Some(service), Some(method)) => PathMatch::Exact(format!("/{service}/{method}")),
            (_, Some(service), None) => PathMatch::Prefix(format!("/{service}")),
            // A match of the service takes precedence over one of the method.
            (_, None, Some(method)) => PathMatch::Regex {
                pattern: meter.regex(&[], format!("/{ANY}/{method}"))?,
                rank: 1,
            },
            (_, None, None) => PathMatch::default(),
        },
    )
}

/// Translates conditions. Of several with the same name, only the first counts.
fn values(conditions: &[Condition], canonical: fn(&str) -> String, meter: &Meter) -> Result<Vec<ValueMatch>, String> {
    let mut out: Vec<ValueMatch> = Vec::new();
    for condition in conditions {
        let (name, value) = (canonical(&condition.name), condition.value.clone().unwrap_or_default());
        let is_regex = condition.r#type.as_deref() == Some(REGEX);
        if is_regex {
            meter.regex(&[], value.clone())?;
        }
        if out.iter().all(|earlier| earlier.name != name) {
            out.push(ValueMatch { name, value, is_regex });
        }
    }
    Ok(out)
}
