//! Verbose statuses for `crictl inspect`, with containerd's field names where they apply.

use std::collections::BTreeMap;

use engenho_cri::{InfoSubject, RuntimeError};
use foundation::input;
use serde_json::{Value, json};

use super::images::image_error;
use super::{Embedded, blocking};

impl Embedded {
    pub(super) async fn inspect(&self, subject: InfoSubject) -> Result<BTreeMap<String, String>, RuntimeError> {
        let (key, info) = match subject {
            InfoSubject::Runtime => ("config", self.inspect_runtime()),
            InfoSubject::Sandbox(id) => ("info", self.inspect_sandbox(&id)?),
            InfoSubject::Container(id) => ("info", self.inspect_container(&id).await?),
            InfoSubject::Image(name) => ("info", self.inspect_image(&name).await?),
        };
        Ok(BTreeMap::from([(key.to_owned(), info.to_string())]))
    }

    fn inspect_runtime(&self) -> Value {
        let options = &self.0.options;
        json!({
            "stateDir": options.dir.to_string_lossy(),
            "runDir": options.run_dir.to_string_lossy(),
            "imageDir": options.images.dir().to_string_lossy(),
            "cgroup": options.cgroup,
        })
    }

    fn inspect_sandbox(&self, id: &str) -> Result<Value, RuntimeError> {
        let sandbox = self.sandbox(id)?;
        let pause = sandbox.pause.lock().filter(|_| sandbox.is_ready());
        // Most pods have no pause process. Any of their containers leads `nsenter` to the pod's namespaces.
        let pid = pause.or_else(|| self.containers_of(id).iter().find_map(|container| container.pid()));
        let netns = sandbox.dirs.namespace("network");
        let config = sandbox.config();
        Ok(json!({
            "pid": pid.unwrap_or_default(),
            "netNamespacePath": netns.to_str().filter(|_| netns.exists()),
            "config": {
                "hostname": config.hostname,
                "log_directory": config.log_directory,
                "linux": {"cgroup_parent": config.linux.as_ref().map(|linux| &linux.cgroup_parent)},
            },
        }))
    }

    async fn inspect_container(&self, id: &str) -> Result<Value, RuntimeError> {
        let container = self.container(id)?;
        let file = container.dirs.run.join("config.json");
        // The bundle does not survive a reboot.
        let spec = blocking(move || Ok(input::read(file, input::FILE_BYTES_MAX).unwrap_or_default())).await?;
        let spec: Value = serde_json::from_slice(&spec).unwrap_or_default();
        let (cgroup, upper) = (container.record.lock().group.clone(), container.dirs.upper());
        Ok(json!({
            "sandboxID": container.sandbox.id,
            "pid": container.pid().unwrap_or_default(),
            "cgroup": cgroup,
            "upperDir": upper.to_string_lossy(),
            "runtimeSpec": spec,
        }))
    }

    async fn inspect_image(&self, name: &str) -> Result<Value, RuntimeError> {
        let images = &self.0.options.images;
        let image = images
            .find(name)
            .ok_or_else(|| RuntimeError::NotFound(format!("image {name:?} not found")))?;
        let config = images.config(&image).await.map_err(image_error)?;
        Ok(json!({"imageSpec": config}))
    }
}
