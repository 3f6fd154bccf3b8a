//! Defaults of RoleBindings and ClusterRoleBindings.

use crate::fields::{Fields, items, object, set_if_empty, text};

const GROUP: &str = "rbac.authorization.k8s.io";

/// Defaults the `apiGroup` of the `roleRef` and of User and Group subjects to the RBAC group.
pub(crate) fn binding(binding: &mut Fields) {
    if let Some(role) = object(binding, "roleRef") {
        set_if_empty(role, "apiGroup", GROUP);
    }
    for subject in items(binding, "subjects") {
        if matches!(text(subject, "kind"), "User" | "Group") {
            set_if_empty(subject, "apiGroup", GROUP);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::json;

    #[test]
    fn role_ref_and_user_default_to_rbac_group() {
        let subjects = json!([{"kind": "User"}, {"kind": "ServiceAccount"}, {"kind": "Group", "apiGroup": "g"}]);
        let mut object = json!({"roleRef": {"kind": "Role", "apiGroup": ""}, "subjects": subjects});
        V1_34.apply("rbac.authorization.k8s.io", "v1", "rolebindings", &mut object);
        let group = "rbac.authorization.k8s.io";
        let subjects = json!([
            {"kind": "User", "apiGroup": group}, {"kind": "ServiceAccount"}, {"kind": "Group", "apiGroup": "g"},
        ]);
        assert_eq!(
            object,
            json!({"roleRef": {"kind": "Role", "apiGroup": group}, "subjects": subjects})
        );
    }
}
