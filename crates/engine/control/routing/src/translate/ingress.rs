//! Ingresses. All of them share two listeners, on ports 80 and 443.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use engenho_controller_runtime::Key;
use engenho_gateway_config::{
    self as config, BackendRef, Entry, Filter, Match, PathMatch, PathRewrite, Redirect, Rule, is_validation_path,
};
use k8s_openapi::api::networking::v1::{HTTPIngressPath, IngressBackend, IngressSpec};

use super::Cluster;
use super::admission::{Scope, Uses};
use super::annotations::{self, Settings};
use super::backends::{self, BackendId, Port};
use super::budget::{INDEX_BYTES, Meter, host_bytes, weight};
use super::closure::{blocking, widened_path};
use super::context::certificate_key;
use super::owners::{Claim, wildcard_of};
use super::report::Problem;
use super::sites::HostRoute;
use crate::api::{Id, Kind, Object, Objects};
use crate::names::{CLASS, CONTROLLER};

/// The name of the shared frontends, and the ids of their listeners.
pub const GATEWAY: &str = "ingress";
pub const HTTP_LISTENER: &str = "ingress/http";
pub const HTTPS_LISTENER: &str = "ingress/https";

/// Warnings of one translation. Each becomes an Event.
const WARNINGS_MAX: usize = 16;
/// Charge for a match besides its JSON. It is indexed for three listeners.
const MATCH_BYTES: usize = 96 + 3 * INDEX_BYTES;
/// Charge for an item of `tls`, which may become an ACME order.
const TLS_BYTES: usize = 1_024;

type Ingress = Object<IngressSpec>;

/// An item of `tls`.
pub struct Tls {
    /// The hosts that it lists, or else the certificate's names.
    pub names: Vec<String>,
    pub has_secret: bool,
    /// `None` if the Secret is unusable.
    pub certificate: Option<(config::Key, Arc<Entry>)>,
}

/// The result for one Ingress.
#[derive(Default)]
pub struct IngressPlan {
    /// False if it belongs to another controller.
    pub is_ours: bool,
    pub is_canary: bool,
    pub is_too_large: bool,
    /// By host, which is empty for any host.
    pub routes: BTreeMap<String, HostRoute>,
    pub tls: Vec<Tls>,
    pub uses: Uses,
    pub claims: Vec<Claim>,
    pub warnings: Vec<Problem>,
}

impl AsRef<Uses> for IngressPlan {
    fn as_ref(&self) -> &Uses {
        &self.uses
    }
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

/// Returns the host of each rule, which is empty for any host.
pub fn hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    ingress
        .spec
        .rules
        .iter()
        .flatten()
        .map(|rule| rule.host.as_deref().unwrap_or_default())
}

pub fn tls_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    ingress
        .spec
        .tls
        .iter()
        .flatten()
        .flat_map(|tls| tls.hosts.iter().flatten())
        .map(String::as_str)
}

/// Returns each path with its host.
fn paths(ingress: &Ingress) -> impl Iterator<Item = (&str, &HTTPIngressPath)> {
    ingress.spec.rules.iter().flatten().flat_map(|rule| {
        let paths = rule.http.iter().flat_map(|http| &http.paths);
        paths.map(|path| (rule.host.as_deref().unwrap_or_default(), path))
    })
}

fn text_of(path: &HTTPIngressPath) -> &str {
    path.path.as_deref().filter(|text| !text.is_empty()).unwrap_or("/")
}

type Main<'a> = (&'a Ingress, &'a HTTPIngressPath);

/// The oldest Ingress for each host and path that is no canary. A namespace is indexed when a canary needs it.
pub struct Mains<'a> {
    objects: &'a Objects,
    by_namespace: RefCell<HashMap<&'a str, HashMap<(&'a str, &'a str), Main<'a>>>>,
}

impl<'a> Mains<'a> {
    pub fn new(objects: &'a Objects) -> Self {
        Self {
            objects,
            by_namespace: RefCell::default(),
        }
    }

    fn find(&self, namespace: &'a str, host: &'a str, path: &'a HTTPIngressPath) -> Option<Main<'a>> {
        let index = || {
            let from = self.objects.ingresses.range(Id::new(Kind::Ingress, namespace, "")..);
            let own = from
                .map(|(_, other)| &**other)
                .take_while(|other| other.namespace() == namespace);
            let mut mains = Vec::from_iter(
                own.filter(|other| is_ours(other, self.objects) && !annotations::is_canary(&other.annotations)),
            );
            mains.sort_by_key(|main| main.age());
            let mut index = HashMap::new();
            for (main, (host, path)) in mains
                .into_iter()
                .flat_map(|main| paths(main).map(move |path| (main, path)))
            {
                index.entry((host, text_of(path))).or_insert((main, path));
            }
            index
        };
        let mut by_namespace = self.by_namespace.borrow_mut();
        by_namespace
            .entry(namespace)
            .or_insert_with(index)
            .get(&(host, text_of(path)))
            .copied()
    }
}

/// The rules for one host.
#[derive(Default)]
struct Rules {
    rules: Vec<Rule>,
    /// See [`HostRoute`].
    followers: Vec<usize>,
    blocked: Vec<Match>,
}

struct Translation<'a> {
    ingress: &'a Ingress,
    cluster: &'a dyn Cluster,
    meter: &'a Meter,
    /// The hosts and wildcards under `tls`.
    secure: BTreeSet<&'a str>,
    hosts: BTreeMap<&'a str, Rules>,
    plan: IngressPlan,
}

/// The result is incomplete if it exceeds `meter`.
pub fn translate<'a>(
    ingress: &'a Ingress,
    mains: &Mains<'a>,
    cluster: &dyn Cluster,
    scope: Scope<'_>,
    meter: &Meter,
) -> IngressPlan {
    if !is_ours(ingress, mains.objects) {
        return IngressPlan::default();
    }
    let plan = IngressPlan {
        is_ours: true,
        is_too_large: !matches!(scope, Scope::Whole),
        is_canary: annotations::is_canary(&ingress.annotations),
        ..IngressPlan::default()
    };
    let mut settings = match scope {
        Scope::Whole => annotations::read(&ingress.annotations, meter),
        Scope::Blocked(problem) | Scope::Status(problem) => annotations::refused(&ingress.annotations, problem),
    };
    let mut translation = Translation {
        ingress,
        cluster,
        meter,
        secure: BTreeSet::new(),
        hosts: BTreeMap::new(),
        plan,
    };
    for refusal in &settings.refusals {
        translation.warn(Problem::new(
            refusal.reason,
            format!("{}; the Ingress is not served", refusal.message),
        ));
    }
    if matches!(scope, Scope::Status(_)) || translation.plan.is_canary && !settings.refusals.is_empty() {
        return translation.plan;
    }
    meter.charge(hosts(ingress).chain(tls_hosts(ingress)).map(host_bytes).sum());
    match &settings.canary {
        Some(conditions) => translation.canary_rules(conditions, ingress, mains),
        None => {
            translation.certificates();
            translation.rules(&settings);
        }
    }
    let is_passthrough =
        settings.is_passthrough && settings.canary.is_none() && translation.may_pass_through(&settings);
    for problem in std::mem::take(&mut settings.ignored) {
        translation.warn(problem);
    }
    translation.finish(is_passthrough)
}

impl<'a> Translation<'a> {
    fn warn(&mut self, problem: Problem) {
        if self.plan.warnings.len() < WARNINGS_MAX && !self.plan.warnings.contains(&problem) {
            self.plan.warnings.push(problem);
        }
    }

    fn lists(&self, host: &str) -> bool {
        self.secure.contains(host) || wildcard_of(host).is_some_and(|wildcard| self.secure.contains(wildcard.as_str()))
    }

    fn finish(mut self, is_passthrough: bool) -> IngressPlan {
        let (ingress, name) = (self.ingress, self.ingress.id.to_string());
        if !self.meter.charge(weight(&Vec::from_iter(
            self.plan.warnings.iter().map(|warning| &warning.message),
        ))) {
            return self.plan;
        }
        let mut names: BTreeMap<&str, bool> = self
            .secure
            .iter()
            .map(|host| (*host, self.hosts.contains_key("")))
            .collect();
        // A wildcard certificate says nothing about the names that other namespaces serve.
        names.retain(|host, _| !host.starts_with('*'));
        names.extend(hosts(ingress).filter(|host| !host.is_empty()).map(|host| (host, true)));
        let claim = |(host, is_served): (&str, bool)| Claim {
            host: host.into(),
            is_served,
            wants_certificate: self.lists(host),
        };
        self.plan.claims = names.into_iter().map(claim).collect();
        for (
            host,
            Rules {
                mut rules,
                followers,
                blocked,
            },
        ) in self.hosts
        {
            if !self.meter.charge(512 + 2 * name.len()) {
                break;
            }
            rules.extend((!blocked.is_empty()).then(|| blocking(blocked)));
            rules.shrink_to_fit();
            let route = config::Route {
                name: name.clone(),
                created: ingress.created,
                attachments: Vec::new(),
                rules,
            };
            let route = HostRoute::new(
                format!("{name}/{host}").into(),
                route,
                is_passthrough && !host.is_empty(),
                followers,
            );
            self.plan.routes.insert(host.to_owned(), route);
        }
        self.plan
    }

    /// Passthrough runs no filters, so it would bypass a list of allowed clients.
    fn may_pass_through(&mut self, settings: &Settings) -> bool {
        if settings.has_ranges() {
            let message = "ssl-passthrough cannot be combined with source ranges, and has no effect";
            self.warn(Problem::new("UnsupportedAnnotation", message));
        }
        !settings.has_ranges() && settings.refusals.is_empty()
    }

    fn certificates(&mut self) {
        for tls in self.ingress.spec.tls.iter().flatten() {
            if !self.meter.charge(TLS_BYTES) {
                return;
            }
            self.secure.extend(tls.hosts.iter().flatten().map(String::as_str));
            let name = tls.secret_name.as_deref().filter(|name| !name.is_empty());
            let mut item = Tls {
                names: tls.hosts.clone().unwrap_or_default(),
                has_secret: name.is_some(),
                certificate: None,
            };
            if let Some(secret) = name.map(|name| Key::new(self.ingress.namespace(), name)) {
                match self.cluster.certificate(&secret) {
                    Ok(found) => {
                        if item.names.is_empty() && self.meter.work(found.name_bytes) {
                            item.names.clone_from(&found.names);
                        }
                        let key = certificate_key(&secret);
                        self.plan.uses.certificates.insert(Arc::clone(&key), found.bytes);
                        item.certificate = Some((key, Arc::clone(&found.entry)));
                    }
                    Err(why) => self.warn(Problem::new(
                        "InvalidCertificate",
                        format!("{why}; a self-signed certificate is served"),
                    )),
                }
            }
            self.plan.tls.push(item);
        }
    }

    fn rules(&mut self, settings: &Settings) {
        let ingress = self.ingress;
        let mut fallbacks = BTreeSet::from_iter(hosts(ingress));
        fallbacks.extend(fallbacks.is_empty().then_some(""));
        fallbacks.retain(|_| ingress.spec.default_backend.is_some());
        // Each rule has a copy of what the annotations say.
        let count = paths(ingress).count() + fallbacks.len();
        self.meter.charge(count.saturating_mul(settings.rule_bytes()));
        for (host, path) in paths(ingress) {
            if self.meter.is_exceeded() {
                return;
            }
            let whole = |path| Match {
                path,
                ..Match::default()
            };
            match self.path(path, settings) {
                Ok(matched) => self.add(settings, host, vec![whole(matched)], text_of(path), &path.backend),
                Err(why) => {
                    if settings.has_ranges() || !settings.refusals.is_empty() {
                        self.block(host, vec![whole(widened_path(text_of(path), self.meter))]);
                    }
                    self.warn(Problem::new("InvalidPath", why));
                }
            }
        }
        for host in fallbacks {
            if let Some(backend) = ingress
                .spec
                .default_backend
                .as_ref()
                .filter(|_| !self.meter.is_exceeded())
            {
                self.add(
                    settings,
                    host,
                    vec![Match {
                        is_fallback: true,
                        ..Match::default()
                    }],
                    "/",
                    backend,
                );
            }
        }
        if let Some(rule) = settings.app_root.as_deref().map(app_root)
            && self
                .meter
                .charge(self.hosts.len().saturating_mul(weight(&rule) + MATCH_BYTES))
        {
            self.hosts.values_mut().for_each(|host| host.rules.push(rule.clone()));
        }
    }

    /// A canary gets a share of the requests of the Ingress in its namespace with the same host and path. That Ingress's
    /// annotations apply.
    fn canary_rules<'m: 'a>(&mut self, conditions: &[Match], ingress: &'m Ingress, mains: &Mains<'m>) {
        let before = self.meter.cost().bytes;
        let values = conditions
            .iter()
            .flat_map(|condition| condition.headers.iter().chain(&condition.unless));
        for value in values.filter(|value| value.is_regex) {
            if let Err(why) = self.meter.regex(&[], value.value.clone()) {
                self.warn(Problem::new("InvalidAnnotation", why));
            }
        }
        let (condition_bytes, mut known) = (self.meter.cost().bytes - before + weight(&conditions), BTreeMap::new());
        for (host, path) in paths(ingress) {
            let Some((main, same)) = mains.find(ingress.namespace(), host, path) else {
                let message = format!(
                    "no other Ingress of the class {CLASS} in this namespace has the path {host}{}",
                    text_of(path)
                );
                self.warn(Problem::new("CanaryWithoutMain", message));
                continue;
            };
            if !known.contains_key(&main.id)
                && self.meter.work(
                    main.annotations
                        .iter()
                        .map(|(key, value)| key.len() + value.len())
                        .sum(),
                )
            {
                let settings = annotations::read(&main.annotations, self.meter);
                known.insert(&main.id, (settings.rule_bytes(), settings));
            }
            let Some((_, settings)) = known
                .get(&main.id)
                .filter(|(bytes, _)| self.meter.work(bytes + condition_bytes))
            else {
                return;
            };
            let matched = |condition: &Match| {
                Ok::<_, String>(Match {
                    path: self.path(same, settings)?,
                    ..condition.clone()
                })
            };
            match conditions.iter().map(matched).collect() {
                Ok(matches) => self.add(settings, host, matches, text_of(path), &path.backend),
                Err(why) => self.warn(Problem::new("InvalidPath", why)),
            }
        }
    }

    fn path(&self, path: &HTTPIngressPath, settings: &Settings) -> Result<PathMatch, String> {
        let (text, is_refused) = (text_of(path), !settings.refusals.is_empty());
        Ok(match path.path_type.as_str() {
            "Exact" => PathMatch::Exact(text.to_owned()),
            _ if settings.uses_regex && settings.is_too_large => widened_path(text, self.meter),
            // As in nginx, a regular expression ignores case and need only match the beginning of the path.
            _ if settings.uses_regex => PathMatch::Regex {
                pattern: self.meter.regex(&[text], format!("(?i:{text}).*"))?,
                rank: text.len(),
            },
            // The controller that the Ingress was written for may take it as a string prefix, a glob or an expression.
            "ImplementationSpecific" if is_refused && !settings.is_too_large && text != "/" => {
                widened_path(text, self.meter)
            }
            _ => PathMatch::Prefix(text.to_owned()),
        })
    }

    fn block(&mut self, host: &'a str, matches: Vec<Match>) {
        self.meter.charge(weight(&matches) + matches.len() * MATCH_BYTES);
        self.hosts.entry(host).or_default().blocked.extend(matches);
    }

    /// Adds a rule, whose [`Settings::rule_bytes`] are paid. A refused Ingress keeps its paths, so that no wider rule
    /// serves them.
    fn add(&mut self, settings: &Settings, host: &'a str, matches: Vec<Match>, text: &str, backend: &IngressBackend) {
        if !settings.refusals.is_empty() {
            return self.block(host, matches);
        }
        let mut rule = Rule {
            matches,
            ..settings.rule.clone()
        };
        if rule.matches.iter().any(|matched| matched.is_fallback) {
            rule.filters.retain(|filter| !matches!(filter, Filter::RewritePath(_)));
        }
        let is_redirected = settings.redirects_all_hosts
            || settings.redirects_tls_hosts && (settings.is_passthrough || self.lists(host));
        if is_redirected {
            rule.filters.insert(0, Filter::RequireTls);
        }
        match self.backend(backend) {
            Ok(id) => {
                rule.backends = vec![BackendRef {
                    key: Some(id.key()),
                    weight: 1,
                    filters: Vec::new(),
                }];
                self.plan.uses.backends.insert(id);
            }
            Err(problem) => {
                rule.filters.push(Filter::Respond(503));
                self.warn(problem);
            }
        }
        self.meter
            .charge(weight(&(&rule.matches, &rule.backends)) + rule.matches.len() * MATCH_BYTES);
        let rules = self.hosts.entry(host).or_default();
        // As in nginx, the Ingress with which cert-manager solves a challenge answers without TLS.
        if settings.redirects_tls_hosts && !is_redirected && !is_validation_path(text) {
            rules.followers.push(rules.rules.len());
        }
        rules.rules.push(rule);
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
            self.meter,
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
