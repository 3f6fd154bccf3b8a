//! The request for each kind of receiver.

use foundation::finding::Severity;
use foundation::human::rfc3339;
use serde_json::{Value, json};

use crate::ledger::Entry;
use crate::receiver::Kind;

/// Size from which a text goes into another request. Discord takes 2,000 characters, and ntfy 4,096 bytes.
const TEXT_BYTES_MAX: usize = 1_900;
/// Time after which Alertmanager drops an alert that is not repeated. It must not resolve those of a dead cluster.
const ALERT_LIFE_MS: u64 = 30 * 24 * 3600 * 1000;

/// The origin of a notification.
pub(crate) struct Origin {
    /// The start of the cluster's ID.
    pub cluster: String,
    pub member: String,
}

pub(crate) struct Request {
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
}

/// Returns the entries at the start of `due` that fit one request, at least one.
pub(crate) fn batch(kind: Kind, due: &[Entry]) -> &[Entry] {
    if matches!(kind, Kind::Webhook | Kind::Alertmanager) {
        return due;
    }
    let mut bytes = 0;
    let fitting = due.iter().take_while(|entry| {
        bytes += line(entry).len() + 1;
        bytes <= TEXT_BYTES_MAX
    });
    &due[..fitting.count().max(1).min(due.len())]
}

pub(crate) fn request(kind: Kind, origin: &Origin, entries: &[Entry], now_ms: u64) -> Request {
    let title = format!("engenho cluster {}", origin.cluster);
    let lines = Vec::from_iter(entries.iter().map(line)).join("\n");
    let text = || escape_chat(&format!("{title}\n{lines}"));
    let body = match kind {
        Kind::Ntfy => return ntfy(title, lines, entries),
        Kind::Slack => json!({"text": text()}),
        Kind::Alertmanager => Value::from_iter(entries.iter().map(|entry| alert(origin, entry, now_ms))),
        Kind::Webhook => json!({
            "cluster": origin.cluster,
            "sender": origin.member,
            "text": text(),
            "findings": Value::from_iter(entries.iter().map(item)),
        }),
    };
    Request {
        headers: vec![("content-type", "application/json".to_owned())],
        body: body.to_string(),
    }
}

fn line(entry: &Entry) -> String {
    let finding = &entry.finding;
    let (label, text) = match entry.is_firing {
        true => (finding.severity.name(), finding.to_string()),
        false => ("resolved", finding.message.clone()),
    };
    format!(
        "{} {} ({}): {text}",
        label.to_uppercase(),
        finding.code,
        finding.subject
    )
}

/// Keeps the texts of tenants, such as a container's error, from becoming links or mentions.
fn escape_chat(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let mentions = ["all", "channel", "everyone", "here"].iter();
    mentions.fold(text, |text, name| {
        text.replace(&format!("@{name}"), &format!("@ {name}"))
    })
}

fn item(entry: &Entry) -> Value {
    let mut item = json!(entry.finding);
    item["status"] = json!(if entry.is_firing { "firing" } else { "resolved" });
    item["since"] = json!(rfc3339(entry.since_ms));
    item
}

fn alert(origin: &Origin, entry: &Entry, now_ms: u64) -> Value {
    let finding = &entry.finding;
    let (severity, life_ms) = match finding.severity {
        Severity::Alarm => ("critical", ALERT_LIFE_MS),
        Severity::Warning => ("warning", ALERT_LIFE_MS),
        // A test, which nothing resolves.
        Severity::Notice => ("info", 5 * 60 * 1000),
    };
    let ends_ms = if entry.is_firing {
        now_ms + life_ms
    } else {
        entry.changed_ms
    };
    json!({
        "labels": {"alertname": finding.code, "cluster": origin.cluster, "severity": severity, "subject": finding.subject},
        "annotations": {"summary": finding.message, "description": finding.to_string()},
        "startsAt": rfc3339(entry.since_ms),
        "endsAt": rfc3339(ends_ms),
    })
}

fn ntfy(title: String, body: String, entries: &[Entry]) -> Request {
    let firing = entries.iter().filter(|entry| entry.is_firing);
    let (priority, tag) = match firing.map(|entry| entry.finding.severity).max() {
        Some(Severity::Alarm) => ("high", "rotating_light"),
        Some(Severity::Warning) => ("default", "warning"),
        Some(Severity::Notice) | None => ("default", "white_check_mark"),
    };
    let headers = vec![
        ("content-type", "text/plain; charset=utf-8".to_owned()),
        ("title", title),
        ("priority", priority.to_owned()),
        ("tags", tag.to_owned()),
    ];
    Request { headers, body }
}

#[cfg(test)]
mod tests {
    use foundation::finding::Finding;

    use super::*;
    use crate::ledger::Ledger;

    fn firing(message: &str) -> Entry {
        let finding = Finding::alarm("MemberDead", message, "start it").about_member("n2");
        Ledger::default().fire(finding, 1_000)
    }

    fn sent(kind: Kind, entries: &[Entry]) -> Request {
        let origin = Origin {
            cluster: "c1".to_owned(),
            member: "n1".to_owned(),
        };
        request(kind, &origin, entries, 2_000)
    }

    fn json_of(kind: Kind, entries: &[Entry]) -> Value {
        serde_json::from_str(&sent(kind, entries).body).unwrap()
    }

    #[test]
    fn webhook_gets_the_findings_and_a_text() {
        let expected = json!({
            "cluster": "c1",
            "sender": "n1",
            "text": "engenho cluster c1\nALARM MemberDead (member/n2): n2 is dead: start it",
            "findings": [{
                "status": "firing", "code": "MemberDead", "severity": "alarm", "subject": "member/n2",
                "message": "n2 is dead", "remedy": "start it", "since": "1970-01-01T00:00:01Z",
            }],
        });
        assert_eq!(json_of(Kind::Webhook, &[firing("n2 is dead")]), expected);
    }

    #[test]
    fn alertmanager_resolves_an_alert_by_its_labels() {
        let alerts = json_of(Kind::Alertmanager, &[firing("a"), firing("b").resolve(2_000)]);
        assert_eq!(alerts[0]["labels"], alerts[1]["labels"]);
        assert_eq!(alerts[0]["endsAt"], "1970-01-31T00:00:02Z");
        assert_eq!(alerts[1]["endsAt"], "1970-01-01T00:00:02Z");
    }

    #[test]
    fn chat_text_has_no_links_or_mentions() {
        let text = "engenho cluster c1\nRESOLVED MemberDead (member/n2): &lt;!here&gt; @ everyone a@sha256";
        let entry = firing("<!here> @everyone a@sha256").resolve(2_000);
        assert_eq!(json_of(Kind::Slack, &[entry]), json!({"text": text}));
    }

    #[test]
    fn ntfy_gets_short_texts_and_a_high_priority_only_for_alarms() {
        let due = vec![firing(&"x".repeat(500)); 9];
        assert_eq!(batch(Kind::Ntfy, &due).len(), 3);
        assert_eq!(batch(Kind::Ntfy, &[firing(&"x".repeat(3000))]).len(), 1);
        let is_high = |entry: Entry| {
            sent(Kind::Ntfy, &[entry])
                .headers
                .contains(&("priority", "high".to_owned()))
        };
        assert!(is_high(firing("")) && !is_high(firing("").resolve(2_000)));
    }
}
