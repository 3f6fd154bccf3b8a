//! Declarations of the kinds of workloads and their scheduling.

#[doc(hidden)]
#[macro_export]
macro_rules! declared_workloads_kinds {
    ($field:ident) => {
        $crate::select_declared_field! {
            $field;

            ("apps", "v1", "controllerrevisions") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation {
                    create: Some(apps::revision::create),
                    update: Some(apps::revision::update),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(apps::controller_revision),
                hooks: None,
            }

            ("apps", "v1", "daemonsets") {
                strategy: &apps::DAEMON_SET,
                defaults: Some(workloads::daemon_set),
                validation: Validation {
                    create: Some(apps::daemon_set::create),
                    update: Some(apps::daemon_set::update),
                    subresources: &[("status", apps::daemon_set::update_status)],
                },
                warnings: Warnings {
                    create: Some(|new, _| workloads::create_daemon_set(new)),
                    update: Some(|new, old, _| workloads::update_daemon_set(new, old)),
                    subresources: &[],
                },
                table: Some(apps::daemon_set),
                hooks: None,
            }

            ("apps", "v1", "deployments") {
                strategy: &apps::DEPLOYMENT,
                defaults: Some(workloads::deployment),
                validation: Validation {
                    create: Some(apps::deployment::create),
                    update: Some(apps::deployment::update),
                    subresources: &[("status", apps::deployment::update_status), ("scale", core::scale)],
                },
                warnings: Warnings {
                    create: Some(|new, _| workloads::create(new)),
                    update: Some(|new, old, _| workloads::update(new, old)),
                    subresources: &[],
                },
                table: Some(apps::deployment),
                hooks: None,
            }

            ("apps", "v1", "replicasets") {
                strategy: &apps::REPLICA_SET,
                defaults: Some(workloads::replica_set),
                validation: Validation {
                    create: Some(apps::replica_set::create),
                    update: Some(apps::replica_set::update),
                    subresources: &[("status", core::replication::update_status), ("scale", core::scale)],
                },
                warnings: Warnings {
                    create: Some(|new, _| workloads::create(new)),
                    update: Some(|new, old, _| workloads::update(new, old)),
                    subresources: &[],
                },
                table: Some(apps::replica_set),
                hooks: None,
            }

            ("apps", "v1", "statefulsets") {
                strategy: &apps::STATEFUL_SET,
                defaults: Some(workloads::stateful_set),
                validation: Validation {
                    create: Some(apps::stateful_set::create),
                    update: Some(apps::stateful_set::update),
                    subresources: &[("scale", core::scale), ("status", apps::stateful_set::update_status)],
                },
                warnings: Warnings {
                    create: Some(|new, _| workloads::create_stateful_set(new)),
                    update: Some(|new, old, _| workloads::update_stateful_set(new, old)),
                    subresources: &[],
                },
                table: Some(apps::stateful_set),
                hooks: None,
            }

            ("batch", "v1", "cronjobs") {
                strategy: &batch::CRON_JOB,
                defaults: Some(batch::cron_job),
                validation: Validation {
                    create: Some(batch::cron_job::create),
                    update: Some(batch::cron_job::update),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, _| workloads::create_cron_job(new)),
                    update: Some(|new, old, _| workloads::update_cron_job(new, old)),
                    subresources: &[],
                },
                table: Some(batch::cron_job),
                hooks: None,
            }

            ("batch", "v1", "jobs") {
                strategy: &batch::JOB,
                defaults: Some(batch::job),
                validation: Validation {
                    create: Some(batch::job::create),
                    update: Some(batch::job::update),
                    subresources: &[("status", batch::job_status::update)],
                },
                warnings: Warnings {
                    create: Some(|new, _| workloads::create_job(new)),
                    update: Some(|new, old, _| workloads::update_job(new, old)),
                    subresources: &[],
                },
                table: Some(batch::job),
                hooks: None,
            }

            ("autoscaling", "v2", "horizontalpodautoscalers") {
                strategy: &autoscaling::V2,
                defaults: Some(autoscaling::v2),
                validation: Validation {
                    create: Some(autoscaling::create),
                    update: Some(autoscaling::update),
                    subresources: &[("status", autoscaling::update_status)],
                },
                warnings: Warnings::NONE,
                table: Some(autoscaling::autoscaler),
                hooks: None,
            }

            ("autoscaling", "v1", "horizontalpodautoscalers") {
                strategy: &autoscaling::V1,
                defaults: Some(autoscaling::v1),
                validation: Validation {
                    create: Some(autoscaling::create),
                    update: Some(autoscaling::update),
                    subresources: &[("status", autoscaling::update_status)],
                },
                warnings: Warnings::NONE,
                table: Some(autoscaling::autoscaler),
                hooks: None,
            }

            ("policy", "v1", "poddisruptionbudgets") {
                strategy: &cluster::POD_DISRUPTION_BUDGET,
                defaults: None,
                validation: Validation {
                    create: Some(policy::create),
                    update: Some(policy::update),
                    subresources: &[("status", policy::update_status)],
                },
                warnings: Warnings::NONE,
                table: Some(misc::disruption_budget),
                hooks: None,
            }

            ("scheduling.k8s.io", "v1", "priorityclasses") {
                strategy: &cluster::PRIORITY_CLASS,
                defaults: Some(core::priority_class),
                validation: Validation {
                    create: Some(scheduling::create),
                    update: Some(scheduling::update),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::priority_class),
                hooks: Some(&protected::PriorityClasses),
            }

            ("node.k8s.io", "v1", "runtimeclasses") {
                strategy: &cluster::RUNTIME_CLASS,
                defaults: Some(core::runtime_class),
                validation: Validation {
                    create: Some(node::create),
                    update: Some(node::update),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, _| cluster::runtime_class(new)),
                    update: Some(|new, _, _| cluster::runtime_class(new)),
                    subresources: &[],
                },
                table: Some(misc::runtime_class),
                hooks: None,
            }

            ("resource.k8s.io", "v1", "deviceclasses") {
                strategy: &resource::DEVICE_CLASS,
                defaults: None,
                validation: Validation {
                    create: Some(resource::classes::create),
                    update: Some(resource::classes::update),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::name_and_age),
                hooks: None,
            }

            ("resource.k8s.io", "v1", "resourceclaims") {
                strategy: &resource::RESOURCE_CLAIM,
                defaults: Some(devices::claim),
                validation: Validation {
                    create: Some(resource::claims::create),
                    update: Some(resource::claims::update),
                    subresources: &[("status", resource::claims::update_status)],
                },
                warnings: Warnings::NONE,
                table: Some(misc::resource_claim),
                hooks: Some(&claims::ResourceClaims),
            }

            ("resource.k8s.io", "v1", "resourceclaimtemplates") {
                strategy: &resource::RESOURCE_CLAIM_TEMPLATE,
                defaults: Some(devices::claim_template),
                validation: Validation {
                    create: Some(resource::claims::create_template),
                    update: Some(resource::claims::update_template),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::name_and_age),
                hooks: None,
            }

            ("resource.k8s.io", "v1", "devicetaintrules") {
                strategy: &resource::DEVICE_TAINT_RULE,
                defaults: None,
                validation: Validation {
                    create: Some(resource::taint_rules::create),
                    update: Some(resource::taint_rules::update),
                    subresources: &[("status", resource::taint_rules::update_status)],
                },
                warnings: Warnings::NONE,
                table: Some(misc::device_taint_rule),
                hooks: None,
            }

            ("resource.k8s.io", "v1", "resourceslices") {
                strategy: &resource::RESOURCE_SLICE,
                defaults: None,
                validation: Validation {
                    create: Some(resource::slices::create),
                    update: Some(resource::slices::update),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(cluster::resource_slice),
                    update: Some(|new, _, features| cluster::resource_slice(new, features)),
                    subresources: &[],
                },
                table: Some(misc::resource_slice),
                hooks: None,
            }
        }
    };
}
