//! The properties of a setting, which make up its row in [`SETTINGS`].

use engenho_kensa::FileRole;

use crate::setting_table::SETTINGS;

/// The owner of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingClass {
    /// Each member has its own value.
    Machine,
    /// The cluster stores it, and `engenho config set` changes it.
    Cluster,
    /// The cluster gets it from its first member, and keeps it.
    Creation,
    /// The cluster stores the value that a member's flag announces.
    Announced,
}

impl SettingClass {
    /// Returns the name that the manual and `engenho config show` use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Machine => "machine",
            Self::Cluster => "cluster",
            Self::Creation => "cluster, at creation",
            Self::Announced => "cluster, by flag",
        }
    }
}

/// The members on which a setting has an effect. Another member warns if it gets the flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UsedBy {
    /// Every member.
    All,
    /// Every member but a witness, which has no API server, controllers, Node or image sharing.
    Serving,
    /// Control members.
    Control,
    /// Members that run pods.
    Pods,
    /// Members that run pods and have a schedule of volume backups.
    Schedule,
    /// Members that keep snapshots or volume backups in S3.
    S3,
}

/// The members that get the cluster's value of a setting. Control members always do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SentTo {
    /// No others.
    ControlMembers,
    /// Also members of the class node.
    Nodes,
    /// Also members of the class node, if the cluster has a repository for volume backups.
    NodesWithRepository,
    /// Also members of the class node, if that repository is in S3.
    NodesWithS3,
    /// Also members of the class node, and witnesses.
    AllMembers,
}

/// The properties of a setting, besides the definition of its flag.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// The long flag without its dashes.
    pub key: &'static str,
    pub class: SettingClass,
    pub used_by: UsedBy,
    pub sent_to: SentTo,
    pub is_live: bool,
    pub is_shared: bool,
    pub is_secret: bool,
    pub guards_access: bool,
    pub grants_access: bool,
    pub opens_backups: bool,
    pub scanned_as: Option<FileRole>,
    pub dev_advice: Option<&'static str>,
}

/// Returns a row of the class [`SettingClass::Machine`].
pub(super) const fn machine(key: &'static str, used_by: UsedBy) -> Setting {
    Setting::new(key, SettingClass::Machine, used_by)
}

/// Returns a row of the class [`SettingClass::Cluster`].
pub(super) const fn cluster(key: &'static str, used_by: UsedBy) -> Setting {
    Setting::new(key, SettingClass::Cluster, used_by)
}

/// Returns a row of the class [`SettingClass::Creation`].
pub(super) const fn creation(key: &'static str, used_by: UsedBy) -> Setting {
    Setting::new(key, SettingClass::Creation, used_by)
}

/// Returns a row of the class [`SettingClass::Announced`].
pub(super) const fn announced(key: &'static str, used_by: UsedBy) -> Setting {
    Setting::new(key, SettingClass::Announced, used_by)
}

impl Setting {
    /// Returns the row of a key, or `None` if there is no such key.
    pub fn find(key: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|row| row.key == key)
    }

    const fn new(key: &'static str, class: SettingClass, used_by: UsedBy) -> Self {
        Self {
            key,
            class,
            used_by,
            sent_to: SentTo::ControlMembers,
            is_live: false,
            is_shared: false,
            is_secret: false,
            guards_access: false,
            grants_access: false,
            opens_backups: false,
            scanned_as: None,
            dev_advice: None,
        }
    }

    /// Sends the cluster's value to more than the control members.
    pub(super) const fn sent_to(self, sent_to: SentTo) -> Self {
        Self { sent_to, ..self }
    }

    /// A change takes effect without a restart. The member's configuration reload applies it.
    pub(super) const fn live(self) -> Self {
        Self { is_live: true, ..self }
    }

    /// All members must have the same value. They gossip its digest, and `engenho status` warns about differences.
    pub(super) const fn shared(self) -> Self {
        Self {
            is_shared: true,
            ..self
        }
    }

    /// The setting's file, or else its value, is never shown.
    pub(super) const fn secret(self) -> Self {
        Self {
            is_secret: true,
            ..self
        }
    }

    /// Without the setting, a member would serve the API under other rules.
    pub(super) const fn guards_access(self) -> Self {
        Self {
            guards_access: true,
            ..self
        }
    }

    /// The setting guards access, and is a source of credentials.
    pub(super) const fn grants_access(self) -> Self {
        Self {
            guards_access: true,
            grants_access: true,
            ..self
        }
    }

    /// The setting opens the repository of volume backups, which a node uses through a control member.
    pub(super) const fn opens_backups(self) -> Self {
        Self {
            opens_backups: true,
            ..self
        }
    }

    /// The compliance scan checks the mode and owner of the setting's file. Members of every version must know the
    /// role, so use the closest one.
    pub(super) const fn scanned(self, role: FileRole) -> Self {
        Self {
            scanned_as: Some(role),
            ..self
        }
    }

    /// `engenho dev` refuses the setting with this advice, instead of passing it to its members.
    pub(super) const fn not_in_dev(self, advice: &'static str) -> Self {
        Self {
            dev_advice: Some(advice),
            ..self
        }
    }
}
