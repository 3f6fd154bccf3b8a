//! The annotations for source ranges, authentication and rate limits.

use engenho_gateway_config::{BasicAuth, ClientCertificate, ClientLimits, Filter, ForwardAuth, Guards, HashScheme};

use super::{Settings, Url};
use crate::translate::backends::BackendId;
use crate::translate::globals::GLOBAL_AUTH;
use crate::translate::reader::{Constants, Reader, header_name, header_names, header_value, present};
use crate::translate::references::References;
use crate::translate::tls::TlsOptions;

pub(crate) const ALLOWLISTS: [&str; 2] = ["allowlist-source-range", "whitelist-source-range"];
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
const BURST_MULTIPLIER: u32 = 5;

/// Adds the guards to the rule.
pub(crate) fn read(
    reader: &mut Reader<'_>,
    references: &References<'_>,
    constants: &Constants,
    settings: &mut Settings,
) {
    let globals = &references.context.globals;
    let is_global = reader.flag("enable-global-auth") != Some(false)
        && !reader.has("auth-url")
        && globals.auth.contains_key("auth-url");
    if !is_global && !reader.has("auth-url") && (reader.has("auth-signin") || reader.has("auth-response-headers")) {
        reader.refuse(
            "auth-url",
            "it is missing: set it, or remove auth-signin and auth-response-headers",
        );
    }
    let mut server = forward(reader, references, constants, settings.tls.ca_pem.as_deref());
    if is_global {
        let mut global = Reader::new(present(&globals.auth, ""), "InvalidSetting", GLOBAL_AUTH);
        let privileged = References {
            is_privileged: true,
            ..*references
        };
        server = forward(&mut global, &privileged, constants, None);
        reader.refusals.append(&mut global.refusals);
    }
    let (forward, backend) = server.unzip();
    settings.backends.extend(backend.flatten());
    let mut guards = Guards {
        client_certificate: client_certificate(reader, references, constants),
        limits: limits(reader, globals.limit_status),
        basic: basic(reader, references),
        forward,
        ..Guards::default()
    };
    let has_login = guards.basic.is_some() || guards.forward.is_some();
    guards.satisfy_any = reader.choice("satisfy", &["all", "any"]) == Some("any") && has_login;
    let denied = reader.ranges("denylist-source-range");
    let mut allowed = ALLOWLISTS.map(|name| reader.ranges(name)).into_iter().flatten();
    let filters = &mut settings.rule.filters;
    filters.extend(globals.blocked.clone().map(Filter::Deny));
    if guards.satisfy_any {
        (guards.allow, guards.deny) = (allowed.next().unwrap_or_default(), denied.unwrap_or_default());
    } else {
        filters.extend(denied.map(Filter::Deny));
        filters.extend(allowed.map(Filter::Allow));
    }
    let judges_addresses = settings.has_ranges() || !guards.allow.is_empty();
    reader
        .refusals
        .extend(globals.proxy_fault.clone().filter(|_| judges_addresses));
    // A data plane of the previous release would judge the proxy's address instead of the client's.
    let is_behind_proxy = judges_addresses && !globals.edge.trusted_proxies.is_empty();
    if has_login || guards.client_certificate.is_some() || is_behind_proxy {
        settings.rule.set_guards(guards);
    } else if guards.limits.is_some() {
        // That data plane goes on serving such a rule without its limits.
        settings.rule.guards = Some(Box::new(guards));
    }
}

fn basic(reader: &mut Reader<'_>, references: &References<'_>) -> Option<BasicAuth> {
    match (reader.has("auth-type"), reader.has("auth-secret")) {
        (true, false) => reader.refuse("auth-type", "set auth-secret too"),
        (false, true) => reader.refuse("auth-secret", "set auth-type too"),
        _ => {}
    }
    reader.choice("auth-type", &["basic"]);
    let is_map = reader.choice("auth-secret-type", &["auth-file", "auth-map"]) == Some("auth-map");
    let realm = reader.read("auth-realm", header_value).unwrap_or_default();
    let users: Vec<(String, String)> = reader.read("auth-secret", |name| {
        let secret = references.secret(name)?;
        if is_map {
            return Ok(secret
                .into_iter()
                .map(|(user, hash)| (user, hash.trim().to_owned()))
                .collect());
        }
        let file = secret
            .get("auth")
            .ok_or("the Secret has no key `auth`: store the htpasswd file under it")?;
        Ok(htpasswd(file))
    })?;
    // More people can read Events than Secrets, so the message quotes nothing.
    let fault = |(at, (_, hash)): (usize, &(String, String))| Some((at + 1, HashScheme::of(hash).err()?));
    if let Some((number, error)) = users.iter().enumerate().find_map(fault) {
        reader.warn("auth-secret", &format!("user number {number} cannot log in: {error}"));
    } else if users.is_empty() {
        reader.warn(
            "auth-secret",
            "the Secret has no user: create the file with `htpasswd -B`",
        );
    }
    Some(BasicAuth { realm, users })
}

/// Returns the names and hashes in lines of the form `name:hash[:comment]`.
fn htpasswd(file: &str) -> Vec<(String, String)> {
    let user = |line: &str| {
        let mut fields = line.trim_end_matches('\r').split(':');
        Some((fields.next()?.to_owned(), fields.next()?.to_owned()))
    };
    file.lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(user)
        .collect()
}

/// `ca_pem` has further CAs for an outside server.
fn forward(
    reader: &mut Reader<'_>,
    references: &References<'_>,
    constants: &Constants,
    ca_pem: Option<&str>,
) -> Option<(ForwardAuth, Option<BackendId>)> {
    let parameter = reader.token("auth-signin-redirect-param");
    let parameter = parameter.as_deref().unwrap_or("rd");
    let back = reader.read("auth-request-redirect", |text| constants.template(text));
    let headers = [
        back.map(|back| vec![("x-auth-request-redirect".to_owned(), back)]),
        reader.read("auth-proxy-set-headers", |name| {
            constants.templates(references.headers(name)?)
        }),
        reader.read("auth-snippet", |text| constants.templates(snippet_headers(text)?)),
    ];
    let mut auth = ForwardAuth {
        method: reader.choice("auth-method", &METHODS).map(str::to_owned),
        signin: reader.read("auth-signin", |text| constants.template(&signin(text, parameter))),
        request_headers: headers.into_iter().flatten().flatten().collect(),
        response_headers: reader.read("auth-response-headers", header_names).unwrap_or_default(),
        always_set_cookie: reader.flag("auth-always-set-cookie").unwrap_or(false),
        ..ForwardAuth::default()
    };
    let mut backend = reader.read("auth-url", |text| {
        let text = constants.template(text)?.0;
        let url = Url::parse(&text)?;
        auth.is_tls = url.scheme != Some("http");
        auth.host = url.host.unwrap_or("$host").into();
        let slash = if url.target.starts_with(['/', '$']) { "" } else { "/" };
        auth.target = format!("{slash}{}", url.target).into();
        let port = url.port.unwrap_or(if auth.is_tls { 443 } else { 80 });
        match url.host {
            Some(host) => references.server(host, port).map(Some),
            None if matches!(port, 80 | 443) => Ok(None),
            None => Err("$host works only with the ports 80 and 443: name the server".to_owned()),
        }
    })?;
    if let Some(id) = backend.as_mut().filter(|_| auth.is_tls) {
        let options = TlsOptions {
            ca_pem: ca_pem.map(str::to_owned),
            ..TlsOptions::default()
        };
        options.apply(id, references);
    }
    auth.backend = backend.as_ref().map(BackendId::key);
    Some((auth, backend))
}

/// Adds the address to return to, unless the URL has one.
fn signin(url: &str, parameter: &str) -> String {
    let query = url.split_once('?').map(|(_, query)| query);
    let mut pairs = query
        .unwrap_or_default()
        .split('&')
        .filter_map(|pair| pair.split_once('='));
    if pairs.any(|(name, value)| name == parameter && !value.is_empty()) {
        return url.to_owned();
    }
    let separator = if query.is_some() { '&' } else { '?' };
    format!("{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri")
}

/// Returns the headers of a snippet that has only `proxy_set_header` directives.
fn snippet_headers(text: &str) -> Result<Vec<(String, String)>, String> {
    fn split(directive: &str) -> Option<(&str, &str)> {
        let rest = directive
            .strip_prefix("proxy_set_header")?
            .strip_prefix(char::is_whitespace)?;
        let (name, value) = rest.trim().split_once(char::is_whitespace)?;
        Some((word(name)?, word(value.trim())?))
    }
    fn word(text: &str) -> Option<&str> {
        let quoted = ['"', '\'']
            .into_iter()
            .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
        let bare = (!text.contains(char::is_whitespace)).then_some(text);
        quoted.or(bare).filter(|word| !word.contains(['"', '\'', '\\']))
    }
    let mut headers = Vec::new();
    for line in text.lines() {
        let directives = line.split(';').map(str::trim).take_while(|part| !part.starts_with('#'));
        for directive in directives.filter(|part| !part.is_empty()) {
            let (name, value) = split(directive).ok_or("only `proxy_set_header NAME VALUE;` is supported")?;
            headers.push((header_name(name)?, value.to_owned()));
        }
    }
    Ok(headers)
}

fn client_certificate(
    reader: &mut Reader<'_>,
    references: &References<'_>,
    constants: &Constants,
) -> Option<ClientCertificate> {
    let mode = reader.choice("auth-tls-verify-client", &["on", "off", "optional", "optional_no_ca"]);
    let subject_pattern = reader.read("auth-tls-match-cn", |text| match mode {
        Some("off") => Err("it needs a certificate: remove auth-tls-verify-client".to_owned()),
        _ => references.meter.regex(&[text], format!(".*(?:{text}).*")),
    });
    let error_page = reader.read("auth-tls-error-page", |text| constants.template(text));
    let is_passed_on = reader.flag("auth-tls-pass-certificate-to-upstream").unwrap_or(false);
    let depth_max = reader.number("auth-tls-verify-depth");
    if !reader.has("auth-tls-secret") && (subject_pattern.is_some() || mode.is_some_and(|mode| mode != "off")) {
        reader.refuse("auth-tls-secret", "it is missing: name a Secret with ca.crt");
    }
    let check = reader.read("auth-tls-secret", |name| {
        let mut secret = references.secret(name)?;
        let ca_pem = secret
            .remove("ca.crt")
            .filter(|pem| pem.contains("-----BEGIN CERTIFICATE-----"));
        let crl_pem = secret.remove("ca.crl").unwrap_or_default();
        if !crl_pem.is_empty() && !crl_pem.contains("-----BEGIN X509 CRL-----") {
            return Err("the Secret has no PEM revocation list in ca.crl".to_owned());
        }
        Ok(ClientCertificate {
            ca_pem: ca_pem.ok_or("the Secret has no PEM certificate in ca.crt")?,
            crl_pem,
            is_optional: matches!(mode, Some("optional" | "optional_no_ca")),
            allows_any_ca: mode == Some("optional_no_ca"),
            subject_pattern,
            error_page,
            is_passed_on,
            depth_max,
        })
    });
    check.filter(|_| mode != Some("off"))
}

fn limits(reader: &mut Reader<'_>, status: Option<u16>) -> Option<ClientLimits> {
    let names = ["limit-connections", "limit-rps", "limit-rpm", "limit-burst-multiplier"];
    let [connections, second, minute, multiplier] =
        names.map(|name| reader.number::<u32>(name).filter(|number| *number > 0));
    let with_burst = |rate: u32| (rate, rate.saturating_mul(multiplier.unwrap_or(BURST_MULTIPLIER)));
    let [exempt, older] = ["limit-allowlist", "limit-whitelist"].map(|name| reader.ranges(name));
    connections.or(second).or(minute)?;
    Some(ClientLimits {
        connections,
        per_second: second.map(with_burst),
        per_minute: minute.map(with_burst),
        exempt: exempt.or(older).unwrap_or_default(),
        status,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn htpasswd_file_gives_its_users(
            users in prop::collection::vec(("[a-zé@. ]{1,8}", "[a-zA-Z0-9$./=]{1,20}"), 0..5),
            end in "(:comment)?\r?\n(\n|#off:hash\n)?",
        ) {
            let lines = Vec::from_iter(users.iter().map(|(name, hash)| format!("{name}:{hash}{end}")));
            prop_assert_eq!(htpasswd(&lines.concat()), users);
        }

        #[test]
        fn snippet_may_only_set_headers(value in "[a-z$_/:]{1,12}", quote in "[\"']?", other in "[a-z]{1,8}( [a-z0-9]{1,4})?") {
            let text = format!("# a; b\n proxy_set_header  X-A {quote}{value}{quote};");
            let longer = format!("{text} {other};");
            prop_assert_eq!(snippet_headers(&text), Ok(vec![("x-a".to_owned(), value)]));
            prop_assert!(snippet_headers(&longer).is_err());
        }
    }
}
