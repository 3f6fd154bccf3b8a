//! Size-limited loading of a kubeconfig and of the files that it names.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use data_encoding::BASE64;
use foundation::input::{self, MIB};
use kube::config::{KubeConfigOptions, Kubeconfig};

const FILE_BYTES_MAX: u64 = 16 * MIB;

/// A context of a kubeconfig file.
#[derive(Debug, Clone)]
pub struct KubeContext {
    /// The file.
    pub path: PathBuf,
    /// The context's name; `None` for the current one.
    pub name: Option<String>,
}

impl KubeContext {
    /// Reads the file. Certificates, tokens and exec plugins work as in kubectl.
    pub async fn load(&self) -> Result<kube::Config> {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let load = async {
            let file = read(&self.path, self.name.as_deref())?;
            let options = KubeConfigOptions {
                context: self.name.clone(),
                ..Default::default()
            };
            anyhow::Ok(kube::Config::from_custom_kubeconfig(file, &options).await?)
        };
        let mut config = load
            .await
            .with_context(|| format!("failed to use the kubeconfig {}", self.path.display()))?;
        // Commands are not idempotent, and a lost quorum must be reported at once.
        config.default_retry = false;
        Ok(config)
    }
}

/// Reads a kubeconfig for the use of `context`, or of the current one.
fn read(path: &Path, context: Option<&str>) -> Result<Kubeconfig> {
    let content = input::read(path, FILE_BYTES_MAX)?;
    // kube resolves relative paths only in a file that it reads itself.
    let parsed = match path.is_file() {
        true => Kubeconfig::read_from(path),
        false => Kubeconfig::from_yaml(&foundation::text::decode(&content)?),
    };
    // Further lines of a syntax error quote the file, which holds keys.
    let mut file = parsed.map_err(|error| anyhow!("{}", error.to_string().lines().next().unwrap_or_default()))?;
    normalize(&mut file, path.parent())?;
    embed_files(&mut file, context)?;
    Ok(file)
}

/// Reads the files of one context, because kube would read them without a limit.
fn embed_files(file: &mut Kubeconfig, context: Option<&str>) -> Result<()> {
    let name = context.or(file.current_context.as_deref());
    let named = file.contexts.iter().find(|named| Some(named.name.as_str()) == name);
    let Some(context) = named.and_then(|named| named.context.as_ref()) else {
        return Ok(());
    };
    let cluster = file.clusters.iter_mut().find(|named| named.name == context.cluster);
    if let Some(cluster) = cluster.and_then(|named| named.cluster.as_mut()) {
        embed(
            &mut cluster.certificate_authority,
            &mut cluster.certificate_authority_data,
        )?;
    }
    let user = file
        .auth_infos
        .iter_mut()
        .find(|named| Some(&named.name) == context.user.as_ref());
    let Some(user) = user.and_then(|named| named.auth_info.as_mut()) else {
        return Ok(());
    };
    embed(&mut user.client_certificate, &mut user.client_certificate_data)?;
    embed(&mut user.client_key, &mut user.client_key_data)?;
    if let (None, Some(path)) = (&user.token, &user.token_file) {
        let token = read_named(path)?;
        // kube reloads a regular file, so that the token can rotate.
        if !Path::new(path).is_file() {
            user.token = Some(foundation::text::decode(&token)?.trim().into());
            user.token_file = None;
        }
    }
    Ok(())
}

fn embed<T: From<String>>(path: &mut Option<String>, data: &mut Option<T>) -> Result<()> {
    if let (Some(path), None) = (path.take(), &data) {
        *data = Some(BASE64.encode(&read_named(&path)?).into());
    }
    Ok(())
}

fn read_named(path: &str) -> Result<Vec<u8>> {
    input::read(path, FILE_BYTES_MAX).with_context(|| format!("failed to read {path}"))
}

/// Removes empty values, and line breaks in base64, which kubectl ignores. kube has made an empty path into `directory`.
fn normalize(file: &mut Kubeconfig, directory: Option<&Path>) -> serde_json::Result<()> {
    let joined = |data: Option<&str>| {
        data.map(|data| data.replace(char::is_whitespace, ""))
            .filter(|data| !data.is_empty())
    };
    let is_unset = |path: &mut String| path.is_empty() || Some(Path::new(path.as_str())) == directory;
    file.current_context
        .take_if(|name| name.is_empty() && file.contexts.iter().all(|context| !context.name.is_empty()));
    for cluster in file.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        cluster.certificate_authority_data = joined(cluster.certificate_authority_data.as_deref());
        cluster.certificate_authority.take_if(is_unset);
        cluster.tls_server_name.take_if(|name| name.is_empty());
    }
    for user in file.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        let exposed = serde_json::to_value(&*user)?;
        user.client_certificate_data = joined(user.client_certificate_data.as_deref());
        user.client_key_data = joined(exposed["client-key-data"].as_str()).map(Into::into);
        user.token.take_if(|_| exposed["token"] == "");
        user.username.take_if(|name| name.is_empty());
        for path in [&mut user.client_certificate, &mut user.client_key, &mut user.token_file] {
            path.take_if(is_unset);
        }
    }
    Ok(())
}
