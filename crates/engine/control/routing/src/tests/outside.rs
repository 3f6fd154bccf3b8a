//! Tests of the members' reports and the pods' addresses, from their source to the feed and the Events.

use engenho_gateway_config::Entry;
use engenho_gateway_config::outside::CLUSTER_ADDRESSES;

use super::*;
use crate::controllers::add;
use crate::feed::Poll;
use crate::member_report::{MemberReport, MemberReports};

#[tokio::test]
async fn reports_and_pods_extend_the_clusters_addresses_and_a_fault_becomes_an_event() {
    let world = world(&["a"]).await;
    let hosts = one_member();
    let reports = watch::Sender::new(MemberReports::new());
    let options = Options {
        gateway: true,
        load_balancer: false,
    };
    let mut feed = None;
    let term = world.run(1, |manager| {
        feed = Some(add(manager, hosts.subscribe(), reports.subscribe(), options, false));
    });
    let poll = Poll {
        wants_config: true,
        ..Poll::default()
    };
    let lists = |last: u8| {
        let reply = feed.as_ref()?.reply("", &poll)?;
        let Entry::Backend(list) = reply.delta.changes.get(CLUSTER_ADDRESSES)?.as_deref()? else {
            return None;
        };
        list.endpoints.contains(&([192, 0, 2, last], 0).into()).then_some(())
    };
    let site = json!({
        "metadata": {"name": "s", "annotations": {"nginx.ingress.kubernetes.io/auth-url": "http://sso.example/"}},
        "spec": {"ingressClassName": "engenho", "defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}},
    });
    world.create(&ingresses("a"), site).await;
    until("the member's address", || async { lists(1) }).await;

    let faults = [("backend/a///sso.example:80".into(), "leads back".to_owned())];
    reports.send_replace([(String::new(), MemberReport::new([[192, 0, 2, 2].into()], faults.into()))].into());
    until("the reported address", || async { lists(2) }).await;
    until("the Event", || async {
        let events = world.get("/api/v1/namespaces/a/events").await?;
        events.to_string().find("sso.example:80 leads back")
    })
    .await;

    world
        .create(
            "/api/v1/namespaces/a/serviceaccounts",
            json!({"metadata": {"name": "default"}}),
        )
        .await;
    let pod = json!({
        "metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]},
        "status": {"podIP": "192.0.2.3", "podIPs": [{"ip": "192.0.2.3"}]},
    });
    world.create("/api/v1/namespaces/a/pods", pod.clone()).await;
    assert_eq!(
        world.send("PUT", "/api/v1/namespaces/a/pods/p/status", pod).await.0,
        200
    );
    until("the pod's address", || async { lists(3) }).await;
    term.stop().await;
}
