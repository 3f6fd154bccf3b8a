//! Reloads the configuration file and the files that it names, when one changes and at SIGHUP.
//!
//! Each file is loaded by itself. One that is invalid leaves its last valid content in force and becomes a warning.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use engenho_apiconfig::authentication::Authentication;
use engenho_apiconfig::{admission, audit, authorization, file};
use engenho_engine::apiserver::outbound::{Https, Outbound};
use engenho_host::warnings::Warnings;
use engenho_images::ImageService;
use tokio::signal::unix::Signal;

use super::components::{Context, Pods, ReloadableConfig};
use super::config::{LiveConfig, Mode, RunConfig};
use super::host::Host;
use crate::cli::{self, Command, Effective, Key, Stop};

/// Interval between looks at the files. A file is loaded once two looks agree, so that a half-written one is not.
const INTERVAL: Duration = Duration::from_millis(300);
/// An invalid configuration file is tried again after so many looks: the fault may be in a file that it newly names.
const LOOKS_PER_RETRY: u32 = 10;
/// What the configuration is computed from.
pub struct Source {
    /// The command line.
    pub arguments: Vec<OsString>,
    /// The settings that the member started with.
    pub effective: Effective,
    /// SIGHUP.
    pub hangups: Signal,
}

/// Checks what a member checks only when it starts: the log filter, and the files of authentication, authorization,
/// admission and audit.
pub fn check(config: &RunConfig) -> Result<()> {
    let (live, outbound) = (&config.live, Arc::new(Https::new()) as Arc<dyn Outbound>);
    crate::logging::set_level(&live.log_level)?;
    Authentication::read(&live.authentication, &outbound)?;
    authorization::read(live.authorization.as_deref(), &config.name, &outbound)?;
    admission::read(live.admission.as_deref())?;
    live.audit_policy
        .as_deref()
        .map(audit::read_policy)
        .transpose()
        .map(drop)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    File,
    Registries,
    Tokens,
    Providers,
    Webhook,
    Authorization,
    Admission,
    Audit,
}

/// In this order: the configuration file names the others.
const PARTS: [Part; 8] = [
    Part::File,
    Part::Registries,
    Part::Tokens,
    Part::Providers,
    Part::Webhook,
    Part::Authorization,
    Part::Admission,
    Part::Audit,
];

/// A path with the inode, size and change time of its target and of a file that it includes. An editor's rename and a swapped
/// symlink change it too.
type Version = Option<(PathBuf, [Option<(u64, u64, i64, i64)>; 2])>;

/// Applies changes to the parts of a running member.
pub(super) struct Reloader {
    source: Source,
    live: LiveConfig,
    api: ReloadableConfig,
    content: Arc<ImageService>,
    host: Arc<Host>,
    warnings: Arc<Warnings>,
}

impl Reloader {
    /// Starts watching the files and SIGHUP.
    pub fn start(cx: &Context<'_>, source: Source, api: ReloadableConfig, pods: &Pods) {
        let reloader = Self {
            source,
            live: cx.config.live.clone(),
            api,
            content: Arc::clone(&pods.images),
            host: Arc::clone(&cx.host),
            warnings: Arc::clone(&cx.warnings),
        };
        cx.supervise("configuration", Box::pin(reloader.run()));
    }

    /// Never returns.
    async fn run(mut self) {
        let keys = cli::member_keys();
        let mut current = self.source.effective.clone();
        let mut digests = BTreeMap::new();
        self.publish(&keys, &current, &mut digests, |_| true);
        // Nothing counts as loaded: a file may have changed since the member read it.
        let (mut loaded, mut seen) = (PARTS.map(|_| None), PARTS.map(|part| self.version(part)));
        let (mut errors, mut looks) = (BTreeMap::new(), 0_u32);
        loop {
            let has_files = seen.iter().any(Option::is_some);
            let is_hangup = tokio::select! {
                () = tokio::time::sleep(INTERVAL), if has_files => false,
                _ = self.source.hangups.recv() => true,
            };
            looks = looks.wrapping_add(1);
            let mut has_loaded = false;
            for (at, part) in PARTS.into_iter().enumerate() {
                let now = self.version(part);
                let is_settled = std::mem::replace(&mut seen[at], now.clone()) == now;
                let is_retry = matches!(part, Part::File | Part::Admission)
                    && errors.contains_key(&part)
                    && looks.is_multiple_of(LOOKS_PER_RETRY);
                if !(is_hangup
                    || is_retry
                    || now != loaded[at] && (is_settled || has_loaded && path_of(&now) != path_of(&loaded[at])))
                {
                    continue;
                }
                let is_first = std::mem::replace(&mut loaded[at], now).is_none() && looks <= 2;
                has_loaded = true;
                match self.load(part, &mut current).await {
                    Ok(()) => {
                        errors.remove(&part);
                        if let Some(path) = path_of(&loaded[at]).filter(|_| !is_first) {
                            tracing::info!(file = %path.display(), "reloaded");
                        }
                    }
                    Err(error) => {
                        drop(errors.insert(part, format!("{error:#}; the last valid configuration stays in force")))
                    }
                }
            }
            if has_loaded {
                let is_valid = |key: &Key| key.is_live() && errors.is_empty();
                self.publish(&keys, &current, &mut digests, is_valid);
                let pending = self.needs_restart(&keys, &current);
                self.warnings
                    .set("configuration", errors.values().cloned().chain(pending).collect());
            }
        }
    }

    fn version(&self, part: Part) -> Version {
        let path = match part {
            Part::File => &self.source.effective.file,
            Part::Registries => &self.live.registries,
            Part::Tokens => &self.live.authentication.tokens,
            Part::Providers => &self.live.authentication.config,
            Part::Webhook => &self.live.authentication.webhook,
            Part::Authorization => &self.live.authorization,
            Part::Admission => &self.live.admission,
            Part::Audit => &self.live.audit_policy,
        };
        let path = path.as_ref()?;
        let included = self.api.admission_included.as_ref().filter(|_| part == Part::Admission);
        let stamp = |path: Option<&PathBuf>| {
            let found = std::fs::metadata(path?).ok()?;
            Some((found.ino(), found.size(), found.ctime(), found.ctime_nsec()))
        };
        Some((path.clone(), [Some(path), included].map(stamp)))
    }

    async fn load(&mut self, part: Part, current: &mut Effective) -> Result<()> {
        let (live, files) = (&self.live, &self.live.authentication);
        match part {
            Part::File => *current = self.load_file()?,
            Part::Registries => {
                self.content
                    .set_registries(cli::registries(live.registries.as_deref())?)
                    .await
            }
            Part::Tokens => self.api.authentication.load_tokens(files)?,
            Part::Providers => self.api.authentication.load_providers(files)?,
            Part::Webhook => self.api.authentication.load_webhook(files)?,
            Part::Authorization => {
                if let Some(path) = live
                    .authorization
                    .as_ref()
                    .filter(|_| self.started_with("authorization-config"))
                {
                    authorization::reload(&self.api.authorizers, path)?;
                }
            }
            Part::Admission => {
                let admission = admission::read(live.admission.as_deref())?;
                self.api.pod_security.send_replace(Arc::new(admission.pod_security));
                self.api.admission_included = admission.included;
            }
            Part::Audit => {
                if let Some((log, path)) = self.api.audit.as_ref().zip(live.audit_policy.as_ref()) {
                    log.set_policy(audit::read_policy(path)?);
                }
            }
        }
        Ok(())
    }

    fn load_file(&mut self) -> Result<Effective> {
        let cli = cli::parse(&self.source.arguments).map_err(|stop| match stop {
            Stop::Usage(error) => anyhow!(error),
            Stop::Help(error) => anyhow!(error),
        })?;
        if cli.effective.file != self.source.effective.file {
            bail!("the configuration file has appeared or disappeared since the start: restart the member");
        }
        let flags = match cli.command {
            Command::Up(args) => args.node,
            Command::Join(args) => args.node,
            _ => bail!("the command line starts no member"),
        };
        let live = flags.into_config(Mode::Up, &cli.common.data_dir)?.live;
        crate::logging::set_level(&live.log_level)?;
        self.host.set_tls_san(&live.tls_san);
        if live.authentication.webhook_version != self.live.authentication.webhook_version {
            self.api.authentication.load_webhook(&live.authentication)?;
        }
        self.live = live;
        Ok(cli.effective)
    }

    fn started_with(&self, key: &str) -> bool {
        !self.source.effective.values(key).is_empty()
    }

    /// Returns a warning if keys have changed that are not applied. Audit and authorization cannot be switched on or off.
    fn needs_restart(&self, keys: &[Key], current: &Effective) -> Option<String> {
        let is_pending = |key: &&Key| match key.name.as_str() {
            name @ ("audit-policy" | "authorization-config") => {
                self.started_with(name) == current.values(name).is_empty()
            }
            name => !key.is_live() && self.source.effective.values(name) != current.values(name),
        };
        let names: Vec<&str> = keys.iter().filter(is_pending).map(|key| key.name.as_str()).collect();
        (!names.is_empty()).then(|| format!("restart the member to apply the change of {}", names.join(", ")))
    }

    /// Updates the digests of the shared keys that are `wanted`, and announces all.
    fn publish(
        &self,
        keys: &[Key],
        settings: &Effective,
        digests: &mut BTreeMap<String, String>,
        wanted: impl Fn(&Key) -> bool,
    ) {
        for key in keys.iter().filter(|key| key.is_shared() && wanted(key)) {
            match digest(key, settings.values(&key.name)) {
                Some(digest) => digests.insert(key.name.clone(), digest),
                None => digests.remove(&key.name),
            };
        }
        self.host
            .announcer
            .update(|_, extra| extra.settings = Some(digests.clone()));
    }
}

fn path_of(version: &Version) -> Option<&PathBuf> {
    version.as_ref().map(|(path, _)| path)
}

/// Returns a short digest of a value other than the default. A file counts by its content, wherever it is.
fn digest(key: &Key, values: &[String]) -> Option<String> {
    if values == key.default {
        return None;
    }
    let content = |value: &String| match key.is_path {
        true => file::read_text(Path::new(value))
            .unwrap_or_default()
            .replace('\r', "")
            .trim_end()
            .to_owned(),
        false => value.clone(),
    };
    let mut contents: Vec<String> = values.iter().map(content).collect();
    contents.sort();
    Some(blake3::hash(contents.join("\0").as_bytes()).to_hex()[..8].to_owned())
}
