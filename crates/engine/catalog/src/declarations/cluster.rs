//! Declarations of the kinds of API extensions, admission, flow control, Leases and Events.

#[doc(hidden)]
#[macro_export]
macro_rules! declared_cluster_kinds {
    ($field:ident) => {
        $crate::select_declared_field! {
            $field;

            ("admissionregistration.k8s.io", "v1", "mutatingadmissionpolicies") {
                strategy: &extensions::MUTATING_ADMISSION_POLICY,
                defaults: Some(admission::policy),
                validation: Validation {
                    create: Some(admissionregistration::mutating_policies::create),
                    update: Some(admissionregistration::mutating_policies::update),
                    subresources: &[],
                },
                warnings: Warnings::ADMISSION,
                table: Some(misc::mutating_admission_policy),
                hooks: Some(&policy_params::Policies),
            }

            ("admissionregistration.k8s.io", "v1", "mutatingadmissionpolicybindings") {
                strategy: &extensions::ADMISSION_POLICY_BINDING,
                defaults: Some(admission::policy_binding),
                validation: Validation {
                    create: Some(admissionregistration::mutating_policies::create_binding),
                    update: Some(admissionregistration::mutating_policies::update_binding),
                    subresources: &[],
                },
                warnings: Warnings::ADMISSION,
                table: Some(misc::admission_policy_binding),
                hooks: Some(&policy_params::MUTATING_BINDINGS),
            }

            ("admissionregistration.k8s.io", "v1", "mutatingwebhookconfigurations") {
                strategy: &extensions::WEBHOOK_CONFIGURATION,
                defaults: Some(admission::mutating_webhooks),
                validation: Validation {
                    create: Some(admissionregistration::webhooks::create),
                    update: Some(admissionregistration::webhooks::update),
                    subresources: &[],
                },
                warnings: Warnings::ADMISSION,
                table: Some(misc::webhook_configuration),
                hooks: None,
            }

            ("admissionregistration.k8s.io", "v1", "validatingadmissionpolicies") {
                strategy: &extensions::ADMISSION_POLICY,
                defaults: Some(admission::policy),
                validation: Validation {
                    create: Some(admissionregistration::policies::create),
                    update: Some(admissionregistration::policies::update),
                    subresources: &[("status", admissionregistration::policies::update_status)],
                },
                warnings: Warnings::ADMISSION,
                table: Some(misc::admission_policy),
                hooks: Some(&policy_params::Policies),
            }

            ("admissionregistration.k8s.io", "v1", "validatingadmissionpolicybindings") {
                strategy: &extensions::ADMISSION_POLICY_BINDING,
                defaults: Some(admission::policy_binding),
                validation: Validation {
                    create: Some(admissionregistration::policies::create_binding),
                    update: Some(admissionregistration::policies::update_binding),
                    subresources: &[],
                },
                warnings: Warnings::ADMISSION,
                table: Some(misc::admission_policy_binding),
                hooks: Some(&policy_params::VALIDATING_BINDINGS),
            }

            ("admissionregistration.k8s.io", "v1", "validatingwebhookconfigurations") {
                strategy: &extensions::WEBHOOK_CONFIGURATION,
                defaults: Some(admission::validating_webhooks),
                validation: Validation {
                    create: Some(admissionregistration::webhooks::create),
                    update: Some(admissionregistration::webhooks::update),
                    subresources: &[],
                },
                warnings: Warnings::ADMISSION,
                table: Some(misc::webhook_configuration),
                hooks: None,
            }

            ("apiextensions.k8s.io", "v1", "customresourcedefinitions") {
                strategy: &extensions::CUSTOM_RESOURCE_DEFINITION,
                defaults: Some(extension::resource_definition),
                validation: Validation {
                    create: Some(apiextensions::create),
                    update: Some(apiextensions::update),
                    subresources: &[("status", apiextensions::update_status)],
                },
                warnings: Warnings {
                    create: Some(custom::create_definition),
                    update: Some(custom::update_definition),
                    subresources: &[],
                },
                table: Some(misc::name_and_creation_time),
                hooks: Some(&custom::Definitions),
            }

            ("apiregistration.k8s.io", "v1", "apiservices") {
                strategy: &extensions::API_SERVICE,
                defaults: Some(extension::api_service),
                validation: Validation {
                    create: Some(apiregistration::create),
                    update: Some(apiregistration::update),
                    subresources: &[("status", apiregistration::update_status)],
                },
                warnings: Warnings::NONE,
                table: Some(misc::api_service),
                hooks: None,
            }

            ("flowcontrol.apiserver.k8s.io", "v1", "flowschemas") {
                strategy: &cluster::FLOW_CONTROL,
                defaults: Some(flow::flow_schema),
                validation: Validation {
                    create: Some(flowcontrol::create_schema),
                    update: Some(flowcontrol::update_schema),
                    subresources: &[("status", flowcontrol::update_status)],
                },
                warnings: Warnings::NONE,
                table: Some(flowcontrol::flow_schema),
                hooks: None,
            }

            ("flowcontrol.apiserver.k8s.io", "v1", "prioritylevelconfigurations") {
                strategy: &cluster::FLOW_CONTROL,
                defaults: Some(flow::priority_level),
                validation: Validation {
                    create: Some(flowcontrol::create_level),
                    update: Some(flowcontrol::update_level),
                    subresources: &[("status", flowcontrol::update_status)],
                },
                warnings: Warnings::NONE,
                table: Some(flowcontrol::priority_level),
                hooks: None,
            }

            ("coordination.k8s.io", "v1", "leases") {
                strategy: &cluster::LEASE,
                defaults: None,
                validation: Validation {
                    create: Some(coordination::create),
                    update: Some(coordination::update),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::lease),
                hooks: Some(&leases::Leases),
            }

            ("events.k8s.io", "v1", "events") {
                strategy: &core::EVENT_V1,
                defaults: None,
                validation: Validation {
                    create: Some(events::create),
                    update: Some(events::update),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::event_v1),
                hooks: None,
            }
        }
    };
}
