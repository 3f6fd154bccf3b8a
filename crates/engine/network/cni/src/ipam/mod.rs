//! Host-local IPAM: pod IP leases in a file that the daemon and the CNI plugin share.
//!
//! The file name contains the kernel's `boot_id`. No pod survives a reboot, so earlier leases are ignored, and a file
//! that was half written at a power loss is never read. Pods get their earlier IPs back through [`AddressClaims`].

mod plan;

use std::path::{Path, PathBuf};

use foundation::file::is_temporary;
use ipnet::IpNet;

pub use self::plan::AddressClaims;
pub(crate) use self::plan::{Lease, LeaseRequest, Leases, gateway};
use crate::error::Error;
use crate::files::{self, Lock};
use crate::kernel;

/// Maximum size of the lease file, in bytes. Enough for several hundred thousand leases.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of leases per node.
const LEASES_MAX: usize = 65_536;

/// The on-disk lease store. Every method blocks, usually for milliseconds and at most for ten seconds.
#[derive(Debug, Clone)]
pub(crate) struct Store {
    dir: PathBuf,
}

impl Store {
    /// Uses the store in `dir`. Reads nothing yet.
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// Reads all leases.
    pub(crate) fn read(&self) -> Result<Leases, Error> {
        self.read_file(&self.path()?)
    }

    /// Allocates one IP from each range to the attachment `key`.
    pub(crate) fn take(&self, key: &str, ranges: &[IpNet], holder: LeaseRequest<'_>) -> Result<Lease, Error> {
        let change = |leases: &mut Leases| {
            if leases.held.len() >= LEASES_MAX {
                return Err(Error::invalid(
                    "number of pods",
                    leases.held.len() + 1,
                    "must be at most 65536 per node",
                ));
            }
            leases.take(key, ranges, holder).map_err(|full| Error::Exhausted {
                range: full.range,
                count: full.count,
            })
        };
        match self.update(change) {
            // Pods that vanished without a detach still hold leases.
            Err(Error::Exhausted { .. }) if !self.release_gone()?.is_empty() => self.update(change),
            taken => taken,
        }
    }

    /// Returns whether leases or claims have been stored since the boot.
    pub(crate) fn exists(&self) -> bool {
        self.path().is_ok_and(|path| path.exists())
    }

    /// Replaces the claims.
    pub(crate) fn set_claims(&self, claims: AddressClaims) -> Result<(), Error> {
        self.update(|leases| {
            leases.claims = claims;
            Ok(())
        })
    }

    /// Releases the IPs of the attachment `key`.
    pub(crate) fn release(&self, key: &str) -> Result<Option<Lease>, Error> {
        if self.read()?.held.contains_key(key) {
            return self.update(|leases| Ok(leases.release(key)));
        }
        Ok(None)
    }

    /// Releases the leases of pods whose network namespace path and host veth are both gone. Returns their keys.
    pub(crate) fn release_gone(&self) -> Result<Vec<String>, Error> {
        let interfaces = kernel::interfaces()?;
        let is_gone = |key: &str, lease: &Lease| !lease.netns.exists() && !interfaces.contains(key);
        if !self.read()?.held.iter().any(|(key, lease)| is_gone(key, lease)) {
            return Ok(Vec::new());
        }
        self.release_if(is_gone)
    }

    /// Removes the lease files of earlier boots, and with `all` also the current one.
    pub(crate) fn clear(&self, all: bool) -> Result<(), Error> {
        let present = self.path()?;
        let entries = match std::fs::read_dir(&self.dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(Error::file(&self.dir)(error)),
        };
        for entry in entries {
            let path = entry.map_err(Error::file(&self.dir))?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_leases = name.trim_start_matches('.').starts_with("leases-");
            if is_leases && !path.file_name().is_some_and(is_temporary) && (all || path != present) {
                files::remove(&path)?;
            }
        }
        Ok(())
    }

    fn release_if(&self, released: impl Fn(&str, &Lease) -> bool) -> Result<Vec<String>, Error> {
        self.update(|leases| {
            let mut gone = Vec::new();
            leases.held.retain(|key, lease| {
                let goes = released(key, lease);
                if goes {
                    gone.push(key.clone());
                }
                !goes
            });
            Ok(gone)
        })
    }

    fn path(&self) -> Result<PathBuf, Error> {
        let boot = foundation::boot::id().map_err(Error::file(Path::new(foundation::boot::ID_PATH)))?;
        Ok(self.dir.join(format!("leases-{boot}.json")))
    }

    fn read_file(&self, path: &Path) -> Result<Leases, Error> {
        match files::read(path, FILE_BYTES_MAX)? {
            Some(content) => serde_json::from_slice(&content).map_err(|error| Error::Content {
                path: path.to_owned(),
                why: format!("{error}. The file can be removed once no pod runs on this host"),
            }),
            None => Ok(Leases::default()),
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut Leases) -> Result<T, Error>) -> Result<T, Error> {
        let path = self.path()?;
        let _lock = Lock::take(self.dir.join("leases.lock"))?;
        let mut leases = self.read_file(&path)?;
        let changed = change(&mut leases)?;
        let content = serde_json::to_vec(&leases).map_err(|error| Error::Content {
            path: path.clone(),
            why: error.to_string(),
        })?;
        files::replace(&path, &content)?;
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::IpAddr;
    use std::thread;

    use super::*;

    fn take(store: &Store, key: &str, netns: &str, range: IpNet) -> Result<IpAddr, Error> {
        let holder = LeaseRequest {
            id: key,
            interface: "eth0",
            netns: Path::new(netns),
            ports: false,
            uid: key,
        };
        store.take(key, &[range], holder).map(|lease| lease.addresses[0])
    }

    #[test]
    fn concurrent_allocations_get_distinct_ips() {
        let dir = tempfile::tempdir().unwrap();
        let range: IpNet = "10.1.0.0/24".parse().unwrap();
        let many = |thread: usize| {
            let store = Store::new(dir.path());
            let one = |pod| take(&store, &format!("{thread}-{pod}"), "/proc/self/ns/net", range).unwrap();
            (0..12).map(one).collect::<Vec<_>>()
        };
        let all: Vec<_> = thread::scope(|scope| {
            let threads: Vec<_> = (0..8).map(|thread| scope.spawn(move || many(thread))).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 96);
        assert_eq!(Store::new(dir.path()).read().unwrap().held.len(), 96);
    }

    #[test]
    fn stale_leases_are_reclaimed_when_the_range_is_exhausted() {
        let dir = tempfile::tempdir().unwrap();
        let (store, range) = (Store::new(dir.path()), "10.1.0.0/30".parse().unwrap());
        let here = "/proc/self/ns/net";
        take(&store, "a", here, range).unwrap();
        let full = take(&store, "b", here, range).unwrap_err();
        assert_eq!(
            full.to_string(),
            "no free IP in pod CIDR 10.1.0.0/30: all 1 addresses are allocated to pods on this node"
        );
        assert!(store.release("a").unwrap().is_some());
        take(&store, "c", "/proc/self/nowhere", range).unwrap();
        take(&store, "d", here, range).unwrap();
        assert_eq!(store.read().unwrap().held.into_keys().collect::<Vec<_>>(), ["d"]);
        assert!(store.release("d").unwrap().is_some());
        assert!(store.release("d").unwrap().is_none());
    }

    #[test]
    fn corrupt_lease_file_error_names_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(dir.path());
        std::fs::write(store.path().unwrap(), "{").unwrap();
        let error = store.read().unwrap_err().to_string();
        assert!(error.contains("leases-") && error.contains("can be removed"), "{error}");
        std::fs::write(dir.path().join("leases-earlier.json"), "?").unwrap();
        let left = |all| {
            store.clear(all).unwrap();
            std::fs::read_dir(dir.path()).unwrap().count()
        };
        assert_eq!((left(false), left(true)), (1, 0));
    }
}
