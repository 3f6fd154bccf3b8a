//! Hot reload of the configuration file and the files that it refers to, on a change and on SIGHUP.
//!
//! Each file is loaded independently. An invalid file keeps its last valid content in effect and raises a warning.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use engenho_apiconfig::{admission, audit, authorization, file};
use engenho_images::ImageService;
use engenho_settings::config::{LiveConfig, Mode, RunConfig};
use engenho_settings::document::without_memory_paths;
use engenho_settings::overlay::{Loaded, Overlay};
use engenho_settings::source::{ConfigSource, check_files, digest};
use engenho_settings::{Settings, machine_config};
use foundation::finding::{Finding, Findings};

use super::components::{Context, Pods, ReloadableConfig};
use super::host::HostMonitor;
use crate::cli::{self, ConfigKey, EffectiveConfig, ParseError};
use crate::commands::Command;

/// Polling interval. A file is loaded only after two polls agree, so that a half-written file is skipped.
const INTERVAL: Duration = Duration::from_millis(300);
/// Period of the polls on the shared timer while every file is loaded. With the second poll, a change applies within 1 s.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Number of polls after which an invalid configuration file is retried, because the error may be in a file that it
/// refers to.
const POLLS_PER_RETRY: u32 = 10;
/// Number of polls after which a refused authentication configuration is retried, because its issuer may be back.
const POLLS_PER_ISSUER_RETRY: u32 = 50;

/// Validates the settings that `into_config` does not: the log filter, and the authentication, authorization, admission
/// and audit files.
pub fn check(config: &RunConfig) -> Result<()> {
    engenho_cli::logging::set_level(&config.live.log_level)?;
    check_files(config, engenho_member::keys::ISSUER)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WatchedFile {
    File,
    Registries,
    Tokens,
    Providers,
    Webhook,
    Authorization,
    Admission,
    Audit,
}

impl WatchedFile {
    /// Returns the key that names the file.
    fn key(self) -> &'static str {
        match self {
            Self::File => "config",
            Self::Registries => "registries",
            Self::Tokens => "token-auth-file",
            Self::Providers => "authentication-config",
            Self::Webhook => "authentication-token-webhook-config-file",
            Self::Authorization => "authorization-config",
            Self::Admission => "admission-control-config-file",
            Self::Audit => "audit-policy",
        }
    }

    /// Returns whether this poll retries the file after a failed load, although it has not changed.
    fn is_retried_at(self, poll: u32) -> bool {
        match self {
            Self::File | Self::Admission => poll.is_multiple_of(POLLS_PER_RETRY),
            Self::Providers => poll.is_multiple_of(POLLS_PER_ISSUER_RETRY),
            _ => false,
        }
    }
}

/// Load order. The configuration file is first because it names the others.
const WATCHED_FILES: [WatchedFile; 8] = [
    WatchedFile::File,
    WatchedFile::Registries,
    WatchedFile::Tokens,
    WatchedFile::Providers,
    WatchedFile::Webhook,
    WatchedFile::Authorization,
    WatchedFile::Admission,
    WatchedFile::Audit,
];

/// A path with the inode, size and ctime of its target and of a file that it includes. This also detects an editor's
/// rename and a swapped symlink.
type FileVersion = Option<(PathBuf, [Option<(u64, u64, i64, i64)>; 2])>;

/// Applies changes to the parts of a running member.
pub(super) struct Reloader {
    source: ConfigSource,
    /// The member's own settings.
    own: LiveConfig,
    /// The cluster's values that `live` has.
    overlay: Overlay,
    live: LiveConfig,
    cluster: Arc<Settings>,
    api: ReloadableConfig,
    content: Arc<ImageService>,
    host: Arc<HostMonitor>,
    findings: Arc<Findings>,
}

impl Reloader {
    /// Starts watching the files and SIGHUP.
    pub(crate) fn start(cx: &Context<'_>, source: ConfigSource, api: ReloadableConfig, pods: &Pods) {
        if source.effective.file.is_none() && rustix::process::geteuid().is_root() {
            let unread = cli::unread_file_warning(Path::new(cli::CONFIG_FILE), &cx.config.data_dir);
            cx.findings.set("unread configuration", unread);
        }
        let reloader = Self {
            source,
            own: cx.settings.started.own_live.clone(),
            overlay: cx.settings.loaded.borrow().overlay.clone(),
            live: cx.config.live.clone(),
            cluster: Arc::clone(&cx.settings),
            api,
            content: Arc::clone(&pods.images),
            host: Arc::clone(&cx.host),
            findings: Arc::clone(&cx.findings),
        };
        cx.supervise("configuration", Box::pin(reloader.run()));
    }

    /// Polls the files and reloads those that changed. Never returns.
    async fn run(mut self) {
        let keys = cli::member_keys();
        let mut current = self.source.effective.clone();
        let mut digests = BTreeMap::new();
        self.publish(&keys, &current, &mut digests, |_| true);
        // No file counts as loaded yet, because any of them may have changed since startup read it.
        let (mut loaded, mut seen) = (
            WATCHED_FILES.map(|_| None),
            WATCHED_FILES.map(|part| self.version(part)),
        );
        let (mut errors, mut polls) = (BTreeMap::new(), 0_u32);
        let mut overlays = self.cluster.overlay.subscribe();
        if *overlays.borrow() != self.overlay {
            overlays.mark_changed();
        }
        loop {
            let has_files = seen.iter().any(Option::is_some);
            let poll = match seen == loaded && errors.is_empty() {
                true => foundation::tick::next(IDLE_INTERVAL),
                false => tokio::time::sleep(INTERVAL),
            };
            let is_hangup = tokio::select! {
                () = poll, if has_files => false,
                _ = self.source.hangups.recv() => true,
                _ = overlays.changed() => false,
            };
            polls = polls.wrapping_add(1);
            let before = WATCHED_FILES.map(|part| self.version(part));
            let webhook_version = self.live.authentication.webhook_version.clone();
            let overlay = overlays.borrow_and_update().clone();
            let mut has_loaded = overlay != self.overlay;
            if has_loaded {
                self.live = overlay.apply(self.own.clone(), &current);
                self.overlay = overlay;
            }
            for (at, part) in WATCHED_FILES.into_iter().enumerate() {
                let now = self.version(part);
                let is_settled = std::mem::replace(&mut seen[at], now.clone()) == now;
                let is_retry = errors.contains_key(&part) && is_settled && part.is_retried_at(polls);
                let is_replaced = path_of(&now) != path_of(&before[at])
                    || part == WatchedFile::Webhook && self.live.authentication.webhook_version != webhook_version;
                if !(is_hangup
                    || is_replaced
                    || is_retry
                    || now != loaded[at] && (is_settled || has_loaded && path_of(&now) != path_of(&loaded[at])))
                {
                    continue;
                }
                let is_first = std::mem::replace(&mut loaded[at], now).is_none() && polls <= 2;
                has_loaded = true;
                match self.load(part, &mut current).await {
                    Ok(()) => {
                        errors.remove(&part);
                        if let Some(path) = path_of(&loaded[at]).filter(|_| !is_first) {
                            tracing::info!(file = %path.display(), "reloaded configuration file");
                        }
                    }
                    Err(error) => {
                        let error = without_memory_paths(&format!("{error:#}"));
                        errors.insert(part, format!("{error}; the last valid configuration stays in effect"));
                    }
                }
            }
            if has_loaded {
                let is_valid = |key: &ConfigKey| key.is_live() && errors.is_empty();
                self.publish(&keys, &current, &mut digests, is_valid);
                let pending = self.needs_restart(&keys, &current);
                let invalid = errors
                    .values()
                    .map(|error| Finding::warning("ConfigurationInvalid", error, "correct the file or the setting"));
                self.findings.set("configuration", invalid.chain(pending));
                self.findings.set("empty files", self.empty_files());
                self.cluster.loaded.send_replace(Loaded {
                    overlay: self.overlay.clone(),
                    own: current.clone(),
                    errors: errors.iter().map(|(part, error)| (part.key(), error.clone())).collect(),
                });
            }
        }
    }

    fn version(&self, part: WatchedFile) -> FileVersion {
        let path = match part {
            WatchedFile::File => &self.source.effective.file,
            WatchedFile::Registries => &self.live.registries,
            WatchedFile::Tokens => &self.live.authentication.tokens,
            WatchedFile::Providers => &self.live.authentication.config,
            WatchedFile::Webhook => &self.live.authentication.webhook,
            WatchedFile::Authorization => &self.live.authorization,
            WatchedFile::Admission => &self.live.admission,
            WatchedFile::Audit => &self.live.audit_policy,
        };
        let path = path.as_ref()?;
        let included = self
            .api
            .admission_included
            .as_ref()
            .filter(|_| part == WatchedFile::Admission);
        let stamp = |path: Option<&PathBuf>| {
            let found = std::fs::metadata(path?).ok()?;
            Some((found.ino(), found.size(), found.ctime(), found.ctime_nsec()))
        };
        Some((path.clone(), [Some(path), included].map(stamp)))
    }

    async fn load(&mut self, part: WatchedFile, current: &mut EffectiveConfig) -> Result<()> {
        let (live, files) = (&self.live, &self.live.authentication);
        match part {
            WatchedFile::File => *current = self.load_file()?,
            WatchedFile::Registries => {
                self.content
                    .set_registries(engenho_settings::flags::registries(live.registries.as_deref())?)
                    .await
            }
            WatchedFile::Tokens => self.api.authentication.load_tokens(files)?,
            WatchedFile::Providers => self.api.authentication.reload_providers(files).await?,
            WatchedFile::Webhook => self.api.authentication.load_webhook(files)?,
            WatchedFile::Authorization => {
                if let Some(path) = live
                    .authorization
                    .as_ref()
                    .filter(|_| self.cluster.started.effective.has("authorization-config"))
                {
                    authorization::reload(&self.api.authorizers, path)?;
                }
            }
            WatchedFile::Admission => {
                let admission = admission::read_for_profile(live.admission.as_deref(), self.api.is_hardened)?;
                self.api.pod_security.send_replace(Arc::new(admission.pod_security));
                self.api.static_admission.set(admission.manifests);
                self.api.admission_included = admission.included;
            }
            WatchedFile::Audit => {
                if let Some((log, path)) = self.api.audit.as_ref().zip(live.audit_policy.as_ref()) {
                    log.set_policy(audit::read_policy(path)?);
                }
            }
        }
        Ok(())
    }

    fn load_file(&mut self) -> Result<EffectiveConfig> {
        let cli = cli::parse(&self.source.arguments).map_err(|stop| match stop {
            ParseError::Usage(error) => anyhow!(error),
            ParseError::Help(error) => anyhow!(error),
        })?;
        if cli.effective.file != self.source.effective.file {
            bail!("the configuration file was created or removed after startup: restart the member");
        }
        let flags = match cli.command {
            Command::Up(args) => args.node,
            Command::Join(args) => args.node,
            _ => bail!("failed to reload the configuration: the command is neither `up` nor `join`"),
        };
        let live = flags.live();
        if let Err(error) = flags.into_config(Mode::Up, &cli.common.data_dir)
            && !(self.overlay.is_complete && machine_config(&cli.effective, &cli.common.data_dir).is_some())
        {
            return Err(error.into());
        }
        engenho_cli::logging::set_level(&live.log_level)?;
        self.host.set_tls_san(&live.tls_san);
        self.live = self.overlay.apply(live.clone(), &cli.effective);
        self.own = live;
        Ok(cli.effective)
    }

    fn started_with(&self, key: &str) -> bool {
        !self.source.effective.values(key).is_empty()
    }

    /// Returns a warning for each protection that an empty file has turned off. Such a file is valid, but a failed
    /// `generate >FILE` or a full disk leaves one too.
    fn empty_files(&self) -> Vec<Finding> {
        let admission = match &self.live.admission {
            Some(path) => Some(self.api.admission_included.as_ref().unwrap_or(path)),
            None if self.overlay.is_complete => None,
            None if self.started_with(WatchedFile::Admission.key()) => self.source.effective.file.as_ref(),
            None => None,
        };
        let audit = self.api.audit.as_ref().and(self.live.audit_policy.as_ref());
        let warning = |path: Option<&PathBuf>, effect: &str, key: &str| {
            let path = path.filter(|path| file::read_text(path).is_ok_and(|text| file::is_blank(&text)))?;
            let name = without_memory_paths(&path.to_string_lossy());
            Some(Finding::warning(
                "ConfigurationEmpty",
                format!("{name} is empty, so {effect}"),
                format!("correct or remove {key}"),
            ))
        };
        let admission = warning(
            admission,
            "your Pod Security defaults are not enforced",
            "admission-control-config-file",
        );
        let audit = warning(audit, "no request is audited", "audit-policy");
        admission.into_iter().chain(audit).collect()
    }

    /// Returns a warning if keys have changed that are not applied. Audit and authorization cannot be switched on or off.
    fn needs_restart(&self, keys: &[ConfigKey], current: &EffectiveConfig) -> Option<Finding> {
        let is_pending = |key: &&ConfigKey| match key.name.as_str() {
            name if self.cluster.is_overridden(name) => false,
            name @ ("audit-policy" | "authorization-config") => {
                self.started_with(name) == current.values(name).is_empty()
            }
            name => !key.is_live() && self.source.effective.values(name) != current.values(name),
        };
        let names: Vec<&str> = keys.iter().filter(is_pending).map(|key| key.name.as_str()).collect();
        (!names.is_empty()).then(|| {
            let remedy = format!("restart the member to apply the change of {}", names.join(", "));
            Finding::warning("RestartNeeded", "the configuration has changed", remedy)
        })
    }

    /// Updates the digests of the shared keys that `wanted` selects, and gossips all digests.
    fn publish(
        &self,
        keys: &[ConfigKey],
        settings: &EffectiveConfig,
        digests: &mut BTreeMap<String, String>,
        wanted: impl Fn(&ConfigKey) -> bool,
    ) {
        for key in keys.iter().filter(|key| key.is_shared() && wanted(key)) {
            let digest = match self.overlay.get(&key.name, settings) {
                Some(value) => value.digest.clone(),
                None if self.overlay.is_complete => None,
                None => digest(key, settings.values(&key.name)),
            };
            match digest {
                Some(digest) => digests.insert(key.name.clone(), digest),
                None => digests.remove(&key.name),
            };
        }
        self.host
            .announcer
            .update(|_, extra| extra.settings = Some(digests.clone()));
    }
}

fn path_of(version: &FileVersion) -> Option<&PathBuf> {
    version.as_ref().map(|(path, _)| path)
}
