//! The demo's client side: deploys the application, serves the console, and sends the requests.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_admin::api::ImageRequest;
use engenho_cli::kubeconfig_file::Document;
use engenho_client::KubeContext;
use engenho_console::Console;
use foundation::{Wait, input};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use super::super::relay;
use super::load::{self, Tally};
use super::workload::{self, DAEMON_SET, NAMESPACE};

const API_DEADLINE: Duration = Duration::from_secs(60);
const APPLICATION_DEADLINE: Duration = Duration::from_secs(180);
const RETRY_PERIOD: Duration = Duration::from_millis(250);
/// The application is ready after this many successes in a row for each member, if every pod was among them.
const PROBES_PER_MEMBER: usize = 10;

/// A member that runs a pod of the application.
pub(crate) struct Node {
    pub name: String,
    pub data_dir: PathBuf,
    pub address: IpAddr,
}

/// State that the requests share with the loop that watches the members.
pub(crate) struct DemoClient {
    http: engenho_http::Client,
    kubeconfig: PathBuf,
    /// API addresses of the members that are running and ready.
    pub servers: RefCell<Vec<SocketAddr>>,
    /// Lines with the URLs, from the moment that they work until they have been shown.
    pub urls: Cell<Option<String>>,
    pub requests: RefCell<Tally>,
    pub writes: RefCell<Tally>,
}

impl DemoClient {
    /// Creates a client with the credentials in `kubeconfig`.
    pub(crate) fn new(kubeconfig: PathBuf) -> Result<Self> {
        let access = Document::parse(&input::read(&kubeconfig, input::MIB)?)?.access(None)?;
        Ok(Self {
            http: engenho_cli::kubeconfig::client(&access)?,
            kubeconfig,
            servers: RefCell::default(),
            urls: Cell::default(),
            requests: RefCell::default(),
            writes: RefCell::default(),
        })
    }

    /// Runs the demo, without the application if there are no `nodes`. Returns only if it fails to start.
    pub(crate) async fn run(&self, nodes: &[Node], executable: &Path) -> Result<()> {
        self.create(NAMESPACE, json!({"apiVersion": "v1", "kind": "Namespace"}))
            .await?;
        let counter = format!("{NAMESPACE}/configmaps/writes");
        let count =
            |number: u64| json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"write": number.to_string()}});
        self.create(&counter, count(0)).await?;
        let application = match nodes {
            [] => None,
            _ => Some(Box::pin(self.deploy(nodes, executable)).await?),
        };
        let console = Console::connect(KubeContext {
            path: self.kubeconfig.clone(),
            name: None,
        })
        .await?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let first = match &application {
            Some((url, _)) => format!("Application, with a pod on each member:\n  {url}"),
            None => "The application cannot run without pods, so only API writes are counted.".to_owned(),
        };
        self.urls.set(Some(format!(
            "{first}\nConsole:\n  {}",
            console.url(listener.local_addr()?)
        )));
        let requests = async {
            if let Some((url, _)) = &application {
                load::run(&self.requests, async |_| self.get(url).await.map(drop)).await;
            }
        };
        let writes = load::run(&self.writes, async |number| {
            self.apply(number, &counter, count(number)).await.map(drop)
        });
        tokio::join!(console.serve(listener), requests, writes);
        Ok(())
    }

    /// Returns the application's URL once every pod has answered there, and the relay that serves that URL.
    async fn deploy(&self, nodes: &[Node], executable: &Path) -> Result<(String, AbortOnDropHandle<()>)> {
        let dir = tempfile::tempdir_in(&nodes[0].data_dir)?;
        let image = workload::write_image(dir.path())?;
        let import = ImageRequest::Import(dir.path().to_owned());
        for node in nodes {
            let member = engenho_admin::Client::new(&node.data_dir);
            let imported = tokio::time::timeout(
                API_DEADLINE,
                member.image_work(&import, &mut |_, _| {}, &mut Vec::new()),
            )
            .await;
            let failed = || format!("failed to import the image on {}", node.name);
            imported.with_context(failed)?.with_context(failed)?;
        }
        let names = Vec::from_iter(nodes.iter().map(|node| node.name.as_str()));
        self.create(DAEMON_SET, workload::daemon_set(&image, executable, &names)?)
            .await?;
        let service = self
            .create(&format!("{NAMESPACE}/services/hello"), workload::service())
            .await?;
        let port = u16::try_from(
            service["spec"]["ports"][0]["nodePort"]
                .as_u64()
                .context("the Service has no node port")?,
        )?;

        // Connections go to each node in turn, whatever the state of its member.
        let addresses = Vec::from_iter(nodes.iter().map(|node| node.address));
        let turn = Cell::new(0);
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let url = format!("http://{}/", listener.local_addr()?);
        let relay = relay::tcp(listener, move || {
            turn.set((turn.get() + 1) % addresses.len());
            TcpStream::connect((addresses[turn.get()], port))
        })?;
        let all_answer = async || {
            let mut pods = BTreeSet::new();
            for _ in 0..PROBES_PER_MEMBER * nodes.len() {
                pods.insert(self.get(&url).await?);
            }
            ensure!(
                pods.len() >= nodes.len(),
                "only {} of {} pods answer",
                pods.len(),
                nodes.len()
            );
            Ok(())
        };
        if let Err(error) = Wait::new("the application", APPLICATION_DEADLINE)
            .every(RETRY_PERIOD)
            .until(all_answer)
            .await
        {
            bail!("{error}{}", self.last_warning().await.unwrap_or_default());
        }
        Ok((url, relay))
    }

    async fn last_warning(&self) -> Option<String> {
        let url = self
            .api_url(0, &format!("{NAMESPACE}/events?fieldSelector=type=Warning"))
            .ok()?;
        let events: Value = serde_json::from_str(&self.get(&url).await.ok()?).ok()?;
        Some(format!(
            " (Event: {})",
            events["items"].as_array()?.last()?["message"].as_str()?
        ))
    }

    /// Applies an object, with retries while the cluster forms.
    async fn create(&self, path: &str, object: Value) -> Result<Value> {
        let wait = Wait::new(format!("the creation of {path}"), API_DEADLINE).every(RETRY_PERIOD);
        Ok(wait.until(async || self.apply(0, path, object.clone()).await).await?)
    }

    /// Applies an object through the member whose `turn` it is.
    async fn apply(&self, turn: u64, path: &str, mut object: Value) -> Result<Value> {
        object["metadata"] = json!({"name": path.rsplit('/').next()});
        let url = self.api_url(turn, &format!("{path}?fieldManager=engenho-dev&force=true"))?;
        let request = self.http.request(http::Method::PATCH, url);
        let request = request.header(http::header::CONTENT_TYPE, "application/apply-patch+yaml");
        let response = request.body(object.to_string()).timeout(load::DEADLINE).send().await?;
        let status = response.status();
        let body = response.json::<Value>().await?;
        ensure!(
            status.is_success(),
            "{status}: {}",
            body["message"].as_str().unwrap_or_default()
        );
        Ok(body)
    }

    fn api_url(&self, turn: u64, path: &str) -> Result<String> {
        let servers = self.servers.borrow();
        let index = (turn as usize)
            .checked_rem(servers.len())
            .context("no member is ready")?;
        Ok(format!("https://{}{path}", servers[index]))
    }

    async fn get(&self, url: &str) -> Result<String> {
        let response = self.http.get(url).timeout(load::DEADLINE).send().await?;
        Ok(response.error_for_status()?.text().await?)
    }
}
