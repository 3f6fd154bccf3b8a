//! Defaults of NetworkPolicies, IngressClasses and EndpointSlices.

use crate::fields::{Fields, is_empty_or_missing, items, object, object_or_insert, set_if_missing};

/// Applies the defaults of a NetworkPolicy. `policyTypes` defaults to Ingress, plus Egress if there are egress rules.
pub(crate) fn network_policy(policy: &mut Fields) {
    let Some(spec) = object_or_insert(policy, "spec") else {
        return;
    };
    if is_empty_or_missing(spec, "policyTypes") {
        let mut types = vec!["Ingress"];
        if !is_empty_or_missing(spec, "egress") {
            types.push("Egress");
        }
        spec.insert("policyTypes".to_owned(), types.into());
    }
    for direction in ["ingress", "egress"] {
        for rule in items(spec, direction) {
            for port in items(rule, "ports") {
                set_if_missing(port, "protocol", "TCP");
            }
        }
    }
}

/// Applies the defaults of an IngressClass.
pub(crate) fn ingress_class(class: &mut Fields) {
    if let Some(parameters) = object(class, "spec").and_then(|spec| object(spec, "parameters")) {
        set_if_missing(parameters, "scope", "Cluster");
    }
}

/// Applies the defaults of an EndpointSlice.
pub(crate) fn endpoint_slice(slice: &mut Fields) {
    for port in items(slice, "ports") {
        set_if_missing(port, "name", "");
        set_if_missing(port, "protocol", "TCP");
    }
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::{Value, json};

    fn policy(spec: Value) -> Value {
        let mut object = json!({"spec": spec});
        V1_34.apply("networking.k8s.io", "v1", "networkpolicies", &mut object);
        object["spec"].take()
    }

    #[test]
    fn policy_types_are_derived_from_rules() {
        assert_eq!(policy(json!({})), json!({"policyTypes": ["Ingress"]}));
        let both = policy(json!({"egress": [{"ports": [{"port": 53}]}]}));
        let expected =
            json!({"egress": [{"ports": [{"port": 53, "protocol": "TCP"}]}], "policyTypes": ["Ingress", "Egress"]});
        assert_eq!(both, expected);
        assert_eq!(
            policy(json!({"policyTypes": ["Egress"]})),
            json!({"policyTypes": ["Egress"]})
        );
    }

    #[test]
    fn ingress_class_and_endpoint_slice_defaults_are_applied() {
        let mut class = json!({"spec": {"parameters": {"kind": "K"}}});
        V1_34.apply("networking.k8s.io", "v1", "ingressclasses", &mut class);
        assert_eq!(class["spec"]["parameters"]["scope"], "Cluster");
        let mut slice = json!({"ports": [{"port": 80}]});
        V1_34.apply("discovery.k8s.io", "v1", "endpointslices", &mut slice);
        assert_eq!(slice["ports"], json!([{"port": 80, "name": "", "protocol": "TCP"}]));
    }
}
