//! `cargo xtask golden`: replays recorded API requests against one member and counts the responses that differ.
//!
//! The recordings are not in the repository; without them the run is skipped. The number of differing steps may only
//! decrease: its ceiling is committed, and `--update` lowers it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use engenho_harness::Cluster;
use serde_json::Value;

use crate::upstream::{TOKEN, write_token_file};

/// Arguments of `golden`.
#[derive(clap::Args)]
pub struct Args {
    /// Directory that contains record.py, scenarios/ and recorded/
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// engenho binary to test [default: build with the `dev` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Run only scenarios that match, such as `crud/*`, and skip the ceiling check
    #[arg(long, value_name = "GLOB")]
    only: Option<String>,
    /// Print up to this many differences in full
    #[arg(long, value_name = "N")]
    show: Option<usize>,
    /// Lower the ceiling to the current number of differences
    #[arg(long)]
    update: bool,
}

/// Replays the recordings and checks the number of differences against the ceiling.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    let from = args
        .from
        .clone()
        .unwrap_or_else(|| crate::workspace().join("../shared/golden"));
    if !from.join("record.py").is_file() {
        println!("skipped: there are no recordings at {}", from.display());
        return Ok(());
    }
    let binary = crate::binary::given_or_built(args.binary.as_deref(), "dev")?;
    let (equal, total) = tokio::runtime::Runtime::new()?.block_on(replay(&args, &from, &binary))?;
    let differing = total - equal;
    println!("golden: {equal} of {total} steps equal, {differing} differ");
    if args.only.is_some() {
        return Ok(());
    }
    let path = crate::workspace().join("xtask/golden-ceiling.txt");
    let ceiling = ceiling(&fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?)?;
    if args.update {
        ensure!(
            differing <= ceiling,
            "{differing} steps differ, more than the ceiling of {ceiling}; --update can only lower it"
        );
        fs::write(&path, rendered(differing))?;
        println!("golden: ceiling updated from {ceiling} to {differing}");
        return Ok(());
    }
    if differing > ceiling {
        bail!("{differing} steps differ, more than the ceiling of {ceiling}; see `cargo xtask golden --show 20`");
    }
    if differing < ceiling {
        println!("golden: below the ceiling of {ceiling}; lower it with `cargo xtask golden --update`");
    }
    Ok(())
}

fn ceiling(text: &str) -> anyhow::Result<usize> {
    let number = text
        .lines()
        .find(|line| !line.starts_with('#'))
        .context("the ceiling file has no value")?;
    number
        .trim()
        .parse()
        .with_context(|| format!("invalid ceiling {number:?}"))
}

fn rendered(ceiling: usize) -> String {
    format!(
        "# Steps of the recorded corpus that may differ. Lowered by `cargo xtask golden --update`, never raised.\n{ceiling}\n"
    )
}

/// Normalises the order of `managedFields` in a file or directory of responses.
///
/// As upstream, entries are sorted by their time in whole seconds, so their order changes when a scenario crosses a
/// second boundary. This restores the order for equal times, provided that the `recorded` responses have it.
fn normalize_managed_fields(path: &std::path::Path, recorded: &std::path::Path) -> anyhow::Result<()> {
    fn order(value: &mut Value) {
        if let Some(Value::Array(entries)) = value.get_mut("managedFields") {
            entries.sort_by_cached_key(|entry| {
                let text = |key: &str| entry[key].as_str().map(str::to_owned);
                // An entry without a time sorts before all others of its operation.
                let has_time = entry.get("time").is_some();
                (
                    text("operation"),
                    has_time,
                    ["manager", "apiVersion", "subresource"].map(text),
                )
            });
        }
        match value {
            Value::Array(items) => items.iter_mut().for_each(order),
            Value::Object(fields) => fields.values_mut().for_each(order),
            _ => {}
        }
    }
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| {
            let entry = entry?;
            normalize_managed_fields(&entry.path(), &recorded.join(entry.file_name()))
        });
    }
    // Returns `None` if the file is already in order. Unreadable files are left for the comparison to report.
    let reordered = |path| {
        let answers: Value = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
        let mut ordered = answers.clone();
        order(&mut ordered);
        (ordered != answers).then_some(ordered)
    };
    if let (Some(ordered), None) = (reordered(path), reordered(recorded)) {
        fs::write(path, ordered.to_string())?;
    }
    Ok(())
}

/// Starts a member, replays the scenarios and compares. Returns the numbers of equal and total steps.
async fn replay(args: &Args, from: &std::path::Path, binary: &std::path::Path) -> anyhow::Result<(usize, usize)> {
    let mut cluster = Cluster::empty(binary)?;
    let tokens = write_token_file(cluster.root())?;
    let mut member = cluster.next_member();
    member.flags = vec!["--token-auth-file".into(), tokens.to_string_lossy().into_owned()];
    member.flags.extend(["--service-cidr".into(), "10.96.0.0/16".into()]);
    // The responses were recorded from this version.
    member.flags.push("--kubernetes-version=1.34".into());
    // The recorded server ran without a controller manager or scheduler.
    member
        .flags
        .extend(["--disable".into(), "controllers,core-controllers,scheduler".into()]);
    member.up()?;
    member.ready(Duration::from_secs(60)).await?;
    let server = format!("https://{}", member.addresses.api);
    cluster.members.push(member);
    let out = cluster.root().join("actual");
    let mut record = Command::new("python3");
    record
        .arg(from.join("record.py"))
        .args(["run", "--server", &server, "--token", TOKEN]);
    record
        .arg("--scenarios")
        .arg(from.join("scenarios"))
        .arg("--out")
        .arg(&out);
    if let Some(only) = &args.only {
        record.args(["--only", only]);
    }
    let status = tokio::process::Command::from(record)
        .kill_on_drop(true)
        .status()
        .await
        .context("failed to start python3")?;
    // An aborted scenario counts as differing steps.
    println!("golden: replayed ({status})");
    normalize_managed_fields(&out, &from.join("recorded"))?;
    let mut diff = Command::new("python3");
    diff.arg(from.join("record.py"))
        .arg("diff")
        .arg(from.join("recorded"))
        .arg(&out)
        .arg("--skip-static");
    match args.show {
        Some(_) => diff.args(["--max", "6"]),
        None => diff.arg("--summary"),
    };
    if let Some(only) = &args.only {
        diff.args(["--only", only]);
    }
    let output = diff.output().context("failed to start python3")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    print_differences(&text, args.show);
    cluster.finish().await?;
    counted(&text).with_context(|| {
        format!(
            "no step count in the output of record.py: {}{}",
            text,
            String::from_utf8_lossy(&output.stderr)
        )
    })
}

fn print_differences(text: &str, show: Option<usize>) {
    let mut shown = 0;
    for line in text.lines() {
        if line.starts_with("--- ") {
            shown += 1;
        }
        let detail = line.starts_with("--- ") || line.starts_with(' ');
        if !detail || show.is_some_and(|max| shown <= max) {
            println!("{line}");
        }
    }
}

/// Parses the line `N of M steps equal`.
fn counted(text: &str) -> Option<(usize, usize)> {
    let line = text.lines().rev().find(|line| line.ends_with(" steps equal"))?;
    let mut words = line.split(' ');
    let equal = words.next()?.parse().ok()?;
    let total = words.nth(1)?.parse().ok()?;
    (equal <= total).then_some((equal, total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_counts_and_ceilings_are_parsed() {
        assert_eq!(counted("crud   3 /  4\n3 of 4 steps equal\n"), Some((3, 4)));
        assert_eq!(counted("5 of 4 steps equal\n"), None);
        assert_eq!(counted("nothing"), None);
        assert_eq!(ceiling(&rendered(812)).ok(), Some(812));
        assert!(ceiling("# only this\n").is_err());
    }
}
