//! Declarations of the kinds of authentication, authorization and certificates.

#[doc(hidden)]
#[macro_export]
macro_rules! declared_auth_kinds {
    ($field:ident) => {
        $crate::select_declared_field! {
            $field;

            ("authentication.k8s.io", "v1", "selfsubjectreviews") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation::NONE,
                warnings: Warnings::NONE,
                table: None,
                hooks: None,
            }

            ("authentication.k8s.io", "v1", "tokenreviews") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation::NONE,
                warnings: Warnings::NONE,
                table: None,
                hooks: None,
            }

            ("authorization.k8s.io", "v1", "localsubjectaccessreviews") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation {
                    create: Some(authorization::create_local_access),
                    update: None,
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: None,
                hooks: None,
            }

            ("authorization.k8s.io", "v1", "selfsubjectaccessreviews") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation {
                    create: Some(authorization::create_self_access),
                    update: None,
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: None,
                hooks: None,
            }

            ("authorization.k8s.io", "v1", "selfsubjectrulesreviews") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation::NONE,
                warnings: Warnings::NONE,
                table: None,
                hooks: None,
            }

            ("authorization.k8s.io", "v1", "subjectaccessreviews") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation {
                    create: Some(authorization::create_access),
                    update: None,
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: None,
                hooks: None,
            }

            ("rbac.authorization.k8s.io", "v1", "clusterrolebindings") {
                strategy: &cluster::RBAC,
                defaults: Some(rbac::binding),
                validation: Validation {
                    create: Some(|object, _| rbac::create("clusterrolebindings", object)),
                    update: Some(|new, old, features| rbac::update("clusterrolebindings", new, old, features)),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::binding),
                hooks: Some(&rbac::Rbac),
            }

            ("rbac.authorization.k8s.io", "v1", "clusterroles") {
                strategy: &cluster::RBAC,
                defaults: None,
                validation: Validation {
                    create: Some(|object, _| rbac::create("clusterroles", object)),
                    update: Some(|new, old, features| rbac::update("clusterroles", new, old, features)),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::name_and_creation_time),
                hooks: Some(&rbac::Rbac),
            }

            ("rbac.authorization.k8s.io", "v1", "rolebindings") {
                strategy: &cluster::RBAC,
                defaults: Some(rbac::binding),
                validation: Validation {
                    create: Some(|object, _| rbac::create("rolebindings", object)),
                    update: Some(|new, old, features| rbac::update("rolebindings", new, old, features)),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::binding),
                hooks: Some(&rbac::Rbac),
            }

            ("rbac.authorization.k8s.io", "v1", "roles") {
                strategy: &cluster::RBAC,
                defaults: None,
                validation: Validation {
                    create: Some(|object, _| rbac::create("roles", object)),
                    update: Some(|new, old, features| rbac::update("roles", new, old, features)),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::name_and_creation_time),
                hooks: Some(&rbac::Rbac),
            }

            ("certificates.k8s.io", "v1", "certificatesigningrequests") {
                strategy: &certificates::SIGNING_REQUEST,
                defaults: None,
                validation: Validation {
                    create: Some(certificates::create),
                    update: Some(certificates::update),
                    subresources: &[
                        ("status", certificates::update_status),
                        ("approval", certificates::update_approval),
                    ],
                },
                warnings: Warnings::NONE,
                table: Some(misc::signing_request),
                hooks: None,
            }

            ("certificates.k8s.io", "v1", "clustertrustbundles") {
                strategy: &certificates::TRUST_BUNDLE,
                defaults: None,
                validation: Validation {
                    create: Some(certificates::trust_bundle::create),
                    update: Some(certificates::trust_bundle::update),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(misc::trust_bundle),
                hooks: None,
            }

            ("certificates.k8s.io", "v1", "podcertificaterequests") {
                strategy: &certificates::POD_REQUEST,
                defaults: Some(core::pod_certificate_request),
                validation: Validation {
                    create: Some(certificates::pod_request::create),
                    update: Some(certificates::pod_request::update),
                    subresources: &[("status", certificates::pod_status::update)],
                },
                warnings: Warnings::NONE,
                table: Some(misc::pod_certificate_request),
                hooks: Some(&pod_certificates::PodCertificateRequests),
            }
        }
    };
}
