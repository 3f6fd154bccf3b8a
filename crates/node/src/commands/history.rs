//! `engenho history`: the timeline of changes, and the last logs of pods.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use engenho_admin::Target;
use engenho_cli::output::shell_quoted;
use engenho_cli::time::Time;
use engenho_client::Client;
use engenho_timeline::api::{Action, Item, LastLogs, Timeline, TimelineQuery, last_logs_url};
use foundation::failure::FailureKind;
use http::Method;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::volume_backup::kubeconfig;
use super::{Invocation, Profile, Run, Scope, block_on, print_json};
use crate::cli::{Origin, Output, OutputFlag};
use crate::output::{CommandError, clean, note, print, table};

/// Number of entries in the table without `--since`.
const SCREEN_ENTRIES: usize = 40;
/// Number of entries that are read for that table, which may fold many into one line.
const SCREEN_ENTRIES_READ: usize = 1000;
const ENTRIES_MAX: usize = 10_000;
/// Number of similar entries beyond which an overview that exceeds the screen shows only the newest.
const SIMILAR_MAX: usize = 10;
/// Number of an update's fields in the table, unless it is wide or about one object.
const DETAILS_MAX: usize = 3;
/// Length of a line in the last column, under the same condition.
const CHANGE_CHARS_MAX: usize = 120;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Show what changed, when, and who did it
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho history --since 12h\n  \
    engenho history -n shop\n  \
    engenho history deploy/web -n shop\n  \
    engenho history --logs -n shop\n  \
    engenho history pod/web-0 -n shop --logs\n\n\
    The timeline has the changes of objects, Events, failovers and changes of settings, as far as you may see them.\n\
    `engenho restore --at TIME` gives the state just before the changes that are listed at TIME.")]
pub struct HistoryArgs {
    /// One object, or all objects of a kind
    #[arg(value_name = "KIND/NAME", num_args = 0..=2)]
    what: Vec<String>,
    /// Only this namespace [default: all, or the kubeconfig's for one object]
    #[arg(short, long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Start of the timeline: an age such as 12h, a local date and time, or RFC 3339 [default: the newest 40 entries]
    #[arg(long, value_name = "TIME")]
    since: Option<Time>,
    /// End of the timeline
    #[arg(long, value_name = "TIME")]
    until: Option<Time>,
    /// Print the last log of a failed or deleted pod, or list the pods that have one
    #[arg(long, conflicts_with_all = ["since", "until"])]
    logs: bool,
    #[command(flatten)]
    output: OutputFlag,
}

impl Run for HistoryArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).wide()
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(history(self, cx))
    }
}

impl HistoryArgs {
    fn query(&self) -> Result<TimelineQuery, CommandError> {
        let what = self.what.join("/");
        let words = Vec::from_iter(what.split('/').filter(|_| !self.what.is_empty()));
        if words.len() > 2 || words.contains(&"") {
            let message = format!("{what:?} names no object");
            return Err(CommandError::usage(
                message,
                "use KIND/NAME, such as deploy/web, and -n NAMESPACE",
            ));
        }
        let is_pod = |kind: &&str| ["po", "pod", "pods"].contains(&kind.to_ascii_lowercase().as_str());
        if self.logs && !words.first().is_none_or(is_pod) {
            let hint = "use pod/NAME; `engenho history --logs -n NAMESPACE` lists the pods";
            return Err(CommandError::usage("--logs applies only to pods", hint));
        }
        if self.until.is_some() && self.since > self.until {
            return Err(CommandError::usage("--since is later than --until", "swap them"));
        }
        Ok(TimelineQuery {
            namespace: self.namespace.clone().filter(|name| !name.is_empty()),
            kind: words.first().map(|kind| (*kind).to_owned()),
            name: words.get(1).map(|name| (*name).to_owned()),
            since_ms: self.since.map(|time| time.unix_ms),
            // A printed time stands for its whole second.
            until_ms: self.until.map(|time| time.unix_ms / 1000 * 1000 + 999),
            all: self.output.output != Output::Table,
            next: None,
        })
    }
}

async fn get<T: DeserializeOwned>(client: &Client, url: &str) -> Result<T, CommandError> {
    let unreachable = |why: String| {
        let hint = "check that the member runs, with `engenho status`";
        CommandError::failed(format!("failed to reach the API server: {why}"), hint)
    };
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.request(Method::GET, url, None)).await;
    let body = response
        .map_err(|_| unreachable("timed out".to_owned()))?
        .map_err(|error| {
            let Some(status) = error.status() else {
                return unreachable(anyhow::Error::from(error).root_cause().to_string());
            };
            let (kind, hint) = match status.code {
                400 => (FailureKind::Usage, ""),
                401 | 403 => (FailureKind::Refused, "use a kubeconfig that has this right"),
                404 => (FailureKind::Failed, "upgrade all members: their release has no history"),
                503 => (FailureKind::NoQuorum, "check the voters with `engenho status`"),
                _ => (FailureKind::Failed, "check the cluster with `engenho status`"),
            };
            CommandError::new(kind, &status.message, hint)
        })?;
    Ok(serde_json::from_slice(&body).map_err(anyhow::Error::from)?)
}

async fn history(args: HistoryArgs, cx: &Invocation) -> Result<(), CommandError> {
    let mut query = args.query()?;
    let config = kubeconfig(&cx.target)?.load().await?;
    if args.logs || query.name.is_some() {
        query.namespace.get_or_insert_with(|| config.default_namespace.clone());
    }
    let client = Client::from(kube::Client::try_from(config).map_err(anyhow::Error::from)?);
    let output = args.output.output;
    if args.logs {
        let namespace = query.namespace.unwrap_or_default();
        return last_logs(&client, &namespace, query.name.as_deref(), output).await;
    }
    let is_screen = output != Output::Json && args.since.is_none();
    let entries_max = if is_screen { SCREEN_ENTRIES_READ } else { ENTRIES_MAX };
    let started = Instant::now();
    let mut timeline: Timeline = get(&client, &query.url()).await?;
    while timeline.next.is_some() && timeline.entries.len() < entries_max && started.elapsed() < REQUEST_TIMEOUT {
        query.next = timeline.next.take();
        let page: Timeline = get(&client, &query.url()).await?;
        timeline.entries.extend(page.entries);
        timeline.omits_routine |= page.omits_routine;
        timeline.next = page.next;
    }
    let mut has_more = timeline.next.is_some() || timeline.entries.len() > entries_max;
    timeline.entries.truncate(entries_max);
    timeline.entries.reverse();
    for warning in &timeline.warnings {
        note(&format!("warning: {}", clean(warning)));
    }
    if output == Output::Json {
        let entries = timeline.entries.iter().map(|item| {
            let mut entry = json!(item);
            entry["time"] = json!(Time::from_unix_ms(item.time_ms).exact());
            entry
        });
        return print_json(&json!({
            "entries": Vec::from_iter(entries),
            "truncated": has_more,
            "completeSinceMs": timeline.complete_since_ms,
            "warnings": timeline.warnings,
        }));
    }
    let is_full = output == Output::Wide || query.name.is_some();
    let count = timeline.entries.len();
    let mut rows = Vec::from_iter(timeline.entries.iter().map(|item| Row { item, earlier: 0 }));
    if !is_full && count > SCREEN_ENTRIES {
        rows = fold(rows, |item| Some(item.subject.as_str()));
        // The difference of an update is its point, and a named kind asks for its objects.
        let is_bulk = |item: &Item| matches!(item.verb, Action::Create | Action::Delete | Action::Event);
        rows = fold(rows, |item| {
            (is_bulk(item) && query.kind.is_none()).then_some(item.object.resource.as_str())
        });
    }
    let is_folded = rows.len() < count;
    if is_screen {
        has_more |= rows.drain(..rows.len().saturating_sub(SCREEN_ENTRIES)).count() > 0;
    }
    let mut lines = vec![render(&rows, is_full), String::new()];
    let complete_since = timeline.complete_since_ms.map(Time::from_unix_ms);
    if has_more {
        let oldest = rows.first().map(|row| Time::from_unix_ms(row.item.time_ms));
        let until = oldest.map_or_else(|| "TIME".to_owned(), |time| time.to_string());
        lines.push(format!(
            "There are earlier entries: choose them with --since or --until {until}."
        ));
    } else if let Some(start) = complete_since.filter(|start| args.since.is_some_and(|since| since < *start)) {
        lines.push(format!("The history of objects is complete since {start}."));
    }
    if timeline.omits_routine || is_folded {
        lines.push("Repetitions and the routine work of controllers are left out: show them with -o wide.".to_owned());
    }
    let mut newest_first = rows.iter().rev().map(|row| row.item);
    if let Some((item, undo)) = newest_first.find_map(|item| Some((item, item.undo.as_ref()?))) {
        let subject = clean(&item.subject);
        lines.push(format!(
            "To undo the last change of {subject}: {undo}{}",
            target_flags(cx)
        ));
    }
    print(lines.join("\n").trim_end())
}

/// Returns the flags with which another command reaches the same cluster.
fn target_flags(cx: &Invocation) -> String {
    let flag = |name: &str, value: &str| match cx.flags.origin(name) {
        Origin::Flag => format!(" --{name} {}", shell_quoted(value)),
        _ => String::new(),
    };
    match &cx.target {
        Target::Member(data_dir) => flag("data-dir", &data_dir.to_string_lossy()),
        Target::Cluster(context) => {
            flag("kubeconfig", &context.path.to_string_lossy())
                + &flag("context", context.name.as_deref().unwrap_or_default())
        }
    }
}

/// An entry of the table, and the number of similar earlier ones that it stands for.
struct Row<'a> {
    item: &'a Item,
    earlier: usize,
}

/// Replaces each large group of similar rows by its newest. Rows are similar if the same user did the same in the same
/// namespace, and `group` returns the same for them.
fn fold<'a>(mut rows: Vec<Row<'a>>, group: impl Fn(&'a Item) -> Option<&'a str>) -> Vec<Row<'a>> {
    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    for (index, Row { item, .. }) in rows.iter().enumerate() {
        let action = item.event.as_ref().map_or(&item.summary, |event| &event.reason);
        if let Some(group) = group(item) {
            let key = (&item.user, &item.object.namespace, action, group);
            groups.entry(key).or_default().push(index);
        }
    }
    let mut is_kept = vec![true; rows.len()];
    for indexes in groups.values().filter(|indexes| indexes.len() > SIMILAR_MAX) {
        let Some((newest, others)) = indexes.split_last() else {
            continue;
        };
        for other in others {
            rows[*newest].earlier += 1 + rows[*other].earlier;
            is_kept[*other] = false;
        }
    }
    Vec::from_iter(
        rows.into_iter()
            .zip(is_kept)
            .filter_map(|(row, is_kept)| is_kept.then_some(row)),
    )
}

fn render(entries: &[Row<'_>], is_full: bool) -> String {
    if entries.is_empty() {
        return "No changes were found that you may see.".to_owned();
    }
    let mut rows = Vec::new();
    for Row { item, earlier } in entries {
        let shown = item.details.len().min(if is_full { usize::MAX } else { DETAILS_MAX });
        let mut lines = item.details[..shown].to_vec();
        match item.details.len() - shown + item.more_changes {
            _ if lines.is_empty() => lines.push(item.summary.clone()),
            0 => {}
            more => lines.push(format!("and {more} more")),
        }
        if *earlier > 0 {
            lines.push(format!("(and {earlier} like it before)"));
        }
        let time = Time::from_unix_ms(item.time_ms).to_string();
        let mut head = [
            time,
            item.user.clone(),
            item.object.namespace.clone(),
            item.subject.clone(),
        ];
        for mut line in lines {
            if let Some((end, _)) = line.char_indices().nth(CHANGE_CHARS_MAX).filter(|_| !is_full) {
                line.replace_range(end.., "...");
            }
            rows.push(Vec::from_iter(std::mem::take(&mut head).into_iter().chain([line])));
        }
    }
    table(&["TIME", "WHO", "NAMESPACE", "OBJECT", "CHANGE"], rows)
}

async fn last_logs(client: &Client, namespace: &str, pod: Option<&str>, output: Output) -> Result<(), CommandError> {
    let found: LastLogs = get(client, &last_logs_url(namespace, pod)).await?;
    if !found.unreachable.is_empty() {
        let nodes = clean(&found.unreachable.join(", "));
        note(&format!("warning: the logs on these nodes are out of reach: {nodes}"));
    }
    match (pod, found.pods.first()) {
        (Some(pod), None) => Err(CommandError::failed(
            format!("found no last log of the pod {namespace}/{pod}"),
            format!(
                "use `kubectl logs` for a pod that exists; `engenho history --logs -n {namespace}` lists those that \
                 failed or were deleted within a day"
            ),
        )),
        _ if output == Output::Json => print_json(&json!(found)),
        (Some(pod), Some(kept)) => {
            let time = Time::from_unix_ms(kept.kept_ms);
            note(&clean(&format!(
                "Last log of {namespace}/{pod}, kept at {time} on {}:",
                kept.node
            )));
            print(kept.log.as_deref().unwrap_or_default())
        }
        (None, None) => print(&format!("No last logs were found in the namespace {namespace}.")),
        (None, Some(_)) => {
            let rows = found.pods.iter().rev().map(|kept| {
                let time = Time::from_unix_ms(kept.kept_ms).to_string();
                vec![time, format!("pod/{}", kept.name), kept.node.clone()]
            });
            print(&table(&["TIME", "POD", "NODE"], rows.collect()))
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: HistoryArgs,
    }

    fn query(line: &str) -> Result<TimelineQuery, CommandError> {
        Line::parse_from(format!("history {line}").split_whitespace())
            .args
            .query()
    }

    #[test]
    fn objects_are_named_as_in_kubectl() {
        assert_eq!(query(""), Ok(TimelineQuery::default()));
        assert_eq!(query("deploy web"), query("deploy/web"));
        assert_eq!(query("deploy/web").unwrap().name.as_deref(), Some("web"));
        assert!(query("Pod/a --logs").is_ok() && query("--logs").is_ok());
        for line in [
            "a/b/c",
            "a/b c",
            "a/",
            "/b",
            "deploy/web --logs",
            "--since 1h --until 2h",
        ] {
            assert_eq!(query(line).unwrap_err().exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn overview_shortens_an_update_and_escapes_its_text() {
        let item = Item {
            user: "ana\u{1b}[2J".to_owned(),
            details: vec!["é".repeat(200); 5],
            more_changes: 1,
            ..Item::default()
        };
        let rows = [Row {
            item: &item,
            earlier: 0,
        }];
        let short = render(&rows, false);
        assert_eq!((short.lines().count(), short.matches("é...").count()), (5, 3));
        assert!(short.ends_with("and 3 more") && !short.contains('\u{1b}'), "{short}");
        assert!(render(&rows, true).ends_with("and 1 more"));
    }

    #[test]
    fn folding_hides_no_other_user_object_or_action() {
        let item = |user: &str, subject: &str, summary: &str| Item {
            user: user.to_owned(),
            subject: subject.to_owned(),
            summary: summary.to_owned(),
            ..Item::default()
        };
        let mut items = vec![item("ana", "a", "changed"); 30];
        items[3] = item("bob", "a", "changed");
        items[4] = item("ana", "b", "changed");
        items[5] = item("ana", "a", "deleted");
        let rows = Vec::from_iter(items.iter().map(|item| Row { item, earlier: 0 }));
        let rows = fold(rows, |item| Some(&item.subject));
        let found = Vec::from_iter(rows.iter().map(|row| (row.item, row.earlier)));
        assert_eq!(
            found,
            [(&items[3], 0), (&items[4], 0), (&items[5], 0), (&items[29], 26)]
        );
        assert!(render(&rows, false).ends_with("(and 26 like it before)"));
    }
}
