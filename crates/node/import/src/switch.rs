//! `engenho import gateway`: the change from the cluster's ingress controller to the built-in gateway, and back.
//!
//! The way back is stored in a Secret before the first change, so it also works after an interruption.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use data_encoding::BASE64;
use engenho_client::{Client, Payload};
use engenho_import_plan::{Inventory, Report, Site, Switch, Write};
use engenho_import_target::Phase;
use engenho_import_volumes::Progress;
use foundation::failure::refused;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::destination::Destination;
use crate::import::refuse_blockers;
use crate::verify::{HttpProbe, is_allowed};

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const RECORD: &str = "engenho-import-gateway";
/// The Secret's data key, which is the version of the format.
const VERSION: &str = "v1";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
/// The pods of ingress-nginx's chart may take five minutes to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(330);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_secs(1);
const CONCURRENT_PROBES: usize = 16;

/// The answers of one URL before the change and now. An answer is an HTTP status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    site: Site,
    scheme: String,
    before: Option<u16>,
    now: Option<u16>,
}

impl Answer {
    /// Returns whether the URL worked and no longer does.
    pub fn is_broken(&self) -> bool {
        let works = |status: Option<u16>| status.is_some_and(|status| status < 500 && !matches!(status, 400 | 404));
        works(self.before) && !works(self.now)
    }

    /// Returns whether the URL answers, and as it did before.
    pub fn is_same(&self) -> bool {
        self.now.is_some() && self.now == self.before
    }

    /// Returns whether the URL answered neither before nor now, so that nothing could be compared.
    pub fn is_silent(&self) -> bool {
        self.before.is_none() && self.now.is_none()
    }

    fn url(&self) -> String {
        format!("{}://{}{}", self.scheme, self.site.host, self.site.path)
    }

    fn is_tls(&self) -> bool {
        self.scheme == "https"
    }

    /// Returns `None` if the site has no address that may be probed.
    fn address(&self) -> Option<SocketAddr> {
        let ip: IpAddr = self.site.address.as_ref()?.parse().ok().filter(|ip| is_allowed(*ip))?;
        Some(SocketAddr::new(ip, if self.is_tls() { 443 } else { 80 }))
    }

    async fn probe(&self, http: &HttpProbe) -> Option<u16> {
        let Site { host, path, .. } = &self.site;
        http.get(self.address()?, self.is_tls(), host, path).await.status()
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [before, now] =
            [self.before, self.now].map(|status| status.map_or("no answer".to_owned(), |code| code.to_string()));
        let address = self.site.address.as_deref().unwrap_or("no address");
        write!(f, "{}: {before} before, {now} now at {address}", self.url())
    }
}

/// The content of the Secret.
#[derive(Serialize, Deserialize)]
struct Record {
    undo: Vec<Write>,
    /// With the addresses from before the change.
    answers: Vec<Answer>,
}

/// A change that has been planned, and has changed nothing yet.
pub struct GatewaySwitch {
    api: Api,
    plan: Switch,
}

impl GatewaySwitch {
    /// Reads the cluster, and makes the report.
    pub fn prepare(target: &Destination) -> LocalBoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let api = Api::of(target);
            if target
                .facts
                .import
                .as_ref()
                .is_some_and(|import| import.phase < Phase::Finishing)
            {
                return Err(refused(
                    "the import has not finished: run `engenho import finish` first",
                ));
            }
            if api.record().await?.is_some() {
                return Err(refused(format!(
                    "the cluster has already changed to the gateway, or begun to: run `engenho import gateway --undo`, or \
                     delete the Secret kube-system/{RECORD} to give up that way back"
                )));
            }
            let (source, mut inventory) = (target.reader.discover().await?, Inventory::default());
            for resource in Inventory::reads(&source) {
                let mut list = target.reader.list(resource, None);
                while let Some(object) = list.next().await? {
                    inventory.observe(resource, object);
                }
            }
            let plan = inventory.plan(engenho_routing::check_annotations);
            Ok(Self { api, plan })
        })
    }

    /// Returns the findings.
    pub fn report(&self) -> &Report {
        &self.plan.report
    }

    /// Returns the question that the user must confirm. Fails if the report has a blocker.
    pub fn question(&self) -> Result<String> {
        refuse_blockers(self.plan.report.findings())?;
        Ok(format!(
            "This stops the {} and hands its Ingresses to the built-in gateway. The sites are down until its pods have ended.",
            self.plan.controller
        ))
    }

    /// Makes the change, and returns the answers of the sites. If the gateway does not take over, it goes back.
    pub fn run<'a>(&'a self, progress: Progress<'a>) -> LocalBoxFuture<'a, Result<Vec<Answer>>> {
        Box::pin(async move {
            refuse_blockers(self.plan.report.findings())?;
            let http = HttpProbe::new(PROBE_TIMEOUT)?;
            progress("recording how the sites answer");
            let both = |site: &Site| {
                ["http", "https"].map(|scheme| Answer {
                    site: site.clone(),
                    scheme: scheme.to_owned(),
                    before: None,
                    now: None,
                })
            };
            let mut answers = Vec::from_iter(self.plan.sites.iter().flat_map(both));
            take_baseline(&mut answers, &http).await;
            let record = Record {
                undo: self.plan.undo.clone(),
                answers: answers.clone(),
            };
            let data = BASE64.encode(&serde_json::to_vec(&record)?);
            let secret = json!({"metadata": {"name": RECORD}, "data": {VERSION: data}});
            self.api.create(SECRETS, &secret).await?;
            progress("stopping the controller; after an interruption, run `engenho import gateway --undo`");
            if let Err(error) = self.change(&mut answers, progress).await {
                progress("the change failed; going back");
                return Err(match self.api.revert(&record.undo).await {
                    Ok(()) => error
                        .context("the change failed, and its steps were reverted; check that the controller starts"),
                    Err(_) => error.context("the change failed half way; run `engenho import gateway --undo`"),
                });
            }
            progress("comparing the answers of the sites");
            settle(&mut answers, &http).await;
            Ok(answers)
        })
    }

    async fn change(&self, answers: &mut [Answer], progress: Progress<'_>) -> Result<()> {
        let (api, plan) = (&self.api, &self.plan);
        api.write_all(&plan.stop).await?;
        progress(&format!("waiting for the pods of the {} to end", plan.controller));
        let selector = String::from_iter(form_urlencoded::byte_serialize(plan.selector.as_bytes()));
        let (pods, deadline) = (
            format!("{}?labelSelector={selector}", plan.pods),
            Instant::now() + STOP_TIMEOUT,
        );
        let is_alive = |pod: &Value| !matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
        while api.get(&pods).await?["items"]
            .as_array()
            .is_some_and(|pods| pods.iter().any(is_alive))
        {
            if Instant::now() > deadline {
                bail!(
                    "the pods of the {} do not end: suspend whatever starts them again",
                    plan.controller
                );
            }
            sleep(POLL).await;
        }
        api.write_all(&plan.start).await?;
        progress("waiting for the gateway's address");
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        for answer in answers {
            answer.site.address = loop {
                let ingress = api.get(&answer.site.ingress).await?;
                match ingress["status"]["loadBalancer"]["ingress"][0]["ip"].as_str() {
                    Some(address) => break Some(address.to_owned()),
                    None if ingress.is_null() => break None,
                    None if Instant::now() < deadline => sleep(POLL).await,
                    None => bail!(
                        "the gateway gave no address to the Ingress of {}: see its Events and `engenho status`",
                        answer.site.host
                    ),
                }
            };
        }
        Ok(())
    }

    /// Starts the earlier controller again, and returns the answers of the sites at their earlier addresses.
    pub fn undo<'a>(target: &'a Destination, progress: Progress<'a>) -> LocalBoxFuture<'a, Result<Vec<Answer>>> {
        Box::pin(async move {
            let api = Api::of(target);
            let Some(Record { undo, mut answers }) = api.record().await? else {
                return Err(refused(
                    "there is no change to revert: see `engenho import gateway --dry-run`",
                ));
            };
            for write in undo.iter().filter(|write| write.path.starts_with("/apis/apps/")) {
                if api.get(&write.path).await?.is_null() {
                    return Err(refused(
                        "the earlier controller has been removed: delete its IngressClasses, and install it again",
                    ));
                }
            }
            let http = HttpProbe::new(PROBE_TIMEOUT)?;
            // Without an earlier answer, the gateway's show whether going back breaks a site.
            if answers.iter().all(Answer::is_silent) {
                for answer in &mut answers {
                    let ingress = api.get(&answer.site.ingress).await?;
                    let address = ingress["status"]["loadBalancer"]["ingress"][0]["ip"].as_str();
                    answer.site.address = address.map(str::to_owned);
                }
                take_baseline(&mut answers, &http).await;
            }
            api.revert(&undo).await?;
            progress("comparing the answers of the sites");
            settle(&mut answers, &http).await;
            Ok(answers)
        })
    }
}

/// Asks all URLs, and keeps their answers as the earlier ones.
async fn take_baseline(answers: &mut [Answer], http: &HttpProbe) {
    probe_changed(answers, http).await;
    for answer in answers {
        answer.before = answer.now.take();
    }
}

/// Asks the URLs again whose answer differs.
async fn probe_changed(answers: &mut [Answer], http: &HttpProbe) {
    let changed = stream::iter(answers.iter_mut().filter(|answer| !answer.is_same()));
    changed
        .for_each_concurrent(CONCURRENT_PROBES, |answer| async move {
            answer.now = answer.probe(http).await
        })
        .await;
}

/// Asks until no URL is broken, for a bounded time.
async fn settle(answers: &mut [Answer], http: &HttpProbe) {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    probe_changed(answers, http).await;
    while answers.iter().any(Answer::is_broken) && Instant::now() < deadline {
        sleep(POLL).await;
        probe_changed(answers, http).await;
    }
    // The routes of the other URLs may have arrived during the last round.
    probe_changed(answers, http).await;
}

struct Api(Client);

impl Api {
    fn of(target: &Destination) -> Self {
        Self(target.member.client.clone())
    }

    /// Returns null if the object is missing.
    async fn send(&self, method: Method, path: &str, payload: Option<Payload>) -> Result<Value> {
        let failed = || format!("the request {method} {path} failed");
        let sent = self.0.request(method.clone(), path, payload);
        match tokio::time::timeout(REQUEST_TIMEOUT, sent).await.with_context(failed)? {
            Err(error) if error.is_not_found() && method != Method::POST => Ok(Value::Null),
            result => serde_json::from_slice(&result.with_context(failed)?).with_context(failed),
        }
    }

    async fn get(&self, path: &str) -> Result<Value> {
        self.send(Method::GET, path, None).await
    }

    async fn create(&self, collection: &str, object: &Value) -> Result<()> {
        let payload = Payload::Json(object.to_string());
        self.send(Method::POST, collection, Some(payload)).await.map(drop)
    }

    async fn record(&self) -> Result<Option<Record>> {
        let secret = self.get(&format!("{SECRETS}/{RECORD}")).await?;
        (!secret.is_null()).then(|| decode(&secret)).transpose()
    }

    async fn write_all(&self, writes: &[Write]) -> Result<()> {
        for Write {
            path, body, replaces, ..
        } in writes
        {
            if *replaces {
                self.send(Method::DELETE, path, None).await?;
                self.create(path.rsplit_once('/').unwrap_or_default().0, body).await?;
            } else {
                self.send(Method::PATCH, path, Some(Payload::Merge(body.to_string())))
                    .await?;
            }
        }
        Ok(())
    }

    async fn revert(&self, undo: &[Write]) -> Result<()> {
        self.write_all(undo).await?;
        self.send(Method::DELETE, &format!("{SECRETS}/{RECORD}"), None)
            .await
            .map(drop)
    }
}

fn decode(secret: &Value) -> Result<Record> {
    let bytes = BASE64.decode(secret["data"][VERSION].as_str().unwrap_or_default().as_bytes());
    serde_json::from_slice(&bytes.unwrap_or_default())
        .with_context(|| format!("failed to read the Secret kube-system/{RECORD}; use the release that wrote it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD_V1: &str = r#"{
        "undo": [{"path": "/apis/apps/v1/namespaces/a/deployments/b", "body": {"spec": {"replicas": 1}}, "replaces": false}],
        "answers": [{
            "site": {"ingress": "/i", "host": "a.test", "path": "/", "address": "192.0.2.1"},
            "scheme": "https", "before": 200, "now": null
        }]
    }"#;

    fn record() -> Record {
        decode(&json!({"data": {VERSION: BASE64.encode(RECORD_V1.as_bytes())}})).unwrap()
    }

    #[test]
    fn record_of_the_first_format_is_read() {
        assert_eq!(json!(record()), serde_json::from_str::<Value>(RECORD_V1).unwrap());
        assert!(decode(&json!({"data": {"v2": ""}})).is_err());
    }

    #[test]
    fn probe_goes_to_the_port_of_the_scheme_and_never_to_loopback() {
        for (scheme, ip, expected) in [
            ("https", "192.0.2.1", Some("192.0.2.1:443")),
            ("http", "2001:db8::1", Some("[2001:db8::1]:80")),
            ("http", "127.0.0.1", None),
            ("http", "a.test", None),
        ] {
            let mut answer = record().answers.remove(0);
            (answer.scheme, answer.site.address) = (scheme.to_owned(), Some(ip.to_owned()));
            assert_eq!(answer.address().map(|address| address.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn only_a_url_that_worked_can_break() {
        for (before, now, expected) in [
            (Some(200), None, true),
            (Some(401), Some(503), true),
            (Some(200), Some(404), true),
            (Some(200), Some(308), false),
            (Some(404), None, false),
            (None, Some(502), false),
        ] {
            let answer = Answer {
                before,
                now,
                ..record().answers.remove(0)
            };
            assert_eq!(answer.is_broken(), expected, "{answer}");
        }
    }
}
