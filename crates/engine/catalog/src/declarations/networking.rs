//! Declarations of the kinds of `networking.k8s.io` and `discovery.k8s.io`.

#[doc(hidden)]
#[macro_export]
macro_rules! declared_networking_kinds {
    ($field:ident) => {
        $crate::select_declared_field! {
            $field;

            ("networking.k8s.io", "v1", "ingressclasses") {
                strategy: &networking::SPEC_ONLY,
                defaults: Some(networking::ingress_class),
                validation: Validation {
                    create: Some(networking::ingress_class::create),
                    update: Some(networking::ingress_class::update),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(networking::ingress_class),
                hooks: None,
            }

            ("networking.k8s.io", "v1", "ingresses") {
                strategy: &networking::INGRESS,
                defaults: None,
                validation: Validation {
                    create: Some(networking::ingress::create),
                    update: Some(networking::ingress::update),
                    subresources: &[("status", networking::ingress::update_status)],
                },
                warnings: Warnings {
                    create: Some(|new, _| network::create_ingress(new)),
                    update: None,
                    subresources: &[("status", network::load_balancer_status)],
                },
                table: Some(networking::ingress),
                hooks: None,
            }

            ("networking.k8s.io", "v1", "ipaddresses") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation {
                    create: Some(networking::addresses::create_ip_address),
                    update: Some(networking::addresses::update_ip_address),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(networking::ip_address),
                hooks: None,
            }

            ("networking.k8s.io", "v1", "networkpolicies") {
                strategy: &networking::SPEC_ONLY,
                defaults: Some(networking::network_policy),
                validation: Validation {
                    create: Some(networking::policy::create),
                    update: Some(networking::policy::update),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, _| network::policy(new)),
                    update: Some(|new, _, _| network::policy(new)),
                    subresources: &[],
                },
                table: Some(networking::network_policy),
                hooks: None,
            }

            ("networking.k8s.io", "v1", "servicecidrs") {
                strategy: &networking::SERVICE_CIDR,
                defaults: None,
                validation: Validation {
                    create: Some(networking::addresses::create_service_cidr),
                    update: Some(networking::addresses::update_service_cidr),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(networking::service_cidr),
                hooks: None,
            }

            ("discovery.k8s.io", "v1", "endpointslices") {
                strategy: &networking::ENDPOINT_SLICE,
                defaults: Some(networking::endpoint_slice),
                validation: Validation {
                    create: Some(discovery::create),
                    update: Some(discovery::update),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, _| network::create_slice(new)),
                    update: Some(|new, _, _| network::slice_addresses(new)),
                    subresources: &[],
                },
                table: Some(networking::endpoint_slice),
                hooks: None,
            }
        }
    };
}
