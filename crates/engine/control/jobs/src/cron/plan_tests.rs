//! Table tests of CronJob planning.

use engenho_controller_testing::{assert_kept, samples, sent};
use serde_json::{Value, json};

use super::*;

/// 2025-01-01T00:00:00Z
const MIDNIGHT: u64 = 1_735_689_600_000;

fn minute(text: &str) -> u64 {
    let (hour, minute) = text.split_once(':').unwrap();
    MIDNIGHT + (hour.parse::<u64>().unwrap() * 60 + minute.parse::<u64>().unwrap()) * 60_000
}

/// Builds a Job from `name [Complete|Failed] [!]`, where `!` means terminating.
fn a_job(text: &str) -> Arc<Job> {
    let mut words = text.split(' ');
    let name = words.next().unwrap();
    let mut job =
        json!({"metadata": {"name": name, "uid": name, "namespace": "ns"}, "spec": {"template": {}}, "status": {}});
    for word in words {
        if word == "!" {
            job["metadata"]["deletionTimestamp"] = times::text(MIDNIGHT).into();
        } else {
            job["status"]["conditions"] = json!([{"type": word, "status": "True"}]);
            job["status"]["startTime"] = times::text(MIDNIGHT).into();
        }
    }
    Arc::new(serde_json::from_value(job).unwrap())
}

fn describe(spec: Value, status: Value, jobs: &[&str], now: &str) -> String {
    let mut all = json!({"schedule": "0 * * * *", "jobTemplate": {"spec": {"template": {}}}});
    all.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    let cron = json!({
        "metadata": {"name": "c", "namespace": "ns", "uid": "c", "creationTimestamp": times::text(MIDNIGHT)},
        "spec": all,
        "status": status,
    });
    let cron = serde_json::from_value(cron).unwrap();
    let jobs: Vec<Arc<Job>> = jobs.iter().map(|text| a_job(text)).collect();
    let (step, events) = plan(View {
        cron: &cron,
        jobs: &jobs,
        deleted: &BTreeSet::new(),
        now: minute(now),
    });
    let mut describe = vec![match step {
        Step::Idle(wait) => wait.map_or("rest".into(), |wait| format!("rest {} min", wait / 60_000)),
        Step::Create(job, _) => format!("create {}", name(&job)),
        Step::Delete(jobs) => format!(
            "delete {}",
            jobs.iter().map(|job| name(job)).collect::<Vec<_>>().join(" ")
        ),
        Step::Write(status) => {
            let active = status.active.unwrap_or_default();
            let names: Vec<&str> = active.iter().filter_map(|active| active.name.as_deref()).collect();
            let last = status
                .last_schedule_time
                .map(|last| (times::unix_ms(&last) - MIDNIGHT) / 60_000);
            format!(
                "write [{}] {}",
                names.join(" "),
                last.map(|last| last.to_string()).unwrap_or_default()
            )
        }
    }];
    describe.extend(events.iter().map(|note| note.reason.to_owned()));
    describe.join(" ").trim_end().to_owned()
}

#[test]
fn each_scheduled_time_gets_one_job() {
    let active = |names: &[&str], last: &str| {
        let list: Vec<Value> = names.iter().map(|name| json!({"name": name, "uid": name})).collect();
        json!({"active": list, "lastScheduleTime": times::text(minute(last))})
    };
    let at = |time: &str| format!("c-{}", minute(time) / 60_000);
    let (one, two) = (at("1:00"), at("2:00"));
    let (one, two) = (one.as_str(), two.as_str());
    let done = format!("{one} Complete");
    let table: Vec<(Value, Value, Vec<&str>, &str, String)> = vec![
        (json!({}), json!({}), vec![], "0:30", "rest 30 min".into()),
        (json!({}), json!({}), vec![], "1:00", format!("create {one}")),
        (json!({}), json!({}), vec![], "2:10", format!("create {two}")),
        // The Job was created before a crash, so only the status is missing.
        (json!({}), json!({}), vec![one], "1:00", format!("write [{one}] 60")),
        (
            json!({}),
            active(&[one], "1:00"),
            vec![one],
            "1:30",
            "rest 30 min".into(),
        ),
        (
            json!({}),
            active(&[one], "1:00"),
            vec![&done],
            "1:30",
            "write [] 60 SawCompletedJob".into(),
        ),
        (
            json!({}),
            active(&[one], "1:00"),
            vec![],
            "1:30",
            "write [] 60 MissingJob".into(),
        ),
        (
            json!({}),
            active(&[], "1:00"),
            vec!["hand"],
            "1:30",
            "rest 30 min UnexpectedJob".into(),
        ),
        (
            json!({"concurrencyPolicy": "Allow"}),
            active(&[one], "1:00"),
            vec![one],
            "2:00",
            format!("create {two}"),
        ),
        (
            json!({"concurrencyPolicy": "Forbid"}),
            active(&[one], "1:00"),
            vec![one],
            "2:00",
            "rest 60 min JobAlreadyActive".into(),
        ),
        (
            json!({"concurrencyPolicy": "Replace"}),
            active(&[one], "1:00"),
            vec![one],
            "2:00",
            format!("delete {one}"),
        ),
        (
            json!({"startingDeadlineSeconds": 300}),
            active(&[], "1:00"),
            vec![],
            "2:04",
            format!("create {two}"),
        ),
        (
            json!({"startingDeadlineSeconds": 300}),
            active(&[], "1:00"),
            vec![],
            "2:06",
            "rest 54 min MissSchedule".into(),
        ),
        (json!({"suspend": true}), json!({}), vec![], "2:00", "rest".into()),
        (
            json!({"timeZone": "Mars/Olympus"}),
            json!({}),
            vec![],
            "2:00",
            "rest UnknownTimeZone".into(),
        ),
        (
            json!({"schedule": "0 0 31 2 *"}),
            json!({}),
            vec![],
            "2:00",
            "rest InvalidSchedule".into(),
        ),
        (
            json!({"schedule": "* * * * *"}),
            json!({}),
            vec![],
            "3:00",
            format!("create {} TooManyMissedTimes", at("3:00")),
        ),
        (
            json!({"schedule": "@every 90m"}),
            active(&[], "0:45"),
            vec![],
            "2:20",
            format!("create {}", at("2:15")),
        ),
        (
            json!({"successfulJobsHistoryLimit": 1}),
            active(&[], "1:00"),
            vec!["a Complete", "b Complete", "d Failed"],
            "1:30",
            "delete a".into(),
        ),
        (
            json!({"failedJobsHistoryLimit": 0}),
            active(&[], "1:00"),
            vec!["a Complete", "d Failed", "e Failed !"],
            "1:30",
            "delete d".into(),
        ),
    ];
    for (spec, status, jobs, now, expected) in table {
        assert_eq!(
            describe(spec.clone(), status.clone(), &jobs, now),
            expected,
            "{spec} {status} {jobs:?} at {now}"
        );
    }
}

#[test]
fn job_is_annotated_with_its_scheduled_time() {
    let cron: CronJob = serde_json::from_value(json!({
        "metadata": {"name": "c", "namespace": "ns", "uid": "c", "creationTimestamp": times::text(MIDNIGHT)},
        "spec": {"schedule": "0 6 * * *", "timeZone": "Europe/Berlin", "jobTemplate": {
            "metadata": {"labels": {"a": "b"}}, "spec": {"template": {}}}},
    }))
    .unwrap();
    let (step, _) = plan(View {
        cron: &cron,
        jobs: &[],
        deleted: &BTreeSet::new(),
        now: minute("5:00"),
    });
    let Step::Create(job, Some(_)) = step else {
        panic!("{step:?}")
    };
    let annotations = job.metadata.annotations.unwrap();
    assert_eq!(annotations[SCHEDULED], "2025-01-01T06:00:00+01:00");
    assert_eq!(job.metadata.owner_references.unwrap()[0].name, "c");
}

#[test]
fn most_recent_time_is_found_for_irregular_schedules() {
    let parse = |text: &str| Schedule::parse(text, TimeZone::UTC).unwrap();
    let at = |text: &str| text.parse::<Timestamp>().unwrap().as_second();
    let table = [
        (
            "* 0 1 1 *",
            "2024-06-01T00:00:00Z",
            "2025-12-01T00:00:00Z",
            Some("2025-01-01T00:59:00Z"),
        ),
        (
            "30 6-16/4 * * 1-5",
            "2025-01-03T00:00:00Z",
            "2025-01-05T12:00:00Z",
            Some("2025-01-03T14:30:00Z"),
        ),
        ("0 0 1 * *", "2025-01-15T00:00:00Z", "2025-01-20T00:00:00Z", None),
        (
            "* * * * *",
            "2000-01-01T00:00:00Z",
            "2025-01-20T00:00:30Z",
            Some("2025-01-20T00:00:00Z"),
        ),
    ];
    for (schedule, begin, now, expected) in table {
        let latest = latest(&parse(schedule), at(begin), at(now)).unwrap().time;
        assert_eq!(latest, expected.map(at), "{schedule} {begin} {now}");
    }
}

#[test]
fn jobs_keep_fields_of_every_known_version() {
    let at = Scheduled {
        time: 0,
        name: "c-0".to_owned(),
    };
    for (json, cron) in samples::<CronJob>() {
        let made = sent(&job(&cron, &cron.spec, &at));
        assert_kept(&json["spec"]["jobTemplate"]["spec"], &made["spec"], &[]);
    }
}

#[test]
fn schedule_follows_a_clock_that_is_set_back_and_keeps_its_record() {
    let step = |last: &str, jobs: &[&str], now: &str| {
        let status = json!({"lastScheduleTime": times::text(minute(last))});
        describe(json!({}), status, jobs, now)
    };
    let one = format!("c-{}", minute("1:00") / 60_000);
    assert_eq!(step("1:00", &[], "0:58"), "rest 62 min");
    assert_eq!(step("9:00", &[], "0:58"), "rest 2 min");
    assert_eq!(step("9:00", &[], "1:00"), format!("create {one}"));
    assert_eq!(step("9:00", &[&one], "1:00"), format!("write [{one}] 60"));
}
