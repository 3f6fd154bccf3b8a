//! Restore of one file or folder of a claim's backup into a directory of this machine. Everything here blocks.

mod writer;

use std::io::{self, BufReader, Read};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes};
use engenho_client::{Body, Client, Status, read_body};
use engenho_restic::Repository;
use engenho_volume_backup::ClaimName;
use engenho_volume_backup::restore::reader::Scope;
use engenho_volume_backup::restore::records::{self, Receiver, Record};
use engenho_volume_backup::restore::request::{self, FileQuery, Sources};
use http::header;
use http_body_util::BodyExt;
use serde::Serialize;
use serde_json::json;
use tokio::runtime::Handle;

use self::writer::Writer;
pub use self::writer::Written;
use crate::{Origin, Source, call, choice, plan};

/// It exceeds the S3 outage that a member waits out.
const SILENCE_MAX: Duration = Duration::from_secs(16 * 60);
const FAILURE_BYTES_MAX: usize = 64 << 10;

/// The access to the backups.
pub enum Backups<'a> {
    /// A control member reads them. Another thread must drive the runtime.
    Cluster(Client, Handle),
    /// The destination of the cluster with this id.
    Direct(&'a Repository, &'a str),
}

/// The restore of one file or folder.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FilePlan {
    /// The claim.
    pub claim: ClaimName,
    /// The path from the root of its volume.
    pub path: String,
    /// The backup.
    pub source: Source,
    /// The number of files, folders and links.
    pub entries: u64,
    /// The sum of the files' lengths.
    pub bytes: u64,
    /// The path that is created.
    pub target: PathBuf,
    /// The new name of what is at `target` now, if anything is.
    pub moved_to: Option<PathBuf>,
    /// Things that the user should know.
    pub warnings: Vec<String>,
}

impl FilePlan {
    /// Returns a noun phrase for the backup. `time` formats Unix milliseconds.
    pub fn describe_source(&self, time: &dyn Fn(u64) -> String) -> String {
        plan::describe_source(&self.source, time)
    }
}

/// Returns a path within a volume in its plain form, which is empty for the root.
fn normalize(path: &str) -> Result<PathBuf> {
    ensure!(!path.is_empty(), "the path is empty: give `/` for the whole volume");
    let parts = Path::new(path).components().filter_map(|part| match part {
        Component::Normal(name) => Some(Ok(name)),
        Component::RootDir | Component::CurDir => None,
        _ => Some(Err(anyhow::anyhow!(
            "the path {path:?} contains `..`: give it from the root of the volume"
        ))),
    });
    parts.collect()
}

impl Backups<'_> {
    /// Chooses the newest backup at a time, and finds `path` in it. It writes nothing.
    pub fn plan(&self, claim: &ClaimName, path: &str, out: &Path, at_ms: Option<u64>, now_ms: u64) -> Result<FilePlan> {
        let path = normalize(path)?;
        let sources = self.sources(claim.namespace())?;
        let own = sources
            .sources
            .iter()
            .filter(|it| it.claim == claim.name() && !it.is_withheld);
        let (kept, backups): (Vec<_>, Vec<_>) = own.partition(|it| matches!(it.origin, Origin::Kept(_)));
        let Some(source) = choice::newest_backup(&backups, at_ms) else {
            let cause = match sources.unreadable.first() {
                Some(fault) => fault.clone(),
                None if backups.is_empty() && !kept.is_empty() => format!(
                    "it has only kept data: bring that back with `engenho restore pvc/{} -n {}`",
                    claim.name(),
                    claim.namespace()
                ),
                None => plan::lack(&sources, &backups, claim.name()),
            };
            bail!("found no backup of {claim}: {cause}");
        };
        choice::require_intact(source, &backups)?;
        let target = std::path::absolute(out)?.join(path.file_name().unwrap_or(claim.name().as_ref()));
        let exists = match target.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            found => found
                .map(|_| true)
                .with_context(|| format!("failed to use {}: pass another --out", out.display()))?,
        };
        let warnings = sources
            .unreadable
            .iter()
            .map(|fault| format!("newer backups may exist, because {fault}"));
        let mut plan = FilePlan {
            claim: claim.clone(),
            path: format!("/{}", path.display()),
            source: source.clone(),
            entries: 0,
            bytes: 0,
            moved_to: exists.then(|| target.with_added_extension(format!("replaced-{now_ms}"))),
            target,
            warnings: warnings
                .chain(source.caveat.iter().map(|caveat| format!("the backup {caveat}")))
                .collect(),
        };
        let mut size = (0, 0);
        self.send(&plan, false, &mut |record, _| {
            if let Record::Size(entries, bytes) = record {
                size = (entries, bytes);
            }
            Ok(())
        })?;
        (plan.entries, plan.bytes) = size;
        Ok(plan)
    }

    /// Writes the file or folder. It appears under its name only once it is complete. `progress` gets the bytes so far.
    pub fn restore(&self, plan: &FilePlan, progress: &mut dyn FnMut(u64)) -> Result<Written> {
        let failed = || format!("failed to write {}", plan.target.display());
        let mut writer = Writer::create(&plan.target, plan.path == "/").with_context(failed)?;
        self.send(plan, true, &mut |record, data| {
            match record {
                Record::Entry(entry) => writer.add(entry),
                _ => writer.write(data).map(&mut *progress),
            }
            .with_context(failed)
        })?;
        writer.commit(plan.moved_to.as_deref()).with_context(failed)
    }

    fn sources(&self, namespace: &str) -> Result<Sources> {
        let (repository, cluster) = match self {
            Self::Cluster(client, runtime) => return runtime.block_on(crate::sources(client, namespace)),
            Self::Direct(repository, cluster) => (repository, cluster),
        };
        let mut found = Sources::default();
        Scope::new(cluster, namespace).list(repository, &mut |record, _| {
            match record {
                Record::Source(source) => found.sources.push(*source),
                Record::Unlabelled(id) => found.unreadable.push(format!("the backup {id:.8} is damaged")),
                _ => {}
            }
            Ok(())
        })?;
        Ok(found)
    }

    fn send(&self, plan: &FilePlan, wants_content: bool, receive: Receiver<'_>) -> Result<()> {
        let Origin::Backup { repository, id } = plan.source.origin.clone() else {
            bail!("only a backup has single files");
        };
        let query = FileQuery {
            repository,
            id,
            path: plan.path.clone(),
            wants_content,
        };
        let namespace = plan.claim.namespace();
        let (client, runtime) = match self {
            Self::Cluster(client, runtime) => (client, runtime),
            Self::Direct(repository, cluster) => {
                return Scope::new(cluster, namespace).send(repository, &query, receive);
            }
        };
        let request = http::Request::post(format!("{}/{}", request::path(namespace), request::FILES));
        let request = request.header(header::CONTENT_TYPE, "application/json");
        let request = request.body(Bytes::from(json!(query).to_string()))?;
        let body = runtime.block_on(call("read the backup", async {
            let (head, body) = client.send(request).await?.into_parts();
            if head.status.is_success() {
                return Ok(body);
            }
            Err(Status::from_response(head.status.as_u16(), &read_body(body, FAILURE_BYTES_MAX).await?).into())
        }))?;
        let response = Response {
            runtime,
            body,
            chunk: Bytes::new(),
        };
        records::read(&mut BufReader::new(response), receive)
    }
}

/// The body of a response, for blocking reads.
struct Response<'a> {
    runtime: &'a Handle,
    body: Body,
    chunk: Bytes,
}

impl Read for Response<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = async { tokio::time::timeout(SILENCE_MAX, self.body.frame()).await };
            let Some(frame) = self.runtime.block_on(next)? else {
                return Ok(0);
            };
            self.chunk = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
        }
        (&mut self.chunk).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use engenho_restic::{BackupRequest, Location};

    use super::*;

    #[test]
    fn file_and_folder_come_back_and_a_wrong_path_lists_its_neighbours() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        fs::create_dir_all(at("in/uploads")).unwrap();
        let content = [vec![0; 1 << 20], b"logo".to_vec(), vec![0; 1 << 20]].concat();
        fs::write(at("in/uploads/logo.png"), &content).unwrap();
        std::os::unix::fs::symlink(at("in/uploads"), at("in/link")).unwrap();
        let repository = Repository::open_or_create(Location::Directory(at("repository")), "secret").unwrap();
        let keys = [
            "claim-uid",
            "volume",
            "generation",
            "storage-class",
            "capacity",
            "access-mode",
        ];
        let tags = ["engenho=files", "cluster=c", "claim=shop/data"]
            .map(str::to_owned)
            .into_iter();
        let request = BackupRequest {
            path: "/shop/data".into(),
            tags: tags.chain(keys.map(|key| format!("{key}=1"))).collect(),
            ..BackupRequest::default()
        };
        repository.backup(&at("in"), &request).unwrap();
        let backups = Backups::Direct(&repository, "c");
        let restore = |claim: &str, path: &str| {
            let plan = backups.plan(&claim.parse().unwrap(), path, &at("out"), None, 7)?;
            backups.restore(&plan, &mut drop)
        };
        for (path, written) in [
            ("uploads/logo.png", "logo.png"),
            ("./uploads/", "uploads/logo.png"),
            ("/", "data/uploads/logo.png"),
        ] {
            restore("shop/data", path).unwrap();
            assert!(fs::read(at("out").join(written)).unwrap() == content, "{path}");
        }
        fs::write(at("out/logo.png"), "edited").unwrap();
        restore("shop/data", "uploads/logo.png").unwrap();
        assert_eq!(fs::read(at("out/logo.png.replaced-7")).unwrap(), b"edited");
        for (claim, path, words) in [
            ("shop/data", "uploads/Logo.jpg", "\"logo.png\""),
            ("shop/data", "link/logo.png", "has no"),
            ("shop/data", "../data/uploads", "`..`"),
            ("bank/data", "uploads", "no backup"),
        ] {
            let error = restore(claim, path).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }

        let warnings = |claim: &str| {
            backups
                .plan(&claim.parse().unwrap(), "/", &at("out"), None, 7)
                .unwrap()
                .warnings
        };
        for (claim, namespace_uid) in [("shop/old", "earlier"), ("shop/new", "later")] {
            let mut request = request.clone();
            request.tags.retain(|tag| !tag.starts_with("claim="));
            request
                .tags
                .extend([format!("claim={claim}"), format!("namespace-uid={namespace_uid}")]);
            repository.backup(&at("in"), &request).unwrap();
        }
        assert_eq!(
            warnings("shop/old"),
            ["the backup is of an earlier namespace of this name"]
        );
        assert_eq!(warnings("shop/new"), [""; 0]);
    }
}
