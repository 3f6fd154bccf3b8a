//! Rules for Ingresses and Gateways.
//!
//! An ingress controller is copied, and keeps its Ingresses. If k3s's Traefik has no workload to copy, its classes keep
//! their names and pass to the built-in gateway. Ingresses then need no change, which the next `helm upgrade` would undo.

use engenho_apimachinery::json::{at, fields, text};

use super::network::NEW_ADDRESS;
use super::{Plan, addresses};
use crate::decision::{Edit, Reason, reason};
use crate::distribution::Distribution;
use crate::object::*;
use crate::software::Software;
use crate::survey::Survey;

const TAKEN_OVER: Reason = reason("class-controller", "the built-in gateway serves the class");
const RECLASSED: Reason = reason(
    "ingress-class",
    "it gets the class engenho, because its own has no IngressClass",
);

/// Hands an object of the distribution's ingress controller to the built-in gateway.
pub(crate) fn take_over(edit: &mut Edit<'_>) {
    match edit.resource.kind.as_str() {
        "IngressClass" => {
            edit.put("spec", "controller", OUR_GATEWAY.into(), TAKEN_OVER);
            edit.remove("spec", "parameters", TAKEN_OVER);
        }
        "GatewayClass" => {
            edit.put("spec", "controllerName", OUR_GATEWAY.into(), TAKEN_OVER);
            edit.remove("spec", "parametersRef", TAKEN_OVER);
        }
        "Gateway" => edit.warn(
            "gateway-ports",
            "Traefik's Gateway names the ports of its container, and the built-in gateway opens exactly those",
            "change the listeners' ports from 8000 and 8443 to 80 and 443",
        ),
        _ => {}
    }
}

/// Returns whether the built-in gateway gets the Ingresses that name no class.
pub(crate) fn serves_default(survey: &Survey) -> bool {
    let (classes, defaults) = (&survey.ingress_classes, &survey.default_ingress_classes);
    let mut candidates = classes
        .iter()
        .filter(|(name, _)| defaults.is_empty() || defaults.contains(*name));
    classes.is_empty() && !survey.has_ingress_controller() || candidates.any(|(_, is_ours)| *is_ours)
}

pub(crate) fn ingress(plan: &Plan, edit: &mut Edit<'_>) {
    let class = at(edit.object, "spec.ingressClassName").as_str();
    let class = class.unwrap_or(annotation(edit.object, INGRESS_CLASS)).to_owned();
    let is_served = match plan.survey.ingress_classes.get(&class) {
        Some(is_ours) => *is_ours,
        None if class.is_empty() => serves_default(&plan.survey),
        None if class == OUR_CLASS => true,
        None if plan.survey.components.serves_class(&class) => {
            edit.remove("metadata.annotations", INGRESS_CLASS, RECLASSED);
            edit.put("spec", "ingressClassName", OUR_CLASS.into(), RECLASSED)
        }
        // Controllers also answer to the class annotation without an IngressClass.
        None if plan.survey.has_ingress_controller() => return,
        None => {
            edit.warn(
                "ingress-class",
                &format!("the IngressClass {class} does not exist, so the built-in gateway ignores its Ingresses"),
                &format!("create it with the controller {OUR_GATEWAY}, unless your own controller serves them"),
            );
            false
        }
    };
    if is_served {
        if plan.distribution() != Distribution::Engenho {
            edit.warn(
                "ingress-changes",
                "no ingress controller is copied for these Ingresses, so the built-in gateway serves them, and differently: \
                 it redirects hosts with a certificate to HTTPS and serves all others also over HTTP, obeys the annotations of \
                 ingress-nginx but not Traefik's, and speaks plain HTTP to backends, also on ports named https",
                "to keep the source's controller, make it run there and repeat the import; otherwise test each site",
            );
        }
        addresses::report_lost(plan, edit);
        edit.remove("status.loadBalancer", "ingress", NEW_ADDRESS);
    } else if class.is_empty() || plan.survey.ingress_classes.contains_key(&class) {
        return;
    }
    let annotations = fields(at(edit.object, "metadata.annotations"));
    let annotations = annotations
        .map(|(key, value)| (key.clone(), text(value).to_owned()))
        .collect();
    for verdict in (plan.check_annotations)(&annotations) {
        match verdict {
            Ok(problem) => edit.warn("annotation-ignored", &problem, "check that the site works without it"),
            Err(problem) => edit.warn(
                "annotation-refused",
                &format!("the gateway refuses an Ingress: {problem}"),
                "replace it with a supported annotation of ingress-nginx, or install the controller that it is for",
            ),
        }
    }
}

pub(crate) fn traefik_object(plan: &Plan, edit: &mut Edit<'_>) {
    if !plan.runs(Software::Traefik) && !plan.survey.components.keeps_traefik() {
        edit.warn(
            "needs-traefik",
            "Traefik's own kinds are copied, but have no effect without Traefik",
            "write them as Ingresses or HTTPRoutes, or delete the IngressClass traefik and install Traefik's chart",
        );
    }
}
