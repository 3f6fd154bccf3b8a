//! The validation of each built-in kind, as declared in [`engenho_catalog::declarations`].

use engenho_catalog::declarations::{self, Declared};
use engenho_catalog::declared;
use engenho_features::Features;
use serde_json::Value;

use crate::{
    FieldError, admissionregistration, apiextensions, apiregistration, apps, authorization, autoscaling, batch,
    certificates, coordination, core, discovery, events, flowcontrol, networking, node, policy, rbac, resource,
    scheduling, storage,
};

type Create = fn(&Value, Features) -> Vec<FieldError>;
/// Takes the new object, then the stored one.
type Update = fn(&Value, &Value, Features) -> Vec<FieldError>;

/// The validation of one kind, except its metadata.
pub(crate) struct Validation {
    pub create: Option<Create>,
    pub update: Option<Update>,
    /// The subresources that are validated, by name.
    pub subresources: &'static [(&'static str, Update)],
}

impl Validation {
    const NONE: Self = Self {
        create: None,
        update: None,
        subresources: &[],
    };
}

/// The `validation` field of each kind's declaration.
const VALIDATIONS: Declared<Validation> = declared!(validation);

/// Returns the validation of a kind. One that is not built in has none.
pub(crate) fn of(group: &str, version: &str, plural: &str) -> &'static Validation {
    declarations::find(VALIDATIONS, group, version, plural).unwrap_or(&Validation::NONE)
}

#[cfg(test)]
mod tests {
    use engenho_catalog::{Catalog, Verb, declarations};
    use engenho_features::{Features, KubernetesVersion};
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::{VALIDATIONS, of};

    /// Real field names, so that generated objects reach the nested checks.
    const FIELDS: &str = "metadata name annotations spec status rules http paths path pathType backend service port tls hosts \
        secretName host defaultBackend controller parameters ingress from ipBlock cidr except ports endPort cidrs verbs \
        resources apiGroups subjects roleRef kind aggregationRule clusterRoleSelectors matchLabels matchExpressions key \
        operator values selector type metrics resource target behavior scaleUp policies minReplicas webhooks clientConfig \
        url operations matchConditions expression matchConstraints resourceRules validations auditAnnotations versions \
        schema openAPIV3Schema properties items additionalProperties allOf anyOf not default pattern conversion webhook \
        request usages signerName conditions certificate endpoints addresses addressType hints forZones matchingPrecedence \
        limited limitResponse queuing queues handSize overhead podFixed scheduling tolerations devices requests exactly \
        firstAvailable constraints config opaque attributes capacity allocation results reservedFor drivers topologyKeys \
        allowedTopologies matchLabelExpressions x-kubernetes-list-type x-kubernetes-validations rule fieldPath group \
        resourceAttributes fieldSelector requirements series regarding eventTime names plural trustBundle \
        stubPKCS10Request maxExpirationSeconds certificateChain";

    fn values() -> impl Strategy<Value = Value> {
        let texts = prop_oneof![
            Just("object"),
            Just("array"),
            Just("Resource"),
            Just("map"),
            Just("v1"),
            Just("é/"),
            Just("*"),
            Just("10.0.0.0/8"),
            Just("Limited"),
            Just("Queue"),
            Just("https://a:b@c/%"),
            Just(".a['b']"),
            Just("-1"),
            Just("IPv4"),
            Just(""),
        ];
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            Just(json!(1.5)),
            texts.prop_map(Value::from),
            ".{0,6}".prop_map(Value::from),
        ];
        let fields: Vec<&str> = FIELDS.split_whitespace().collect();
        leaf.prop_recursive(7, 96, 6, move |inner| {
            let key = proptest::sample::select(fields.clone());
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                proptest::collection::vec((key, inner), 1..6)
                    .prop_map(|fields| fields.into_iter().map(|(k, v)| (k.to_owned(), v)).collect::<Value>()),
            ]
        })
    }

    proptest! {
        #[test]
        fn validation_never_panics(spec in values(), other in values(), known in 0..KubernetesVersion::KNOWN.len()) {
            let features = Features::for_version(KubernetesVersion::KNOWN[known]);
            for (new, old) in [(json!({"spec": spec, "status": other}), json!({"spec": other})), (spec, other)] {
                for (_, validation) in declarations::iter(VALIDATIONS) {
                    let _ = validation.create.map(|rules| rules(&new, features));
                    let _ = validation.update.map(|rules| rules(&new, &old, features));
                    for (_, rules) in validation.subresources {
                        let _ = rules(&new, &old, features);
                    }
                }
            }
        }
    }

    #[test]
    fn every_kind_has_validation() {
        let without_create = [
            "componentstatuses",
            "serviceaccounts",
            "selfsubjectreviews",
            "selfsubjectrulesreviews",
            "tokenreviews",
        ];
        for resource in Catalog::for_version(KubernetesVersion::V1_34).resources() {
            let plural = &*resource.plural;
            let validation = of(&resource.group, &resource.version, plural);
            assert_eq!(
                validation.create.is_none(),
                without_create.contains(&plural),
                "{plural}"
            );
            let has_update = resource.is_stored() && !["namespaces", "serviceaccounts"].contains(&plural);
            assert_eq!(validation.update.is_some(), has_update, "{plural}");
            for (name, _) in validation.subresources {
                assert!(resource.subresource(name).is_some(), "{plural}/{name}");
            }
        }
        assert!(of("example.com", "v1", "pods").create.is_none());
    }

    #[test]
    fn updatable_subresources_have_validation() {
        let mut without = Vec::new();
        for resource in Catalog::for_version(KubernetesVersion::V1_34).resources() {
            let validated = of(&resource.group, &resource.version, &resource.plural).subresources;
            for subresource in &resource.subresources {
                let name = &*subresource.name;
                let is_updatable = subresource.verbs.contains(Verb::Update) && name != "proxy";
                if is_updatable && !validated.iter().any(|(it, _)| *it == name) {
                    without.push(format!("{}/{name}", resource.plural));
                }
            }
        }
        without.sort_unstable();
        assert_eq!(
            without,
            ["cronjobs/status", "persistentvolumes/status", "servicecidrs/status"]
        );
    }
}
