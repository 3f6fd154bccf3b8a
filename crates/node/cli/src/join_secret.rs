//! The settings with which a machine uses a join secret.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use foundation::input;
use revoada::MembershipView;
use revoada_core::join_secret::{JoinSecret, JoinSecretError, PREFIX};
use revoada_core::ticket::{TICKET_ADDRESSES_MAX, is_host_port};

use super::values;
use crate::effective::EffectiveConfig;
use crate::output::CommandError;

/// The variable with the secret itself. It has no flag and no key, so no command can show it.
pub const VARIABLE: &str = "ENGENHO_JOIN_SECRET";
pub const FILE_KEY: &str = "join-secret-file";
const PEERS_KEY: &str = "join-peers";

const FILE_BYTES_MAX: u64 = 4096;
const MESH_PORT: u16 = 7443;
const GENERATE_HINT: &str = "give all machines the same output of `engenho join-secret generate`";

/// Flags with which a member uses a join secret.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Unattended setup")]
pub struct JoinSecretFlags {
    /// Create or join a cluster with the join secret in this file, or in ENGENHO_JOIN_SECRET; ignored once the member
    /// has joined
    #[arg(long, value_name = "FILE", value_parser = secret_path())]
    pub join_secret_file: Option<PathBuf>,
    /// Machines that create the cluster together, and through which later ones join; the same list everywhere; the
    /// default port is 7443
    #[arg(long, value_name = "HOST[:PORT]", value_parser = peer, value_delimiter = ',')]
    pub join_peers: Vec<String>,
}

/// Returns the error for a secret in the place of an argument. Unlike clap's, it does not print the value.
pub fn misplaced() -> CommandError {
    CommandError::usage(
        "a join secret is not accepted as an argument or a setting, where others could read it",
        format!("save it in a file and pass that file's path, or set {VARIABLE}"),
    )
}

/// Parses a path, but refuses the secret itself, which `config show` would print.
pub fn secret_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| match path.to_string_lossy().contains(PREFIX) {
        true => Err("expected the path of a file"),
        false => Ok(path.clone()),
    })
}

#[derive(Debug, thiserror::Error)]
#[error("expected an IP address or hostname that other machines can reach, and optionally the mesh's port")]
struct InvalidPeer;

/// Returns the canonical `host:port`, in which machines compare their lists.
fn peer(text: &str) -> Result<String, InvalidPeer> {
    let text = text.trim();
    let (host, port) = match (values::host(text), text.rsplit_once(':')) {
        (Ok(host), _) => (host, MESH_PORT),
        (_, Some((host, port))) if is_host_port(text) => (
            values::host(host).map_err(|_| InvalidPeer)?,
            port.parse().map_err(|_| InvalidPeer)?,
        ),
        _ => return Err(InvalidPeer),
    };
    Ok(match host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    })
}

/// A join secret with its list of peers.
#[derive(Debug, Clone)]
pub struct SecretSettings {
    pub secret: JoinSecret,
    pub peers: Vec<String>,
}

/// Returns the text of a saved ticket or join secret without its comments. Neither contains a `#`.
pub(crate) fn without_comments(saved: &[u8]) -> String {
    // A comment can be in a legacy encoding.
    let text = foundation::text::decode_lossy(saved);
    // Neither contains these, which a damaged or mixed encoding leaves. Both have a checksum.
    let text = text.replace(['\0', char::REPLACEMENT_CHARACTER], "");
    let lines = text.split(['\r', '\n']);
    lines
        .map(|line| line.split_once('#').map_or(line, |(content, _)| content))
        .collect()
}

fn parse(raw: &[u8], source: &str) -> Result<JoinSecret, CommandError> {
    let text = without_comments(raw);
    let invalid = |error: JoinSecretError| format!("{source} has no valid join secret: {error}");
    text.parse()
        .map_err(|error| CommandError::usage(invalid(error), GENERATE_HINT))
}

/// Reads a secret from a file.
pub fn from_file(path: &Path) -> Result<JoinSecret, CommandError> {
    from_input(input::read(path, FILE_BYTES_MAX), &path.display().to_string())
}

/// Reads a secret from standard input.
pub fn from_stdin() -> Result<JoinSecret, CommandError> {
    from_input(
        input::read_from(&mut std::io::stdin(), FILE_BYTES_MAX),
        "standard input",
    )
}

fn from_input(read: std::io::Result<Vec<u8>>, source: &str) -> Result<JoinSecret, CommandError> {
    let unreadable = |error: std::io::Error| format!("failed to read the join secret from {source}: {error}");
    let raw = read.map_err(|error| CommandError::usage(unreadable(error), GENERATE_HINT))?;
    parse(&raw, source)
}

/// Returns the secret in [`VARIABLE`]. An empty value is an error: it comes from a template that lacks the secret.
pub(crate) fn from_environment() -> Result<Option<JoinSecret>, CommandError> {
    let value = std::env::var_os(VARIABLE);
    value.map(|value| parse(value.as_encoded_bytes(), VARIABLE)).transpose()
}

/// Returns whether any setting asks for a join secret. Such a machine must not create a cluster by itself.
pub fn is_requested(given: &JoinSecretFlags, flags: &EffectiveConfig) -> bool {
    // An empty list in the file comes from a template that lacks the peers.
    let is_in_file = flags.file_keys.iter().any(|key| key == FILE_KEY || key == PEERS_KEY);
    given.join_secret_file.is_some()
        || !given.join_peers.is_empty()
        || is_in_file
        || std::env::var_os(VARIABLE).is_some()
}

/// Fails if a secret is in a variable that does not take one. Each machine would create a cluster of its own.
fn refuse_stray(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Result<(), CommandError> {
    for (name, value) in variables {
        let name = name.to_string_lossy();
        if (name.starts_with("ENGENHO_") || name == "K3S_TOKEN") && value.to_string_lossy().contains(PREFIX) {
            let hint = format!("set {VARIABLE} and ENGENHO_JOIN_PEERS instead, or unset it to create a new cluster");
            return Err(CommandError::usage(format!("{name} does not take a join secret"), hint));
        }
    }
    Ok(())
}

/// Reads the secret and its list of peers. Returns `None` if neither is set.
pub fn load(given: &JoinSecretFlags, flags: &EffectiveConfig) -> Result<Option<SecretSettings>, CommandError> {
    if !is_requested(given, flags) {
        return refuse_stray(std::env::vars_os()).map(|()| None);
    }
    let secret = match (&given.join_secret_file, from_environment()?) {
        (Some(file), None) => from_file(file)?,
        (None, Some(secret)) => secret,
        (Some(_), Some(_)) => {
            let message = format!("both --{FILE_KEY} and {VARIABLE} are set");
            return Err(CommandError::usage(message, "remove one of them"));
        }
        (None, None) => {
            let hint = format!("set --{FILE_KEY} or {VARIABLE}; `engenho join-secret generate` makes a secret");
            return Err(CommandError::usage("--join-peers needs a join secret", hint));
        }
    };
    let peers = given.join_peers.clone();
    if !(1..=TICKET_ADDRESSES_MAX).contains(&peers.len()) {
        return Err(CommandError::usage(
            format!(
                "a join secret needs 1 to {TICKET_ADDRESSES_MAX} --join-peers, but there are {}",
                peers.len()
            ),
            "list the first machines, usually three; the others join through them without being listed",
        ));
    }
    Ok(Some(SecretSettings { secret, peers }))
}

/// The ways out of [`unknown_secret`].
pub const UNKNOWN_SECRET_HINT: &str = "run `engenho join-secret add` to admit the secret's holders to this \
    cluster, or `engenho reset --archive` to leave it and join theirs";

/// Describes the mismatch if a member's cluster has never had this secret. The secret's other holders cannot join it.
pub fn unknown_secret(view: &MembershipView, secret: &JoinSecret) -> Option<String> {
    let is_known = view.state().join_secret(&secret.id()).is_some() || secret.has_founded(view.chain().genesis_block());
    (!is_known).then(|| {
        format!(
            "this machine is in cluster {}, which does not know the join secret {}",
            view.chain().cluster().short(),
            secret.id().short()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_get_one_spelling() {
        for (text, expected) in [
            (" N1.example.org", "n1.example.org:7443"),
            ("10.0.0.1:9", "10.0.0.1:9"),
            ("fd00:0::1", "[fd00::1]:7443"),
            ("[FD00::1]:9", "[fd00::1]:9"),
        ] {
            assert_eq!(peer(text).unwrap(), expected);
            assert_eq!(peer(expected).unwrap(), expected);
        }
        for text in ["", "n1:", "n1:0", "n1:70000", "0.0.0.0", "https://n1:6443", "n1 n2"] {
            assert!(peer(text).is_err(), "{text}");
        }
    }

    #[test]
    fn secret_is_read_between_comments() {
        let [old, secret] = [(); 2].map(|()| JoinSecret::generate(&engenho_member::os::OsEntropy));
        let text = format!("# home lab\n#{}\n\n{} # since May\n", old.encode(), secret.encode());
        let windows = foundation::text::as_saved_on_windows(&text);
        for saved in [
            [b"# Jos\xe9\n", text.as_bytes()].concat(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.into_bytes(),
        ] {
            assert_eq!(parse(&saved, "f").unwrap().id(), secret.id());
        }
        let error = parse(format!("# {}\n", old.encode()).as_bytes(), "f").unwrap_err();
        assert_eq!(error.message, "f has no valid join secret: it is empty");
    }

    #[test]
    fn secret_in_another_variable_creates_no_cluster() {
        let secret = format!("{PREFIX}abcdef");
        let check = |name: &str, value: &str| refuse_stray([(OsString::from(name), OsString::from(value))]);
        for name in ["ENGENHO_TICKET", "ENGENHO_SECRET", "K3S_TOKEN"] {
            let message = check(name, &secret).unwrap_err().message;
            assert!(message.contains(name) && !message.contains(&secret), "{message}");
        }
        assert!(check("K3S_TOKEN", "password").is_ok() && check("DEPLOY_SECRET", &secret).is_ok());
    }
}
