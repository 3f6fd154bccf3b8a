//! String formats that CRD validation supports (upstream's `strfmt`).

use engenho_features::KubernetesVersion;

/// Supported formats, without dashes, which are ignored in format names. `k8s-short-name` and `k8s-long-name` are
/// excluded: kube-apiserver 1.34 validates with the formats of 1.33, so that it can be rolled back.
const KNOWN: [&str; 24] = [
    "bsonobjectid",
    "uri",
    "email",
    "hostname",
    "ipv4",
    "ipv6",
    "cidr",
    "mac",
    "uuid",
    "uuid3",
    "uuid4",
    "uuid5",
    "isbn",
    "isbn10",
    "isbn13",
    "creditcard",
    "ssn",
    "hexcolor",
    "rgbcolor",
    "byte",
    "password",
    "date",
    "duration",
    "datetime",
];

fn normalised(name: &str) -> String {
    name.replace('-', "")
}

/// Returns whether values of a format are validated.
pub(crate) fn is_known(name: &str) -> bool {
    KNOWN.contains(&normalised(name).as_str())
}

/// Returns whether a format describes the width of a number.
pub(crate) fn is_numeric(name: &str) -> bool {
    matches!(name, "int32" | "int64" | "float" | "double")
}

/// Returns whether a Kubernetes version validates a format on a node with these types.
pub(super) fn is_enforced(name: &str, types: &[String], kubernetes: KubernetesVersion) -> bool {
    if kubernetes < KubernetesVersion::V1_36 {
        return is_known(name);
    }
    match types {
        [only] if only == "integer" => matches!(name, "int32" | "int64"),
        [only] if only == "number" => matches!(name, "float" | "double"),
        [only] if only != "string" => false,
        _ => is_known(name) || matches!(normalised(name).as_str(), "k8sshortname" | "k8slongname"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_formats_are_those_of_strings() {
        assert!(is_known("date-time") && !is_known("int64") && !is_known("k8s-short-name"));
    }
}
