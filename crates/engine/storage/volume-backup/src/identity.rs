//! The identity of the repository at a location. Members compare it, because a path that is the same on every machine
//! leads to another directory on one that has not mounted the share.

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

/// A member's knowledge of the repository at a location.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Identity {
    /// The directory or URL, with the S3 endpoint.
    pub location: String,
    /// The repository's ID. It is empty if the member has not used the repository, or only with an older release.
    pub id: String,
    /// Time at which the repository became that of the location, or 0 if the member has not used it.
    pub since_ms: u64,
    /// True if an administrator has put it in the place of another.
    pub is_chosen: bool,
}

/// What the cluster expects at a location.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Expected {
    /// `None` if no member has used the location.
    pub identity: Option<Identity>,
    /// A member that has used that repository. It is another one if possible.
    pub node: String,
    /// True if `node` is another member.
    pub is_shared: bool,
}

impl Expected {
    /// Combines the members' identities of `location`. The last chosen repository wins, or else the first used.
    pub(crate) fn of(location: &str, own_node: &str, known: &[(&str, Identity)]) -> Self {
        let used = known
            .iter()
            .filter(|(_, known)| known.location == location && known.since_ms > 0);
        let winner = used.min_by_key(|(node, known)| {
            let rank = if known.is_chosen {
                u64::MAX - known.since_ms
            } else {
                known.since_ms
            };
            (
                known.id.is_empty(),
                !known.is_chosen,
                rank,
                &known.id,
                *node == own_node,
            )
        });
        winner.map_or_else(Self::default, |(node, identity)| Self {
            identity: Some(identity.clone()),
            node: (*node).to_owned(),
            is_shared: *node != own_node,
        })
    }

    /// Fails unless the repository with the ID `found`, or a missing one, is as expected.
    pub(crate) fn check(&self, found: Option<&str>) -> Result<()> {
        let Some(Identity { location, id, .. }) = &self.identity else {
            return Ok(());
        };
        let advice = if self.is_shared {
            "mount its disk, or replace it with `engenho volume backup --new-repository`"
        } else {
            "mount its disk, or replace it with `engenho volume backup`"
        };
        let node = &self.node;
        match found {
            Some(found) if id.is_empty() || found == id => Ok(()),
            Some(found) => {
                bail!("{location} has the backup repository {found:.8}, not {id:.8}, which node {node} used: {advice}")
            }
            None => bail!("the backup repository {location}, which node {node} used, is gone: {advice}"),
        }
    }

    /// Returns the identity to remember after the use of the repository `id`.
    pub(crate) fn after_use(&self, location: &str, id: &str, now_ms: u64) -> Identity {
        let replaced = self.identity.as_ref().filter(|known| !known.id.is_empty());
        match replaced {
            Some(known) if known.id == id => known.clone(),
            _ => Identity {
                location: location.to_owned(),
                id: id.to_owned(),
                // The choice must win even if this clock is behind.
                since_ms: replaced.map_or(now_ms, |known| now_ms.max(known.since_ms.saturating_add(1))),
                is_chosen: replaced.is_some(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(id: &str, since_ms: u64) -> Identity {
        Identity {
            location: "/share".into(),
            id: id.into(),
            since_ms,
            is_chosen: false,
        }
    }

    #[test]
    fn first_repository_is_expected_until_another_is_chosen() {
        let mut known = vec![("n1", identity("", 0))];
        let expected = |known: &[(&str, Identity)]| Expected::of("/share", "n1", known);
        expected(&known).check(None).expect("nobody has used the location");

        known.push(("n2", identity("", 1)));
        assert!(expected(&known).check(None).is_err() && expected(&known).check(Some("any")).is_ok());

        known.extend([("n3", identity("stray", 9)), ("n1", identity("a", 5))]);
        assert!(!expected(&known).is_shared);
        known.push(("n4", expected(&known).after_use("/share", "a", 20)));
        assert_eq!(expected(&known).node, "n4");
        assert!(expected(&known).check(Some("a")).is_ok() && expected(&known).check(Some("stray")).is_err());
        Expected::of("/other", "n1", &known).check(None).unwrap();

        for id in ["b", "c"] {
            known.push(("n5", expected(&known).after_use("/share", id, 2)));
            assert!(expected(&known).check(Some(id)).is_ok() && expected(&known).check(Some("a")).is_err());
        }
    }
}
