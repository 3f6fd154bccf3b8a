//! The inputs of the attestation service that only the binary has: the image store, and this member's compliance facts.

use std::sync::Arc;

use engenho_apiserver::{Anonymous, Attributes, Identity, Rotation};
use engenho_content::{Credentials, Images, Reference};
use engenho_control::runtime::Kind;
use engenho_host::runtime::Runtime;
use engenho_images::ImageService;
use engenho_kensa::{ApiFacts, AuditFacts, KubeletFacts, MemberFacts};
use engenho_kubelet::Keyring;
use engenho_sekiban::ImageAccess;
use foundation::file;
use revoada_core::Class;
use serde_json::Value;

use super::{Context, ControlPlane, Pods, ReloadableConfig, scanned_files};
use crate::cli::EffectiveConfig;

/// Gives admission the same access to registries as this member's kubelet.
pub(crate) struct MemberImages {
    images: Arc<ImageService>,
    keyring: Keyring,
}

impl MemberImages {
    pub(crate) fn new(cx: &Context<'_>, pods: &Pods) -> Arc<Self> {
        let keyring = Keyring::new(
            cx.paths.kubelet.join("config.json"),
            cx.config.kubelet.tuning.credential_providers.clone(),
        );
        Arc::new(Self {
            images: Arc::clone(&pods.images),
            keyring,
        })
    }
}

#[async_trait::async_trait]
impl ImageAccess for MemberImages {
    async fn store(&self) -> Result<Images, String> {
        self.images.images().await.map_err(|error| format!("{error:#}"))
    }

    async fn credentials(&self, image: &Reference, secrets: &[Value]) -> Vec<Credentials> {
        let secrets = Vec::from_iter(
            secrets
                .iter()
                .filter_map(|secret| Kind::from_json(secret.to_string().as_bytes()).ok().map(Arc::new)),
        );
        let found = self
            .keyring
            .lookup(&secrets, image.registry(), image.repository())
            .await
            .into_iter();
        found
            .filter_map(|auth| {
                Credentials::from_auth_config(
                    &auth.username,
                    &auth.password,
                    &auth.auth,
                    &auth.identity_token,
                    &auth.registry_token,
                )
                .ok()?
            })
            .collect()
    }
}

/// Connects the service, and saves the proof of a fork if this member ever sees one.
pub(crate) fn start(
    cx: &Context<'_>,
    control_plane: &ControlPlane,
    api: &ReloadableConfig,
    effective: &EffectiveConfig,
) {
    let files = scanned_files::inspector(cx, effective);
    let (api, member, config) = (api_facts(cx, api), cx.member.clone(), cx.config);
    let kubelet = (config.runtime != Runtime::None && !cx.is_witness).then(|| KubeletFacts {
        pod_pids_max: config.kubelet.pod_pids_max,
        seccomp_default: config.kubelet.seccomp_default,
        enforces_network_policies: !config.network.without_policies,
    });
    let metrics = config.metrics;
    let facts = move || MemberFacts {
        uid: rustix::process::geteuid().as_raw(),
        files: files(),
        metrics,
        api: (member.class() == Some(Class::Control)).then(&api),
        kubelet: kubelet.clone(),
    };
    control_plane.attestation.connect(&control_plane.local, Box::new(facts));

    let (member, path) = (cx.member.clone(), cx.data_dir.join("chain-fork.json"));
    let save = async move {
        let Ok(fork) = member
            .watch_fork()
            .wait_for(Option::is_some)
            .await
            .map(|fork| fork.as_deref().cloned())
        else {
            return;
        };
        let export = engenho_tameshi::Export {
            bundle: member.bundle(),
            attachments: engenho_tameshi::Attachments {
                fork,
                ..Default::default()
            },
        };
        let write = || anyhow::Ok(file::replace(&path, export.to_json()?, file::PRIVATE)?);
        if let Err(error) = write() {
            tracing::error!(%error, "failed to save the proof of a fork; run `engenho chain export`");
        }
    };
    cx.supervise("fork proof", Box::pin(save));
}

/// The settings are read from the running components, so that a reload shows.
fn api_facts(cx: &Context<'_>, api: &ReloadableConfig) -> impl Fn() -> ApiFacts + use<> {
    let (api, is_hardened, etcd) = (api.clone(), cx.config.is_hardened, &cx.config.etcd);
    let etcd = etcd.address.map(|address| (address, !etcd.insecure));
    let secret_read = Attributes {
        identity: Identity {
            user: "user".to_owned(),
            groups: vec!["system:authenticated".to_owned()],
            ..Default::default()
        },
        resource_request: true,
        verb: "get".to_owned(),
        resource: "secrets".to_owned(),
        namespace: "default".to_owned(),
        ..Default::default()
    };
    move || {
        let pod_security = Arc::clone(&api.pod_security.borrow());
        let users = pod_security
            .exemptions
            .usernames
            .iter()
            .map(|name| format!("user {name}"));
        let classes = pod_security
            .exemptions
            .runtime_classes
            .iter()
            .map(|name| format!("RuntimeClass {name}"));
        let Rotation {
            files_max,
            file_bytes_max,
        } = Rotation::default();
        ApiFacts {
            anonymous_paths: match &*api.authentication.anonymous.borrow() {
                Anonymous::Everywhere => vec!["*".to_owned()],
                Anonymous::Paths(paths) => paths.iter().cloned().collect(),
                Anonymous::Nowhere => Vec::new(),
            },
            has_static_tokens: !api.authentication.tokens.is_empty(),
            authorizers: api.authorizers.types().into_iter().map(str::to_owned).collect(),
            audit: api.audit.as_ref().map(|log| AuditFacts {
                logs_secret_reads: log.logs(&secret_read),
                files_max,
                file_bytes_max,
            }),
            extends_tokens: !is_hardened,
            etcd,
            pod_security: pod_security.defaults.enforce.level.as_str().to_owned(),
            exempt_namespaces: pod_security.exemptions.namespaces.clone(),
            other_exemptions: users.chain(classes).collect(),
        }
    }
}
