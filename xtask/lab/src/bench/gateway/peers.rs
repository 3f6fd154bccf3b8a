//! The backend, and the proxies to compare with. All proxies keep connections to the backend, set the `X-Forwarded`
//! headers, use every CPU and write no access log.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::Context;
use engenho_harness::Host;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;

use super::SITE;

const BODY_BYTES: usize = 1_024;

/// The site's certificate and key, in PEM.
pub(crate) struct Certificate {
    pub chain: String,
    pub key: String,
}

impl Certificate {
    /// Generates them, and writes them to `site.crt` and `site.key`.
    pub(crate) fn write(root: &Path) -> anyhow::Result<Self> {
        let made = rcgen::generate_simple_self_signed([SITE.to_owned()])?;
        let (chain, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        fs::write(root.join("site.crt"), &chain)?;
        fs::write(root.join("site.key"), &key)?;
        Ok(Self { chain, key })
    }
}

/// A server. Dropping this kills it and its workers.
pub(crate) struct Program(Child);

impl Program {
    fn start(mut command: Command, root: &Path) -> anyhow::Result<Self> {
        let started = command
            .current_dir(root)
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn();
        started
            .map(Self)
            .with_context(|| format!("failed to start {command:?}"))
    }

    fn run_nginx(mut command: Command, root: &Path, name: &str, workers: &str, http: &str) -> anyhow::Result<Self> {
        let config = format!(
            "daemon off; worker_processes {workers}; pid {name}.pid; error_log stderr;
            events {{ worker_connections 4096; }}
            http {{ access_log off; keepalive_requests 1000000000; {http} }}"
        );
        fs::write(root.join(format!("{name}.conf")), config)?;
        command
            .arg("-p")
            .arg(root)
            .args(["-e", "stderr", "-c", &format!("{name}.conf")]);
        Self::start(command, root)
    }

    pub(crate) fn backend(root: &Path, address: SocketAddr) -> anyhow::Result<Self> {
        let server = format!(
            "server {{ listen {address} backlog=4096; return 200 {}; }}",
            "x".repeat(BODY_BYTES)
        );
        Self::run_nginx(Command::new("nginx"), root, "backend", "1", &server)
    }

    pub(crate) fn nginx(
        root: &Path,
        host: &Host,
        backend: SocketAddr,
        [http, https]: [u16; 2],
    ) -> anyhow::Result<Self> {
        let server = format!(
            "upstream site {{ server {backend}; keepalive 512; keepalive_requests 1000000000; }}
            server {{
                listen {http} reuseport; listen {https} ssl http2 reuseport;
                ssl_certificate site.crt; ssl_certificate_key site.key; ssl_protocols TLSv1.2 TLSv1.3;
                location / {{
                    proxy_pass http://site; proxy_http_version 1.1; proxy_set_header Connection '';
                    proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Host $http_host;
                    proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Real-IP $remote_addr;
                    proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Port $server_port;
                }}
            }}"
        );
        Self::run_nginx(host.netns.command("nginx"), root, "nginx", "auto", &server)
    }

    pub(crate) fn traefik(
        binary: &Path,
        root: &Path,
        host: &Host,
        backend: SocketAddr,
        [http, https]: [u16; 2],
    ) -> anyhow::Result<Self> {
        let rule = format!("Host(`{SITE}`)");
        let routes = json!({
            "tls": {"stores": {"default": {"defaultCertificate": {"certFile": "site.crt", "keyFile": "site.key"}}}},
            "http": {
                "routers": {
                    "plain": {"entryPoints": ["http"], "rule": rule, "service": "site"},
                    "secure": {"entryPoints": ["https"], "rule": rule, "service": "site", "tls": {}},
                },
                "services": {"site": {"loadBalancer": {"servers": [{"url": format!("http://{backend}")}]}}},
            },
        });
        fs::write(root.join("routes.yaml"), routes.to_string())?;
        let mut command = host.netns.command(binary);
        command.args([
            format!("--entrypoints.http.address=:{http}"),
            format!("--entrypoints.https.address=:{https}"),
        ]);
        command.arg(format!(
            "--providers.file.filename={}",
            root.join("routes.yaml").display()
        ));
        command.args([
            "--serverstransport.maxidleconnsperhost=512",
            "--global.checknewversion=false",
        ]);
        Self::start(command, root)
    }

    /// Returns the process and its children.
    pub(crate) fn pids(&self) -> anyhow::Result<Vec<u32>> {
        let group = Pid::from_child(&self.0);
        let all = fs::read_dir("/proc")?
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        let group_of = |pid: u32| {
            fs::read_to_string(format!("/proc/{pid}/stat"))
                .ok()?
                .rsplit(") ")
                .next()?
                .split(' ')
                .nth(2)?
                .parse()
                .ok()
        };
        Ok(all.filter(|pid| group_of(*pid) == Some(group.as_raw_pid())).collect())
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}
