//! Recognition of the annotations with which other controllers restrict access.
//!
//! Their names differ and keep changing, so they are recognised by the words in them.

/// Prefix of the annotations of ingress-nginx.
pub(crate) const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// Domains of proxies, besides those that contain `ingress`.
const CONTROLLERS: &[&str] = &[
    "apisix.apache.org",
    "appscode.com",
    "bunkerweb.io",
    "citrix.com",
    "contour.heptio.com",
    "f5.com",
    "getambassador.io",
    "haproxy.com",
    "haproxy.org",
    "higress.io",
    "konghq.com",
    "nginx.com",
    "nginx.org",
    "ngrok.com",
    "pomerium.io",
    "projectcontour.io",
    "traefik.io",
    "tyk.io",
    "vmware.com",
    "zalando.org",
];
/// Domains of tools that read Ingresses, but never stand in the way of a request.
const BYSTANDERS: &[&str] = &[
    "argoproj.io",
    "cattle.io",
    "cert-manager.io",
    "checkov.io",
    "engenho.io",
    "external-dns.alpha.kubernetes.io",
    "fairwinds.com",
    "fluxcd.io",
    "gethomepage.dev",
    "helm.sh",
    "ingressclass.kubernetes.io",
    "kubectl.kubernetes.io",
    "kube-linter.io",
    "kyverno.io",
    "prometheus.io",
    "stakater.com",
];
/// Parts of a name without its punctuation that mean access control, under any domain.
const PARTS: &[&str] = &[
    "accesscontrol",
    "allowlist",
    "apikey",
    "appprotect",
    "authenticat",
    "authoriz",
    "authtls",
    "authtype",
    "authurl",
    "basicauth",
    "blacklist",
    "blocklist",
    "clientcert",
    "denylist",
    "forwardauth",
    "iprestrict",
    "middleware",
    "modsecurity",
    "sourcerange",
    "whitelist",
];
/// Beginnings of words that do.
const STEMS: &[&str] = &["jwt", "mtls", "oauth", "oidc"];
/// Whole words that do.
const WORDS: &[&str] = &["acl", "auth", "authn", "authz", "ldap", "saml", "sso", "waf", "wafv2"];
/// Parts that mean access control, or configuration that can contain it, under the domain of a proxy.
const PROXY_PARTS: &[&str] = &[
    "allowed",
    "backendconfig",
    "blockmethods",
    "cidr",
    "clientca",
    "clientcrl",
    "conditions",
    "configbackend",
    "configfrontend",
    "coraza",
    "crbackend",
    "crfrontend",
    "csrf",
    "deny",
    "firewall",
    "httpallow",
    "httppolicy",
    "limitconn",
    "limitreq",
    "limitrpm",
    "limitrps",
    "module",
    "plugin",
    "policies",
    "prefixlists",
    "ratelimit",
    "responder",
    "routeacl",
    "routerrule",
    "satisfy",
    "securitygroups",
    "securitypolicy",
    "skipperfilter",
    "skipperpredicate",
    "skipperroutes",
    "snippet",
    "tlsoptions",
    "trafficpolicy",
    "usersecret",
    "verify",
];

fn is_under(domain: &str, list: &[&str]) -> bool {
    let is_below = |parent: &&str| {
        domain
            .strip_suffix(parent)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    list.iter().any(is_below)
}

/// Returns whether an annotation is meant for a proxy.
pub(crate) fn is_of_controller(key: &str) -> bool {
    let (domain, _) = key.split_once('/').unwrap_or_default();
    (domain.contains("ingress") || is_under(domain, CONTROLLERS)) && !is_under(domain, BYSTANDERS)
}

/// Returns whether serving an object without this annotation could let in a client that it keeps out.
pub(crate) fn restricts_access(key: &str, value: &str) -> bool {
    let (domain, name) = key.split_once('/').unwrap_or(("", key));
    if is_under(domain, BYSTANDERS) {
        return false;
    }
    let (name, value) = (name.to_ascii_lowercase(), value.trim());
    let compact: String = name.chars().filter(char::is_ascii_alphanumeric).collect();
    let has = |parts: &[&str]| parts.iter().any(|part| compact.contains(part));
    let is = |values: &[&str]| values.iter().any(|known| value.eq_ignore_ascii_case(known));
    let is_only = |items: &[&str]| value.split(',').all(|item| items.contains(&item.trim()));
    match (domain, name.as_str()) {
        // Pomerium denies every request that no annotation allows.
        ("ingress.pomerium.io", "allow_public_unauthenticated_access") => return !is(&["true"]),
        ("ingress.pomerium.io", "policy") => return true,
        ("traefik.ingress.kubernetes.io", "router.entrypoints") => {
            return !is_only(&["", "web", "websecure", "http", "https"]);
        }
        ("alb.ingress.kubernetes.io", "scheme") => return is(&["internal"]),
        ("appgw.ingress.kubernetes.io", "use-private-ip") => return is(&["true"]),
        // These exempt clients from a rate limit.
        (_, "limit-whitelist" | "limit-allowlist" | "rate-limit-whitelist") => return false,
        // These only add a response header.
        (_, "frame-deny" | "content-security-policy") => return false,
        _ => {}
    }
    let is_named = has(PARTS)
        || name
            .split(|letter: char| !letter.is_ascii_alphanumeric())
            .any(|word| WORDS.contains(&word) || STEMS.iter().any(|stem| word.starts_with(stem)))
        || is_of_controller(key)
            && !key.starts_with(NGINX)
            && !has(&["cors"])
            && (has(PROXY_PARTS) || name.starts_with("actions.") && value.contains("fixed-response"));
    let is_off = match has(&["disable", "bypass"]) {
        true => is(&["true"]),
        false => is(&["", "false", "off", "none"]),
    };
    let admits_all = is_only(&["0.0.0.0/0", "::/0"]) && !has(&["deny", "black", "block"]);
    is_named && !is_off && !admits_all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(list: &str, expected: bool) {
        for annotation in list.split_whitespace() {
            let (key, value) = annotation.split_once('=').unwrap_or((annotation, "x"));
            assert_eq!(restricts_access(key, value), expected, "{annotation}");
        }
    }

    #[test]
    fn access_control_of_other_controllers_is_recognised() {
        check(
            "traefik.ingress.kubernetes.io/router.middlewares traefik.ingress.kubernetes.io/router.tls.options
            traefik.ingress.kubernetes.io/router.entrypoints=vpn traefik.ingress.kubernetes.io/whitelist-source-range
            ingress.kubernetes.io/auth-type ingress.kubernetes.io/config-backend haproxy-ingress.github.io/oauth
            haproxy-ingress.github.io/waf haproxy-ingress.github.io/denylist-source-range=0.0.0.0/0 haproxy.org/allow-list
            haproxy.org/client-ca haproxy.org/backend-config-snippet haproxy.com/blacklist nginx.org/basic-auth-secret
            nginx.org/policies nginx.org/server-snippets nginx.com/jwt-key appprotect.f5.com/app-protect-enable=True
            konghq.com/plugins k8s.apisix.apache.org/plugin-config-name k8s.apisix.apache.org/http-allow-methods
            k8s.apisix.apache.org/http-block-methods zalando.org/skipper-filter zalando.org/skipper-predicate
            alb.ingress.kubernetes.io/inbound-cidrs alb.ingress.kubernetes.io/scheme=internal
            alb.ingress.kubernetes.io/wafv2-acl-arn alb.ingress.kubernetes.io/mutual-authentication
            ingress.pomerium.io/policy ingress.pomerium.io/allowed_domains ingress.pomerium.io/allow_any_authenticated_user=true
            ingress.pomerium.io/allow_public_unauthenticated_access=false caddy.ingress.kubernetes.io/snippet
            haproxy.router.openshift.io/ip_whitelist k8s.ngrok.com/traffic-policy proxy.example/basicAuth
            proxy.example/disable-auth=false haproxy.org/rate-limit-requests nginx.org/limit-req-rate
            haproxy-ingress.github.io/limit-rps",
            true,
        );
    }

    #[test]
    fn other_annotations_and_guards_that_are_off_pass() {
        check(
            "traefik.ingress.kubernetes.io/router.entrypoints=web,websecure traefik.ingress.kubernetes.io/router.tls=true
            traefik.ingress.kubernetes.io/router.middlewares= alb.ingress.kubernetes.io/auth-type=none
            alb.ingress.kubernetes.io/inbound-cidrs=0.0.0.0/0,::/0 alb.ingress.kubernetes.io/ssl-policy konghq.com/strip-path
            ingress.pomerium.io/allow_public_unauthenticated_access=true ingress.cilium.io/force-https
            projectcontour.io/websocket-routes haproxy.org/cors-allow-origin nginx.org/client-max-body-size author
            example.org/authors example.org/custom-tls ingress.kubernetes.io/frame-deny=true
            ingress.kubernetes.io/content-security-policy
            gethomepage.dev/widget.apikey cert-manager.io/cluster-issuer kubernetes.io/tls-acme
            policies.kyverno.io/last-applied-patches nginx.ingress.kubernetes.io/limit-whitelist",
            false,
        );
    }
}
