//! Every annotation of ingress-nginx, and its support. The table in docs/reference/GATEWAY.md is generated from this
//! list.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use super::PREFIX;
use crate::translate::guards;
use crate::translate::report::Problem;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Support {
    Yes,
    /// The gateway always behaves as with this value. Any other is ignored.
    Only(&'static str),
    Ignored,
    Refused,
}

use Support::{Ignored, Only, Refused, Yes};

/// Prefixes of the names that restrict access, also when misspelt.
const GUARDS: [&str; 7] = [
    "auth-",
    "modsecurity-",
    "enable-owasp-",
    "proxy-ssl-",
    "limit-",
    "rate-limit",
    "global-rate-limit",
];

/// Names separated by spaces, their support, and a note.
#[rustfmt::skip]
pub(crate) const ANNOTATIONS: &[(&str, Support, &str)] = &[
    ("use-regex app-root", Yes, ""),
    ("rewrite-target", Yes, "A path with `$1` to `$9`, or a URL to redirect to"),
    ("server-alias", Yes, "Up to 8 names for the first host; no regular expressions"),
    ("ssl-redirect force-ssl-redirect from-to-www-redirect", Yes, ""),
    ("permanent-redirect permanent-redirect-code temporal-redirect temporal-redirect-code", Yes, ""),
    ("allowlist-source-range whitelist-source-range denylist-source-range satisfy", Yes, ""),
    ("auth-type auth-secret auth-secret-type auth-realm", Yes, "`digest` is refused"),
    ("auth-url auth-method auth-signin auth-signin-redirect-param auth-response-headers", Yes, ""),
    ("auth-request-redirect auth-proxy-set-headers auth-always-set-cookie enable-global-auth", Yes, ""),
    ("auth-snippet", Yes, "Any directive but `proxy_set_header` is refused"),
    ("auth-tls-secret auth-tls-verify-client auth-tls-match-cn", Yes, "Set them on every Ingress of the host"),
    ("auth-tls-verify-depth auth-tls-error-page auth-tls-pass-certificate-to-upstream", Yes, ""),
    ("limit-rps limit-rpm limit-connections limit-burst-multiplier", Yes, "Each member counts for itself"),
    ("limit-allowlist limit-whitelist", Yes, ""),
    ("backend-protocol", Yes, "`AUTO_HTTP` means HTTP, and `FCGI` is refused"),
    ("ssl-passthrough", Yes, "Not together with source ranges, authentication or rate limits"),
    ("proxy-ssl-verify proxy-ssl-secret proxy-ssl-name", Yes, "For verification; no client certificate is sent"),
    ("upstream-vhost upstream-hash-by x-forwarded-prefix custom-headers", Yes, ""),
    ("default-backend custom-http-errors disable-proxy-intercept-errors", Yes, "Error pages need `default-backend`"),
    ("proxy-body-size proxy-connect-timeout proxy-read-timeout proxy-send-timeout", Yes, ""),
    ("proxy-next-upstream proxy-next-upstream-tries proxy-next-upstream-timeout", Yes,
        "The defaults are `error`, 3 and 0. At most 10 tries"),
    ("proxy-redirect-from proxy-redirect-to proxy-cookie-domain proxy-cookie-path", Yes, "No regular expressions"),
    ("enable-cors cors-allow-origin cors-allow-methods cors-allow-headers", Yes, ""),
    ("cors-allow-credentials cors-expose-headers cors-max-age", Yes, ""),
    ("affinity session-cookie-name session-cookie-path session-cookie-domain", Yes, ""),
    ("session-cookie-max-age session-cookie-expires session-cookie-samesite session-cookie-secure", Yes, ""),
    ("canary canary-weight canary-weight-total canary-by-cookie", Yes, "In the namespace of the main Ingress"),
    ("canary-by-header canary-by-header-value canary-by-header-pattern", Yes, ""),
    ("affinity-mode", Only("persistent"), "A session stays with its endpoint"),
    ("affinity-canary-behavior", Only("legacy"), "Use `canary-by-cookie` to keep a client on a canary"),
    ("proxy-buffering proxy-request-buffering", Only("off"), "Bodies are streamed"),
    ("proxy-http-version", Only("1.1"), ""),
    ("preserve-trailing-slash", Only("true"), ""),
    ("relative-redirects use-port-in-redirects service-upstream http2-push-preload", Only("false"), ""),
    ("session-cookie-conditional-samesite-none upstream-hash-by-subset", Only("false"), ""),
    ("enable-opentelemetry enable-rewrite-log", Only("false"), ""),
    ("proxy-buffer-size proxy-buffers-number proxy-busy-buffers-size", Ignored, "Buffers need no tuning"),
    ("client-body-buffer-size proxy-max-temp-file-size", Ignored, "Bodies are streamed"),
    ("auth-cache-key auth-cache-duration", Ignored, "The server is asked for every request"),
    ("auth-keepalive auth-keepalive-requests auth-keepalive-timeout auth-keepalive-share-vars", Ignored, ""),
    ("proxy-ssl-verify-depth", Ignored, "Limit the path length in the CA's certificate"),
    ("ssl-ciphers ssl-prefer-server-ciphers proxy-ssl-ciphers proxy-ssl-protocols proxy-ssl-server-name", Ignored, ""),
    ("mirror-target mirror-host mirror-request-body", Ignored, "Use an HTTPRoute's `RequestMirror`"),
    ("load-balance upstream-hash-by-subset-size session-cookie-change-on-failure", Ignored, ""),
    ("limit-rate limit-rate-after", Ignored, ""),
    ("limit-req-status-code limit-conn-status-code", Ignored, "Set `limit-req-status-code` in the ConfigMap"),
    ("connection-proxy-header fastcgi-index fastcgi-params-configmap", Ignored, ""),
    ("enable-access-log opentelemetry-operation-name opentelemetry-trust-incoming-span", Ignored, ""),
    ("configuration-snippet server-snippet stream-snippet modsecurity-snippet", Refused, ""),
    ("enable-modsecurity enable-owasp-core-rules modsecurity-transaction-id", Refused, "Unless `false`"),
    ("global-rate-limit global-rate-limit-window global-rate-limit-key", Refused, "Use `limit-rps` or `limit-rpm`"),
];

/// Returns the names of the annotations that have an effect.
pub(crate) fn supported() -> &'static BTreeSet<&'static str> {
    static NAMES: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
        let rows = ANNOTATIONS.iter().filter(|(_, support, _)| *support == Yes);
        rows.flat_map(|(names, ..)| names.split(' ')).collect()
    });
    &NAMES
}

pub(crate) fn is_supported(name: &str) -> bool {
    supported().contains(name)
}

/// Returns the warning, or else the refusal, for an annotation that nothing has read.
pub(crate) fn judge(name: &str, value: &str) -> Result<Option<Problem>, Problem> {
    let key = format!("{PREFIX}{name}");
    let row = ANNOTATIONS
        .iter()
        .find(|(names, ..)| names.split(' ').any(|known| known == name));
    let ignored = |note: &str| {
        let stop = if note.is_empty() { "" } else { ". " };
        Problem::new(
            "UnsupportedAnnotation",
            format!("{key} is not supported and has no effect{stop}{note}"),
        )
    };
    let refused = |why: &str| Problem::new("RefusedAnnotation", format!("{key} {why}"));
    let is_guard = row.is_some() || GUARDS.iter().any(|prefix| name.starts_with(prefix));
    match row.copied() {
        Some((_, Only(usual), _)) if value.eq_ignore_ascii_case(usual) => Ok(None),
        Some((_, Only(_) | Ignored, note)) => Ok(Some(ignored(note))),
        _ if name.ends_with("-snippet") => Err(refused("injects nginx configuration: remove it")),
        _ if is_guard && !matches!(value, "false" | "off") || guards::restricts_access(&key, value) => {
            Err(refused("restricts access, and is not supported"))
        }
        _ => Ok(Some(ignored(""))),
    }
}
