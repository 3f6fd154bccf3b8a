//! Copy with rsync, from a directory or over ssh.

use std::fs::File;
use std::path::Path;

use anyhow::{Result, anyhow};
use tokio::process::Command;

use super::meter::Meter;
use super::shell::{Access, Exit, Shell, lines, output, program};

/// Exit code for files that vanished during the transfer.
const VANISHED: i32 = 24;

/// The receiving side of a copy.
pub(super) struct Target<'a> {
    pub data: &'a Path,
    /// A file that rsync keeps open.
    pub lock: &'a File,
    pub is_in_place: bool,
}

pub(super) async fn require() -> Result<()> {
    let mut command = program("rsync");
    command.arg("--version");
    output(command)
        .await
        .map(drop)
        .map_err(|error| anyhow!("{error:#}: install rsync"))
}

fn command(source: &Shell, data: &Path, options: &[&str]) -> Command {
    let mut rsync = program("rsync");
    rsync.args([
        "--archive",
        "--hard-links",
        "--acls",
        "--xattrs",
        "--sparse",
        "--numeric-ids",
        "--delete-before",
    ]);
    // SELinux labels belong to a host's policy. Any filter of attributes replaces the default one for `system`.
    rsync
        .args([
            "--filter=-x security.selinux",
            "--filter=-x system.*",
            "--no-human-readable",
        ])
        .args(options);
    match &source.access {
        Access::Ssh { command, login } => {
            let (user, host) = login.split_at(login.find('@').map_or(0, |at| at + 1));
            // The path is in the script, because rsync would expand wildcards in it.
            rsync.args([
                "--rsh",
                command,
                "--rsync-path",
                &source.remote_line("exec rsync \"$@\""),
            ]);
            rsync.arg(if host.contains(':') {
                format!("{user}[{host}]:./")
            } else {
                format!("{login}:./")
            })
        }
        _ => rsync.arg(source.directory.join("")),
    };
    rsync.arg(data.join(""));
    rsync
}

fn check(exit: &Exit) -> Result<()> {
    exit.require(&[0, VANISHED])
        .map_err(|error| anyhow!("rsync failed: {error}; repeat the command to resume"))
}

pub(super) async fn copy(
    source: &Shell,
    target: &Target<'_>,
    is_last: bool,
    meter: &mut Meter<'_>,
) -> Result<Option<String>> {
    transfer(source, target, "--no-checksum", meter).await?;
    if is_last {
        meter.say("comparing checksums");
    }
    let mut difference = compare(source, target.data, is_last).await?;
    // Size and time do not show damage, or a write within the same second as the previous one.
    if difference.as_ref().is_some_and(|item| is_content_only(item)) {
        transfer(source, target, "--checksum", meter).await?;
        difference = compare(source, target.data, true).await?;
    }
    Ok(difference.map(|item| format!("{} changed", item.split_once(' ').unwrap_or_default().1.trim_start())))
}

async fn transfer(source: &Shell, target: &Target<'_>, comparison: &str, meter: &mut Meter<'_>) -> Result<()> {
    let mode = if target.is_in_place { "--inplace" } else { "--partial" };
    let mut rsync = command(source, target.data, &[comparison, mode, "--info=progress2,stats2"]);
    rsync.stdin(target.lock.try_clone()?);
    let exit = lines(rsync, &mut |line| {
        match parse(line) {
            Some(Line::Progress { bytes, percent }) => meter.tick(target.data, bytes, percent)?,
            Some(Line::Sent(bytes)) => meter.copied_bytes += bytes,
            None => {}
        }
        Ok(())
    })
    .await?;
    check(&exit)
}

/// Returns one difference in rsync's itemized form. It is one of content alone only if there is no other.
async fn compare(source: &Shell, data: &Path, by_checksum: bool) -> Result<Option<String>> {
    let comparison = if by_checksum { "--checksum" } else { "--no-checksum" };
    let mut found: Option<String> = None;
    let rsync = command(source, data, &[comparison, "--dry-run", "--out-format=%i %n"]);
    let exit = lines(rsync, &mut |line| {
        // The other names of a differing file follow it as hard links.
        if found
            .as_ref()
            .is_none_or(|item| (is_content_only(item) || item.starts_with('h')) && !line.starts_with('h'))
        {
            found = Some(line.to_owned());
        }
        Ok(())
    })
    .await?;
    check(&exit)?;
    Ok(found.or((exit.code == Some(VANISHED)).then(|| "*deleting a file".into())))
}

fn is_content_only(item: &str) -> bool {
    item.starts_with(">fc..")
}

#[derive(Debug, PartialEq, Eq)]
enum Line {
    Progress { bytes: u64, percent: u64 },
    Sent(u64),
}

fn parse(line: &str) -> Option<Line> {
    match Vec::from_iter(line.split_whitespace())[..] {
        ["Literal", "data:", bytes, ..] => bytes.parse().ok().map(Line::Sent),
        [bytes, percent, ..] => Some(Line::Progress {
            bytes: bytes.parse().ok()?,
            percent: percent.strip_suffix('%')?.parse().ok()?,
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn progress_and_totals_are_parsed(bytes: u64, percent in 0..=100u64, rest in ".*") {
            assert_eq!(parse(&format!("{bytes:15} {percent:3}% {rest}")), Some(Line::Progress { bytes, percent }));
            assert_eq!(parse(&format!("Literal data: {bytes} bytes")), Some(Line::Sent(bytes)));
            assert_eq!(parse(&format!("Matched data: {rest}")), None);
        }
    }
}
