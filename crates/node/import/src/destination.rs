//! The engenho cluster that receives an import.

use engenho_client::KubeContext;
use engenho_import_plan::Target;
use engenho_import_target::{Client, Error, Facts, Phase};
use engenho_import_volumes::{Member, Outcome, Pass, Progress, Stage, move_adopted, transfer};
use engenho_mounts::local_path::Inventory;
use foundation::failure::{Failure, FailureKind, refused};
use futures_util::future::LocalBoxFuture;

use crate::reader::Reader;

/// An administrator's connection to the target of an import.
pub struct Destination {
    pub(crate) client: Client,
    pub(crate) reader: Reader,
    pub(crate) member: Member,
    /// The admin API, through the API server.
    pub(crate) members: engenho_admin::Client,
    /// The cluster's state when it was opened.
    pub(crate) facts: Facts,
}

/// The member that runs on this machine, which may belong to another cluster than the target.
pub struct LocalMember {
    /// The ID of its cluster.
    pub cluster: String,
    /// Its name.
    pub name: String,
}

impl Destination {
    /// Connects to the cluster. `inventory` has the volumes of this machine.
    pub fn open(
        context: &KubeContext,
        local: Option<LocalMember>,
        inventory: Inventory,
    ) -> LocalBoxFuture<'_, anyhow::Result<Self>> {
        Box::pin(async move {
            let api = engenho_client::Client::from(kube::Client::try_from(context.load().await?)?);
            let client = Client::new(api.clone());
            let facts = client.facts().await.map_err(failure)?;
            let node = local
                .filter(|local| local.cluster == facts.cluster)
                .map(|local| local.name);
            let asked = client.clone();
            let reader = Reader::open(context).await?;
            let member = Member {
                reader: Box::new(reader.clone()),
                client: api,
                node,
                inventory,
                has_finished: Box::new(move || Box::pin(has_finished(asked.clone()))),
            };
            Ok(Self {
                client,
                reader,
                member,
                members: engenho_admin::Client::open(&engenho_admin::Target::Cluster(context.clone())).await?,
                facts,
            })
        })
    }

    /// Returns the client of the admin API.
    pub fn admin(&self) -> &engenho_admin::Client {
        &self.members
    }

    /// Returns the stage of a pass over the volumes alone. Fails if there has been no import.
    pub fn volume_stage(&self) -> anyhow::Result<Stage> {
        Ok(if self.import()?.phase < Phase::Finishing {
            Stage::Last
        } else {
            Stage::Finished
        })
    }

    /// Copies or checks the imported volumes of this machine.
    pub fn transfer_volumes<'a>(
        &'a self,
        pass: &'a Pass,
        progress: Progress<'a>,
    ) -> LocalBoxFuture<'a, anyhow::Result<Vec<Outcome>>> {
        transfer(&self.member, pass, progress)
    }

    /// Moves this machine's adopted volumes out of the source's directories.
    pub fn move_volumes<'a>(
        &'a self,
        pass: &'a Pass,
        progress: Progress<'a>,
    ) -> LocalBoxFuture<'a, anyhow::Result<Vec<Outcome>>> {
        move_adopted(&self.member, pass, progress)
    }

    /// Returns the directories that the removal of the source must not delete. Fails during an import.
    pub fn needed_directories(&self) -> LocalBoxFuture<'_, anyhow::Result<Vec<std::path::PathBuf>>> {
        Box::pin(async move {
            if self
                .facts
                .import
                .as_ref()
                .is_some_and(|import| import.phase < Phase::Finishing)
            {
                return Err(refused(
                    "the import still needs its source: run `engenho import finish` first",
                ));
            }
            engenho_import_volumes::needed_directories(&self.member).await
        })
    }

    pub(crate) fn import(&self) -> anyhow::Result<&engenho_import_target::Progress> {
        let import = self.facts.import.as_ref();
        import.ok_or_else(|| refused("this cluster has no import: run `engenho import --from KUBECONFIG` first"))
    }

    pub(crate) fn target(&self) -> Target {
        let facts = self.facts.clone();
        Target {
            version: facts.version,
            service_cidrs: facts.service_cidrs,
            pod_cidrs: facts.pod_cidrs,
            node_ports: facts.node_ports.0..=facts.node_ports.1,
            domain: facts.domain,
            nodes: facts.nodes,
        }
    }

    /// Returns the reason why this source cannot be imported here, with its remedy.
    pub(crate) async fn obstacle(&self, source: &Reader, source_uid: &str) -> anyhow::Result<Option<String>> {
        // An import brings the uid of kube-system along, but never this Service.
        let service = "/api/v1/namespaces/default/services/kubernetes";
        if source.uid(service).await? == self.reader.uid(service).await? {
            let text = "the source and the target are the same cluster: pass the old cluster's kubeconfig to --from";
            return Ok(Some(text.to_owned()));
        }
        let other = self.facts.import.as_ref().filter(|import| import.source != source_uid);
        Ok(self.facts.obstacle.clone().or(other.map(|import| {
            format!(
                "this cluster holds an import from another cluster, at {}: use that cluster's kubeconfig, or a new engenho cluster",
                import.server
            )
        })))
    }
}

async fn has_finished(client: Client) -> anyhow::Result<bool> {
    let import = client.facts().await.map_err(failure)?.import;
    Ok(import.is_none_or(|import| import.phase >= Phase::Finishing))
}

/// Gives an error of the target its exit code.
pub(crate) fn failure(error: Error) -> anyhow::Error {
    let (kind, message) = match error {
        Error::Refused(message) => (FailureKind::Refused, message),
        Error::NoQuorum(message) => (FailureKind::NoQuorum, message),
        Error::Failed(message) => (FailureKind::Failed, message),
    };
    Failure { kind, message }.into()
}
