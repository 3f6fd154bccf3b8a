//! A kubectl session through one member, and probes of test servers from inside pods.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use engenho_harness::images::PROGRAM;
use engenho_harness::{CliOutput, Kubectl, KubectlProcess, MemberProcess, eventually};
use serde_json::Value;

use super::SOON;

/// kubectl with the kubeconfig of one member.
pub(crate) struct Session<'a> {
    kubectl: &'a Kubectl,
    config: PathBuf,
    /// The namespace of the current context in `config`.
    namespace: &'a str,
    pub member: &'a MemberProcess,
}

/// A test server's response to a probe, or the probe's error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProbeResult {
    pub question: String,
    pub result: Result<String, String>,
}

impl ProbeResult {
    /// Parses the output of `testserver ask` and `testserver names`.
    pub(crate) fn all(text: &str) -> anyhow::Result<Vec<Self>> {
        let read = |line: &str| {
            let mut words = line.splitn(3, ' ');
            let question = words.next()?.to_owned();
            let result = match words.next()? {
                "ok" => Ok(words.next().unwrap_or_default().to_owned()),
                _ => Err(words.next().unwrap_or_default().to_owned()),
            };
            Some(Self { question, result })
        };
        let answers = text
            .lines()
            .map(|line| read(line).with_context(|| format!("no answer: {line}")));
        answers.collect()
    }

    /// Returns the server's hostname, its configured name, and the client address that it saw.
    pub(crate) fn parts(&self) -> anyhow::Result<[&str; 3]> {
        let answer = self
            .result
            .as_ref()
            .map_err(|reason| anyhow::anyhow!("{}: {reason}", self.question))?;
        let parts: Vec<&str> = answer.split(' ').collect();
        parts
            .try_into()
            .map_err(|parts| anyhow::anyhow!("{}: {parts:?}", self.question))
    }
}

impl<'a> Session<'a> {
    pub(crate) fn new(kubectl: &'a Kubectl, member: &'a MemberProcess) -> Self {
        Self {
            kubectl,
            config: member.kubeconfig(),
            namespace: "default",
            member,
        }
    }

    /// Switches to a kubeconfig whose current context has this namespace.
    pub(crate) fn in_namespace(self, namespace: &'a str, config: PathBuf) -> Self {
        Self {
            config,
            namespace,
            ..self
        }
    }

    /// Returns the session's namespace.
    pub(crate) fn namespace(&self) -> &str {
        self.namespace
    }

    /// Runs a kubectl command whose arguments contain no spaces.
    pub(crate) async fn run(&self, line: &str) -> anyhow::Result<CliOutput> {
        self.run_all(&words(line)).await
    }

    pub(crate) async fn run_all(&self, args: &[&str]) -> anyhow::Result<CliOutput> {
        self.kubectl.run(&self.config, args).await
    }

    /// Runs a kubectl command that must succeed.
    pub(crate) async fn ok(&self, line: &str) -> anyhow::Result<String> {
        self.kubectl.ok(&self.config, &words(line)).await
    }

    /// Waits until a kubectl command prints `wanted`.
    pub(crate) async fn until(&self, line: &str, wanted: &str) -> anyhow::Result<()> {
        eventually(&format!("{wanted:?} of kubectl {line}"), SOON, async || {
            let told = self.ok(line).await?;
            ensure!(told.trim() == wanted, "kubectl printed {:?}", told.trim());
            Ok(())
        })
        .await
    }

    pub(crate) async fn ok_all(&self, args: &[&str]) -> anyhow::Result<String> {
        self.kubectl.ok(&self.config, args).await
    }

    pub(crate) async fn with_input(&self, line: &str, input: &str) -> anyhow::Result<String> {
        self.kubectl.with_input(&self.config, &words(line), input).await
    }

    pub(crate) async fn on_terminal(&self, line: &str, typed: &str) -> anyhow::Result<CliOutput> {
        self.kubectl.on_terminal(&self.config, &words(line), typed).await
    }

    pub(crate) fn watch(&self, line: &str) -> anyhow::Result<KubectlProcess> {
        self.kubectl.watch(&self.config, &words(line))
    }

    pub(crate) fn converse(&self, line: &str) -> anyhow::Result<KubectlProcess> {
        self.kubectl.converse(&self.config, &words(line))
    }

    pub(crate) async fn apply(&self, objects: &[Value]) -> anyhow::Result<()> {
        let list = serde_json::json!({"apiVersion": "v1", "kind": "List", "items": objects});
        self.with_input("apply -f -", &list.to_string()).await.map(drop)
    }

    /// Gets an object or a list by its API path.
    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.member.api()?.get(path).await?.want(200)?.json()
    }

    /// Returns the non-terminating pods in the session's namespace that match a selector such as `app=web`.
    pub(crate) async fn pods(&self, selector: &str) -> anyhow::Result<Vec<Value>> {
        let path = format!("/api/v1/namespaces/{}/pods?labelSelector={selector}", self.namespace);
        let list = self.get(&path).await?;
        let items = list["items"].as_array().cloned().unwrap_or_default();
        let stays = |pod: &Value| pod["metadata"]["deletionTimestamp"].is_null();
        Ok(items.into_iter().filter(stays).collect())
    }

    pub(crate) async fn pod(&self, name: &str) -> anyhow::Result<Value> {
        self.get(&format!("/api/v1/namespaces/{}/pods/{name}", self.namespace))
            .await
    }

    /// Waits until exactly `count` pods match the selector and all are ready.
    pub(crate) async fn ready(&self, selector: &str, count: usize) -> anyhow::Result<Vec<Value>> {
        eventually(&format!("{count} pods {selector} are ready"), SOON, async || {
            let pods = self.pods(selector).await?;
            let ready = pods.iter().filter(|pod| is_ready(pod)).count();
            if (ready, pods.len()) == (count, count) {
                return Ok(pods);
            }
            let waiting = pods.iter().find(|pod| !is_ready(pod)).map(|pod| &pod["status"]);
            bail!("{ready} of {} pods are ready: {waiting:?}", pods.len())
        })
        .await
    }

    /// Creates a pod and waits until it has succeeded.
    pub(crate) async fn succeeds(&self, pod: Value) -> anyhow::Result<()> {
        let name = text(&pod, "/metadata/name")?.to_owned();
        self.apply(&[pod]).await?;
        let status = eventually(&format!("the end of {name}"), SOON, async || {
            let status = self.pod(&name).await?["status"].take();
            ensure!(
                status["phase"] == "Succeeded" || status["phase"] == "Failed",
                "{status}"
            );
            Ok(status)
        })
        .await?;
        ensure!(
            status["phase"] == "Succeeded",
            "{status}\n{}",
            self.run(&format!("logs {name}")).await?.stdout
        );
        self.ok(&format!("delete pod {name}")).await.map(drop)
    }

    /// Runs a shell script in a pod and returns its output.
    pub(crate) async fn shell(&self, pod: &str, script: &str) -> anyhow::Result<String> {
        self.ok_all(&["exec", pod, "--", "sh", "-c", script]).await
    }

    /// Probes test servers from a pod, named as `default/client` or `client`.
    pub(crate) async fn ask(&self, pod: &str, questions: &[String]) -> anyhow::Result<Vec<ProbeResult>> {
        self.server(pod, "ask", questions).await
    }

    /// Resolves DNS names from a pod.
    pub(crate) async fn names(&self, pod: &str, kind: &str, names: &[&str]) -> anyhow::Result<Vec<ProbeResult>> {
        let mut words: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        words.extend(["--type".to_owned(), kind.to_owned()]);
        self.server(pod, "names", &words).await
    }

    async fn server(&self, pod: &str, command: &str, words: &[String]) -> anyhow::Result<Vec<ProbeResult>> {
        let (namespace, pod) = pod.split_once('/').unwrap_or((self.namespace, pod));
        let mut args = vec!["exec", "-n", namespace, pod, "--", PROGRAM, command];
        args.extend(words.iter().map(String::as_str));
        ProbeResult::all(&self.ok_all(&args).await?)
    }

    /// Probes from a pod until each URL is reachable or unreachable, as `wanted` specifies.
    pub(crate) async fn until_asked(
        &self,
        pod: &str,
        wanted: &[(String, bool)],
        deadline: Duration,
    ) -> anyhow::Result<()> {
        let questions: Vec<String> = wanted.iter().map(|(question, _)| question.clone()).collect();
        eventually(&format!("answers as wanted in {pod}"), deadline, async || {
            let answers = self.ask(pod, &questions).await?;
            let wrong = answers
                .iter()
                .zip(wanted)
                .find(|(answer, (_, wanted))| answer.result.is_ok() != *wanted);
            match wrong {
                None => Ok(()),
                Some((answer, (_, wanted))) => bail!("{answer:?}, want an answer: {wanted}"),
            }
        })
        .await
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Returns whether a pod or Node is Ready.
pub(crate) fn is_ready(object: &Value) -> bool {
    let conditions = object["status"]["conditions"].as_array();
    conditions.is_some_and(|all| all.iter().any(|one| one["type"] == "Ready" && one["status"] == "True"))
}

/// Returns the string at a JSON pointer, or an error if it is missing.
pub(crate) fn text<'a>(object: &'a Value, pointer: &str) -> anyhow::Result<&'a str> {
    let found = object.pointer(pointer).and_then(Value::as_str);
    found.with_context(|| format!("no {pointer} in {}", object["metadata"]["name"]))
}
