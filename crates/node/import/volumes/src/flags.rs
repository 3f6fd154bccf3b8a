//! Command-line flags for local volumes.

use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use clap::Args;
use foundation::failure::{Failure, FailureKind};

/// Flags that decide the place of each volume.
#[derive(Debug, Clone, Default, Args)]
pub struct PlacementFlags {
    /// Adopt the volumes of the source's node OLD, or the volume or claim OLD, in place on NODE (repeatable)
    #[arg(long, value_name = "OLD=NODE", value_parser = pair)]
    pub(crate) same_machine: Vec<(String, String)>,
    /// Copy the volumes of the source's node OLD, or the volume or claim OLD, to NODE (repeatable)
    #[arg(long, value_name = "OLD=NODE", value_parser = pair)]
    pub(crate) volume_node: Vec<(String, String)>,
    /// Copy volumes that could be adopted in place, so that the source keeps its own data
    #[arg(long)]
    pub(crate) copy_volumes: bool,
    /// Parent directory of copied volumes [default: /var/lib/engenho/volumes]
    #[arg(long, value_name = "DIR", value_parser = directory)]
    pub(crate) volume_root: Option<PathBuf>,
}

/// Flags that select the way to the volumes' data.
#[derive(Debug, Clone, Default, Args)]
pub struct TransferFlags {
    /// Source of volume data: pod, ssh, ssh:USER@, ssh:USER@HOST or an absolute directory. The prefix NAME= limits it to
    /// one node, volume or claim (repeatable) [default: as in the previous pass, or pod]
    #[arg(long, value_name = "SOURCE")]
    pub(crate) volumes_from: Vec<Route>,
    /// ssh program with its options, such as "ssh -p 2222 -i KEY"
    #[arg(long, value_name = "COMMAND")]
    pub(crate) ssh_command: Option<String>,
}

/// A value of `--volumes-from`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Route {
    /// The node, volume or claim that it is limited to.
    pub subject: Option<String>,
    pub transport: Transport,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Transport {
    Pod,
    /// Has the form `[USER@][HOST]`.
    Ssh(String),
    Directory(PathBuf),
}

impl FromStr for Route {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (subject, source) = match text.split_once('=') {
            Some((subject, source)) if !text.starts_with(['/', '=']) => (Some(subject.to_owned()), source),
            _ => (None, text),
        };
        let transport = match (source, source.strip_prefix("ssh:")) {
            ("pod", _) => Transport::Pod,
            ("ssh", _) => Transport::Ssh(String::new()),
            (_, Some(login)) if is_login(login) => Transport::Ssh(login.to_owned()),
            (_, Some(_)) => return Err("expected ssh:USER@HOST; give a port with --ssh-command".into()),
            _ if source.starts_with('/') => Transport::Directory(directory(source)?),
            _ => return Err("expected pod, ssh, ssh:USER@, ssh:USER@HOST or an absolute directory".into()),
        };
        Ok(Self { subject, transport })
    }
}

impl fmt::Display for Route {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(subject) = &self.subject {
            write!(out, "{subject}=")?;
        }
        match &self.transport {
            Transport::Pod => write!(out, "pod"),
            Transport::Ssh(login) => write!(out, "ssh:{login}"),
            Transport::Directory(path) => write!(out, "{}", path.display()),
        }
    }
}

/// Returns whether a text has the form `[USER@][HOST]`, so that no program takes it for an option.
pub(crate) fn is_login(text: &str) -> bool {
    let is_word = |word: &str| {
        !word.starts_with('-')
            && word
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
    };
    let (user, host) = text.split_once('@').unwrap_or(("", text));
    is_word(user) && (is_word(host) || host.parse::<std::net::Ipv6Addr>().is_ok())
}

/// Returns whether a path is absolute and has no `..`.
pub(crate) fn is_plain(path: &Path) -> bool {
    path.is_absolute() && path.components().all(|part| part != Component::ParentDir)
}

pub(crate) fn usage(message: String) -> anyhow::Error {
    let kind = FailureKind::Usage;
    Failure { kind, message }.into()
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text
        .split_once('=')
        .filter(|(old, new)| !old.is_empty() && !new.is_empty());
    pair.map(|(old, new)| (old.into(), new.into()))
        .ok_or("expected OLD=NODE")
}

fn directory(text: &str) -> Result<PathBuf, &'static str> {
    let path = Path::new(text);
    is_plain(path)
        .then(|| path.components().collect())
        .ok_or("expected an absolute path without `..`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_routes_are_refused() {
        for text in [
            "",
            "=pod",
            "data",
            "ssh:-v",
            "ssh:a@-v",
            "ssh:a b",
            "ssh:host:22",
            "ssh://host",
            "n=/a/../b",
        ] {
            assert!(text.parse::<Route>().is_err(), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn routes_round_trip(text in "([a-z]{1,3}(/[a-z])?=)?(pod|ssh:([a-z]@)?([a-z.]{0,4}|fd00::1)|(/[a-z= ]{1,3}){1,3})") {
            assert_eq!(text.parse::<Route>().unwrap().to_string(), text);
        }
    }
}
