//! `engenho support-bundle`: an archive of diagnostics for a member.
//!
//! The archive holds command output and never a file from the data directory, so it cannot contain a key or a stored
//! object. Text that looks like a credential is redacted as well.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use engenho_admin::Client;
use engenho_admin::api::GetDiagnostics;
use flate2::write::GzEncoder;
use regex::Regex;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use super::{Invocation, Profile, Run, Scope, block_on};
use crate::cli::EffectiveConfig;
use crate::output::{CommandError, print};

const COMMAND_DEADLINE: Duration = Duration::from_secs(30);
const OUTPUT_BYTES_MAX: u64 = 32 << 20;

/// File names, and the arguments of engenho that produce them.
const OWN: [(&str, &str); 8] = [
    ("version.json", "version -o json"),
    ("status.txt", "status -o wide"),
    ("status.json", "status -o json"),
    ("chain.txt", "chain log"),
    ("chain-verify.txt", "chain verify"),
    ("doctor.txt", "doctor"),
    ("config.txt", "config show"),
    ("cluster-settings.txt", "config get"),
];

/// File names, and the host's commands that produce them.
const HOST: [(&str, &str); 8] = [
    ("journal.log", "journalctl --unit engenho --no-pager --lines 20000"),
    ("nftables.txt", "nft list ruleset"),
    ("iptables.txt", "iptables-save"),
    ("ip6tables.txt", "ip6tables-save"),
    ("addresses.txt", "ip address"),
    ("routes.txt", "ip route show table all"),
    ("disks.txt", "df --local --human-readable"),
    ("kernel.txt", "uname -a"),
];

/// Patterns of credentials. Each match is replaced by its first group followed by `[redacted]`. The classes are
/// ASCII-only, so that a non-ASCII letter or space next to a credential does not change the match.
const CREDENTIALS: [&str; 8] = [
    r"()engenho(?:secret)?[0-9][a-z0-9]{40,}",
    r"()eyJ[[:word:]-]+\.[[:word:]-]+\.[[:word:]-]*",
    r"(?i-u)(\b(?:bearer|basic) )[\w.~+/=-]{8,}",
    r"(?s)()-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*-----|$)",
    r"(://)[^/[:space:]]*@",
    r#"(?i)((?:password|passphrase|token|signature|credential)"?(?:="?|": ?"))[^[:space:]&"]+"#,
    // The journal can have lines of other versions, whose errors about an operator's files quote values.
    r"(unknown anchor '|cannot decode !![a-z]+ `|invalid map key: |unsupported map key of type: |valueUnstructured\{Value:)[^\n]*",
    r#"(invalid (?:type|value): [a-z ]+|unknown variant )(?:\\?"|`)[^\n]*"#,
];

/// Collect logs, status and network settings for a bug report
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho support-bundle --out bundle.tar.gz\n\n\
    The archive contains no keys, tokens or Secrets. It does contain hostnames, object names and IP addresses.")]
pub struct SupportBundleArgs {
    /// Archive to create (.tar.gz); must not exist yet
    #[arg(long, value_name = "FILE", required = true)]
    pub out: PathBuf,
}

impl Run for SupportBundleArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Member).reaches_dev()
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(write(&self.out, cx.data_dir(), &cx.flags))
    }
}

/// Writes the archive. A file that cannot be collected contains the error instead.
pub(crate) async fn write(out: &Path, data_dir: &Path, effective: &EffectiveConfig) -> Result<(), CommandError> {
    let failed = |error: anyhow::Error| {
        CommandError::failed(
            format!("failed to write {}: {error:#}", out.display()),
            "set --out to a new file in a writable directory",
        )
    };
    let directory = out.with_file_name(".");
    // `foundation::file::Staged` would overwrite an existing file.
    let parent = directory.clone();
    let create = move || tempfile::NamedTempFile::new_in(&parent);
    let file = match engenho_cli::sudo::SudoUser::current().map(|user| user.run(create.clone())) {
        Some(Ok(Ok(file))) => Ok(file),
        Some(_) => engenho_cli::sudo::PinnedPath::open(out, false).and_then(|_| create()),
        None => create(),
    };
    let file = file.map_err(|error| failed(error.into()))?;
    let mut parts = Vec::new();
    for (name, arguments) in OWN {
        let mut command = Command::new("/proc/self/exe");
        command.args(arguments.split(' ')).env_remove("ENGENHO_OUTPUT");
        if !arguments.starts_with("version") {
            command.arg("--data-dir").arg(data_dir);
        }
        command.envs(effective.file.iter().map(|file| ("ENGENHO_CONFIG", file)));
        parts.push((name, output(command).await));
    }
    for (name, line) in HOST {
        let mut words = line.split(' ');
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words);
        parts.push((name, output(command).await));
    }
    match Client::new(data_dir).call(&GetDiagnostics).await {
        Ok(found) => parts.extend([("member.log", Ok(found.log)), ("metrics.txt", Ok(found.metrics))]),
        Err(error) => parts.push(("member.log", Err(error.into()))),
    }
    pack(file.as_file(), parts).map_err(failed)?;
    file.as_file().sync_all().map_err(|error| failed(error.into()))?;
    file.persist_noclobber(out)
        .map_err(|error| failed(error.error.into()))?;
    // A write-only directory cannot be opened for the sync, and the archive is complete anyway.
    let _ = foundation::file::sync_directory(&directory);
    print(&format!(
        "wrote {}; it contains hostnames and addresses, so review it before sharing",
        out.display()
    ))
}

/// Returns what a command writes to standard output and standard error.
async fn output(mut command: Command) -> Result<String> {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let program = command.as_std().get_program().display().to_string();
    let mut child = command.kill_on_drop(true).spawn().context(program)?;
    let (stdout, stderr) = child
        .stdout
        .take()
        .zip(child.stderr.take())
        .context("failed to capture the command's output")?;
    let (mut text, mut errors) = (Vec::new(), Vec::new());
    let both = async {
        let read_text = async { stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut text).await };
        let read_errors = async { stderr.take(OUTPUT_BYTES_MAX).read_to_end(&mut errors).await };
        tokio::try_join!(read_text, read_errors)
    };
    tokio::time::timeout(COMMAND_DEADLINE, both).await??;
    Ok(String::from_utf8_lossy(&[text, errors].concat()).into_owned())
}

fn redact(mut text: String) -> Result<String> {
    for pattern in CREDENTIALS {
        text = Regex::new(pattern)?.replace_all(&text, "${1}[redacted]").into_owned();
    }
    Ok(text)
}

fn pack(file: &std::fs::File, parts: Vec<(&str, Result<String>)>) -> Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, flate2::Compression::default()));
    for (name, text) in parts {
        let text = redact(text.unwrap_or_else(|error| format!("not collected: {error:#}\n")))?;
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(super::now_ms() / 1000);
        archive.append_data(&mut header, format!("engenho-support/{name}"), text.as_bytes())?;
    }
    Ok(archive.into_inner()?.finish()?.flush()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redact_removes_credentials_and_keeps_other_text() {
        let ticket = format!("join engenho1{} failed", "a2".repeat(60));
        for (text, wanted) in [
            (ticket.as_str(), "join [redacted] failed"),
            ("got eyJhbGc.eyJzdWI.c2ln-_ from", "got [redacted] from"),
            (
                "Authorization: Bearer abcdef.0123456789",
                "Authorization: Bearer [redacted]",
            ),
            (
                "a -----BEGIN EC PRIVATE KEY-----\nMHc\n-----END EC PRIVATE KEY----- b",
                "a [redacted] b",
            ),
            ("proxy http://me:p@ss@proxy:3128/", "proxy http://[redacted]proxy:3128/"),
            ("/b?X-Amz-Signature=0a1b&x=1", "/b?X-Amz-Signature=[redacted]&x=1"),
            (
                "a.yaml: unknown anchor 'pw' referenced\nnext",
                "a.yaml: unknown anchor '[redacted]\nnext",
            ),
            (
                "invalid type: string \"pw\", expected a map",
                "invalid type: string [redacted]",
            ),
            (
                "invalid type: string, expected `a`",
                "invalid type: string, expected `a`",
            ),
            (r#"{"token":"abc"}"#, r#"{"token":"[redacted]"}"#),
            (
                "pulled https://r.example/v2/a@sha256:00",
                "pulled https://r.example/v2/a@sha256:00",
            ),
            (
                "token-auth-file  /etc/t.csv  engenho0",
                "token-auth-file  /etc/t.csv  engenho0",
            ),
        ] {
            assert_eq!(redact(text.to_owned()).unwrap(), wanted);
        }
    }
}
