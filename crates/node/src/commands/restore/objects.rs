//! `engenho restore namespace` and `engenho restore KIND/NAME`: the plan, its confirmation and the result.

use engenho_cli::output::{note, plural, shell_quoted};
use engenho_cli::time::Time;
use engenho_restore::{Action, Cluster, Failed, RESUME_HINT, Request, Restore, Source, Step, Subject};
use foundation::failure::FailureKind;
use serde_json::{Value, json};

use super::Options;
use crate::cli::Output;
use crate::commands::volume_backup::kubeconfig;
use crate::commands::{Invocation, block_on, confirm, print_json};
use crate::output::{CommandError, escape, escape_line, print};

pub(super) fn run(subject: Subject, options: &Options, cx: &Invocation) -> Result<(), CommandError> {
    let at = options.at.map(|at| (at.unix_ms, cx.flags.values("at").concat()));
    block_on(restore(Request { subject, at }, options, cx))
}

async fn restore(request: Request, options: &Options, cx: &Invocation) -> Result<(), CommandError> {
    let cluster = Cluster::connect(&kubeconfig(&cx.target)?).await?;
    let progress = |line: &str| note(&escape_line(line));
    let mut restore = Box::pin(Restore::plan(&cluster, &request, &progress)).await?;
    let is_json = options.output.output == Output::Json;
    let show = |text: &str| match is_json {
        true => {
            note(&escape(text));
            Ok(())
        }
        false => print(text),
    };
    let mut report = report(&restore, options.dry_run);
    if !is_json || !options.dry_run {
        show(&describe(&restore))?;
    }
    let mut failed = Vec::new();
    if !restore.changes_anything() {
        show("nothing to restore")?;
    } else if !options.dry_run {
        if !options.yes {
            confirm("restore", "Restore it?", "type `yes` to restore")?;
        }
        let undo = undo_command(&restore, cx);
        let result = Box::pin(restore.execute(&cluster, &progress)).await;
        if result.as_ref().is_ok_and(Vec::is_empty) {
            show(&format!("restored {}", escape_line(&title(&restore))))?;
        }
        if restore.steps.iter().any(|step| step.suspends) {
            show(&format!("Jobs and CronJobs are suspended; {RESUME_HINT}"))?;
        }
        show(&format!("To undo this, run: {}", escape_line(&undo)))?;
        failed = result.map_err(|error| CommandError::from(error).or_hint("run the same command again to continue"))?;
        report["undo"] = undo.into();
        report["failed"] = json!(failed);
    }
    if is_json {
        print_json(&report)?;
    }
    outcome(&failed)
}

fn title(restore: &Restore) -> String {
    match (&restore.object, restore.namespace.as_str()) {
        (Some(object), "") => object.clone(),
        (Some(object), namespace) => format!("{object} in the namespace {namespace}"),
        (None, namespace) if namespace == restore.original => format!("the namespace {namespace}"),
        (None, namespace) => format!("the namespace {} as {namespace}", restore.original),
    }
}

/// Returns the steps that a plan lists.
fn listed(restore: &Restore) -> impl Iterator<Item = &Step> {
    restore.steps.iter().filter(|step| step.action != Action::Keep)
}

fn report(restore: &Restore, is_dry_run: bool) -> Value {
    let mut source = json!(restore.source());
    source["time"] = Time::from_unix_ms(restore.source().time_ms()).exact().into();
    let claims = restore.claims.clone().unwrap_or_default();
    json!({
        "namespace": restore.namespace,
        "source": source,
        "dryRun": is_dry_run,
        "continued": restore.is_continued,
        "objects": Vec::from_iter(listed(restore)),
        "unchanged": restore.unchanged(),
        "claims": claims.claims,
        "notes": Vec::from_iter(restore.notes.iter().chain(&claims.warnings)),
    })
}

fn describe(restore: &Restore) -> String {
    let time = |unix_ms| Time::from_unix_ms(unix_ms).to_string();
    let source = match restore.source() {
        Source::History { time_ms, .. } => format!("as they were at {}, from the history", time(time_ms)),
        Source::Deletion { time_ms, .. } => {
            format!(
                "as they were before the deletion at {}, from the history",
                time(time_ms)
            )
        }
        Source::RecoveryPoint { time_ms } => format!("from the recovery point of {}", time(time_ms)),
    };
    let mut lines = vec![format!("Restore {}", title(restore)), format!("Objects: {source}")];
    lines.extend(listed(restore).map(describe_step));
    if restore.unchanged() > 0 {
        lines.push(format!("  {} unchanged", plural(restore.unchanged(), "object")));
    }
    if let Some(plan) = &restore.claims {
        lines.push("Data:".to_owned());
        let claims = plan.claims.iter();
        lines.extend(claims.map(|claim| format!("  claim {} {}", claim.name, claim.describe(&time))));
        lines.extend(plan.warnings.iter().map(|warning| format!("warning: {warning}")));
    }
    lines.extend(restore.notes.iter().cloned());
    if restore.is_continued {
        lines.push("This continues an unfinished restore, with its time.".to_owned());
    }
    if listed(restore).any(|step| !matches!(step.action, Action::Create | Action::Skip)) {
        lines.push("The history keeps the objects that are replaced or removed.".to_owned());
    }
    Vec::from_iter(lines.iter().map(|line| escape_line(line))).join("\n")
}

fn describe_step(step: &Step) -> String {
    let verb = match step.action {
        Action::Create => "create",
        Action::Replace => "replace",
        Action::Recreate => "recreate",
        Action::Remove => "remove",
        Action::Skip | Action::Keep => "skip",
    };
    let mut details = Vec::from_iter((!step.fields.is_empty()).then(|| step.fields.join(", ")));
    details.extend((step.action == Action::Recreate).then(|| "an immutable field differs".to_owned()));
    details.extend(step.suspends.then(|| "suspended".to_owned()));
    details.extend(step.notes.iter().cloned());
    match details.is_empty() {
        true => format!("  {verb:<8}  {}", step.object),
        false => format!("  {verb:<8}  {} ({})", step.object, details.join("; ")),
    }
}

/// Quotes a word for a shell, if it needs that.
fn word(text: &str) -> String {
    match text
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || "./:_+-".contains(it))
    {
        true => text.to_owned(),
        false => shell_quoted(text),
    }
}

fn undo_command(restore: &Restore, cx: &Invocation) -> String {
    let subject = match (&restore.object, restore.namespace.as_str()) {
        (Some(object), "") => word(object),
        (Some(object), namespace) => format!("{} -n {namespace}", word(object)),
        (None, namespace) => format!("namespace {namespace}"),
    };
    let (command, flags) = match restore.undo_ms {
        Some(undo_ms) => (
            format!("engenho restore {subject} --at {}", Time::from_unix_ms(undo_ms).exact()),
            &["data-dir", "kubeconfig", "context", "dev"][..],
        ),
        None => (format!("kubectl delete {subject}"), &["kubeconfig", "context"][..]),
    };
    let given = flags
        .iter()
        .filter(|flag| cx.flags.origin(flag) == crate::cli::Origin::Flag);
    let given = given.map(|flag| format!(" --{flag} {}", word(&cx.flags.values(flag).concat())));
    command + &String::from_iter(given)
}

fn outcome(failed: &[Failed]) -> Result<(), CommandError> {
    let Some(first) = failed.first() else { return Ok(()) };
    for Failed { object, message, .. } in &failed[1..] {
        note(&escape_line(&format!("failed to restore {object}: {message}")));
    }
    let others = match failed.len() - 1 {
        0 => String::new(),
        count => format!(" (and {})", plural(count, "other object")),
    };
    let is_refused = failed.iter().all(|it| it.kind == FailureKind::Refused);
    Err(CommandError::new(
        if is_refused {
            FailureKind::Refused
        } else {
            FailureKind::Failed
        },
        format!("failed to restore {}{others}: {}", first.object, first.message),
        "remove the cause, and run the same command again; the rest of the plan is done",
    ))
}
