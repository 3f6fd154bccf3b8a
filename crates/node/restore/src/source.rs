//! The choice between the history and a recovery point, and the reading of the earlier objects.

use std::time::Duration;

use anyhow::{Result, bail};
use engenho_history::api::{At, EntriesQuery, ObjectsQuery, Page, Past, Selector, Unavailable};
use foundation::failure::refused;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::api::{Cluster, failure};
use crate::journal::RESTORED_FROM;
use crate::kinds::{CRDS, NAMESPACES};
use crate::wire::{Item, OBJECT_BYTES_MAX, POINT_PATH, PointReply};

/// Time in which a member must download and read a recovery point.
const POINT_TIMEOUT: Duration = Duration::from_secs(1800);
/// Maximum number of pages of the history. Each has about 4 MiB.
const PAGES_MAX: usize = OBJECT_BYTES_MAX >> 22;

/// The moment that is restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Source {
    /// The history, at the time that the user named.
    History {
        /// Unix milliseconds.
        time_ms: u64,
        /// The store's revision then.
        revision: u64,
    },
    /// The history, just before a deletion began.
    Deletion {
        /// Unix milliseconds.
        time_ms: u64,
        /// The store's revision then.
        revision: u64,
    },
    /// A recovery point.
    RecoveryPoint {
        /// Unix milliseconds.
        time_ms: u64,
    },
}

impl Source {
    /// Returns the time in Unix milliseconds.
    pub fn time_ms(self) -> u64 {
        match self {
            Self::History { time_ms, .. } | Self::Deletion { time_ms, .. } | Self::RecoveryPoint { time_ms } => time_ms,
        }
    }
}

/// The selected objects as they were.
pub(crate) struct Earlier {
    pub source: Source,
    pub items: Vec<Item<Value>>,
    /// The resources whose objects are left out, besides those that the user may not read.
    pub withheld: Vec<String>,
}

impl Earlier {
    /// Returns the creation of the Namespace, or 0 if that is unknown, or if a restore has brought it back.
    pub(crate) fn founded_ms(&self) -> u64 {
        let namespace = self.items.iter().find(|item| item.resource == NAMESPACES);
        let metadata = namespace.map(|item| &item.object["metadata"]);
        let metadata = metadata.filter(|it| it["annotations"][RESTORED_FROM] != it["name"]);
        let created = metadata.and_then(|it| it["creationTimestamp"].as_str()?.parse::<jiff::Timestamp>().ok());
        created.map_or(0, |created| created.as_millisecond().unsigned_abs())
    }

    /// Returns the error for a subject that cannot be restored from this moment. `state` is a clause without the time.
    pub(crate) fn lacks(&self, state: &str, is_tenant: bool) -> anyhow::Error {
        let time = foundation::human::rfc3339(self.source.time_ms() / 1000 * 1000);
        let moment = match self.source {
            Source::RecoveryPoint { .. } => format!("in the recovery point of {time}"),
            _ => format!("at {time}"),
        };
        // The server does not tell a tenant whether an earlier namespace of that name had the objects.
        let (or_hidden, or_ask) = match is_tenant && self.items.is_empty() {
            true => (
                ", or the namespace was deleted since, which hides that state from you",
                ", or ask an administrator to restore it",
            ),
            false => ("", ""),
        };
        refused(format!(
            "{state} {moment}{or_hidden}: run `engenho history` to find another time for --at{or_ask}"
        ))
    }
}

/// The moment that a command asks for.
#[derive(Clone, Copy)]
pub(crate) enum Wanted {
    Continued(Source),
    Time(u64),
    BeforeDeletion,
    NewestPoint,
}

/// Reads the selected objects. `title` names them in errors.
pub(crate) async fn read(cluster: &Cluster, selector: &Selector, wanted: Wanted, title: &str) -> Result<Earlier> {
    let (at, point_ms) = match wanted {
        Wanted::Continued(Source::RecoveryPoint { time_ms }) => (None, Some(time_ms)),
        Wanted::Continued(source @ (Source::History { revision, .. } | Source::Deletion { revision, .. })) => {
            return match history(cluster, selector, At::Revision(revision)).await? {
                Ok(earlier) => Ok(Earlier { source, ..earlier }),
                Err(why) => Err(refused(format!(
                    "the interrupted restore of {title} cannot continue ({why}): pass --at with another time"
                ))),
            };
        }
        Wanted::Time(time_ms) => (Some(At::Time(time_ms)), Some(time_ms)),
        Wanted::BeforeDeletion => (Some(At::BeforeDeletion), None),
        Wanted::NewestPoint => (None, None),
    };
    let gap = match at {
        Some(at) => match history(cluster, selector, at).await? {
            Ok(earlier) => return Ok(earlier),
            Err(why @ Unavailable::AmbiguousTime) => return Err(refused(why.to_string())),
            Err(why) => Some(why),
        },
        None => None,
    };
    point(cluster, selector, point_ms).await?.map_err(|why| {
        refused(match gap {
            Some(gap) => format!(
                "found no earlier state of {title} ({}; {}): see `engenho history` and `engenho backup list` for the times \
                 that --at can restore",
                cause(&gap.to_string()),
                cause(&why)
            ),
            None => format!(
                "found no recovery point for {title} ({}): run `engenho history` to find the change, and pass its time \
                 as --at",
                cause(&why)
            ),
        })
    })
}

/// Returns an error's text without its advice.
fn cause(text: &str) -> &str {
    text.split(": ").next().unwrap_or(text)
}

async fn history(cluster: &Cluster, selector: &Selector, at: At) -> Result<Result<Earlier, Unavailable>> {
    let mut query = ObjectsQuery {
        selector: selector.clone(),
        at,
        next: None,
    };
    let mut earlier: Option<Earlier> = None;
    for _ in 0..PAGES_MAX {
        let page = match cluster.read(&query.url()).await {
            Ok(Past::Found(page)) => page,
            Ok(Past::Unavailable(why)) => return Ok(Err(why)),
            Err(error) if error.is_not_found() => return Ok(Err(Unavailable::FormatLevel)),
            Err(error) => return Err(failure("read the history", &error)),
        };
        let (time_ms, revision) = (page.time_ms, page.revision);
        let mut all = earlier.take().unwrap_or(Earlier {
            source: match at {
                At::BeforeDeletion => Source::Deletion { time_ms, revision },
                _ => Source::History { time_ms, revision },
            },
            items: Vec::new(),
            withheld: Vec::new(),
        });
        all.withheld.extend(page.withheld);
        all.items.extend(page.items.into_iter().map(|item| Item {
            resource: item.resource,
            object: item.object,
        }));
        if page.next.is_none() {
            return Ok(Ok(all));
        }
        query.next = page.next;
        earlier = Some(all);
    }
    bail!(too_large())
}

pub(crate) fn too_large() -> String {
    let limit = OBJECT_BYTES_MAX >> 20;
    format!("the objects have more than {limit} MiB: restore them one at a time")
}

/// Reads the newest point that is not after `at_ms`, or returns the reason that there is none.
async fn point(cluster: &Cluster, selector: &Selector, at_ms: Option<u64>) -> Result<Result<Earlier, String>> {
    let at_ms = at_ms.map(|at_ms| at_ms.to_string());
    let parameters = [
        ("namespace", &selector.namespace),
        ("resource", &selector.resource),
        ("name", &selector.name),
        ("atMs", &at_ms),
    ];
    let parameters = parameters.map(|(name, value)| (name, value.as_deref().unwrap_or_default()));
    let url = engenho_history::api::url(POINT_PATH, &parameters);
    match cluster.read_within(&url, POINT_TIMEOUT).await {
        Ok(PointReply::Found { time_ms, items }) => Ok(Ok(Earlier {
            source: Source::RecoveryPoint { time_ms },
            items,
            withheld: Vec::new(),
        })),
        Ok(PointReply::Missing(why)) => Ok(Err(why)),
        Ok(PointReply::Failed(why)) => bail!(why),
        Err(error) => Err(failure("read the recovery point", &error)),
    }
}

/// Returns a CRD from the history, if that has it and the user may read it.
pub(crate) async fn crd(cluster: &Cluster, name: &str, at: At) -> Result<Option<Value>> {
    let selector = Selector {
        namespace: None,
        resource: Some(CRDS.to_owned()),
        name: Some(name.to_owned()),
    };
    let earlier = history(cluster, &selector, at).await?;
    Ok(earlier.ok().and_then(|mut it| it.items.pop()).map(|item| item.object))
}

/// Fails unless the history records changes, because only it keeps the objects that a restore replaces.
pub(crate) async fn require_history(cluster: &Cluster, selector: &Selector) -> Result<()> {
    let query = EntriesQuery {
        selector: selector.clone(),
        limit: Some(1),
        ..EntriesQuery::default()
    };
    let page = cluster.read::<Page>(&query.url()).await;
    match page.map_err(|error| failure("read the history", &error))?.unavailable {
        Some(why) => Err(refused(format!(
            "the objects that this restore replaces could not be kept, because {why}"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_is_told_that_an_earlier_namespace_is_hidden() {
        let earlier = Earlier {
            source: Source::RecoveryPoint { time_ms: 1500 },
            items: Vec::new(),
            withheld: Vec::new(),
        };
        let text = |is_tenant| earlier.lacks("shop did not exist", is_tenant).to_string();
        let start = "shop did not exist in the recovery point of 1970-01-01T00:00:01Z";
        assert!(text(false).starts_with(&format!("{start}: run ")), "{}", text(false));
        assert!(text(true).starts_with(&format!("{start}, or the namespace was deleted since")));
        assert!(text(true).ends_with("ask an administrator to restore it"));
    }
}
