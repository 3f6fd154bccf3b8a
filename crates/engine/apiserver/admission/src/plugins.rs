//! The names of the admission plugins, and the set of those that are enabled.

/// Declares [`Plugin`], whose variants have upstream's names.
macro_rules! plugins {
    (default: $($on:ident),+; optional: $($off:ident),+;) => {
        /// An admission plugin that engenho implements.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Plugin {
            $($on,)+
            $($off,)+
        }

        impl Plugin {
            /// All plugins.
            pub const ALL: &'static [Self] = &[$(Self::$on,)+ $(Self::$off,)+];
            const DEFAULT: &'static [Self] = &[$(Self::$on,)+];

            /// Returns the name that `--enable-admission-plugins` uses.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$on => stringify!($on),)+
                    $(Self::$off => stringify!($off),)+
                }
            }
        }
    };
}

plugins! {
    default: NamespaceLifecycle, LimitRanger, ServiceAccount, TaintNodesByCondition, PodSecurity, Priority,
        DefaultTolerationSeconds, DefaultStorageClass, StorageObjectInUseProtection, PersistentVolumeClaimResize,
        RuntimeClass, CertificateApproval, CertificateSigning, ClusterTrustBundleAttest, CertificateSubjectRestriction,
        DefaultIngressClass, PodTopologyLabels, NodeDeclaredFeatureValidator, PodResizeValidator,
        MutatingAdmissionPolicy, MutatingAdmissionWebhook, ValidatingAdmissionPolicy, ValidatingAdmissionWebhook,
        ResourceQuota;
    optional: NamespaceExists, NodeRestriction, OwnerReferencesPermissionEnforcement;
}

/// The enabled admission plugins. The default is that of a member: upstream's and NodeRestriction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plugins(u64);

impl Default for Plugins {
    fn default() -> Self {
        Self::upstream().with(Plugin::NodeRestriction, true)
    }
}

impl Plugins {
    /// Returns the plugins that kube-apiserver enables by default.
    pub fn upstream() -> Self {
        let all = Plugin::DEFAULT.iter();
        all.fold(Self(0), |plugins, plugin| plugins.with(*plugin, true))
    }

    /// Enables or disables a plugin.
    #[must_use]
    pub const fn with(self, plugin: Plugin, is_enabled: bool) -> Self {
        let bit = 1 << plugin as u32;
        Self(if is_enabled { self.0 | bit } else { self.0 & !bit })
    }

    /// Returns whether a plugin is enabled.
    pub const fn has(self, plugin: Plugin) -> bool {
        self.0 & (1 << plugin as u32) != 0
    }
}
