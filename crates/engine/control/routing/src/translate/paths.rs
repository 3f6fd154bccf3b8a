//! The path types of Ingress as ingress-nginx reads them, and the settings that depend on a rule's path.

use engenho_gateway_config::{Filter, Match, PathMatch, PathRewrite, Redirect, Rule};
use k8s_openapi::api::networking::v1::HTTPIngressPath;

use super::annotations::Settings;
use super::closure::widened_path;
use super::globals::Globals;
use super::references::References;

pub(crate) fn text_of(path: &HTTPIngressPath) -> &str {
    path.path.as_deref().filter(|text| !text.is_empty()).unwrap_or("/")
}

pub(crate) fn is_listed(path: &str, beginnings: &[String]) -> bool {
    beginnings.iter().any(|beginning| path.starts_with(beginning.as_str()))
}

fn is_expression(text: &str) -> bool {
    text.contains(['(', '[', '{', '*', '+', '?', '|', '^', '$', '\\'])
}

/// Returns the alternatives that a path stands for.
pub(crate) fn conditions(
    path: &HTTPIngressPath,
    settings: &Settings,
    references: &References<'_>,
) -> Result<Vec<Match>, String> {
    let (meter, mut is_partial) = (references.meter, false);
    let (text, is_refused) = (text_of(path), !settings.refusals.is_empty());
    let (is_regex, rank) = (settings.uses_regex || settings.rewrites(text), text.len());
    let prefix = PathMatch::Prefix(text.to_owned());
    let paths = match path.path_type.as_str() {
        "Exact" if !is_regex || !is_expression(text) => vec![PathMatch::Exact(text.to_owned())],
        _ if is_regex && settings.is_too_large => vec![widened_path(text, meter)],
        // As in nginx, a regular expression ignores case and need only match the beginning of the path.
        _ if is_regex => {
            let pattern = meter.regex(&[text], format!("(?i:{text}).*"))?;
            vec![PathMatch::Regex { pattern, rank }]
        }
        // The controller that the Ingress was written for may take it as a string prefix, a glob or an expression.
        "ImplementationSpecific" if is_refused && text != "/" => vec![widened_path(text, meter)],
        // A location of nginx need not end with a segment.
        "ImplementationSpecific" if !text.ends_with('/') => {
            is_partial = true;
            vec![prefix]
        }
        _ => vec![prefix],
    };
    let condition = |path| Match {
        path,
        is_partial,
        ..Match::default()
    };
    Ok(paths.into_iter().map(condition).collect())
}

/// Adapts a copy of [`Settings::rule`] to its matches, which stand for the path `text`.
pub(crate) fn adapt(rule: &mut Rule, text: &str, settings: &Settings, globals: &Globals) {
    if !settings.rewrites(text) || rule.matches.iter().any(|matched| matched.is_fallback) {
        rule.filters.retain(|filter| !matches!(filter, Filter::RewritePath(_)));
    }
    let has_groups = rule
        .matches
        .iter()
        .all(|matched| matches!(matched.path, PathMatch::Regex { .. }));
    for filter in rule.filters.iter_mut().filter(|_| !has_groups) {
        if let Filter::RewritePath(PathRewrite::Template(template))
        | Filter::Redirect(Redirect {
            path: Some(PathRewrite::Template(template)),
            ..
        }) = filter
        {
            *template = (0..10).fold(template.clone(), |text, group| text.replace(&format!("${group}"), ""));
        }
    }
    if let Some(affinity) = rule.affinity.as_mut().filter(|affinity| affinity.path.is_empty()) {
        affinity.path.push_str(if is_expression(text) { "/" } else { text });
    }
    if let Some(guards) = rule.guards.as_mut().filter(|_| is_listed(text, &globals.open_paths)) {
        (guards.basic, guards.forward, guards.satisfy_any) = (None, None, false);
        // Without a login, the ranges decide alone.
        if !guards.allow.is_empty() {
            rule.filters.insert(0, Filter::Allow(std::mem::take(&mut guards.allow)));
        }
        if !guards.deny.is_empty() {
            rule.filters.insert(0, Filter::Deny(std::mem::take(&mut guards.deny)));
        }
    }
}
