//! Reader of kubeconfigs that engenho wrote. The file may also have entries of other clusters.

use anyhow::{Context, Result};
use data_encoding::BASE64;
use engenho_pki::{IssuedCertificate, Kubeconfig};
use serde_json::Value;

/// A parsed kubeconfig.
pub struct Document(Value);

fn text<'a>(entry: &'a Value, field: &str) -> Result<&'a str> {
    entry[field].as_str().with_context(|| format!("{field} is missing"))
}

fn pem(entry: &Value, field: &str) -> Result<String> {
    let raw = BASE64.decode(text(entry, field)?.trim().as_bytes());
    Ok(String::from_utf8(
        raw.with_context(|| format!("{field} is not base64"))?,
    )?)
}

impl Document {
    pub fn parse(yaml: &[u8]) -> Result<Self> {
        Ok(Self(engenho_yaml::decode(yaml)?.value))
    }

    /// Returns the name and the content of each `cluster`, `user` or `context`.
    fn entries(&self, kind: &'static str) -> impl Iterator<Item = (&str, &Value)> {
        let listed = self.0[format!("{kind}s")].as_array().into_iter().flatten();
        listed.filter_map(move |entry| Some((entry["name"].as_str()?, &entry[kind])))
    }

    fn entry(&self, kind: &'static str, name: &str) -> Result<&Value> {
        let found = self.entries(kind).find(|(own, _)| *own == name);
        Ok(found.with_context(|| format!("there is no {kind} {name:?}"))?.1)
    }

    /// Returns the server and the credentials of a context, by default the current one.
    pub fn access(&self, context: Option<&str>) -> Result<Kubeconfig> {
        let name = context.map_or_else(|| text(&self.0, "current-context"), Ok)?;
        let context = self.entry("context", name)?;
        let (cluster_name, user_name) = (text(context, "cluster")?, text(context, "user")?);
        let (cluster, user) = (self.entry("cluster", cluster_name)?, self.entry("user", user_name)?);
        let credentials = format!(
            "{}\n{}",
            pem(user, "client-certificate-data")?,
            pem(user, "client-key-data")?
        );
        Ok(Kubeconfig {
            cluster: cluster_name.to_owned(),
            user: user_name.to_owned(),
            context: name.to_owned(),
            server: text(cluster, "server")?.to_owned(),
            authority_pem: pem(cluster, "certificate-authority-data")?,
            client: IssuedCertificate::from_pem(&credentials)?,
            namespace: context["namespace"].as_str().map(str::to_owned),
        })
    }

    /// Returns the servers of the entries that `--forwarded` adds for the members of a cluster.
    pub fn member_servers(&self, cluster: &str) -> Vec<&str> {
        let own = self
            .entries("cluster")
            .filter(|(name, _)| name.strip_prefix(cluster).is_some_and(|rest| rest.starts_with('/')));
        own.filter_map(|(_, cluster)| cluster["server"].as_str()).collect()
    }
}
