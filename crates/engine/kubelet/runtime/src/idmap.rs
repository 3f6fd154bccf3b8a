//! UID and GID mappings of pod user namespaces (`hostUsers: false`). Pure.

use engenho_cri::v1;

/// Mapping of a user namespace's UIDs and GIDs to host IDs.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct IdMap {
    uids: Vec<v1::IdMapping>,
    gids: Vec<v1::IdMapping>,
}

/// An invalid user namespace configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IdMapError {
    #[error("the pod's user namespace has no {0} ID mapping for root")]
    NoRoot(&'static str),
    #[error("a pod with a user namespace cannot use the host's network, PID or IPC namespace")]
    SharesMachine,
    #[error("the ID mappings of mount {0} differ from those of the pod's user namespace")]
    OtherMap(String),
}

impl IdMap {
    /// Maps `length` IDs from 0 to the host IDs starting at `first`.
    pub(crate) fn range(first: u32, length: u32) -> IdMap {
        let mapping = v1::IdMapping {
            host_id: first,
            container_id: 0,
            length,
        };
        IdMap {
            uids: vec![mapping],
            gids: vec![mapping],
        }
    }

    /// Returns the mapping that a pod requests, or `None` if it uses the host's user namespace.
    pub(crate) fn of(options: &v1::NamespaceOption) -> Result<Option<IdMap>, IdMapError> {
        let asked = options.userns_options.as_ref();
        let Some(users) = asked.filter(|users| users.mode() != v1::NamespaceMode::Node && !is_default(users)) else {
            return Ok(None);
        };
        let of_machine = [options.network(), options.pid(), options.ipc()];
        if of_machine.contains(&v1::NamespaceMode::Node) {
            return Err(IdMapError::SharesMachine);
        }
        let map = IdMap {
            uids: users.uids.clone(),
            gids: users.gids.clone(),
        };
        match (root(&map.uids), root(&map.gids)) {
            (None, _) => Err(IdMapError::NoRoot("user")),
            (_, None) => Err(IdMapError::NoRoot("group")),
            _ => Ok(Some(map)),
        }
    }

    /// Returns the host UID and GID of the pod's root user.
    pub(crate) fn root(&self) -> (u32, u32) {
        (
            root(&self.uids).unwrap_or_default(),
            root(&self.gids).unwrap_or_default(),
        )
    }

    /// Returns the contents of `uid_map` and `gid_map`.
    pub(crate) fn files(&self) -> [String; 2] {
        let lines = |map: &[v1::IdMapping]| {
            map.iter()
                .map(|one| format!("{} {} {}\n", one.container_id, one.host_id, one.length))
                .collect()
        };
        [lines(&self.uids), lines(&self.gids)]
    }
}

/// Returns whether the message has only protobuf default values.
fn is_default(users: &v1::UserNamespace) -> bool {
    users.uids.is_empty() && users.gids.is_empty() && users.mode() == v1::NamespaceMode::Pod
}

fn root(map: &[v1::IdMapping]) -> Option<u32> {
    let has_root = |one: &&v1::IdMapping| one.container_id == 0 && one.length > 0;
    map.iter().find(has_root).map(|one| one.host_id)
}

/// Returns whether a mount is idmapped. Its mapping must equal the pod's.
pub(crate) fn is_mapped(mount: &v1::Mount, pod: Option<&IdMap>) -> Result<bool, IdMapError> {
    let asked = (&mount.uid_mappings, &mount.gid_mappings);
    match pod {
        _ if asked.0.is_empty() && asked.1.is_empty() => Ok(false),
        Some(pod) if asked == (&pod.uids, &pod.gids) => Ok(true),
        _ => Err(IdMapError::OtherMap(mount.container_path.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(users: Option<v1::UserNamespace>) -> v1::NamespaceOption {
        v1::NamespaceOption {
            pid: v1::NamespaceMode::Container as i32,
            userns_options: users,
            ..Default::default()
        }
    }

    fn users(mode: v1::NamespaceMode, container_id: u32) -> v1::UserNamespace {
        let mapping = v1::IdMapping {
            host_id: 70_000,
            container_id,
            length: 10,
        };
        v1::UserNamespace {
            mode: mode as i32,
            uids: vec![mapping],
            gids: vec![mapping],
        }
    }

    #[test]
    fn user_namespace_is_created_only_on_request() {
        assert_eq!(IdMap::of(&options(None)), Ok(None));
        assert_eq!(IdMap::of(&options(Some(v1::UserNamespace::default()))), Ok(None));
        let machine = users(v1::NamespaceMode::Node, 0);
        assert_eq!(IdMap::of(&options(Some(machine))), Ok(None));
        let own = options(Some(users(v1::NamespaceMode::Pod, 0)));
        let map = IdMap::of(&own).expect("a map").expect("own users");
        assert_eq!(map, IdMap::range(70_000, 10));
        assert_eq!(
            (map.root(), map.files()[1].as_str()),
            ((70_000, 70_000), "0 70000 10\n")
        );

        let without_root = options(Some(users(v1::NamespaceMode::Pod, 5)));
        assert_eq!(IdMap::of(&without_root), Err(IdMapError::NoRoot("user")));
        let with_host = v1::NamespaceOption {
            network: v1::NamespaceMode::Node as i32,
            ..own
        };
        assert_eq!(IdMap::of(&with_host), Err(IdMapError::SharesMachine));
    }

    #[test]
    fn mount_mappings_must_match_the_pod() {
        let pod = IdMap::range(70_000, 10);
        let mount = |map: Option<&IdMap>| v1::Mount {
            uid_mappings: map.map(|map| map.uids.clone()).unwrap_or_default(),
            gid_mappings: map.map(|map| map.gids.clone()).unwrap_or_default(),
            ..Default::default()
        };
        assert_eq!(is_mapped(&mount(None), Some(&pod)), Ok(false));
        assert_eq!(is_mapped(&mount(Some(&pod)), Some(&pod)), Ok(true));
        assert!(is_mapped(&mount(Some(&pod)), None).is_err());
        assert!(is_mapped(&mount(Some(&IdMap::range(1, 10))), Some(&pod)).is_err());
    }
}
