//! Ingresses. All of them share two listeners, on ports 80 and 443.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::Key;
use engenho_gateway_config::{
    self as config, Attachment, BackendRef, CertificateRef, Entries, Entry, Filter, Match, PathMatch, PathRewrite,
    Redirect, Rule, hostname,
};
use k8s_openapi::api::networking::v1::{HTTPIngressPath, IngressBackend, IngressSpec};

use super::Cluster;
use super::annotations::{self, Settings};
use super::backends::{self, BackendId, Port};
use super::context::certificate_key;
use super::report::Problem;
use super::rules::check_regex;
use crate::api::{Object, Objects};
use crate::{CLASS, CONTROLLER};

/// The name of the shared frontends, and the ids of their listeners.
pub const GATEWAY: &str = "ingress";
pub const HTTP_LISTENER: &str = "ingress/http";
pub const HTTPS_LISTENER: &str = "ingress/https";

type Ingress = Object<IngressSpec>;

/// The result for one Ingress.
#[derive(Default)]
pub struct IngressPlan {
    /// False if it belongs to another controller.
    pub is_ours: bool,
    pub is_canary: bool,
    /// Its routes and certificates.
    pub entries: Entries,
    pub backends: BTreeSet<BackendId>,
    pub certificates: Vec<CertificateRef>,
    /// The hosts that it has rules for, and those of them whose TLS the backend terminates.
    pub hosts: Vec<String>,
    pub passthrough: Vec<String>,
    pub warnings: Vec<Problem>,
}

pub fn passthrough_listener(host: &str) -> config::Key {
    format!("ingress/passthrough/{host}").into()
}

/// An Ingress without a class is ours only if one of our classes is marked as the default.
fn is_ours(ingress: &Ingress, objects: &Objects) -> bool {
    let mut classes = objects
        .ingress_classes
        .values()
        .filter(|class| class.spec.controller.as_deref() == Some(CONTROLLER));
    match ingress
        .spec
        .ingress_class_name
        .as_deref()
        .or(ingress.annotation("kubernetes.io/ingress.class"))
    {
        Some(name) => classes.any(|class| *class.id.key.name == *name),
        None => classes.any(|class| class.annotation("ingressclass.kubernetes.io/is-default-class") == Some("true")),
    }
}

/// Returns each path with its host, which is empty for any host.
fn paths(ingress: &Ingress) -> impl Iterator<Item = (&str, &HTTPIngressPath)> {
    ingress.spec.rules.iter().flatten().flat_map(|rule| {
        let paths = rule.http.iter().flat_map(|http| &http.paths);
        paths.map(|path| (rule.host.as_deref().unwrap_or_default(), path))
    })
}

struct Translation<'a> {
    ingress: &'a Ingress,
    cluster: &'a dyn Cluster,
    plan: IngressPlan,
}

pub fn translate(ingress: &Ingress, objects: &Objects, cluster: &dyn Cluster) -> IngressPlan {
    if !is_ours(ingress, objects) {
        return IngressPlan::default();
    }
    let settings = annotations::read(&ingress.annotations);
    let refusals = settings.refusals.iter().map(|refusal| {
        Problem::new(
            refusal.reason,
            format!("{}; the Ingress is not served", refusal.message),
        )
    });
    let plan = IngressPlan {
        is_ours: true,
        is_canary: settings.canary.is_some(),
        warnings: refusals.chain(settings.ignored.iter().cloned()).collect(),
        ..IngressPlan::default()
    };
    let mut translation = Translation { ingress, cluster, plan };
    let hosts = match &settings.canary {
        Some(_) if !settings.refusals.is_empty() => BTreeMap::new(),
        Some(conditions) => translation.canary_rules(conditions, objects),
        None => {
            translation.certificates();
            translation.rules(&settings)
        }
    };
    for (host, rules) in hosts {
        let mut listeners = vec![HTTP_LISTENER.into(), HTTPS_LISTENER.into()];
        if settings.is_passthrough && !host.is_empty() && translation.may_pass_through(&settings) {
            listeners[1] = passthrough_listener(host);
            translation.plan.passthrough.push(host.to_owned());
        }
        let hostnames = Vec::from_iter((!host.is_empty()).then(|| host.to_owned()));
        let attachment = |listener| Attachment {
            listener,
            hostnames: hostnames.clone(),
        };
        let route = config::Route {
            name: ingress.id.to_string(),
            created: ingress.created,
            attachments: listeners.into_iter().map(attachment).collect(),
            rules,
        };
        translation.plan.hosts.extend(hostnames);
        translation
            .plan
            .entries
            .insert(format!("{}/{host}", ingress.id).into(), Arc::new(Entry::Route(route)));
    }
    translation.plan.warnings.dedup();
    translation.plan
}

impl<'a> Translation<'a> {
    /// Passthrough runs no filters, so it would bypass a list of allowed clients.
    fn may_pass_through(&mut self, settings: &Settings) -> bool {
        let is_restricted = settings
            .rule
            .filters
            .iter()
            .any(|filter| matches!(filter, Filter::Allow(_) | Filter::Deny(_)));
        if is_restricted {
            let message = "ssl-passthrough cannot be combined with source ranges, and has no effect";
            self.plan.warnings.push(Problem::new("UnsupportedAnnotation", message));
        }
        !is_restricted && settings.refusals.is_empty()
    }

    fn certificates(&mut self) {
        for tls in self.ingress.spec.tls.iter().flatten() {
            let Some(name) = tls.secret_name.as_deref().filter(|name| !name.is_empty()) else {
                continue;
            };
            let secret = Key::new(self.ingress.namespace(), name);
            match self.cluster.certificate(&secret) {
                Ok(entry) => {
                    let (key, hosts) = (certificate_key(&secret), tls.hosts.clone().unwrap_or_default());
                    self.plan.entries.insert(Arc::clone(&key), entry);
                    self.plan.certificates.push(CertificateRef { key, hosts });
                }
                Err(why) => self.plan.warnings.push(Problem::new(
                    "InvalidCertificate",
                    format!("{why}; a self-signed certificate is served"),
                )),
            }
        }
    }

    fn rules(&mut self, settings: &Settings) -> BTreeMap<&'a str, Vec<Rule>> {
        let (spec, mut hosts) = (&self.ingress.spec, BTreeMap::<&str, Vec<Rule>>::new());
        for (host, path) in paths(self.ingress) {
            if let Some(matched) = self.matched(path, settings) {
                let rule = self.rule(self.ingress, settings, host, vec![matched], &path.backend);
                hosts.entry(host).or_default().push(rule);
            }
        }
        if let Some(backend) = &spec.default_backend {
            let named = spec
                .rules
                .iter()
                .flatten()
                .map(|rule| rule.host.as_deref().unwrap_or_default());
            for host in Some(named.collect::<BTreeSet<_>>())
                .filter(|named| !named.is_empty())
                .unwrap_or([""].into())
            {
                let fallback = Match {
                    is_fallback: true,
                    ..Match::default()
                };
                let mut rule = self.rule(self.ingress, settings, host, vec![fallback], backend);
                rule.filters.retain(|filter| !matches!(filter, Filter::RewritePath(_)));
                hosts.entry(host).or_default().push(rule);
            }
        }
        for rules in hosts.values_mut() {
            rules.extend(settings.app_root.iter().map(|root| app_root(root)));
        }
        hosts
    }

    /// A canary gets a share of the requests of the Ingress in its namespace with the same host and path. That Ingress's
    /// annotations apply.
    fn canary_rules(&mut self, conditions: &[Match], objects: &Objects) -> BTreeMap<&'a str, Vec<Rule>> {
        let mut mains: Vec<_> = objects
            .ingresses
            .values()
            .filter(|other| other.namespace() == self.ingress.namespace() && is_ours(other, objects))
            .collect();
        mains.sort_by_key(|main| main.age());
        let mut hosts = BTreeMap::<&str, Vec<Rule>>::new();
        for (host, path) in paths(self.ingress) {
            let main = mains.iter().find_map(|main| {
                let (_, same) =
                    paths(main).find(|(other_host, other)| *other_host == host && other.path == path.path)?;
                Some((main, same, annotations::read(&main.annotations)))
                    .filter(|(.., settings)| settings.canary.is_none())
            });
            let Some((main, same, settings)) = main else {
                let message = format!(
                    "no other Ingress of the class {CLASS} in this namespace has the path {host}{}",
                    path.path.as_deref().unwrap_or_default()
                );
                self.plan.warnings.push(Problem::new("CanaryWithoutMain", message));
                continue;
            };
            if let Some(Match { path: matched, .. }) = self.matched(same, &settings) {
                let matches = conditions.iter().map(|condition| Match {
                    path: matched.clone(),
                    ..condition.clone()
                });
                let rule = self.rule(main, &settings, host, matches.collect(), &path.backend);
                hosts.entry(host).or_default().push(rule);
            }
        }
        hosts
    }

    fn matched(&mut self, path: &HTTPIngressPath, settings: &Settings) -> Option<Match> {
        let text = path.path.as_deref().filter(|text| !text.is_empty()).unwrap_or("/");
        let path = match path.path_type.as_str() {
            "Exact" => PathMatch::Exact(text.to_owned()),
            // As in nginx, a regular expression ignores case and need only match the beginning of the path.
            _ if settings.uses_regex => {
                let pattern = check_regex(text).and_then(|_| check_regex(&format!("(?i:{text}).*")));
                let pattern = pattern
                    .map_err(|why| self.plan.warnings.push(Problem::new("InvalidPath", why)))
                    .ok()?;
                PathMatch::Regex {
                    pattern,
                    rank: text.len(),
                }
            }
            _ => PathMatch::Prefix(text.to_owned()),
        };
        Some(Match {
            path,
            ..Match::default()
        })
    }

    /// Returns a rule with the `settings` of `main`. A refused Ingress keeps its paths, so that no wider rule serves them.
    fn rule(
        &mut self,
        main: &Ingress,
        settings: &Settings,
        host: &str,
        matches: Vec<Match>,
        backend: &IngressBackend,
    ) -> Rule {
        if !settings.refusals.is_empty() {
            return Rule {
                matches,
                filters: vec![Filter::Respond(503)],
                ..Rule::default()
            };
        }
        let mut rule = Rule {
            matches,
            ..settings.rule.clone()
        };
        let mut tls_hosts = main
            .spec
            .tls
            .iter()
            .flatten()
            .flat_map(|tls| tls.hosts.iter().flatten());
        let has_tls = settings.is_passthrough || tls_hosts.any(|pattern| hostname::covers(pattern, host));
        if settings.redirects_all_hosts || settings.redirects_tls_hosts && has_tls {
            rule.filters.insert(0, Filter::RequireTls);
        }
        match self.backend(backend) {
            Ok(id) => {
                rule.backends.push(BackendRef {
                    key: Some(id.key()),
                    weight: 1,
                    filters: Vec::new(),
                });
                self.plan.backends.insert(id);
            }
            Err(problem) => {
                rule.filters.push(Filter::Respond(503));
                self.plan.warnings.push(problem);
            }
        }
        rule
    }

    fn backend(&self, backend: &IngressBackend) -> Result<BackendId, Problem> {
        let service = backend
            .service
            .as_ref()
            .ok_or_else(|| Problem::new("InvalidKind", "a backend must be a Service"))?;
        let port = service.port.as_ref();
        let number = port
            .and_then(|port| port.number)
            .filter(|number| *number != 0)
            .map(Port::Number);
        let port = number.unwrap_or(Port::Name(
            port.and_then(|port| port.name.as_deref()).unwrap_or_default(),
        ));
        backends::resolve(
            self.cluster,
            Key::new(self.ingress.namespace(), &service.name),
            port,
            "TCP",
        )
    }
}

fn app_root(root: &str) -> Rule {
    Rule {
        matches: vec![Match {
            path: PathMatch::Exact("/".to_owned()),
            ..Match::default()
        }],
        filters: vec![Filter::Redirect(Redirect {
            status: 302,
            path: Some(PathRewrite::Full(root.to_owned())),
            ..Redirect::default()
        })],
        ..Rule::default()
    }
}
