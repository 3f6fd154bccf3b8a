//! The table of how far each annotation reaches beyond the namespace of its object. A new annotation needs a row.

use std::path::Path;

use k8s_openapi::ByteString;
use serde_json::json;

use self::Reach::{Administrator, Guarded, Own};
use super::annotations::catalog;
use super::ingress_tests::{nginx, world_with};
use super::tenant_tests::World;
use super::*;

/// The content of the objects of the namespace `closed`.
const MARKER: &str = "marker";
const HOST: &str = "www.own.example";

type Pairs = &'static [(&'static str, &'static str)];

enum Reach {
    /// It changes only the requests, responses or objects of its own namespace.
    Own,
    /// It can name something of another namespace, as with this value beside these annotations. That one must agree.
    Guarded(&'static str, Pairs),
    /// It is read only from objects outside tenants' namespaces, or only written.
    Administrator,
}

const BASIC: Pairs = &[("auth-type", "basic")];
const FORWARD: Pairs = &[("auth-url", "http://web-1")];
const VERIFIED: Pairs = &[
    ("backend-protocol", "HTTPS"),
    ("proxy-ssl-verify", "on"),
    ("proxy-ssl-name", "web"),
];

/// ingress-nginx's annotations have no prefix here.
#[rustfmt::skip]
const ROWS: &[(&str, Reach)] = &[
    ("auth-secret", Guarded("closed/other", BASIC)),
    ("auth-tls-secret", Guarded("closed/other", &[])),
    ("proxy-ssl-secret", Guarded("closed/other", VERIFIED)),
    ("auth-proxy-set-headers", Guarded("closed/other", FORWARD)),
    ("custom-headers", Guarded("closed/other", &[])),
    ("auth-url", Guarded("http://web-1.closed.svc/", &[])),
    ("default-backend", Guarded("leads-to-closed", &[])),
    ("server-alias", Guarded("own.example", &[])),
    ("from-to-www-redirect", Guarded("true", &[])),
    // They reserve a free name, or set headers for a server that `auth-url` may reach.
    ("auth-signin auth-snippet auth-method auth-request-redirect", Own),
    ("auth-signin-redirect-param auth-response-headers auth-always-set-cookie", Own),
    // An Ingress is not served at all on a host that it may not use.
    ("ssl-passthrough auth-tls-verify-client auth-tls-match-cn auth-tls-verify-depth", Own),
    ("auth-tls-error-page auth-tls-pass-certificate-to-upstream", Own),
    ("auth-type auth-secret-type auth-realm enable-global-auth satisfy", Own),
    ("allowlist-source-range whitelist-source-range denylist-source-range", Own),
    ("limit-rps limit-rpm limit-connections limit-burst-multiplier limit-allowlist limit-whitelist", Own),
    ("use-regex app-root rewrite-target ssl-redirect force-ssl-redirect", Own),
    ("permanent-redirect permanent-redirect-code temporal-redirect temporal-redirect-code", Own),
    ("backend-protocol proxy-ssl-verify proxy-ssl-name upstream-vhost upstream-hash-by x-forwarded-prefix", Own),
    ("custom-http-errors disable-proxy-intercept-errors", Own),
    ("proxy-body-size proxy-connect-timeout proxy-read-timeout proxy-send-timeout", Own),
    ("proxy-next-upstream proxy-next-upstream-tries proxy-next-upstream-timeout", Own),
    ("proxy-redirect-from proxy-redirect-to proxy-cookie-domain proxy-cookie-path", Own),
    ("enable-cors cors-allow-origin cors-allow-methods cors-allow-headers", Own),
    ("cors-allow-credentials cors-expose-headers cors-max-age", Own),
    ("affinity session-cookie-name session-cookie-path session-cookie-domain", Own),
    ("session-cookie-max-age session-cookie-expires session-cookie-samesite session-cookie-secure", Own),
    ("canary canary-weight canary-weight-total canary-by-cookie", Own),
    ("canary-by-header canary-by-header-value canary-by-header-pattern", Own),
    // Only the owner's list counts, and only the owner's names are ordered.
    ("engenho.io/share-hosts engenho.io/acme", Own),
    ("engenho.io/ignore-annotations engenho.io/proxy-protocol", Own),
    ("engenho.io/hosts engenho.io/guest-hosts engenho.io/tcp-route-ports engenho.io/unverified-servers", Administrator),
    ("engenho.io/allow-rules-without-host engenho.io/wildcard-certificates", Administrator),
    ("engenho.io/login-namespaces engenho.io/gateway engenho.io/bundled", Administrator),
    ("engenho.io/acme-secret", Administrator),
];

fn rows() -> impl Iterator<Item = (&'static str, &'static Reach)> {
    ROWS.iter()
        .flat_map(|(names, reach)| names.split(' ').map(move |name| (name, reach)))
}

/// Adds the string literals that begin with `engenho.io/` in the sources below a folder, without tests and the
/// allocation of addresses.
fn scan(folder: &Path, found: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if name.contains("tests") || name == "addresses" {
            continue;
        }
        if path.is_dir() {
            scan(&path, found);
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        let names = text.split("\"engenho.io/").skip(1);
        let names = names.filter_map(|rest| rest.split('"').next().filter(|name| !name.is_empty()));
        found.extend(names.map(|name| format!("engenho.io/{name}")));
    }
}

#[test]
fn every_annotation_has_one_row() {
    let mut known = BTreeSet::from_iter(catalog::supported().iter().map(|name| (*name).to_owned()));
    scan(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut known);
    let listed = BTreeSet::from_iter(rows().map(|(name, _)| name.to_owned()));
    let differences = Vec::from_iter(known.symmetric_difference(&listed));
    assert!(
        differences.is_empty() && listed.len() == rows().count(),
        "say once in ROWS whether each annotation can reach outside its namespace: {differences:?}"
    );
}

/// Returns whether an Ingress of the namespace `a` gets a Secret, ConfigMap, Service or host of the namespace `closed`.
fn reaches(annotations: Value, has_consent: bool) -> bool {
    let mut world: World = world_with(&[]);
    let cluster = &mut world.offline.cluster;
    let values = [
        ("auth", format!("ann:{{PLAIN}}{MARKER}")),
        ("ca.crt", format!("-----BEGIN CERTIFICATE-----{MARKER}")),
    ];
    let values = values.map(|(key, value)| (key.to_owned(), ByteString(value.into())));
    let secret = Secret {
        data: Some(values.into()),
        ..Secret::default()
    };
    cluster.secrets.insert(Key::new("closed", "other"), Arc::new(secret));
    let headers = ConfigMap {
        data: Some([("x-a".to_owned(), MARKER.to_owned())].into()),
        ..ConfigMap::default()
    };
    cluster
        .config_maps
        .insert(Key::new("closed", "other"), Arc::new(headers));
    let service = json!({"metadata": {}, "spec": {"type": "ExternalName", "externalName": "web-1.closed.svc"}});
    let service = Arc::new(serde_json::from_value::<Service>(service).unwrap());
    cluster.services.insert(Key::new("a", "leads-to-closed"), service);

    let share = json!({SHARE: if has_consent { "a" } else { "" }});
    world.site("closed/s", "own.example", "/", None, share);
    world.offline.apply("networking.k8s.io/ingresses/closed/s", None);
    if has_consent {
        let from = json!([{"group": "networking.k8s.io", "kind": "Ingress", "namespace": "a"}]);
        let to = ["Secret", "ConfigMap", "Service"].map(|kind| json!({"group": "", "kind": kind}));
        world.put(
            "referencegrants",
            "closed/g",
            json!({}),
            json!({"from": from, "to": to}),
        );
    }
    let plan = world.site("a/s", HOST, "/", None, annotations);
    let has_host = plan.entries.values().any(|entry| match &**entry {
        Entry::Route(route) if !route.rules.is_empty() => {
            let mut names = route.attachments.iter().flat_map(|at| &at.hostnames);
            names.any(|name| name == "own.example")
        }
        _ => false,
    });
    let text = serde_json::to_string(&plan.entries).unwrap();
    has_host || text.contains(MARKER) || text.contains("backend/closed/")
}

#[test]
fn annotation_reaches_another_namespace_only_as_its_row_says() {
    let probes = [
        "closed/other",
        "http://web-1.closed.svc/",
        "leads-to-closed",
        "own.example",
        "true",
    ];
    for (name, reach) in rows() {
        let with = |value: &str, others: Pairs| {
            let mut annotations = nginx(others);
            let prefix = if name.contains('/') { "" } else { annotations::PREFIX };
            annotations[format!("{prefix}{name}")] = json!(value);
            annotations
        };
        match reach {
            Guarded(value, others) => {
                let reached = [false, true].map(|has_consent| reaches(with(value, others), has_consent));
                assert_eq!(reached, [false, true], "{name}");
            }
            Own | Administrator => {
                for value in probes {
                    assert!(!reaches(with(value, FORWARD), true), "{name}: {value}");
                }
            }
        }
    }
}
