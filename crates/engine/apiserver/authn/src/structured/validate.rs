//! Validation and compilation of an AuthenticationConfiguration, with upstream's error messages.

use super::jwt::{JwtAuthenticator, Provider};
use super::mapping::{Claims, Compiler, Rule, Source};
use super::{AuthenticationConfig, Document, IssuerConfig, JwtConfig, Mapping, PROVIDERS_MAX};

/// Collects formatted field errors.
#[derive(Default)]
pub(super) struct ErrorList(Vec<String>);

impl ErrorList {
    fn invalid(&mut self, field: &str, value: &str, detail: &str) {
        self.0.push(format!("{field}: Invalid value: {value:?}: {detail}"));
    }

    fn required(&mut self, field: &str, detail: &str) {
        let detail = if detail.is_empty() {
            String::new()
        } else {
            format!(": {detail}")
        };
        self.0.push(format!("{field}: Required value{detail}"));
    }

    fn duplicate(&mut self, field: &str, value: &str) {
        self.0.push(format!("{field}: Duplicate value: {value:?}"));
    }
}

/// Compiles a document, or returns all of its validation errors.
pub(super) fn compile(document: Document, own_issuers: &[String]) -> Result<AuthenticationConfig, Vec<String>> {
    let mut errors = ErrorList::default();
    let many = document.jwt.len();
    if many > PROVIDERS_MAX {
        let text = format!("jwt: Too many: {many}: must have at most {PROVIDERS_MAX} items");
        return Err(vec![text]);
    }
    let (mut urls, mut discoveries) = (Vec::new(), Vec::new());
    let mut jwt = Vec::new();
    for (at, one) in document.jwt.into_iter().enumerate() {
        let field = format!("jwt[{at}]");
        let (url, discovery) = (one.issuer.url.clone(), one.issuer.discovery_url.clone());
        if let Some(compiled) = authenticator(one, &field, own_issuers, &mut errors) {
            jwt.push(compiled);
        }
        if urls.contains(&url) {
            errors.duplicate(&format!("{field}.issuer.url"), &url);
        }
        if !discovery.is_empty() && discoveries.contains(&discovery) {
            errors.duplicate(&format!("{field}.issuer.discoveryURL"), &discovery);
        }
        urls.push(url);
        discoveries.push(discovery);
    }
    if let Some(anonymous) = &document.anonymous
        && !anonymous.enabled
        && !anonymous.conditions.is_empty()
    {
        let paths: Vec<&str> = anonymous.conditions.iter().map(|c| c.path.as_str()).collect();
        let detail = "enabled should be set to true when conditions are defined";
        errors.invalid("anonymous.conditions", &paths.join(","), detail);
    }
    if errors.0.is_empty() {
        Ok(AuthenticationConfig {
            jwt,
            anonymous: document.anonymous,
        })
    } else {
        Err(errors.0)
    }
}

fn authenticator(
    config: JwtConfig,
    field: &str,
    own_issuers: &[String],
    errors: &mut ErrorList,
) -> Option<JwtAuthenticator> {
    issuer(&config.issuer, &format!("{field}.issuer"), own_issuers, errors);
    let compiler = Compiler::new();
    let mut claims = Claims::default();
    let mut expressions: Vec<String> = Vec::new();

    let (mut seen_claims, mut seen_rules) = (Vec::new(), Vec::new());
    for (at, rule) in config.claim_validation_rules.into_iter().enumerate() {
        let field = format!("{field}.claimValidationRules[{at}]");
        match (rule.claim.is_empty(), rule.expression.is_empty()) {
            (false, false) => errors.invalid(&field, &rule.claim, "claim and expression can't both be set"),
            (true, true) => errors.required(&field, "claim or expression is required"),
            (false, true) => {
                if !rule.message.is_empty() {
                    let detail = "may not be specified when claim is set";
                    errors.invalid(&format!("{field}.message"), &rule.message, detail);
                }
                if seen_claims.contains(&rule.claim) {
                    errors.duplicate(&format!("{field}.claim"), &rule.claim);
                }
                seen_claims.push(rule.claim.clone());
                claims.required.push((rule.claim, rule.required_value));
            }
            (true, false) => {
                if !rule.required_value.is_empty() {
                    let detail = "may not be specified when expression is set";
                    errors.invalid(&format!("{field}.requiredValue"), &rule.required_value, detail);
                }
                let field = format!("{field}.expression");
                if seen_rules.contains(&rule.expression) {
                    errors.duplicate(&field, &rule.expression);
                    continue;
                }
                seen_rules.push(rule.expression.clone());
                expressions.push(rule.expression.clone());
                match compiler.claims_rule(&rule.expression) {
                    Ok(program) => claims.rules.push(Rule::new(rule.expression, rule.message, program)),
                    Err(error) => errors.invalid(&field, &rule.expression, &error),
                }
            }
        }
    }

    let mappings = config.claim_mappings;
    let base = format!("{field}.claimMappings");
    let username = mappings.username.expression.clone();
    claims.username = source(&mappings.username, &format!("{base}.username"), true, &compiler, errors);
    claims.groups = source(&mappings.groups, &format!("{base}.groups"), false, &compiler, errors);
    let uid = Mapping {
        // A UID mapping has no prefix.
        prefix: Some(String::new()).filter(|_| mappings.uid.expression.is_empty()),
        ..mappings.uid
    };
    claims.uid = source(&uid, &format!("{base}.uid"), false, &compiler, errors);
    let mut keys: Vec<String> = Vec::new();
    for (at, one) in mappings.extra.into_iter().enumerate() {
        let field = format!("{base}.extra[{at}]");
        extra_key(&one.key, &format!("{field}.key"), errors);
        if keys.contains(&one.key) {
            errors.duplicate(&format!("{field}.key"), &one.key);
            continue;
        }
        keys.push(one.key.clone());
        let field = format!("{field}.valueExpression");
        if one.value_expression.is_empty() {
            errors.required(&field, "");
            continue;
        }
        expressions.push(one.value_expression.clone());
        match compiler.claims(&one.value_expression) {
            Ok(program) => claims.extra.push((one.key, one.value_expression, program)),
            Err(error) => errors.invalid(&field, &one.value_expression, &error),
        }
    }
    expressions.push(username.clone());
    if selects(&username, "email") && !expressions.iter().any(|e| selects(e, "email_verified")) {
        let detail = "claims.email_verified must be used in claimMappings.username.expression or \
                      claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is \
                      used in claimMappings.username.expression";
        errors.invalid(&format!("{base}.username.expression"), &username, detail);
    }

    let mut seen = Vec::new();
    for (at, rule) in config.user_validation_rules.into_iter().enumerate() {
        let field = format!("{field}.userValidationRules[{at}].expression");
        if rule.expression.is_empty() {
            errors.required(&field, "");
        } else if seen.contains(&rule.expression) {
            errors.duplicate(&field, &rule.expression);
        } else {
            seen.push(rule.expression.clone());
            match compiler.user_rule(&rule.expression) {
                Ok(program) => claims
                    .user_rules
                    .push(Rule::new(rule.expression, rule.message, program)),
                Err(error) => errors.invalid(&field, &rule.expression, &error),
            }
        }
    }
    errors.0.is_empty().then(|| {
        let issuer = config.issuer;
        JwtAuthenticator {
            provider: Provider {
                url: issuer.url,
                discovery_url: Some(issuer.discovery_url).filter(|url| !url.is_empty()),
                certificate_authority: Some(issuer.certificate_authority).filter(|pem| !pem.is_empty()),
                audiences: issuer.audiences,
            },
            claims,
        }
    })
}

fn source(
    mapping: &Mapping,
    field: &str,
    required: bool,
    compiler: &Compiler,
    errors: &mut ErrorList,
) -> Option<Source> {
    match (mapping.claim.is_empty(), mapping.expression.is_empty()) {
        (false, false) => errors.invalid(field, "", "claim and expression can't both be set"),
        (true, true) if required => errors.required(field, "claim or expression is required"),
        (true, true) => {}
        (true, false) => {
            if let Some(prefix) = &mapping.prefix {
                let detail = "may not be specified when expression is set";
                errors.invalid(&format!("{field}.prefix"), prefix, detail);
            }
            match compiler.claims(&mapping.expression) {
                Ok(program) => return Some(Source::Expression(program)),
                Err(error) => errors.invalid(&format!("{field}.expression"), &mapping.expression, &error),
            }
        }
        (false, true) => match &mapping.prefix {
            Some(prefix) => {
                return Some(Source::Claim {
                    claim: mapping.claim.clone(),
                    prefix: prefix.clone(),
                });
            }
            None => {
                let detail =
                    "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                errors.required(&format!("{field}.prefix"), detail);
            }
        },
    }
    None
}

fn issuer(issuer: &IssuerConfig, field: &str, own_issuers: &[String], errors: &mut ErrorList) {
    let at = format!("{field}.url");
    if issuer.url.is_empty() {
        errors.required(&at, "");
    } else {
        if own_issuers.contains(&issuer.url) {
            let detail = format!(
                "URL must not overlap with disallowed issuers: [{}]",
                own_issuers.join(" ")
            );
            errors.invalid(&at, &issuer.url, &detail);
        }
        url(&issuer.url, &at, errors);
    }
    let at = format!("{field}.discoveryURL");
    if !issuer.discovery_url.is_empty() {
        if issuer.discovery_url.trim_end_matches('/') == issuer.url.trim_end_matches('/') {
            errors.invalid(&at, &issuer.discovery_url, "discoveryURL must be different from URL");
        }
        url(&issuer.discovery_url, &at, errors);
    }
    audiences(issuer, field, errors);
    if !issuer.egress_selector_type.is_empty() {
        let detail = "egress selector is not supported when StructuredAuthenticationConfigurationEgressSelector feature \
                      gate is disabled";
        errors.invalid(
            &format!("{field}.egressSelectorType"),
            &issuer.egress_selector_type,
            detail,
        );
    }
}

fn audiences(issuer: &IssuerConfig, field: &str, errors: &mut ErrorList) {
    let at = format!("{field}.audiences");
    if issuer.audiences.is_empty() {
        return errors.required(&at, &format!("at least one {at} is required"));
    }
    for (number, audience) in issuer.audiences.iter().enumerate() {
        let at = format!("{at}[{number}]");
        if audience.is_empty() {
            errors.required(&at, "");
        }
        if issuer.audiences[..number].contains(audience) {
            errors.duplicate(&at, audience);
        }
    }
    let (policy, at) = (
        issuer.audience_match_policy.as_str(),
        format!("{field}.audienceMatchPolicy"),
    );
    if issuer.audiences.len() > 1 && policy != "MatchAny" {
        errors.invalid(
            &at,
            policy,
            "audienceMatchPolicy must be MatchAny for multiple audiences",
        );
    }
    if issuer.audiences.len() == 1 && !policy.is_empty() && policy != "MatchAny" {
        let detail = "audienceMatchPolicy must be empty or MatchAny for single audience";
        errors.invalid(&at, policy, detail);
    }
}

fn url(text: &str, field: &str, errors: &mut ErrorList) {
    let rest = text.strip_prefix("https://");
    let authority = rest.map(|rest| rest.split(['/', '?', '#']).next().unwrap_or_default());
    let checks = [
        (rest.is_none(), "URL scheme must be https"),
        (
            authority.is_some_and(|authority| authority.contains('@')),
            "URL must not contain a username or password",
        ),
        (text.contains('?'), "URL must not contain a query"),
        (text.contains('#'), "URL must not contain a fragment"),
    ];
    for (_, detail) in checks.iter().filter(|(wrong, _)| *wrong) {
        errors.invalid(field, text, detail);
    }
}

fn extra_key(key: &str, field: &str, errors: &mut ErrorList) {
    match key.split_once('/') {
        _ if key.is_empty() => errors.required(field, ""),
        Some((domain, path)) if !domain.is_empty() && !path.is_empty() => {
            let of = |base: &str| domain == base || domain.ends_with(&format!(".{base}"));
            if of("kubernetes.io") || of("k8s.io") {
                let detail = "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use";
                errors.invalid(field, key, detail);
            }
        }
        _ => errors.invalid(field, key, "must be a domain-prefixed path (such as \"acme.io/foo\")"),
    }
    if key.to_lowercase() != key {
        errors.invalid(field, key, "must be lowercase");
    }
}

/// Returns true if a CEL expression references `claim`.
fn selects(expression: &str, claim: &str) -> bool {
    ["claims.", "claims.?"].iter().any(|start| {
        expression.match_indices(start).any(|(at, found)| {
            let rest = &expression[at + found.len()..];
            let next = rest.strip_prefix(claim).map(|rest| rest.chars().next());
            next.is_some_and(|next| next.is_none_or(|c| !c.is_alphanumeric() && c != '_'))
        })
    })
}
