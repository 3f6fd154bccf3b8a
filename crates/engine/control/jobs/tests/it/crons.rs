//! Job creation by CronJobs.

use std::sync::atomic::Ordering;

use super::*;

const CRONS: &str = "/apis/batch/v1/namespaces/ns/cronjobs";

#[tokio::test(start_paused = true)]
async fn each_minute_gets_a_job() {
    let (world, term) = world().await;
    let template = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}});
    let cron = json!({"metadata": {"name": "tick"}, "spec": {
        "schedule": "* * * * *", "timeZone": "Europe/Berlin", "jobTemplate": {"spec": {"template": template}}}});
    world.create(CRONS, cron).await;
    world.idle().await;
    assert!(world.list(JOBS).await.is_empty());
    for minute in 1..=2 {
        world.clock.0.fetch_add(60_000, Ordering::SeqCst);
        // Advancing the test clock requeues nothing, so trigger a reconcile with a change.
        world
            .patch(
                &format!("{CRONS}/tick"),
                json!({"metadata": {"annotations": {"minute": minute.to_string()}}}),
            )
            .await;
        let cron = world
            .wait_for(&format!("{CRONS}/tick"), "an active Job", |cron| {
                cron["status"]["active"]
                    .as_array()
                    .is_some_and(|active| active.len() == minute)
            })
            .await;
        assert_eq!(
            cron["status"]["lastScheduleTime"],
            format!("2023-11-14T22:{}:00Z", 13 + minute)
        );
    }
    let jobs = world.list(JOBS).await;
    assert_eq!(jobs.len(), 2);
    assert_eq!(
        jobs[0]["metadata"]["annotations"]["batch.kubernetes.io/cronjob-scheduled-timestamp"],
        "2023-11-14T23:14:00+01:00"
    );
    term.stop().await;
}
