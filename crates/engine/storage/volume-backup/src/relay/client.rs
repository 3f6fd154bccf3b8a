//! The job's or command's end of a relay. Its member answers each frame with an error text, empty if there is none, and
//! then with the response.

use std::io::{self, BufReader, Read};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::Result;
use bytes::Bytes;
use engenho_client::Client;
use engenho_client::KubeContext;
use engenho_restic::Repository;
use engenho_restic::relay::Link;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
use kube::ResourceExt;
use parking_lot::Mutex;

use super::{Errand, GRANT_ANNOTATION, GRANT_NAMESPACE, Purpose, read_frame, write_frame};
use crate::protocol::Request;
use crate::share::Room;
use crate::{RepositoryConfig, api, transfer};

struct Connection(Mutex<BufReader<UnixStream>>);

impl Link for Connection {
    fn exchange(&self, request: &[u8]) -> io::Result<Bytes> {
        let mut member = self.0.lock();
        let lost = |error| io::Error::other(format!("lost the connection to the member ({error}): try again"));
        write_frame(member.get_mut(), request).map_err(lost)?;
        let failure = read_frame(&mut *member).map_err(lost)?;
        if !failure.is_empty() {
            return Err(io::Error::other(String::from_utf8_lossy(&failure).into_owned()));
        }
        read_frame(&mut *member).map_err(lost)
    }
}

impl Drop for Connection {
    /// Waits until the relay has released its lock, which would prevent a prune.
    fn drop(&mut self) {
        let member = self.0.get_mut();
        if member.get_ref().shutdown(Shutdown::Write).is_ok() {
            let _ = member.read_exact(&mut [0]);
        }
    }
}

/// Opens a repository through the member in `data_dir`. Also returns the room of a backup. Blocks.
pub(crate) fn open(data_dir: &Path, purpose: Purpose) -> Result<(Repository, Room)> {
    let mut member = transfer::connect(data_dir)?;
    let room = transfer::exchange(&mut member, &Request::Relay(Box::new(purpose)))?;
    let repository = Repository::open_relayed(Box::new(Connection(Mutex::new(member))))?;
    Ok((repository, room))
}

/// Opens the repository of the schedule for reading, on a member of the class node. A Secret that exists meanwhile shows
/// the control member that an administrator asks.
pub async fn open_for_restore(
    kubeconfig: &KubeContext,
    node: &str,
    data_dir: &Path,
    config: &RepositoryConfig,
) -> Result<Repository> {
    let client = Client::from(kube::Client::try_from(kubeconfig.load().await?)?);
    let secrets = client.namespaced::<Secret>(GRANT_NAMESPACE);
    let mut grant = Secret::default();
    grant.metadata.generate_name = Some("volume-restore-".to_owned());
    grant.annotations_mut().insert(GRANT_ANNOTATION.into(), node.into());
    let name = api::call("allow the restore", secrets.create(&grant)).await?.name_any();
    let purpose = Purpose::Schedule(config.location.clone(), Errand::Restore(name.clone()));
    let data_dir = data_dir.to_owned();
    let opened = tokio::task::spawn_blocking(move || open(&data_dir, purpose)).await;
    let options = DeleteOptions::default();
    let deleted = api::call("delete the Secret of the restore", secrets.delete(&name, &options)).await;
    let (repository, _) = opened??;
    deleted.map(|()| repository)
}
