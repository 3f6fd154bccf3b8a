//! Declarations of the kinds of the core group.

#[doc(hidden)]
#[macro_export]
macro_rules! declared_core_kinds {
    ($field:ident) => {
        $crate::select_declared_field! {
            $field;

            ("", "v1", "bindings") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation {
                    create: Some(core::create_binding),
                    update: None,
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: None,
                hooks: None,
            }

            ("", "v1", "componentstatuses") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation::NONE,
                warnings: Warnings::NONE,
                table: Some(core::component_status),
                hooks: None,
            }

            ("", "v1", "configmaps") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation {
                    create: Some(core::config::create_config_map),
                    update: Some(core::config::update_config_map),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(core::config_map),
                hooks: None,
            }

            ("", "v1", "endpoints") {
                strategy: &networking::ENDPOINTS,
                defaults: Some(service::endpoints),
                validation: Validation {
                    create: Some(core::endpoints::create),
                    update: Some(core::endpoints::update),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, _| network::endpoints(new)),
                    update: Some(|new, _, _| network::endpoints(new)),
                    subresources: &[],
                },
                table: Some(core::endpoints),
                hooks: None,
            }

            ("", "v1", "events") {
                strategy: &core::EVENT,
                defaults: None,
                validation: Validation {
                    create: Some(core::event::create),
                    update: Some(core::event::update),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(core::event),
                hooks: None,
            }

            ("", "v1", "limitranges") {
                strategy: &core::LIMIT_RANGE,
                defaults: Some(core::limit_range),
                validation: Validation {
                    create: Some(core::limits::create_range),
                    update: Some(core::limits::update_range),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::name_and_creation_time),
                hooks: None,
            }

            ("", "v1", "namespaces") {
                strategy: &core::NAMESPACE,
                defaults: Some(core::namespace),
                validation: Validation {
                    create: Some(core::namespace::create),
                    update: None,
                    subresources: &[
                        ("finalize", core::namespace::finalize),
                        ("status", core::namespace::update_status),
                    ],
                },
                warnings: Warnings::NONE,
                table: Some(core::namespace),
                hooks: Some(&protected::Namespaces),
            }

            ("", "v1", "nodes") {
                strategy: &core::NODE,
                defaults: Some(core::node),
                validation: Validation {
                    create: Some(core::node::create),
                    update: Some(core::node::update),
                    subresources: &[("status", core::node::update_status)],
                },
                warnings: Warnings {
                    create: Some(|new, _| cluster::node(new)),
                    update: Some(|new, _, _| cluster::node(new)),
                    subresources: &[],
                },
                table: Some(core::node),
                hooks: None,
            }

            ("", "v1", "persistentvolumeclaims") {
                strategy: &storage::PERSISTENT_VOLUME_CLAIM,
                defaults: Some(storage::claim),
                validation: Validation {
                    create: Some(core::claim::create),
                    update: Some(core::claim::update),
                    subresources: &[("status", core::claim::update_status)],
                },
                warnings: Warnings {
                    create: Some(|new, _| storage::claim(new)),
                    update: Some(|new, _, _| storage::claim(new)),
                    subresources: &[],
                },
                table: Some(core::claim),
                hooks: None,
            }

            ("", "v1", "persistentvolumes") {
                strategy: &storage::PERSISTENT_VOLUME,
                defaults: Some(storage::persistent_volume),
                validation: Validation {
                    create: Some(core::persistent_volume::create),
                    update: Some(core::persistent_volume::update),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, _| storage::volume(new)),
                    update: Some(|new, _, _| storage::volume(new)),
                    subresources: &[],
                },
                table: Some(core::volume),
                hooks: None,
            }

            ("", "v1", "pods") {
                strategy: &pod::POD,
                defaults: Some(pod::pod),
                validation: Validation {
                    create: Some(core::pod::create),
                    update: Some(core::pod::update::update),
                    subresources: &[
                        ("binding", core::bind),
                        ("ephemeralcontainers", core::pod::update::ephemeral_containers),
                        ("resize", core::pod::resize::update),
                        ("status", core::pod::status::update),
                    ],
                },
                warnings: Warnings {
                    create: Some(|new, _| pod::create(new)),
                    update: None,
                    subresources: &[("status", pod::update_status)],
                },
                table: Some(pod::cells),
                hooks: Some(&pods::Pods),
            }

            ("", "v1", "podtemplates") {
                strategy: &apps::POD_TEMPLATE,
                defaults: Some(pod::pod_template),
                validation: Validation {
                    create: Some(core::pod::create_template),
                    update: Some(core::pod::update_template),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, _| workloads::create_pod_template(new)),
                    update: Some(|new, old, _| workloads::update_pod_template(new, old)),
                    subresources: &[],
                },
                table: Some(core::pod_template),
                hooks: None,
            }

            ("", "v1", "replicationcontrollers") {
                strategy: &apps::REPLICATION_CONTROLLER,
                defaults: Some(workloads::replication_controller),
                validation: Validation {
                    create: Some(core::replication::create),
                    update: Some(core::replication::update),
                    subresources: &[("scale", core::scale), ("status", core::replication::update_status)],
                },
                warnings: Warnings {
                    create: Some(|new, _| workloads::create(new)),
                    update: Some(|new, old, _| workloads::update_replication_controller(new, old)),
                    subresources: &[],
                },
                table: Some(core::replication_controller),
                hooks: None,
            }

            ("", "v1", "resourcequotas") {
                strategy: &Kind::WITH_STATUS,
                defaults: Some(core::resource_quota),
                validation: Validation {
                    create: Some(core::limits::create_quota),
                    update: Some(core::limits::update_quota),
                    subresources: &[("status", core::limits::update_quota_status)],
                },
                warnings: Warnings {
                    create: Some(cluster::create_quota),
                    update: None,
                    subresources: &[],
                },
                table: Some(core::resource_quota),
                hooks: None,
            }

            ("", "v1", "secrets") {
                strategy: &core::SECRET,
                defaults: Some(core::secret),
                validation: Validation {
                    create: Some(core::config::create_secret),
                    update: Some(core::config::update_secret),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, _| secret::warnings(new)),
                    update: Some(|new, _, _| secret::warnings(new)),
                    subresources: &[],
                },
                table: Some(core::secret),
                hooks: None,
            }

            ("", "v1", "serviceaccounts") {
                strategy: &core::SERVICE_ACCOUNT,
                defaults: None,
                validation: Validation {
                    create: None,
                    update: None,
                    subresources: &[("token", core::token)],
                },
                warnings: Warnings {
                    create: Some(|new, _| cluster::create_account(new)),
                    update: Some(|new, old, _| cluster::update_account(new, old)),
                    subresources: &[],
                },
                table: Some(core::service_account),
                hooks: None,
            }

            ("", "v1", "services") {
                strategy: &networking::SERVICE,
                defaults: Some(service::service),
                validation: Validation {
                    create: Some(core::service::create),
                    update: Some(core::service::update),
                    subresources: &[("status", core::service::update_status)],
                },
                warnings: Warnings {
                    create: Some(network::service),
                    update: Some(|new, _, features| network::service(new, features)),
                    subresources: &[("status", network::load_balancer_status)],
                },
                table: Some(core::service),
                hooks: Some(&services::Services),
            }
        }
    };
}
