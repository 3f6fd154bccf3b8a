//! The two servers under comparison, and the requests sent to them.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use engenho_harness::{Access, ApiClient, Cluster, Connection};
use http_body_util::BodyExt;
use hyper::header::{AUTHORIZATION, HeaderName};
use hyper::{HeaderMap, Method};
use serde_json::{Value, json};

use crate::upstream::{self, Upstream};

/// Deadline of one request.
const DEADLINE: Duration = Duration::from_secs(60);

/// Index of kube-apiserver in every pair. engenho is the other.
pub(crate) const UPSTREAM: usize = 0;

/// The sender of a request. The default is the administrator.
#[derive(Debug, Clone, Default)]
pub(crate) struct User {
    /// A service account's token on each server.
    pub tokens: Option<[String; 2]>,
    /// `Impersonate-` headers, without that prefix.
    pub impersonated: Vec<(&'static str, String)>,
    /// Description of the user's role, for reports.
    pub role: String,
}

impl User {
    /// Adds an `Impersonate-` header.
    pub(crate) fn impersonating(mut self, attribute: &'static str, value: &str) -> Self {
        self.impersonated.push((attribute, value.to_owned()));
        self
    }

    fn headers(&self, server: usize) -> anyhow::Result<HeaderMap> {
        let mut headers = HeaderMap::new();
        if let Some(tokens) = &self.tokens {
            headers.insert(AUTHORIZATION, format!("Bearer {}", tokens[server]).parse()?);
        }
        for (attribute, value) in &self.impersonated {
            headers.append(
                HeaderName::try_from(format!("impersonate-{attribute}"))?,
                value.parse()?,
            );
        }
        Ok(headers)
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.tokens.is_some() {
            "service account"
        } else {
            "admin"
        })?;
        for (attribute, value) in &self.impersonated {
            write!(f, " {attribute}={value}")?;
        }
        if !self.role.is_empty() {
            write!(f, " with {}", self.role)?;
        }
        Ok(())
    }
}

/// A request. Its body may hold the placeholders of [`super::normalize`].
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub method: Method,
    pub path: String,
    /// Encoded `name=value` pairs.
    pub query: Vec<String>,
    pub content_type: &'static str,
    pub body: Option<Value>,
    pub user: User,
}

impl Request {
    /// Creates a request with a JSON body.
    pub(crate) fn new(method: Method, path: &str, body: Option<Value>) -> Self {
        Self {
            method,
            path: path.to_owned(),
            query: Vec::new(),
            content_type: "application/json",
            body,
            user: User::default(),
        }
    }

    /// Adds a query parameter.
    pub(crate) fn with(mut self, parameter: &str) -> Self {
        self.query.push(parameter.to_owned());
        self
    }

    /// Sets the sender.
    pub(crate) fn by(mut self, user: &User) -> Self {
        self.user = user.clone();
        self
    }

    /// Returns the same request as a dry run.
    pub(crate) fn dry_run(&self) -> Self {
        let mut request = self.clone().with("dryRun=All");
        // The server ignores the query of a DELETE that has a body.
        if let (&Method::DELETE, Some(Value::Object(options))) = (&request.method, &mut request.body) {
            options.insert("dryRun".to_owned(), json!(["All"]));
        }
        request
    }

    /// Returns whether the request is a dry run.
    pub(crate) fn is_dry_run(&self) -> bool {
        self.query.iter().any(|parameter| parameter == "dryRun=All")
    }

    fn uri(&self) -> String {
        match self.query.is_empty() {
            true => self.path.clone(),
            false => format!("{}?{}", self.path, self.query.join("&")),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.uri())?;
        self.body
            .iter()
            .try_for_each(|body| write!(f, " {} {body}", self.content_type))
    }
}

/// A response. The status is 0 if the server reset the stream, as after a panic.
#[derive(Debug, Clone, Default)]
pub(crate) struct Response {
    pub status: u16,
    /// Sorted `Warning` headers.
    pub warnings: Vec<String>,
    pub body: Value,
}

impl Response {
    /// Returns whether the status is 2xx.
    pub(crate) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

/// kube-apiserver and one engenho member without controllers.
pub(crate) struct Servers {
    /// RFC 3339 time of the first server's start. Later times in a response were set by a server.
    pub started: String,
    upstream: Upstream,
    cluster: Cluster,
    clients: [ApiClient; 2],
    connections: [Connection; 2],
}

impl Servers {
    /// Starts both servers on loopback.
    pub(crate) async fn start(binary: &Path, kube_apiserver: &Path, etcd: &Path) -> anyhow::Result<Self> {
        let upstream = Upstream::start(kube_apiserver, etcd).await?;
        let mut cluster = Cluster::empty(binary)?;
        let tokens = format!(
            "--token-auth-file={}",
            upstream::write_token_file(cluster.root())?.display()
        );
        let version = format!("--kubernetes-version={}", upstream.version().await?);
        let cidr = format!("--service-cidr={}", upstream::SERVICE_CIDR);
        cluster
            .add(&[
                &tokens,
                &cidr,
                &version,
                "--disable=controllers,core-controllers,scheduler",
                "--no-discovery",
            ])
            .await?;
        let engenho = cluster.running()?.api_as(Access::Token(upstream::TOKEN.to_owned()))?;
        let namespace = upstream
            .client
            .get("/api/v1/namespaces/kube-system")
            .await?
            .want(200)?
            .json()?;
        let started = namespace["metadata"]["creationTimestamp"]
            .as_str()
            .context("kube-system has no creationTimestamp")?;
        Ok(Self {
            started: started.to_owned(),
            connections: [upstream.client.connection().await?, engenho.connection().await?],
            clients: [upstream.client.clone(), engenho],
            upstream,
            cluster,
        })
    }

    /// Returns a kube-apiserver client, for discovery and schemas.
    pub(crate) fn upstream(&self) -> &ApiClient {
        &self.upstream.client
    }

    /// Returns a client of each server.
    pub(crate) fn clients(&self) -> &[ApiClient; 2] {
        &self.clients
    }

    /// Sends each server its request, concurrently.
    pub(crate) async fn send(&self, requests: [&Request; 2]) -> anyhow::Result<[Response; 2]> {
        let (upstream, engenho) = tokio::join!(self.send_to(0, requests[0]), self.send_to(1, requests[1]));
        Ok([
            upstream.with_context(|| format!("kube-apiserver failed on {}", requests[0]))?,
            engenho.with_context(|| format!("engenho failed on {}", requests[1]))?,
        ])
    }

    /// Sends a request to one server. Fails if the server hangs or is gone.
    pub(crate) async fn send_to(&self, server: usize, request: &Request) -> anyhow::Result<Response> {
        let connection = self.connections[server].with_headers(request.user.headers(server)?);
        let exchange = Box::pin(exchange(&connection, request));
        match tokio::time::timeout(DEADLINE, exchange).await? {
            Ok(response) => Ok(response),
            Err(error) => {
                Box::pin(self.clients[server].get("/version")).await?.want(200)?;
                Ok(Response {
                    body: json!({"message": format!("{error:#}")}),
                    ..Response::default()
                })
            }
        }
    }

    /// Stops both servers and removes their files.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.upstream.stop().await?;
        self.cluster.finish().await
    }
}

async fn exchange(connection: &Connection, request: &Request) -> anyhow::Result<Response> {
    let body = request.body.as_ref().map(Value::to_string).unwrap_or_default();
    let response = connection
        .begin(request.method.clone(), &request.uri(), request.content_type, body)
        .await?;
    let status = response.status().as_u16();
    let warnings = response.headers().get_all("warning").iter();
    let mut warnings: Vec<String> = warnings
        .map(|text| String::from_utf8_lossy(text.as_bytes()).into_owned())
        .collect();
    warnings.sort();
    let body = response.into_body().collect().await?.to_bytes();
    let body = serde_json::from_slice(&body).unwrap_or_else(|_| json!({"message": String::from_utf8_lossy(&body)}));
    Ok(Response { status, warnings, body })
}
