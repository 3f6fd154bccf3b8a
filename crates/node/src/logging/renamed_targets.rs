//! Compatibility of `--log-level` filters with the names that crates and modules had in earlier releases.

/// Former log targets and their current names.
const RENAMED: &[(&str, &str)] = &[
    ("engenho_agent", "engenho_kubelet"),
    ("engenho_agent::agent", "engenho_kubelet::kubelet"),
    ("engenho_agent::collect", "engenho_kubelet::housekeeping"),
    ("engenho_agent::known", "engenho_kubelet::checkpoint"),
    ("engenho_agent::mirrors", "engenho_kubelet::mirror_client"),
    ("engenho_agent::objects", "engenho_kubelet::api_objects"),
    ("engenho_agent::pods::stop", "engenho_kubelet::pods::kill"),
    ("engenho_agent::relist", "engenho_kubelet::pleg"),
    ("engenho_agent::server::access", "engenho_kubelet::server::auth"),
    (
        "engenho_agent::server::logs::changes",
        "engenho_kubelet::server::logs::watcher",
    ),
    ("engenho_agent::statuses", "engenho_kubelet::status_manager"),
    ("engenho_apiserver::authn::used", "engenho_apiserver::authn::last_used"),
    (
        "engenho_apiserver::authorizer::nodes",
        "engenho_apiserver::authorizer::node_graph",
    ),
    ("engenho_apiserver::door", "engenho_apiserver::listener"),
    ("engenho_apiserver::fairness", "engenho_apiserver::flowcontrol"),
    (
        "engenho_apiserver::handlers::usage",
        "engenho_apiserver::handlers::resource_metrics",
    ),
    ("engenho_backup::s3", "engenho_s3"),
    ("engenho_cni::foreign", "engenho_cni::external"),
    ("engenho_cni::kernel::changes", "engenho_cni::kernel::monitor"),
    ("engenho_cni::pods::collect", "engenho_cni::pods::gc"),
    ("engenho_content::collect", "engenho_content::gc"),
    (
        "engenho_control::controllers::definitions",
        "engenho_control::controllers::crds",
    ),
    (
        "engenho_control::controllers::events",
        "engenho_control::controllers::event_ttl",
    ),
    (
        "engenho_control::controllers::protection",
        "engenho_control::controllers::storage_protection",
    ),
    (
        "engenho_control::scheduler::refuse",
        "engenho_control::scheduler::failure",
    ),
    ("engenho_control_frame", "engenho_controller_runtime"),
    (
        "engenho_control_frame::controller",
        "engenho_controller_runtime::singleton",
    ),
    ("engenho_control_frame::frame", "engenho_controller_runtime::manager"),
    ("engenho_control_frame::keyed", "engenho_controller_runtime::reconciler"),
    ("engenho_control_frame::table", "engenho_controller_runtime::informer"),
    (
        "engenho_controller_runtime::controller",
        "engenho_controller_runtime::singleton",
    ),
    ("engenho_dns::memory", "engenho_dns::snapshot"),
    ("engenho_kubelet::mirror_pods", "engenho_kubelet::mirror_client"),
    ("engenho_lifecycle::garbage", "engenho_lifecycle::garbage_collector"),
    ("engenho_member::api::through", "engenho_member::api::streaming"),
    ("engenho_member::copy", "engenho_keyfile"),
    ("engenho_member::material", "engenho_member::keys"),
    ("engenho_member::material::vault", "engenho_member::keys::key_store"),
    ("engenho_member::rotation::lead", "engenho_member::rotation::leader"),
    ("engenho_mounts::changes", "engenho_mounts::dir_watch"),
    ("engenho_mounts::csi::undo", "engenho_mounts::csi::teardown"),
    ("engenho_mounts::reclaim", "engenho_mounts::local_path"),
    ("engenho_mounts::undo", "engenho_mounts::teardown"),
    ("engenho_mounts::watched", "engenho_mounts::watch_manager"),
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
    ("engenho_peers::lines", "engenho_peers::watch_events"),
    ("engenho_peers::shelf", "engenho_peers::piece_store"),
    ("engenho_proxy::keeper", "engenho_proxy::syncer"),
    ("engenho_streaming::ports", "engenho_streaming::port_forward"),
    ("engenho_streaming::process", "engenho_streaming::exec"),
    ("engenho_volumes::local::first", "engenho_volumes::local::default_class"),
];

/// Returns `filter` with a directive added for the current name of each former target that the filter matches.
pub(super) fn translate(filter: &str) -> String {
    let mut added = Vec::new();
    for directive in filter.split(',') {
        // The syntax is `target[span{field=value}]=level`.
        let (target, rest) = directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
        for &(old, new) in RENAMED {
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
        assert_eq!(
            translate("engenho_agent::relist"),
            "engenho_kubelet::relist,engenho_kubelet::pleg,engenho_agent::relist"
        );
        assert_eq!(
            translate("engenho_agent::dra[sync]=trace"),
            "engenho_kubelet::dra[sync]=trace,engenho_agent::dra[sync]=trace"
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
