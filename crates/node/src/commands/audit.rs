//! `engenho audit verify`: verification of the hash chain in audit log files.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use engenho_apiserver::audit_chain::Verifier;
use serde_json::{Value, json};

use super::{Invocation, Profile, Run, Scope, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, print};

/// Maximum length of a line to read, far above that of any line that the API server writes.
const LINE_BYTES_MAX: u64 = 16 << 20;

/// Verify API server audit logs
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
    engenho audit verify /var/lib/engenho/audit/*.log")]
pub enum AuditCommand {
    /// Verify the hash chain of audit log files, and report the first modified or missing line
    #[command(after_help = "Examples:\n  \
        engenho audit verify /var/lib/engenho/audit/*.log\n  \
        engenho audit verify -o json copy/audit-000000000001.log\n\n\
        No running member is needed. The exit code is 1 if the log was modified. To detect truncation at the end of\n\
        the log, store the printed head hash elsewhere and compare it later.")]
    Verify(AuditVerifyArgs),
}

impl Run for AuditCommand {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Offline)
    }

    fn run(self, _: &Invocation) -> Result<(), CommandError> {
        audit(self)
    }
}

/// Arguments of `audit verify`.
#[derive(Debug, Args)]
pub struct AuditVerifyArgs {
    /// Files from DATA_DIR/audit: all of them, or a consecutive range
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Runs a subcommand of `audit`.
fn audit(command: AuditCommand) -> Result<(), CommandError> {
    match command {
        AuditCommand::Verify(args) => verify(&args),
    }
}

/// The first line that fails verification.
struct InvalidLine {
    path: PathBuf,
    line: u64,
    why: String,
}

fn verify(args: &AuditVerifyArgs) -> Result<(), CommandError> {
    let mut files = args.files.clone();
    // File names sort in log order, regardless of the order of the arguments.
    files.sort();
    let mut verifier = Verifier::default();
    let broken = files.iter().find_map(|path| match read(path, &mut verifier) {
        Ok(broken) => broken.map(Ok),
        Err(error) => Some(Err(error)),
    });
    let broken = broken.transpose()?;
    if args.output.output == Output::Json {
        print_json(&verdict(&verifier, broken.as_ref()))?;
    }
    match broken {
        Some(InvalidLine { path, line, why }) => Err(CommandError::failed(
            format!("{}: line {line}: {why}", path.display()),
            "do not trust the log from that line on; compare it with an off-host copy",
        )),
        None if args.output.output == Output::Json => Ok(()),
        None => print(&summary(&verifier)),
    }
}

fn read(path: &Path, verifier: &mut Verifier) -> Result<Option<InvalidLine>, CommandError> {
    let unreadable = |error: std::io::Error| {
        CommandError::failed(
            format!("failed to read audit log {}: {error}", path.display()),
            "pass files from DATA_DIR/audit, and run as root or as their owner",
        )
    };
    let mut reader = BufReader::new(File::open(path).map_err(unreadable)?);
    let (mut line, mut number) = (Vec::new(), 0);
    loop {
        line.clear();
        let read = Read::by_ref(&mut reader)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .map_err(unreadable)?;
        if read == 0 {
            return Ok(None);
        }
        number += 1;
        if let Err(fault) = verifier.line(&line) {
            return Ok(Some(InvalidLine {
                path: path.to_path_buf(),
                line: number,
                why: fault.to_string(),
            }));
        }
    }
}

fn summary(verifier: &Verifier) -> String {
    let Some(first) = verifier.first() else {
        return "ok: no lines".to_owned();
    };
    let head = verifier.head();
    let before = if first > 1 {
        format!("; lines before number {first} are not in these files")
    } else {
        String::new()
    };
    format!(
        "ok: {} lines, numbers {first} to {}, head {head}{before}",
        verifier.lines(),
        head.seq
    )
}

fn verdict(verifier: &Verifier, broken: Option<&InvalidLine>) -> Value {
    let mut value = json!({
        "ok": broken.is_none(),
        "lines": verifier.lines(),
        "first": verifier.first(),
        "last": verifier.head().seq,
        "head": verifier.head().to_string(),
    });
    if let Some(broken) = broken {
        value["broken"] = json!({"file": broken.path, "line": broken.line, "reason": broken.why});
    }
    value
}

#[cfg(test)]
mod tests {
    use engenho_apiserver::audit_chain::{Head, append};

    use super::*;

    #[test]
    fn first_modified_line_is_reported() {
        let dir = tempfile::tempdir().expect("a folder");
        let (mut head, mut paths) = (Head::default(), Vec::new());
        for file in 0..2 {
            let mut lines = Vec::new();
            for i in 0..3 {
                append(&mut head, format!("{{\"n\":{i}}}").as_bytes(), &mut lines);
            }
            let path = dir.path().join(format!("audit-{file}.log"));
            std::fs::write(&path, lines).expect("written");
            paths.push(path);
        }
        let check = || {
            let mut verifier = Verifier::default();
            let found = paths
                .iter()
                .find_map(|path| read(path, &mut verifier).expect("readable"));
            (found.map(|b| (b.path, b.line, b.why)), summary(&verifier))
        };
        let (found, output) = check();
        assert_eq!(found, None);
        assert!(output.starts_with("ok: 6 lines, numbers 1 to 6, head "), "{output}");
        let text = std::fs::read_to_string(&paths[1]).expect("text");
        std::fs::write(&paths[1], text.replace("\"n\":1", "\"n\":7")).expect("written");
        let (found, _) = check();
        assert_eq!(
            found,
            Some((
                paths[1].clone(),
                2,
                "the line was changed (sequence number 5)".to_owned()
            ))
        );
    }
}
