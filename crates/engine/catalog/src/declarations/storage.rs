//! Declarations of the kinds of `storage.k8s.io` and `storagemigration.k8s.io`.

#[doc(hidden)]
#[macro_export]
macro_rules! declared_storage_kinds {
    ($field:ident) => {
        $crate::select_declared_field! {
            $field;

            ("storage.k8s.io", "v1", "csidrivers") {
                strategy: &storage::CSI_DRIVER,
                defaults: Some(storage::csi_driver),
                validation: Validation {
                    create: Some(storage::csi::create_driver),
                    update: Some(storage::csi::update_driver),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, features| storage::driver(new, &Value::Null, features)),
                    update: Some(storage::driver),
                    subresources: &[],
                },
                table: Some(storage::csi_driver),
                hooks: None,
            }

            ("storage.k8s.io", "v1", "csinodes") {
                strategy: &storage::CSI_NODE,
                defaults: None,
                validation: Validation {
                    create: Some(storage::csi::create_node),
                    update: Some(storage::csi::update_node),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(storage::csi_node),
                hooks: None,
            }

            ("storage.k8s.io", "v1", "csistoragecapacities") {
                strategy: &storage::CSI_REPORT,
                defaults: None,
                validation: Validation {
                    create: Some(storage::csi::create_capacity),
                    update: Some(storage::csi::update_capacity),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, _| storage::capacity(new)),
                    update: Some(|new, _, _| storage::capacity(new)),
                    subresources: &[],
                },
                table: Some(misc::name_and_creation_time),
                hooks: None,
            }

            ("storage.k8s.io", "v1", "storageclasses") {
                strategy: &Kind::DEFAULT,
                defaults: Some(storage::storage_class),
                validation: Validation {
                    create: Some(storage::class::create),
                    update: Some(storage::class::update),
                    subresources: &[],
                },
                warnings: Warnings {
                    create: Some(|new, _| storage::class(new)),
                    update: Some(|new, _, _| storage::class(new)),
                    subresources: &[],
                },
                table: Some(storage::storage_class),
                hooks: None,
            }

            ("storage.k8s.io", "v1", "volumeattachments") {
                strategy: &storage::VOLUME_ATTACHMENT,
                defaults: Some(storage::volume_attachment),
                validation: Validation {
                    create: Some(storage::attachment::create),
                    update: Some(storage::attachment::update),
                    subresources: &[("status", storage::attachment::update_status)],
                },
                warnings: Warnings::NONE,
                table: Some(storage::volume_attachment),
                hooks: None,
            }

            ("storage.k8s.io", "v1", "volumeattributesclasses") {
                strategy: &Kind::DEFAULT,
                defaults: None,
                validation: Validation {
                    create: Some(storage::class::create_attributes),
                    update: Some(storage::class::update_attributes),
                    subresources: &[],
                },
                warnings: Warnings::NONE,
                table: Some(storage::attributes_class),
                hooks: None,
            }

            ("storagemigration.k8s.io", "v1", "storageversionmigrations") {
                strategy: &storage::VERSION_MIGRATION,
                defaults: None,
                validation: Validation {
                    create: Some(storage::migration::create),
                    update: Some(storage::migration::update),
                    subresources: &[("status", storage::migration::update_status)],
                },
                warnings: Warnings::NONE,
                table: Some(storage::version_migration),
                hooks: None,
            }
        }
    };
}
