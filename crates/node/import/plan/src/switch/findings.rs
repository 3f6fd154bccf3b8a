//! The differences between an ingress controller and the built-in gateway, for each Ingress and route.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{at, fields, is_empty, items, text, texts};
use serde_json::Value;

use super::{Controller, Inventory, class_of, paths, title};
use crate::facts::AnnotationCheck;
use crate::object::*;
use crate::report::Severity::{Note, Warning};
use crate::report::{Finding, Report};

pub(crate) const ADDRESS_SETTINGS: &str = "kube-system/engenho-addresses";
const NGINX: &str = "nginx.ingress.kubernetes.io/";
const SETTINGS: &str = "the ConfigMap kube-system/engenho-gateway";

struct Review<'a> {
    inventory: &'a Inventory,
    controller: &'a Controller<'a>,
    /// The hosts for which an Ingress names a certificate.
    secure: BTreeSet<&'a str>,
    report: &'a mut Report,
}

fn router<'a>(ingress: &'a Value, option: &str) -> &'a str {
    annotation(ingress, &format!("traefik.ingress.kubernetes.io/router.{option}"))
}

pub(super) fn nginx<'a>(ingress: &'a Value, option: &str) -> &'a str {
    annotation(ingress, &format!("{NGINX}{option}"))
}

fn hosts(ingress: &Value) -> BTreeSet<&str> {
    paths(ingress).map(|(host, _)| host).collect()
}

fn list<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    Vec::from_iter(words).join(", ")
}

pub(super) fn report<'a>(
    inventory: &'a Inventory,
    controller: &'a Controller<'a>,
    ingresses: &[&'a Value],
    check_annotations: AnnotationCheck,
    report: &'a mut Report,
) {
    let mut secure = BTreeSet::new();
    for &ingress in ingresses {
        for tls in items(at(ingress, "spec.tls"))
            .iter()
            .filter(|tls| !text(&tls["secretName"]).is_empty())
        {
            match is_empty(&tls["hosts"]) {
                true => secure.extend(hosts(ingress)),
                false => secure.extend(texts(&tls["hosts"])),
            }
        }
    }
    let mut review = Review {
        inventory,
        controller,
        secure,
        report,
    };
    review.workload();
    review.other_routes();
    for ingress in ingresses {
        review.address(ingress);
        review.annotations(ingress, check_annotations);
        review.certificate(ingress);
        review.backends(ingress);
        if controller.is_traefik {
            review.entry_points(ingress);
            review.traefik_settings(ingress);
        } else {
            review.nginx_settings(ingress);
        }
    }
}

impl<'a> Review<'a> {
    fn warn(&mut self, object: &Value, code: &'static str, problem: &str, remedy: &str) {
        self.report
            .add_for(Finding::new(Warning, code, problem, remedy), &title(object));
    }

    /// Returns the names of the controller's flags that contain a text, unless they are turned off.
    fn flags(&self, part: &str) -> Vec<&'a str> {
        let flags = self.controller.flags.iter();
        let on = flags.filter(|(name, value)| name.contains(part) && *value != "false");
        on.map(|(name, _)| name.as_str()).collect()
    }

    fn has_certificate(&self, host: &str) -> bool {
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        self.secure.contains(host) || wildcard.is_some_and(|wildcard| self.secure.contains(wildcard.as_str()))
    }

    /// Returns the keys of the ConfigMap that a flag of ingress-nginx names.
    fn settings(&self, flag: &str) -> String {
        let found = self
            .controller
            .flags
            .get(flag)
            .and_then(|name| self.inventory.find("ConfigMap", name));
        list(
            found
                .into_iter()
                .flat_map(|map| fields(&map["data"]))
                .map(|(key, _)| key.as_str()),
        )
    }

    fn workload(&mut self) {
        let (inventory, controller) = (self.inventory, self.controller);
        let workload = controller.workload;
        let is_flux = |object: &Value| fields(at(object, "metadata.labels")).any(|(key, _)| key.contains("fluxcd.io/"));
        let chart = inventory.charts_of(workload).next();
        if chart.is_none() || is_flux(workload) {
            self.warn(
                workload,
                "installer",
                "if Helm, Flux, Argo CD or kubectl applies the controller again, it starts again or fails on its IngressClass",
                "suspend whatever applies it before you go on",
            );
        }
        let services = inventory
            .all("Service")
            .iter()
            .filter(|service| controller.is_behind(service));
        for service in services {
            let ports = items(at(service, "spec.ports"))
                .iter()
                .map(|port| port["port"].to_string());
            let problem = format!(
                "the controller's Service stops answering on its ports {}",
                Vec::from_iter(ports).join(", ")
            );
            let remedy = "the gateway has ports 80 and 443 at its own address: point tunnels, proxies and pods that use this \
                Service's name, node ports or external IPs there";
            self.warn(service, "service-stops", &problem, remedy);
        }
        for flag in ["tcp-services-configmap", "udp-services-configmap"] {
            let ports = self.settings(flag);
            if !ports.is_empty() {
                let problem = format!("the ports of --{flag} close: {ports}");
                self.warn(
                    workload,
                    "route-stops",
                    &problem,
                    "use LoadBalancer Services, TCPRoutes or UDPRoutes",
                );
            }
        }
        if !self.flags("providers.file").is_empty() {
            let problem = "the routes, middlewares and certificates of Traefik's file provider stop working";
            self.warn(workload, "route-stops", problem, "write them as Ingresses first");
        }
    }

    fn other_routes(&mut self) {
        let inventory = self.inventory;
        for ingress in inventory.all("Ingress") {
            let class = class_of(ingress);
            if !class.is_empty() && inventory.find("IngressClass", class).is_none() {
                let problem = format!("the class {class} has no IngressClass, so nothing will serve its Ingresses");
                self.warn(
                    ingress,
                    "route-stops",
                    &problem,
                    "create that IngressClass for the present controller first",
                );
            }
        }
        if !self.controller.is_traefik {
            return;
        }
        for route in ["IngressRoute", "IngressRouteTCP", "IngressRouteUDP"]
            .into_iter()
            .flat_map(|kind| inventory.all(kind))
        {
            let problem = "Traefik's own routes stop answering";
            self.warn(
                route,
                "route-stops",
                problem,
                "write them as Ingresses or as routes of Gateway API first",
            );
        }
        let is_traefiks = |gateway: &&Value| {
            let class = inventory.find("GatewayClass", text(at(gateway, "spec.gatewayClassName")));
            class.is_some_and(|class| at(class, "spec.controllerName") == "traefik.io/gateway-controller")
        };
        let gateways = Vec::from_iter(inventory.all("Gateway").iter().filter(is_traefiks));
        let is_attached = |route: &&Value| {
            items(at(route, "spec.parentRefs")).iter().any(|parent| {
                let wanted = (
                    parent["namespace"].as_str().unwrap_or(namespace(route)),
                    text(&parent["name"]),
                );
                gateways
                    .iter()
                    .any(|gateway| (namespace(gateway), name(gateway)) == wanted)
            })
        };
        for object in inventory
            .0
            .values()
            .flatten()
            .filter(is_attached)
            .chain(gateways.iter().copied())
        {
            let remedy = "attach the routes to a Gateway of the class engenho, with the ports that clients use";
            self.warn(
                object,
                "route-stops",
                "Traefik's Gateways and their routes stop answering",
                remedy,
            );
        }
    }

    fn address(&mut self, ingress: &Value) {
        let settings = self.inventory.find("ConfigMap", ADDRESS_SETTINGS);
        let pool = settings.and_then(|settings| settings["data"]["lb-pool"].as_str());
        let nodes = self.inventory.all("Node").iter();
        let control = nodes.filter(|node| {
            at(node, "metadata.labels")
                .get("node-role.kubernetes.io/control-plane")
                .is_some()
        });
        let entries = control.flat_map(|node| items(at(node, "status.addresses")));
        let ips = BTreeSet::from_iter(
            entries
                .filter(|entry| entry["type"] != "Hostname")
                .map(|entry| text(&entry["address"])),
        );
        let lost = list(
            self.inventory
                .addresses(ingress)
                .into_iter()
                .filter(|ip| pool.is_some() || !ips.contains(ip)),
        );
        if !lost.is_empty() {
            let new = match pool {
                Some(pool) => format!("an address from the pool {pool}"),
                None => format!("the addresses of the control members, such as {}", list(ips)),
            };
            let problem = format!("the address {lost} may stop answering, because the gateway has {new}");
            self.warn(
                ingress,
                "address",
                &problem,
                "point DNS records and port forwards at the new address",
            );
        }
    }

    fn annotations(&mut self, ingress: &Value, check: AnnotationCheck) {
        let all = || fields(at(ingress, "metadata.annotations"));
        for verdict in check(
            &all()
                .map(|(key, value)| (key.clone(), text(value).to_owned()))
                .collect(),
        ) {
            match verdict {
                Ok(problem) => self.warn(
                    ingress,
                    "annotation-ignored",
                    &problem,
                    "check that the site works without it",
                ),
                Err(problem) => self.warn(
                    ingress,
                    "annotation-refused",
                    &format!("the gateway answers 503: {problem}"),
                    "replace it with a supported annotation of ingress-nginx first",
                ),
            }
        }
        let keys = list(all().filter_map(|(key, _)| key.strip_prefix(NGINX)));
        if self.controller.is_traefik && !keys.is_empty() {
            let problem =
                format!("annotations of ingress-nginx, which Traefik ignores by default, take effect: {keys}");
            self.warn(
                ingress,
                "annotation-starts",
                &problem,
                "remove those that you do not want",
            );
        }
    }

    fn certificate(&mut self, ingress: &Value) {
        if hosts(ingress).iter().all(|host| self.has_certificate(host)) {
            return;
        }
        if !router(ingress, "tls.certresolver").is_empty() || !self.flags(".certresolver").is_empty() {
            let problem = "hosts lose the certificates of Traefik's resolver, and get a self-signed one";
            let remedy = "give the Ingress a `tls` section with a Secret, and the annotation engenho.io/acme=true";
            self.warn(ingress, "certificate", problem, remedy);
        } else if !self.inventory.all("TLSStore").is_empty() || !self.flags("default-ssl-certificate").is_empty() {
            let problem = "hosts without a certificate of their own lose the controller's default one";
            self.warn(
                ingress,
                "certificate",
                problem,
                &format!("set `default-ssl-certificate` in {SETTINGS}"),
            );
        }
    }

    fn backends(&mut self, ingress: &Value) {
        let inventory = self.inventory;
        if inventory
            .all("NetworkPolicy")
            .iter()
            .any(|policy| namespace(policy) == namespace(ingress))
        {
            self.warn(
                ingress,
                "policy-gateway",
                "the namespace has a NetworkPolicy, and the gateway connects from its host instead of a pod",
                "admit the peer `namespaceSelector: {matchLabels: {engenho.io/host-network: \"true\"}}`",
            );
        }
        let backends = paths(ingress)
            .map(|(_, path)| &path["backend"])
            .chain([at(ingress, "spec.defaultBackend")]);
        let (mut has_tls, mut options) = (false, BTreeSet::new());
        for wanted in backends.map(|backend| &backend["service"]) {
            let key = format!("{}/{}", namespace(ingress), text(&wanted["name"]));
            let Some(service) = inventory.find("Service", &key) else {
                continue;
            };
            let is_wanted = |port: &&Value| match wanted["port"]["name"].as_str() {
                Some(name) => port["name"] == name,
                None => port["port"] == wanted["port"]["number"],
            };
            let port = items(at(service, "spec.ports")).iter().find(is_wanted);
            has_tls |= match annotation(service, "traefik.ingress.kubernetes.io/service.serversscheme") {
                "" => port.is_some_and(|port| port["port"] == 443 || text(&port["name"]).starts_with("https")),
                scheme => scheme == "https",
            };
            let keys = fields(at(service, "metadata.annotations"));
            options.extend(keys.filter_map(|(key, _)| key.strip_prefix("traefik.ingress.kubernetes.io/")));
        }
        if !self.controller.is_traefik {
            return;
        }
        if has_tls && nginx(ingress, "backend-protocol").is_empty() {
            let problem = "Traefik speaks TLS to the backend's port, and the gateway plain HTTP, which fails";
            let remedy = format!("annotate the Ingress with {NGINX}backend-protocol=HTTPS first");
            self.warn(ingress, "backend-tls", problem, &remedy);
        }
        if !options.is_empty() {
            let problem = format!(
                "Traefik's annotations of the backend's Service stop having effect: {}",
                list(options)
            );
            self.warn(
                ingress,
                "annotation-ignored",
                &problem,
                "use those of ingress-nginx on the Ingress",
            );
        }
    }

    /// Compares the schemes on which a site answers. The entry points have the names of Traefik's chart.
    fn entry_points(&mut self, ingress: &Value) {
        let defaults = self
            .flags(".asdefault")
            .into_iter()
            .filter_map(|flag| flag.split('.').nth(1));
        let points = match router(ingress, "entrypoints") {
            "" => Vec::from_iter(defaults),
            named => named.split(',').map(str::trim).collect(),
        };
        let has = |names: &str| points.is_empty() || points.iter().any(|point| is_in(names, point));
        let has_plain = has("web http") && router(ingress, "tls") != "true" && self.flags(".redirections.").is_empty();
        let redirects = |host: &&str| {
            nginx(ingress, "force-ssl-redirect") == "true"
                || self.has_certificate(host) && nginx(ingress, "ssl-redirect") != "false"
        };
        let hosts = hosts(ingress);
        let (some, all) = (hosts.iter().any(redirects), hosts.iter().all(redirects));
        let has_secure = has("websecure https");
        if has_plain && some {
            let problem = "plain HTTP is redirected to HTTPS, which loops behind a tunnel or proxy that ends TLS";
            self.warn(
                ingress,
                "redirect",
                problem,
                &format!("to prevent that, annotate it with {NGINX}ssl-redirect=false"),
            );
        }
        if !has_plain && !all {
            let problem = "a site that Traefik serves only over HTTPS is also served over plain HTTP";
            let remedy = format!("annotate it with {NGINX}force-ssl-redirect=true first");
            self.warn(ingress, "plain-http", problem, &remedy);
        }
        if !has_secure {
            let problem = "a site that Traefik does not serve on port 443 is served there";
            self.warn(ingress, "entry-points", problem, "check who can reach that port");
        }
    }

    fn traefik_settings(&mut self, ingress: &Value) {
        let guards = [self.flags(".http.middlewares"), self.flags(".http.tls.options")].concat();
        if !guards.is_empty() {
            let problem = format!("the site is served without any login or allowlist of {}", list(guards));
            self.warn(
                ingress,
                "middlewares",
                &problem,
                &format!("set their equivalents in {SETTINGS} first"),
            );
        }
        let proxies = [self.flags(".forwardedheaders."), self.flags(".proxyprotocol.")].concat();
        if !proxies.is_empty() {
            let problem = format!("the gateway does not trust the proxies of {}", list(proxies));
            self.warn(
                ingress,
                "settings",
                &problem,
                &format!("set `proxy-real-ip-cidr` and its method in {SETTINGS}"),
            );
        }
        if self.flags("entrypoints.").is_empty() {
            let problem = "Traefik's settings are not in its arguments, so its redirects, logins and certificates were not compared";
            self.warn(
                ingress,
                "settings",
                problem,
                "compare its configuration file or environment yourself",
            );
        }
        let is_prefix = |path: &Value| path["pathType"] != "Exact" && !text(&path["path"]).trim_matches('/').is_empty();
        if paths(ingress).any(|(_, path)| is_prefix(path)) && self.flags("strictprefixmatching").is_empty() {
            let problem =
                "Traefik matches a prefix by characters, and the gateway by segments: /app no longer matches /apple";
            let finding = Finding::new(Note, "prefix", problem, "add the paths that you need");
            self.report.add_for(finding, &title(ingress));
        }
    }

    fn nginx_settings(&mut self, ingress: &Value) {
        let keys = self.settings("configmap");
        if !keys.is_empty() {
            let problem =
                format!("the settings of ingress-nginx, which may restrict access, stop having effect: {keys}");
            self.warn(ingress, "settings", &problem, &format!("copy them to {SETTINGS} first"));
        }
        let problem = "the gateway sends no HSTS header and limits no body size, unless you set them";
        let finding = Finding::new(
            Note,
            "defaults",
            problem,
            format!("set `hsts` and `proxy-body-size` in {SETTINGS}"),
        );
        self.report.add_for(finding, &title(ingress));
    }
}
