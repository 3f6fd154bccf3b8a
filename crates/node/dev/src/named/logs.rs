//! `engenho dev logs`: the logs of a named cluster's supervisor and members.

use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;

use anyhow::Context;
use engenho_cli::output::{CommandError, escape_line};

use super::super::follow::read_lines;
use super::super::process::LOG_FILE;
use super::super::{PERIOD, cluster_dir};
use super::store::Named;

/// Prints the logs one after the other. With `follow`, goes on until the cluster stops.
pub(super) async fn print(cluster: &Named, member: Option<&str>, follow: bool) -> Result<(), CommandError> {
    let numbers = cluster.record()?.settings.members();
    let members = numbers.iter().copied().map(cluster_dir::member_name);
    let mut logs: Vec<(String, PathBuf, u64)> = vec![("dev".to_owned(), cluster.log(), 0)];
    logs.extend(members.map(|name| (name.clone(), cluster.dir.join(name).join(LOG_FILE), 0)));
    logs.retain(|(name, ..)| member.is_none_or(|member| member == name));
    if logs.is_empty() {
        return Err(cluster.no_member(member.unwrap_or_default(), &numbers));
    }
    loop {
        let is_last = !follow || cluster_dir::supervisor(&cluster.dir).is_none();
        for (name, path, position) in &mut logs {
            let prefix = member.map_or_else(|| format!("{name:<4} "), |_| String::new());
            loop {
                let lines = match read_lines(path, position) {
                    Err(error) if error.kind() == ErrorKind::NotFound => break,
                    read => read.with_context(|| format!("failed to read {}", path.display()))?,
                };
                let text = String::from_iter(lines.iter().map(|line| format!("{prefix}{}\n", escape_line(line))));
                match io::stdout().write_all(text.as_bytes()) {
                    Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                    written => written.context("failed to write to standard output")?,
                }
                if lines.is_empty() {
                    break;
                }
            }
        }
        if is_last {
            return Ok(());
        }
        tokio::time::sleep(PERIOD).await;
    }
}
