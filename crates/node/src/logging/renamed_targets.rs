//! Compatibility of `--log-level` filters with the names that crates and modules had in earlier releases.

/// Former log targets and their current names.
const RENAMED: [(&str, &str); 20] = [
    ("engenho_agent", "engenho_kubelet"),
    ("engenho_control_frame", "engenho_controller_runtime"),
    ("engenho_member::api::through", "engenho_member::api::streaming"),
    ("engenho_member::material", "engenho_member::keys"),
    ("engenho_member::material::vault", "engenho_member::keys::key_store"),
    ("engenho_member::rotation::lead", "engenho_member::rotation::leader"),
    ("engenho_node::admin", "engenho_admin"),
    ("engenho_node::run::addons", "engenho_addons"),
    ("engenho_node::run::admin", "engenho_admin_service"),
    ("engenho_node::run::agent", "engenho_pods"),
    ("engenho_node::run::content", "engenho_images"),
    ("engenho_node::run::controllers", "engenho_admin_service::controllers"),
    ("engenho_node::run::data_dir", "engenho_host::data_dir"),
    ("engenho_node::run::identity", "engenho_host::identity"),
    ("engenho_node::run::listen", "engenho_host::listen"),
    ("engenho_node::run::peers", "engenho_host::address_book"),
    ("engenho_node::run::tls", "engenho_member::tls"),
    ("engenho_node::run::warnings", "engenho_host::warnings"),
    ("engenho_node::snapshot", "engenho_backup"),
    ("engenho_node::upgrade", "engenho_upgrade"),
];

/// Returns `filter` with a directive added for the current name of each former target that the filter matches.
pub(super) fn translate(filter: &str) -> String {
    let mut added = Vec::new();
    for directive in filter.split(',') {
        // The syntax is `target[span{field=value}]=level`.
        let (target, rest) = directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
        for (old, new) in RENAMED {
            match target.strip_prefix(old) {
                Some(module) if module.is_empty() || module.starts_with("::") => {
                    added.push((target.len(), format!("{new}{module}{rest}")));
                }
                // A shorter prefix such as `engenho_node` covered the former target too.
                None if old.starts_with(target) && !new.starts_with(target) => {
                    added.push((target.len(), format!("{new}{rest}")));
                }
                _ => {}
            }
        }
    }
    // The last directive for a target wins: longer former targets go later, and the filter's own directives go last.
    added.sort_by_key(|(length, _)| *length);
    let added = added.iter().map(|(_, directive)| directive.as_str());
    added.chain([filter]).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_former_targets_get_additional_directives() {
        assert_eq!(translate("engenho_agent"), "engenho_kubelet,engenho_agent");
        assert_eq!(
            translate("engenho_agent::pods[sync]=trace"),
            "engenho_kubelet::pods[sync]=trace,engenho_agent::pods[sync]=trace"
        );
        for unchanged in [
            "info,engenho=debug",
            "engenho_control=debug",
            "[request]=debug",
            "engenho_agents=debug",
        ] {
            assert_eq!(translate(unchanged), unchanged);
        }
    }
}
