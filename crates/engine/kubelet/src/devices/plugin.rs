//! One device plugin, over its socket.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use super::v1beta1::device_plugin_client::DevicePluginClient;
use super::v1beta1::{
    AllocateRequest, ContainerAllocateRequest, ContainerAllocateResponse, ContainerPreferredAllocationRequest,
    DevicePluginOptions, Empty, ListAndWatchResponse, PreStartContainerRequest, PreferredAllocationRequest,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A plugin may have to reset its devices.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest message, bytes: thousands of devices fit.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Most devices of one resource.
const DEVICES_MAX: usize = 65_536;
const HEALTHY: &str = "Healthy";

/// A plugin that made itself known.
#[derive(Clone)]
pub(super) struct Plugin {
    client: DevicePluginClient<Channel>,
    options: DevicePluginOptions,
}

async fn answer<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
    let status = match timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(answer)) => return Ok(answer.into_inner()),
        Ok(Err(status)) => status,
        Err(_) => Status::new(Code::DeadlineExceeded, "context deadline exceeded"),
    };
    Err(format!(
        "rpc error: code = {:?} desc = {}",
        status.code(),
        status.message()
    ))
}

impl Plugin {
    /// Connects to a plugin and asks what it wants, unless it said so when it made itself known.
    pub async fn new(socket: &Path, options: Option<DevicePluginOptions>) -> Result<Self, String> {
        let endpoint =
            Endpoint::from_shared(format!("unix:{}", socket.display())).map_err(|error| error.to_string())?;
        let channel = endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy();
        let mut client = DevicePluginClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let options = match options {
            Some(options) => options,
            None => answer(client.get_device_plugin_options(Empty {})).await?,
        };
        Ok(Self { client, options })
    }

    /// Begins to tell the plugin's devices.
    pub async fn watch(&self) -> Result<tonic::Streaming<ListAndWatchResponse>, String> {
        answer(self.client.clone().list_and_watch(Empty {})).await
    }

    /// Which of the free devices the plugin would take; nothing if it doesn't care or doesn't answer.
    pub async fn preferred(&self, free: &BTreeSet<String>, must: &BTreeSet<String>, count: usize) -> Vec<String> {
        if !self.options.get_preferred_allocation_available {
            return Vec::new();
        }
        let request = PreferredAllocationRequest {
            container_requests: vec![ContainerPreferredAllocationRequest {
                available_device_ids: free.union(must).cloned().collect(),
                must_include_device_ids: must.iter().cloned().collect(),
                allocation_size: i32::try_from(count).unwrap_or(i32::MAX),
            }],
        };
        match answer(self.client.clone().get_preferred_allocation(request)).await {
            Ok(response) => response
                .container_responses
                .into_iter()
                .flat_map(|one| one.device_ids)
                .collect(),
            Err(problem) => {
                tracing::warn!(problem, "a device plugin doesn't say which devices it prefers");
                Vec::new()
            }
        }
    }

    /// What a container needs to use these devices.
    pub async fn allocate(&self, ids: &BTreeSet<String>) -> Result<ContainerAllocateResponse, String> {
        let request = AllocateRequest {
            container_requests: vec![ContainerAllocateRequest {
                device_ids: ids.iter().cloned().collect(),
            }],
        };
        let response = answer(self.client.clone().allocate(request)).await?;
        let mut all = response.container_responses.into_iter();
        all.next()
            .ok_or_else(|| "the device plugin answered for no container".to_owned())
    }

    /// Prepares devices for a start of their container, if the plugin wants that.
    pub async fn prepare(&self, ids: &BTreeSet<String>) -> Result<(), String> {
        if !self.options.pre_start_required {
            return Ok(());
        }
        let request = PreStartContainerRequest {
            device_ids: ids.iter().cloned().collect(),
        };
        let prepared = answer(self.client.clone().pre_start_container(request)).await;
        prepared
            .map(drop)
            .map_err(|problem| format!("device plugin PreStartContainer rpc failed with err: {problem}"))
    }
}

/// The devices of a message: whether each works.
pub(super) fn told(message: ListAndWatchResponse) -> BTreeMap<String, bool> {
    let devices = message.devices.into_iter().take(DEVICES_MAX);
    devices.map(|device| (device.id, device.health == HEALTHY)).collect()
}
