//! The annotations of ingress-nginx.
//!
//! One that is unknown is reported and ignored. One that injects configuration, restricts access in an unsupported way or
//! has an invalid value refuses the Ingress, because serving it without the annotation could expose something.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;

use engenho_gateway_config::{Affinity, Cors, Filter, HeaderChanges, Match, PathRewrite, Redirect, Rule, ValueMatch};
use ipnet::IpNet;

use super::budget::{Meter, weight};
use super::guards;
use super::report::Problem;
use super::rules::check_path;

pub const PREFIX: &str = crate::guards::NGINX;
/// Prefixes of the unsupported annotations that restrict access.
const GUARDS: [&str; 7] = [
    "auth-",
    "modsecurity-",
    "enable-modsecurity",
    "enable-owasp-",
    "proxy-ssl-",
    "satisfy",
    "enable-global-auth",
];
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE_S: u32 = 1_728_000;

/// The meaning of an Ingress's annotations.
#[derive(Default)]
pub struct Settings {
    /// The filters, timeouts and protocol of every rule.
    pub rule: Rule,
    pub uses_regex: bool,
    pub is_passthrough: bool,
    /// Redirects from HTTP to HTTPS: for hosts with a certificate, and for all hosts.
    pub redirects_tls_hosts: bool,
    pub redirects_all_hosts: bool,
    pub app_root: Option<String>,
    /// For a canary, the conditions under which it gets a request. Their paths are not set.
    pub canary: Option<Vec<Match>>,
    pub ignored: Vec<Problem>,
    pub refusals: Vec<Problem>,
    /// True if the refusal is that of a limit.
    pub is_too_large: bool,
}

impl Settings {
    /// Returns whether only some client addresses are served.
    pub fn has_ranges(&self) -> bool {
        self.rule
            .filters
            .iter()
            .any(|filter| matches!(filter, Filter::Allow(_) | Filter::Deny(_)))
    }

    /// Returns the charge for each copy of [`Settings::rule`].
    pub fn rule_bytes(&self) -> usize {
        if self.refusals.is_empty() {
            weight(&self.rule) + size_of::<Rule>()
        } else {
            0
        }
    }
}

fn is_set(annotations: &BTreeMap<String, String>, name: &str) -> bool {
    let value = annotations.get(&format!("{PREFIX}{name}"));
    value.is_some_and(|value| {
        ["true", "t", "1"]
            .iter()
            .any(|yes| value.trim().eq_ignore_ascii_case(yes))
    })
}

pub fn is_canary(annotations: &BTreeMap<String, String>) -> bool {
    is_set(annotations, "canary")
}

/// Returns the settings of an Ingress that exceeds a limit.
pub fn refused(annotations: &BTreeMap<String, String>, problem: &Problem) -> Settings {
    Settings {
        uses_regex: is_set(annotations, "use-regex") || annotations.contains_key(&format!("{PREFIX}rewrite-target")),
        refusals: vec![problem.clone()],
        is_too_large: true,
        ..Settings::default()
    }
}

/// The annotations that have not been read yet.
struct Reader<'a> {
    left: BTreeMap<&'a str, &'a str>,
    refusals: Vec<Problem>,
}

impl<'a> Reader<'a> {
    fn read<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Result<T, String>) -> Option<T> {
        let refuse = |why| {
            self.refusals
                .push(Problem::new("InvalidAnnotation", format!("{PREFIX}{name}: {why}")))
        };
        parse(self.left.remove(name)?.trim()).map_err(refuse).ok()
    }

    fn flag(&mut self, name: &str) -> Option<bool> {
        self.read(name, |text| match text.to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => Ok(true),
            "false" | "f" | "0" => Ok(false),
            _ => Err(format!("{text:?} is neither true nor false")),
        })
    }

    fn number<T: FromStr>(&mut self, name: &str) -> Option<T> {
        self.read(name, |text| {
            text.parse().map_err(|_| format!("{text:?} is not a valid number"))
        })
    }

    fn seconds_as_ms(&mut self, name: &str) -> Option<u64> {
        let parse = |text: &str| {
            text.trim_end_matches('s')
                .parse::<u32>()
                .map_err(|_| format!("{text:?} is not a number of seconds"))
        };
        self.read(name, parse).map(|seconds| u64::from(seconds) * 1_000)
    }

    /// Reads a value that goes into a header.
    fn text(&mut self, name: &str) -> Option<String> {
        self.read(name, |text| match text.parse::<http::HeaderValue>() {
            _ if text.contains('$') => Err("nginx variables are not supported".to_owned()),
            Ok(_) => Ok(text.to_owned()),
            Err(_) => Err(format!("{text:?} is not a valid header value")),
        })
    }

    /// Reads the name of a header or a cookie.
    fn token(&mut self, name: &str) -> Option<String> {
        self.read(name, |text| {
            text.parse::<http::HeaderName>()
                .map(|_| text.to_owned())
                .map_err(|_| format!("{text:?} is not a valid name"))
        })
    }

    fn list(&mut self, name: &str, default: &str) -> Vec<String> {
        let text = self.left.remove(name).unwrap_or(default);
        text.split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(str::to_owned)
            .collect()
    }

    fn ranges(&mut self, name: &str) -> Option<Vec<String>> {
        let range = |item: &str| {
            let range = item
                .parse::<IpNet>()
                .or_else(|_| item.parse::<IpAddr>().map(IpNet::from));
            range
                .map(|range| range.to_string())
                .map_err(|_| format!("{item:?} is not a CIDR"))
        };
        let items = |text: &'a str| text.split(',').map(str::trim).filter(|item| !item.is_empty());
        let parse = |text: &'a str| match items(text).next() {
            None if !text.is_empty() => Err("the list has no CIDR".to_owned()),
            _ => items(text).map(range).collect(),
        };
        self.read(name, parse).filter(|ranges: &Vec<String>| !ranges.is_empty())
    }
}

pub fn read(annotations: &BTreeMap<String, String>, meter: &Meter) -> Settings {
    let own = annotations
        .iter()
        .filter_map(|(key, value)| Some((key.strip_prefix(PREFIX)?, value.as_str())));
    let mut reader = Reader {
        left: own.collect(),
        refusals: Vec::new(),
    };
    let rewrite = reader.read("rewrite-target", rewrite_target);
    let mut settings = Settings {
        uses_regex: reader.flag("use-regex").unwrap_or(false) | rewrite.is_some(),
        rule: rule(&mut reader, rewrite),
        is_passthrough: reader.flag("ssl-passthrough").unwrap_or(false),
        redirects_tls_hosts: reader.flag("ssl-redirect").unwrap_or(true),
        redirects_all_hosts: reader.flag("force-ssl-redirect").unwrap_or(false),
        app_root: reader.read("app-root", check_path),
        canary: canary(&mut reader, meter),
        ..Settings::default()
    };
    for (name, value) in reader.left {
        if name.ends_with("-snippet") {
            reader.refusals.push(Problem::new(
                "RefusedAnnotation",
                format!("{PREFIX}{name} injects nginx configuration: remove it"),
            ));
        } else if GUARDS.iter().any(|prefix| name.starts_with(prefix)) && !matches!(value, "false" | "off")
            || guards::restricts_access(&format!("{PREFIX}{name}"), value)
        {
            reader.refusals.push(Problem::new(
                "RefusedAnnotation",
                format!("{PREFIX}{name} restricts access, and is not supported"),
            ));
        } else {
            settings.ignored.push(Problem::new(
                "UnsupportedAnnotation",
                format!("{PREFIX}{name} is not supported and has no effect"),
            ));
        }
    }
    let foreign = BTreeMap::from_iter(guards::refusals(annotations));
    let is_ignored = |key: &&String| {
        guards::is_of_controller(key) && !key.starts_with(PREFIX) && !foreign.contains_key(key.as_str())
    };
    let ignored = |key| {
        Problem::new(
            "UnsupportedAnnotation",
            format!("{key} is not supported and has no effect"),
        )
    };
    settings
        .ignored
        .extend(annotations.keys().filter(is_ignored).map(ignored));
    settings.refusals = reader.refusals;
    settings.refusals.extend(foreign.into_values());
    settings
}

fn rewrite_target(text: &str) -> Result<String, String> {
    let has_variable = text
        .split('$')
        .skip(1)
        .any(|rest| !rest.starts_with(|next: char| next.is_ascii_digit()));
    match has_variable || text.contains("://") {
        true => Err("only a path with the groups $1 to $9 is supported".to_owned()),
        false => check_path(text),
    }
}

fn rule(reader: &mut Reader<'_>, rewrite: Option<String>) -> Rule {
    let mut filters = Vec::new();
    filters.extend(reader.ranges("denylist-source-range").map(Filter::Deny));
    let allowed = [
        reader.ranges("allowlist-source-range"),
        reader.ranges("whitelist-source-range"),
    ];
    filters.extend(allowed.into_iter().flatten().map(Filter::Allow));
    filters.extend(cors(reader));
    for (name, default) in [("temporal-redirect", 302), ("permanent-redirect", 301)] {
        let status = reader
            .number(&format!("{name}-code"))
            .filter(|status| (300..=308).contains(status));
        filters.extend(reader.text(name).map(|location| {
            Filter::Redirect(Redirect {
                status: status.unwrap_or(default),
                location: Some(location),
                ..Redirect::default()
            })
        }));
    }
    filters.extend(
        reader
            .read("proxy-body-size", size)
            .filter(|bytes| *bytes > 0)
            .map(Filter::BodyLimit),
    );
    filters.extend(rewrite.map(|target| Filter::RewritePath(PathRewrite::Template(target))));
    filters.extend(reader.text("upstream-vhost").map(Filter::RewriteHost));
    filters.extend(reader.text("x-forwarded-prefix").map(|prefix| {
        Filter::RequestHeaders(HeaderChanges {
            set: vec![("x-forwarded-prefix".to_owned(), prefix)],
            ..HeaderChanges::default()
        })
    }));
    let protocol = reader.read("backend-protocol", |text| match text.to_ascii_uppercase().as_str() {
        "HTTP" | "AUTO_HTTP" => Ok((false, false)),
        "HTTPS" => Ok((false, true)),
        "GRPC" => Ok((true, false)),
        "GRPCS" => Ok((true, true)),
        _ => Err(format!("{text:?} is not one of HTTP, HTTPS, GRPC and GRPCS")),
    });
    let mut rule = Rule {
        filters,
        affinity: affinity(reader),
        ..Rule::default()
    };
    (rule.http2, rule.unverified_tls) = protocol.unwrap_or_default();
    rule.timeouts.connect_ms = reader.seconds_as_ms("proxy-connect-timeout").filter(|ms| *ms > 0);
    rule.timeouts.idle_ms = reader
        .seconds_as_ms("proxy-read-timeout")
        .max(reader.seconds_as_ms("proxy-send-timeout"));
    rule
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

fn affinity(reader: &mut Reader<'_>) -> Option<Affinity> {
    let affinity = Affinity {
        cookie: reader
            .token("session-cookie-name")
            .unwrap_or_else(|| "INGRESSCOOKIE".to_owned()),
        path: reader.text("session-cookie-path").unwrap_or_else(|| "/".to_owned()),
        max_age_s: reader
            .number("session-cookie-max-age")
            .or(reader.number("session-cookie-expires")),
    };
    reader.read("affinity", |text| {
        (text == "cookie")
            .then_some(affinity)
            .ok_or_else(|| format!("{text:?} is not cookie"))
    })
}

/// Returns the alternatives of a canary: by header, then by cookie, then by weight. `never` excludes the later ones.
fn canary(reader: &mut Reader<'_>, meter: &Meter) -> Option<Vec<Match>> {
    let condition = |name: &str, value: String, is_regex| ValueMatch {
        name: name.to_owned(),
        value,
        is_regex,
    };
    let (mut matches, mut unless) = (Vec::new(), Vec::new());
    let mut add = |wanted: ValueMatch, never: Option<ValueMatch>| {
        matches.push(Match {
            headers: vec![wanted],
            unless: unless.clone(),
            ..Match::default()
        });
        unless.extend(never);
    };
    let pattern = reader.read("canary-by-header-pattern", |text| {
        meter.regex(&[text], format!(".*(?:{text}).*"))
    });
    match (
        reader.token("canary-by-header"),
        reader.text("canary-by-header-value"),
        pattern,
    ) {
        (Some(name), Some(value), _) => add(condition(&name, value, false), None),
        (Some(name), None, Some(pattern)) => add(condition(&name, pattern, true), None),
        (Some(name), None, None) => add(
            condition(&name, "always".to_owned(), false),
            Some(condition(&name, "never".to_owned(), false)),
        ),
        (None, ..) => {}
    }
    if let Some(name) = reader.token("canary-by-cookie") {
        let name: String = name.bytes().map(|byte| format!("\\x{byte:02x}")).collect();
        let cookie = |value: &str| condition("cookie", format!("(?:.*; *)?{name}={value}(?:;.*)?"), true);
        add(cookie("always"), Some(cookie("never")));
    }
    let (weight, total) = (reader.number("canary-weight"), reader.number("canary-weight-total"));
    matches.extend(weight.map(|weight| Match {
        unless,
        fraction: Some((weight, total.unwrap_or(100))),
        ..Match::default()
    }));
    reader.flag("canary")?.then_some(matches)
}
