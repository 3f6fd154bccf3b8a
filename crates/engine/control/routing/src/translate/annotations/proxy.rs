//! The annotations for redirects, rewrites, headers, cookies, timeouts and backends.

use engenho_gateway_config::{
    Affinity, Cors, ErrorPages, Filter, HeaderChanges, PathRewrite, ProxyOptions, Redirect, Rule, Template,
};

use super::{Settings, Url, next_upstream};
use crate::translate::reader::{Constants, Reader, header_value, items};
use crate::translate::references::References;
use crate::translate::rules::check_path;
use crate::translate::tls::TlsOptions;

const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE_S: u32 = 1_728_000;

/// Adds the filters and options to the rule.
pub(crate) fn read(
    reader: &mut Reader<'_>,
    references: &References<'_>,
    constants: &Constants,
    settings: &mut Settings,
) {
    let (rule, mut options) = (&mut settings.rule, ProxyOptions::default());
    rule.filters.extend(cors(reader));
    settings.rewrite_target = reader.left.get("rewrite-target").map(|text| (*text).to_owned());
    match target(reader, constants) {
        Some(Target::Filter(filter)) => rule.filters.push(filter),
        Some(Target::Variable(status, location)) => options.redirect = Some((status, location)),
        None => {}
    }
    headers(reader, references, constants, rule, &mut options);
    let protocol = reader.choice("backend-protocol", &["HTTP", "HTTPS", "GRPC", "GRPCS", "AUTO_HTTP"]);
    rule.http2 = matches!(protocol, Some("GRPC" | "GRPCS"));
    rule.unverified_tls = settings.is_passthrough || matches!(protocol, Some("HTTPS" | "GRPCS"));
    reader.tolerant(|reader| {
        let limit = reader.read("proxy-body-size", size).filter(|bytes| *bytes > 0);
        rule.filters.extend(limit.map(Filter::BodyLimit));
        rule.timeouts.connect_ms = reader.seconds_as_ms("proxy-connect-timeout").filter(|ms| *ms > 0);
        rule.timeouts.idle_ms = reader.seconds_as_ms("proxy-read-timeout");
        options.read_ms = rule.timeouts.idle_ms.filter(|ms| *ms > 0);
        options.send_ms = reader.seconds_as_ms("proxy-send-timeout").filter(|ms| *ms > 0);
        options.hash_by = reader.read("upstream-hash-by", |text| constants.template(text));
        rule.affinity = affinity(reader, &mut options);
        replacements(reader, constants, &mut options);
    });
    options.next_upstream = next_upstream::read(reader, references.context.globals.retries_non_idempotent);
    reader.tolerant(|reader| error_pages(reader, references, constants, settings, &mut options));
    settings.rule.options = (options != ProxyOptions::default()).then(|| Box::new(options));
}

/// A rewrite or a redirect.
enum Target {
    Filter(Filter),
    /// A redirect whose location has variables.
    Variable(u16, Template),
}

fn target(reader: &mut Reader<'_>, constants: &Constants) -> Option<Target> {
    let mut read = |name: &str, default: u16, highest: u16| {
        let status = reader.number::<u16>(&format!("{name}-code"));
        let status = status
            .filter(|status| (300..=highest).contains(status))
            .unwrap_or(default);
        reader.read(name, |text| match text.contains('$') {
            true => Ok(Target::Variable(status, constants.template(text)?)),
            false => Ok(Target::Filter(Filter::Redirect(Redirect {
                status,
                location: Some(header_value(text)?),
                ..Redirect::default()
            }))),
        })
    };
    let (temporal, permanent) = (
        read("temporal-redirect", 302, 307),
        read("permanent-redirect", 301, 308),
    );
    let rewrite = reader.read("rewrite-target", |text| match Url::parse(text) {
        Ok(_) => redirect(text, constants),
        Err(_) => Ok(Target::Filter(Filter::RewritePath(path_template(text)?))),
    });
    temporal.or(permanent).or(rewrite)
}

fn path_template(text: &str) -> Result<PathRewrite, String> {
    let is_group = |rest: &str| rest.starts_with(|next: char| next.is_ascii_digit());
    match text.split('$').skip(1).all(is_group) {
        true => check_path(text).map(PathRewrite::Template),
        false => Err("a path can have only the variables $1 to $9".to_owned()),
    }
}

/// Returns the redirect of a `rewrite-target`. It keeps the query, unless the URL has variables.
fn redirect(text: &str, constants: &Constants) -> Result<Target, String> {
    if let Ok(url) = Url::parse(text)
        && let Ok(path) = path_template(url.target)
    {
        return Ok(Target::Filter(Filter::Redirect(Redirect {
            status: 302,
            location: None,
            scheme: url.scheme.map(str::to_owned),
            hostname: url.host.map(str::to_owned),
            port: url.port,
            path: Some(path),
        })));
    }
    Ok(Target::Variable(302, constants.template(text)?))
}

fn headers(
    reader: &mut Reader<'_>,
    references: &References<'_>,
    constants: &Constants,
    rule: &mut Rule,
    options: &mut ProxyOptions,
) {
    let globals = &references.context.globals;
    let host = reader.read("upstream-vhost", |text| match constants.template(text)?.0 {
        _ if Url::OWN_HOSTS.contains(&text) => Ok(None),
        host if host.contains('$') => Err("variables of the request are not supported here".to_owned()),
        host => Ok(Some(host)),
    });
    rule.filters.extend(host.flatten().map(Filter::RewriteHost));
    options.request_headers.clone_from(&globals.request_headers);
    let name = "x-forwarded-prefix";
    match reader.read(name, |text| constants.template(text)) {
        Some(prefix) if prefix.0.contains('$') => options.request_headers.push((name.to_owned(), prefix)),
        Some(prefix) => rule.filters.push(Filter::RequestHeaders(HeaderChanges {
            set: vec![(name.to_owned(), prefix.0)],
            ..HeaderChanges::default()
        })),
        None => {}
    }
    let mut changes = globals.response_headers.clone();
    let own = reader.tolerant(|reader| reader.read("custom-headers", |name| references.headers(name)));
    changes.set.extend(own.into_iter().flatten());
    if changes != HeaderChanges::default() {
        rule.filters.push(Filter::ResponseHeaders(changes));
    }
}

pub(crate) fn tls(reader: &mut Reader<'_>, references: &References<'_>) -> TlsOptions {
    let verifies = reader
        .choice("proxy-ssl-verify", &["on", "off"])
        .map(|word| word == "on");
    let hostname = reader.read("proxy-ssl-name", header_value);
    let secret = reader.read("proxy-ssl-secret", |name| references.secret(name));
    if secret.as_ref().is_some_and(|secret| secret.contains_key("tls.key")) {
        reader.warn(
            "proxy-ssl-secret",
            "its client certificate is not sent: use a Gateway for that",
        );
    }
    let ca_pem = secret.and_then(|mut secret| secret.remove("ca.crt"));
    if verifies == Some(true) && (hostname.is_none() || ca_pem.is_none()) {
        reader.refuse(
            "proxy-ssl-verify",
            "set proxy-ssl-name, and a proxy-ssl-secret with ca.crt",
        );
    }
    TlsOptions {
        verifies,
        hostname,
        ca_pem,
    }
}

/// Reads the changes of the backend's redirects and cookies.
fn replacements(reader: &mut Reader<'_>, constants: &Constants, options: &mut ProxyOptions) {
    let one = |text: &str| match text.trim_matches('"') {
        "off" | "default" => Ok(None),
        text if text.starts_with('~') => Err("regular expressions are not supported".to_owned()),
        text => constants.template(text).map(Some),
    };
    let pair = |text: &str| match text.split_once(char::is_whitespace) {
        Some((from, to)) => Ok(one(from)?.zip(one(to.trim())?)),
        None if text == "off" => Ok(None),
        None => Err(format!("{text:?} is not a value and its replacement")),
    };
    let from = reader.read("proxy-redirect-from", one).flatten();
    options.location = from.zip(reader.read("proxy-redirect-to", one).flatten());
    options.cookie_domain = reader.read("proxy-cookie-domain", pair).flatten();
    options.cookie_path = reader.read("proxy-cookie-path", pair).flatten();
}

fn error_pages(
    reader: &mut Reader<'_>,
    references: &References<'_>,
    constants: &Constants,
    settings: &mut Settings,
    options: &mut ProxyOptions,
) {
    let backend = reader.read("default-backend", |name| references.first_port(name));
    let key = backend.as_ref().map(|id| id.key());
    settings.backends.extend(backend);
    let header = |(name, value): (&str, &str)| Some((name.to_owned(), constants.template(value).ok()?));
    let headers = [
        ("x-namespace", "$namespace"),
        ("x-ingress-name", "$ingress_name"),
        ("x-service-name", "$service_name"),
        ("x-service-port", "$service_port"),
        ("x-request-id", "$req_id"),
    ];
    let code = |text: &str| {
        let code = text.parse::<u16>().ok().filter(|code| (300..600).contains(code));
        code.ok_or_else(|| format!("{text:?} is not a status from 300 to 599"))
    };
    let pages = reader.read("custom-http-errors", |text| {
        Ok(ErrorPages {
            codes: items(text).map(code).collect::<Result<_, _>>()?,
            backend: key.clone().ok_or("it needs a default-backend")?,
            headers: headers.into_iter().filter_map(header).collect(),
        })
    });
    let is_disabled = reader.flag("disable-proxy-intercept-errors") == Some(true);
    options.error_pages = pages.filter(|_| !is_disabled);
    options.fallback_backend = key;
}

fn size(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let units = [("k", 10), ("m", 20), ("g", 30), ("", 0)];
    let parsed = units
        .into_iter()
        .find_map(|(unit, shift)| lower.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(1 << shift));
    parsed.ok_or_else(|| format!("{text:?} is not a size such as 8m"))
}

fn cors(reader: &mut Reader<'_>) -> Option<Filter> {
    let mut cors = Cors {
        origins: reader.list("cors-allow-origin", "*"),
        methods: reader.list("cors-allow-methods", CORS_METHODS),
        headers: reader.list("cors-allow-headers", CORS_HEADERS),
        exposed: reader.list("cors-expose-headers", ""),
        credentials: reader.flag("cors-allow-credentials").unwrap_or(true),
        max_age_s: reader.number("cors-max-age").unwrap_or(CORS_MAX_AGE_S),
    };
    // nginx sends a literal `*`, with which browsers refuse credentials. Echoing the origin must not allow them.
    cors.credentials &= !cors.origins.iter().any(|origin| origin == "*");
    reader.flag("enable-cors")?.then_some(Filter::Cors(cors))
}

/// The cookie's path is empty if it follows the path of each rule.
fn affinity(reader: &mut Reader<'_>, options: &mut ProxyOptions) -> Option<Affinity> {
    let expires_s = reader.number::<u32>("session-cookie-expires");
    let affinity = Affinity {
        cookie: reader
            .token("session-cookie-name")
            .unwrap_or_else(|| "INGRESSCOOKIE".to_owned()),
        path: reader.read("session-cookie-path", header_value).unwrap_or_default(),
        max_age_s: reader.number("session-cookie-max-age").or(expires_s.map(u64::from)),
    };
    let attributes = [
        reader
            .token("session-cookie-domain")
            .map(|domain| format!("Domain={domain}")),
        reader
            .choice("session-cookie-samesite", &["None", "Lax", "Strict"])
            .map(|mode| format!("SameSite={mode}")),
        (reader.flag("session-cookie-secure") == Some(true)).then(|| "Secure".to_owned()),
    ];
    reader.choice("affinity", &["cookie"])?;
    options.affinity_attributes = attributes.into_iter().flatten().collect();
    options.affinity_expires_s = expires_s;
    Some(affinity)
}
