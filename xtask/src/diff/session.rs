//! One object on both servers: sends requests, compares the responses and watch events, and tracks the stored state.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use engenho_harness::eventually;
use hyper::Method;
use serde_json::{Value, json};

use super::Run;
use super::compare::{self, Difference};
use super::mutate::Change;
use super::normalize::Assigned;
use super::patch;
use super::report::Finding;
use super::resources::Resource;
use super::servers::{Request, Response, UPSTREAM};
use super::watch::{self, Watches};

/// Timeout for a server to set the condition of a new object.
const SETTLE: Duration = Duration::from_secs(60);

/// The result of a request to both servers.
pub(crate) struct Outcome {
    /// True if both servers accepted the request.
    pub is_accepted: bool,
    /// True if the responses differ only where the stored objects already differed.
    pub is_equal: bool,
    /// kube-apiserver's normalised response.
    pub response: Response,
}

/// The lifecycle of one object on both servers.
pub(crate) struct Session<'a> {
    /// The path of the object.
    pub path: String,
    /// kube-apiserver's normalised object without managed fields. `None` once the stored objects differ or are deleted.
    pub stored: Option<Value>,
    /// Number of writes sent and compared.
    pub writes: usize,
    run: &'a Run,
    resource: &'a Resource,
    replay: String,
    assigned: [Assigned; 2],
    /// Paths at which the stored objects differ. They are reported once, not with every later response.
    diverged: BTreeSet<String>,
    history: Vec<String>,
    /// Started before the first write that is not a dry run.
    watches: Option<Watches>,
}

impl<'a> Session<'a> {
    /// Creates a session for the object at `path`. `replay` is the command that repeats it.
    pub(crate) fn new(run: &'a Run, resource: &'a Resource, path: String, replay: String) -> Self {
        let (assigned, diverged, history) = Default::default();
        Self {
            path,
            stored: None,
            writes: 0,
            run,
            resource,
            replay,
            assigned,
            diverged,
            history,
            watches: None,
        }
    }

    /// Sends a write and compares the responses. Unless it is a dry run, the stored objects and the watch events are
    /// then compared too.
    pub(crate) async fn write(&mut self, request: &Request, change: &Change<'_>) -> anyhow::Result<Outcome> {
        let is_stored = !request.is_dry_run();
        if is_stored && self.watches.is_none() && self.resource.allows("watch") {
            self.watches = Some(Box::pin(Watches::start(&self.run.servers, &self.path)).await?);
        }
        let (written, responses) = self.exchange(request).await?;
        self.writes += 1;
        self.run
            .report
            .count_write(&self.resource.id(), responses[UPSTREAM].is_success());
        let differences = match compare::empty_object(&responses).filter(|_| request.method == Method::DELETE) {
            Some(difference) => vec![difference],
            None => compare::responses(&responses),
        };
        let mut is_equal = self.report_new(request, change, differences, is_stored);
        if self.run.args.messages {
            self.report_new(request, change, compare::messages(&responses), false);
        }
        if is_stored && self.resource.allows("get") {
            if responses.iter().all(Response::is_success) && request.method != Method::DELETE {
                self.settle().await?;
            }
            // Controllers inside both servers race to remove a deleted object of these kinds.
            if request.method != Method::DELETE || !self.run.corpus.settled.contains_key(&self.resource.kind) {
                is_equal &= Box::pin(self.read_back(request, change, &written)).await?;
            } else {
                self.stored = None;
            }
            self.history.push(format!("{request} by {}", request.user));
        }
        let is_accepted = responses.iter().all(Response::is_success);
        let [response, _] = responses;
        Ok(Outcome {
            is_accepted,
            is_equal,
            response,
        })
    }

    /// Sends a GET and compares the responses. Returns kube-apiserver's if both have it.
    pub(crate) async fn read(&mut self, request: &Request) -> anyhow::Result<Option<Value>> {
        let responses = self.exchange(request).await?.1;
        self.run.report.count_read();
        self.report_new(request, &Change::default(), compare::responses(&responses), false);
        Ok(editable(responses))
    }

    /// Removes the object from both servers, without comparing, so that its addresses and ports are free again.
    pub(crate) async fn clean_up(&self) -> anyhow::Result<()> {
        if self.history.is_empty() || self.run.corpus.settled.contains_key(&self.resource.kind) {
            return Ok(());
        }
        let requests = [
            patch::patch(&self.path, patch::MERGE, json!({"metadata": {"finalizers": null}})),
            Request::new(
                Method::DELETE,
                &self.path,
                Some(json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"})),
            ),
        ];
        for request in &requests {
            self.run.servers.send([request, request]).await?;
        }
        Ok(())
    }

    /// Returns the bodies as they were received, and the normalised responses.
    async fn exchange(&self, request: &Request) -> anyhow::Result<([Value; 2], [Response; 2])> {
        let filled = self.assigned.each_ref().map(|assigned| assigned.fill(request));
        let mut responses = self.run.servers.send(filled.each_ref()).await?;
        let received = responses.each_ref().map(|response| response.body.clone());
        for (assigned, response) in self.assigned.iter().zip(&mut responses) {
            assigned.normalize(&mut response.body, request, &self.run.servers.started);
        }
        Ok((received, responses))
    }

    /// Compares the stored objects and the watch events after a write. `written` holds the write's response bodies.
    async fn read_back(&mut self, write: &Request, change: &Change<'_>, written: &[Value; 2]) -> anyhow::Result<bool> {
        let get = Request::new(Method::GET, &self.path, None);
        let (received, mut responses) = self.exchange(&get).await?;
        self.run.report.count_read();
        let mut differences = compare::responses(&responses);
        for difference in differences
            .iter_mut()
            .filter(|difference| difference.path == compare::STATUS_CODE)
        {
            difference.path = "(status code of the next GET)".to_owned();
        }
        let is_equal = differences.is_empty();
        self.report_new(write, change, differences, true);
        if let Some(watches) = &mut self.watches {
            let events = watches.events(received.each_ref()).await;
            // If the stored objects differ, so do the events.
            if is_equal || self.run.corpus.settled.contains_key(&self.resource.kind) {
                self.compare_events(write, change, written, events);
            }
        }
        self.assigned = received.each_ref().map(Assigned::of);
        let [mut body, _] = received;
        self.assigned[UPSTREAM].normalize(&mut body, &get, &self.run.servers.started);
        responses[UPSTREAM].body = body;
        // Stop writing to objects that differ, because later differences would only be consequences. Global kinds get
        // only dry runs, so they can continue.
        let goes_on = is_equal || self.run.corpus.global.contains(&self.resource.kind);
        self.stored = editable(responses).filter(|_| goes_on);
        Ok(is_equal)
    }

    fn compare_events(&self, write: &Request, change: &Change<'_>, written: &[Value; 2], mut events: [Vec<Value>; 2]) {
        for ((events, assigned), written) in events.iter_mut().zip(&self.assigned).zip(written) {
            if self.run.corpus.settled.contains_key(&self.resource.kind) {
                watch::retain_own(events, written);
            }
            for object in events.iter_mut().filter_map(|event| event.get_mut("object")) {
                assigned.normalize(object, write, &self.run.servers.started);
            }
        }
        self.run.report.count_events(events[UPSTREAM].len());
        for (event, mut differences) in compare::events(&events) {
            differences.dedup();
            for difference in differences {
                if !self.diverged.contains(&difference.path) {
                    self.report(write, change, difference, &event);
                }
            }
        }
    }

    /// Waits until the controllers that are part of an API server have written the object's status.
    async fn settle(&self) -> anyhow::Result<()> {
        let Some(wanted) = self.run.corpus.settled.get(&self.resource.kind) else {
            return Ok(());
        };
        let get = Request::new(Method::GET, &self.path, None);
        eventually(
            &format!("{} has the condition {wanted}", self.path),
            SETTLE,
            async || {
                for Response { body, .. } in self.run.servers.send([&get, &get]).await? {
                    let mut conditions = body["status"]["conditions"].as_array().into_iter().flatten();
                    // Established is false for a moment after a CRD's names were accepted.
                    let is_set =
                        conditions.any(|condition| condition["type"] == *wanted && condition["reason"] != "Installing");
                    ensure!(is_set, "the status is {}", body["status"]);
                }
                Ok(())
            },
        )
        .await
    }

    /// Reports new differences. Returns true if there are none.
    fn report_new(
        &mut self,
        request: &Request,
        change: &Change<'_>,
        mut differences: Vec<Difference>,
        is_stored: bool,
    ) -> bool {
        differences.retain(|difference| !self.diverged.contains(&difference.path));
        differences.dedup();
        let is_equal = differences.is_empty();
        for difference in differences {
            // Every later response would repeat a difference in the stored object or in the unchanged sample.
            if (is_stored || change.path.is_empty())
                && !difference.path.starts_with('(')
                && request.method != Method::GET
            {
                self.diverged.insert(difference.path.clone());
            }
            self.report(request, change, difference, "");
        }
        is_equal
    }

    fn report(&self, request: &Request, change: &Change<'_>, difference: Difference, event: &str) {
        let subresource = request.path.split('/').nth(self.path.split('/').count());
        let subresource = subresource.map(|name| format!(" {name}")).unwrap_or_default();
        self.run.report.add(Finding {
            kind: format!("{}{subresource}", self.resource.id()),
            difference,
            event: event.to_owned(),
            field: change.field(),
            change: change.to_string(),
            request: request.to_string(),
            user: request.user.to_string(),
            history: self.history.clone(),
            replay: self.replay.clone(),
        });
    }
}

/// Returns kube-apiserver's object as the base for further requests, if both servers returned one.
fn editable([upstream, engenho]: [Response; 2]) -> Option<Value> {
    let mut object = (upstream.is_success() && engenho.is_success()).then_some(upstream.body)?;
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields");
    Some(object)
}
