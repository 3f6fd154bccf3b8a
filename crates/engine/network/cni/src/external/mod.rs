//! External CNI plugins: loads the network configuration, runs the plugin chain, and caches the results, like libcni.

mod conflist;
mod exec;

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use foundation::ordered::Order;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::conflist::{ConfList, kind};
use self::exec::{Invocation, find};
use crate::attachment::{AttachResult, Attachment, check_id};
use crate::bandwidth::Bandwidth;
use crate::blocking::blocking;
use crate::capabilities::{BandwidthEntry, PortMappingEntry};
use crate::error::Error;
use crate::files;
use crate::kernel::Namespace;
use crate::network::POD_INTERFACE;
use crate::options::{ExternalCni, Options};

/// Maximum size of a configuration or cache file, in bytes.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// File extensions of CNI configurations.
const ENDINGS: [&str; 3] = ["conflist", "conf", "json"];

/// The plugin chain of a CNI configuration directory.
#[derive(Debug, Clone)]
pub(crate) struct ExternalPlugins {
    conf_dir: PathBuf,
    bin_dirs: Vec<PathBuf>,
    /// Directory of the cached attachments, one file per sandbox.
    records: PathBuf,
}

/// The configuration and arguments of a sandbox's `ADD`. `DEL` reuses them, even if the configuration has changed
/// since.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct CachedAttachment {
    list: ConfList,
    netns: PathBuf,
    interface: String,
    arguments: String,
    capabilities: Value,
    /// Result of the last plugin. `None` if `ADD` did not complete.
    result: Option<Value>,
}

impl ExternalPlugins {
    /// Uses the directories in `foreign`. Reads nothing yet.
    pub(crate) fn new(foreign: &ExternalCni, state_dir: &Path) -> Self {
        Self {
            conf_dir: foreign.conf_dir.clone(),
            bin_dirs: foreign.bin_dirs.clone(),
            records: state_dir.join("attached"),
        }
    }

    /// Uses the directories that engenho's own plugin is installed in, if it is.
    pub(crate) fn installed(options: &Options) -> Option<Self> {
        let install = options.install.as_ref().filter(|_| options.foreign.is_none())?;
        let dirs = ExternalCni {
            conf_dir: install.conf_dir.clone(),
            bin_dirs: install.bin_dirs.clone(),
        };
        Some(Self::new(&dirs, &options.state_dir))
    }

    /// Returns true if `ADD` has started for the sandbox, and `DEL` has not completed.
    pub(crate) fn has_attached(&self, id: &str) -> bool {
        self.path(id).exists()
    }

    /// Checks that the configuration and the plugin binaries exist, and calls `STATUS` if the version has it.
    pub(crate) async fn ready(&self) -> Result<(), Error> {
        let list = self.configuration().await?;
        for plugin in &list.plugins {
            find(kind(plugin), &self.bin_dirs)?;
        }
        if !list.supports("1.1.0") {
            return Ok(());
        }
        let call = self.call("STATUS", "", "", "", "");
        for plugin in &list.plugins {
            call.run(kind(plugin), &list.request(plugin, &Value::Null, None))
                .await?;
        }
        Ok(())
    }

    /// Attaches a pod (`ADD`). Rolls back on failure.
    pub(crate) async fn attach(&self, pod: &Attachment) -> Result<AttachResult, Error> {
        pod.validate()?;
        let list = self.configuration().await?;
        let inside = Namespace::open(&pod.netns)?.kernel().await?;
        if let Some(loopback) = inside.link("lo").await? {
            inside.up(loopback.index, "lo").await?;
        }
        let bandwidth = Bandwidth::of_annotations(&pod.annotations)?;
        let ports: Vec<PortMappingEntry> = pod.ports.iter().map(PortMappingEntry::from).collect();
        let mut capabilities = json!({"io.kubernetes.cri.pod-annotations": pod.annotations});
        if !ports.is_empty() {
            capabilities["portMappings"] = json!(ports);
        }
        if bandwidth != Bandwidth::default() {
            capabilities["bandwidth"] = json!(BandwidthEntry::from(bandwidth));
        }
        let mut record = CachedAttachment {
            list,
            netns: pod.netns.clone(),
            interface: pod.interface.clone(),
            arguments: arguments(pod),
            capabilities,
            result: None,
        };
        self.save_attachment(&pod.id, &record).await?;
        let added = self.add(&pod.id, &record).await.and_then(|result| {
            let addresses = addresses(&result, &pod.interface);
            if addresses.is_empty() {
                return Err(Error::Damaged("the CNI plugins returned no IP address".to_owned()));
            }
            record.result = Some(result);
            Ok(AttachResult { addresses })
        });
        let added = match added {
            Ok(attached) => self.save_attachment(&pod.id, &record).await.map(|()| attached),
            Err(error) => Err(error),
        };
        if added.is_err()
            && let Err(error) = self.detach(&pod.id, Some(&pod.netns)).await
        {
            tracing::warn!(%error, sandbox = pod.id, "failed to clean up after a failed network attachment");
        }
        added
    }

    /// Detaches a pod (`DEL`). Succeeds if it is not attached.
    pub(crate) async fn detach(&self, id: &str, netns: Option<&Path>) -> Result<(), Error> {
        check_id(id)?;
        let record = match self.load_attachment(id).await? {
            Some(record) => record,
            // The cache entry may be lost while the pod is still attached, so use the current configuration.
            None => match self.configuration().await {
                Ok(list) => CachedAttachment {
                    list,
                    netns: netns.map(Path::to_owned).unwrap_or_default(),
                    interface: POD_INTERFACE.to_owned(),
                    arguments: String::new(),
                    capabilities: Value::Null,
                    result: None,
                },
                Err(Error::NotReady(_)) => return Ok(()),
                Err(error) => return Err(error),
            },
        };
        let netns = Some(record.netns.to_string_lossy())
            .filter(|_| record.netns.exists())
            .unwrap_or_default();
        let call = self.call("DEL", id, &netns, &record.interface, &record.arguments);
        let previous = record.result.as_ref().filter(|_| record.list.supports("0.4.0"));
        for plugin in record.list.plugins.iter().rev() {
            call.run(
                kind(plugin),
                &record.list.request(plugin, &record.capabilities, previous),
            )
            .await?;
        }
        files::remove(&self.path(id))
    }

    /// Detaches every sandbox that is not in `ids`.
    pub(crate) async fn detach_others(&self, ids: &[String]) -> Result<(), Error> {
        let known = self.known()?;
        let kept: BTreeSet<&String> = ids.iter().collect();
        let mut first = Ok(());
        for id in known.iter().filter(|id| !kept.contains(id)) {
            first = first.and(self.detach(id, None).await);
        }
        first
    }

    /// Detaches every sandbox that is not in `ids`, then lets the plugins collect garbage (`GC`).
    pub(crate) async fn retain(&self, ids: &[String]) -> Result<(), Error> {
        self.detach_others(ids).await?;
        let list = match self.configuration().await {
            Ok(list) if list.supports("1.1.0") && list.collects => list,
            Ok(_) | Err(Error::NotReady(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        let valid: Vec<Value> = ids
            .iter()
            .map(|id| json!({"containerID": id, "ifname": POD_INTERFACE}))
            .collect();
        let call = self.call("GC", "", "", "", "");
        for plugin in &list.plugins {
            let mut request = list.request(plugin, &Value::Null, None);
            request["cni.dev/valid-attachments"] = json!(valid);
            call.run(kind(plugin), &request).await?;
        }
        Ok(())
    }

    async fn add(&self, id: &str, record: &CachedAttachment) -> Result<Value, Error> {
        let netns = record.netns.to_string_lossy();
        let call = self.call("ADD", id, &netns, &record.interface, &record.arguments);
        let mut result = None;
        for plugin in &record.list.plugins {
            let request = record.list.request(plugin, &record.capabilities, result.as_ref());
            let mut answer = call.run(kind(plugin), &request).await?.unwrap_or_else(|| json!({}));
            // Some plugins omit the version.
            if answer.is_object() && answer.get("cniVersion").is_none() {
                answer["cniVersion"] = json!(record.list.version);
            }
            result = Some(answer);
        }
        result.ok_or_else(|| Error::NotReady(format!("the CNI network {} has no plugins", record.list.name)))
    }

    fn call<'a>(
        &'a self,
        command: &'a str,
        id: &'a str,
        netns: &'a str,
        interface: &'a str,
        arguments: &'a str,
    ) -> Invocation<'a> {
        Invocation {
            command,
            id,
            netns,
            interface,
            arguments,
            bin_dirs: &self.bin_dirs,
        }
    }

    /// Loads the first configuration in lexical order, as runtimes do.
    async fn configuration(&self) -> Result<ConfList, Error> {
        let dir = self.conf_dir.clone();
        blocking(move || {
            let Some(path) = configurations(&dir)?.into_iter().next() else {
                return Err(Error::NotReady(format!(
                    "no CNI configuration found in {}",
                    dir.display()
                )));
            };
            let wrong = |path: &Path| {
                let path = path.to_owned();
                move |why: String| Error::Content { path, why }
            };
            let text = files::read(&path, FILE_BYTES_MAX)?.unwrap_or_default();
            let mut list = ConfList::parse(&text).map_err(wrong(&path))?;
            if list.open {
                for path in configurations(&dir.join(&list.name))? {
                    let text = files::read(&path, FILE_BYTES_MAX)?.unwrap_or_default();
                    let plugin = serde_json::from_slice(&text).map_err(|error| wrong(&path)(error.to_string()))?;
                    list.add(plugin).map_err(wrong(&path))?;
                }
            }
            Ok(list)
        })
        .await
    }

    fn path(&self, id: &str) -> PathBuf {
        self.records.join(format!("{id}.json"))
    }

    async fn save_attachment(&self, id: &str, record: &CachedAttachment) -> Result<(), Error> {
        let (path, dir, content) = (self.path(id), self.records.clone(), serde_json::to_vec(record));
        blocking(move || {
            files::private_dir(&dir)?;
            let content = content.map_err(|error| Error::Content {
                path: path.clone(),
                why: error.to_string(),
            })?;
            files::replace(&path, &content)
        })
        .await
    }

    async fn load_attachment(&self, id: &str) -> Result<Option<CachedAttachment>, Error> {
        let path = self.path(id);
        blocking(move || {
            let Some(content) = files::read(&path, FILE_BYTES_MAX)? else {
                return Ok(None);
            };
            let record = serde_json::from_slice(&content);
            if let Err(error) = &record {
                // Truncated by a power loss, which also ended the pod.
                tracing::warn!(%error, path = %path.display(), "ignoring a corrupt cached CNI result");
            }
            Ok(record.ok())
        })
        .await
    }

    /// Returns the IDs of the attached sandboxes.
    fn known(&self) -> Result<Vec<String>, Error> {
        let names = names(&self.records)?;
        Ok(names
            .iter()
            .filter_map(|name| name.strip_suffix(".json"))
            .map(str::to_owned)
            .collect())
    }
}

/// Returns the `CNI_ARGS` that Kubernetes plugins expect.
fn arguments(pod: &Attachment) -> String {
    let Attachment {
        id,
        namespace,
        name,
        uid,
        ..
    } = pod;
    format!(
        "IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};K8S_POD_INFRA_CONTAINER_ID={id};K8S_POD_UID={uid}"
    )
}

/// Returns the IPs of the pod's interface in a CNI result. An IP without an interface index belongs to the pod.
fn addresses(result: &Value, interface: &str) -> Vec<IpAddr> {
    let is_pods = |ip: &&Value| match ip["interface"].as_u64().and_then(|at| usize::try_from(at).ok()) {
        Some(at) => {
            let of = &result["interfaces"][at];
            of["name"] == interface && of["sandbox"].as_str().is_some_and(|sandbox| !sandbox.is_empty())
        }
        None => true,
    };
    let ips = result["ips"].as_array().into_iter().flatten().filter(is_pods);
    let texts = ips.filter_map(|ip| ip["address"].as_str());
    texts
        .filter_map(|text| Some(text.parse::<IpNet>().ok()?.addr()))
        .collect()
}

/// Returns the configuration files in `dir`, in lexical order.
fn configurations(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let is = |name: &&String| {
        name.rsplit_once('.')
            .is_some_and(|(_, ending)| ENDINGS.contains(&ending))
    };
    Ok(names(dir)?.iter().filter(is).map(|name| dir.join(name)).collect())
}

/// Returns the sorted file names in `dir`, or none if it does not exist.
fn names(dir: &Path) -> Result<Vec<String>, Error> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Error::file(dir)(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        names.push(
            entry
                .map_err(Error::file(dir))?
                .file_name()
                .to_string_lossy()
                .into_owned(),
        );
    }
    names.order();
    Ok(names)
}
