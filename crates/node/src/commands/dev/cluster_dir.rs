//! Directory and port allocation of a development cluster.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use engenho_engine::volumes::Protected;

use crate::cli::{EffectiveConfig, Origin};
use crate::commands::snapshot::note;
use crate::output::{CommandError, clean};

/// Returns the directory that the user chose with `--dir` or `--data-dir`. A flag wins over a variable or a key.
pub fn chosen<'a>(
    dir: Option<&'a Path>,
    data_dir: &'a Path,
    flags: &EffectiveConfig,
) -> Result<Option<&'a Path>, CommandError> {
    let origin = flags.origin("data-dir");
    if origin == Origin::Default || dir.is_some() && (origin != Origin::Flag || flags.origin("dir") == Origin::Flag) {
        return Ok(dir);
    }
    if !super::discovery::holds_member(data_dir) {
        return Ok(Some(data_dir));
    }
    let problem = format!(
        "{} is the data directory of one member, or is not accessible",
        data_dir.display()
    );
    if origin == Origin::Flag {
        return Err(CommandError::usage(
            problem,
            "set --data-dir to a new directory, or to that of an earlier development cluster",
        ));
    }
    // The setting is meant for this machine's member.
    note(&clean(&format!(
        "warning: {problem}; using a temporary directory, unless you pass --dir"
    )));
    Ok(None)
}

/// A directory that contains one data directory per member.
pub struct ClusterDir {
    path: PathBuf,
    temporary: bool,
}

impl ClusterDir {
    /// Opens the given directory, or creates a temporary one that [`ClusterDir::close`] removes unless `keep` is set.
    pub fn open(given: Option<&Path>, keep: bool, has_pods: bool) -> Result<Self, CommandError> {
        let failed = |path: &Path, error: &io::Error| {
            CommandError::failed(
                format!("failed to create {}: {error}", path.display()),
                "set --dir to a writable directory",
            )
        };
        if let Some(given) = given {
            let path = std::path::absolute(given).map_err(|error| failed(given, &error))?;
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&path)
                .map_err(|error| failed(&path, &error))?;
            return Ok(Self { path, temporary: false });
        }
        // /tmp is often a tmpfs, where images would use up memory.
        let on_disk = has_pods && std::env::var_os("TMPDIR").is_none() && Path::new("/var/tmp").is_dir();
        let base = if on_disk {
            PathBuf::from("/var/tmp")
        } else {
            std::env::temp_dir()
        };
        for attempt in 0..100 {
            let path = base.join(format!("engenho-dev-{}-{attempt}", std::process::id()));
            match fs::DirBuilder::new().mode(0o700).create(&path) {
                Ok(()) => return Ok(Self { path, temporary: !keep }),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(failed(&path, &error)),
            }
        }
        Err(failed(&base, &io::ErrorKind::AlreadyExists.into()))
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the directory if it is temporary, except for what is still mounted in it. All members must have exited.
    pub fn close(self) {
        if self.temporary
            && let Err(error) = Protected::new([]).and_then(|mounts| mounts.remove_rest(&self.path))
        {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove the temporary directory");
        }
    }
}

/// One member's addresses, all on loopback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ports {
    /// API (TCP).
    pub api: SocketAddr,
    /// Mesh (UDP).
    pub mesh: SocketAddr,
    /// Metrics (TCP).
    pub metrics: SocketAddr,
}

/// Returns three currently free ports per member, starting at `base`.
pub fn free_ports(members: usize, base: u16) -> Result<Vec<Ports>, CommandError> {
    let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut found = Vec::with_capacity(members);
    let mut candidate = base;
    while found.len() < members {
        let Some(next) = candidate.checked_add(3) else {
            return Err(CommandError::failed(
                format!("not enough free ports at or above {base}"),
                "choose a lower --base-port, or fewer --nodes",
            ));
        };
        let ports = Ports {
            api: at(candidate),
            mesh: at(candidate + 1),
            metrics: at(candidate + 2),
        };
        let free = TcpListener::bind(ports.api).is_ok()
            && UdpSocket::bind(ports.mesh).is_ok()
            && TcpListener::bind(ports.metrics).is_ok();
        if free {
            found.push(ports);
        }
        candidate = next;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_in_use_are_skipped() {
        let (taken, port) = loop {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let port = listener.local_addr().unwrap().port();
            if (1024..60_000).contains(&port) {
                break (listener, port);
            }
        };
        let ports = free_ports(3, port).unwrap();
        assert_eq!(ports.len(), 3);
        assert!(ports.iter().all(|ports| ports.api.port() > port));
        drop(taken);
        assert!(free_ports(3, 65_530).is_err());
    }

    #[test]
    fn data_dir_is_used_unless_it_belongs_to_a_member() {
        let dir = tempfile::tempdir().unwrap();
        let flags = |line: &str| {
            crate::cli::parse(&Vec::from_iter(line.split(' ').map(Into::into)))
                .unwrap()
                .effective
        };
        let given = flags("engenho dev --data-dir x");
        let other = Some(Path::new("y"));
        assert_eq!(chosen(None, dir.path(), &flags("engenho dev")).unwrap(), None);
        assert_eq!(chosen(None, dir.path(), &given).unwrap(), Some(dir.path()));
        assert_eq!(
            chosen(other, dir.path(), &flags("engenho dev --data-dir x --dir y")).unwrap(),
            other
        );
        fs::write(dir.path().join("member.key"), "").unwrap();
        assert_eq!(chosen(None, dir.path(), &given).unwrap_err().exit_code(), 2);
    }

    #[test]
    fn only_a_temporary_directory_is_removed() {
        let cluster_dir = ClusterDir::open(None, false, false).unwrap();
        let path = cluster_dir.path().to_path_buf();
        assert!(path.is_dir());
        cluster_dir.close();
        assert!(!path.exists());
        let dir = tempfile::tempdir().unwrap();
        let cluster_dir = ClusterDir::open(Some(&dir.path().join("a")), false, false).unwrap();
        let path = cluster_dir.path().to_path_buf();
        cluster_dir.close();
        assert!(path.is_dir(), "a directory passed with --dir is kept");
    }
}
