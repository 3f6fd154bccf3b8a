//! gRPC client of one device plugin.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use super::error::DeviceError;
use super::v1beta1::device_plugin_client::DevicePluginClient;
use super::v1beta1::{
    AllocateRequest, ContainerAllocateRequest, ContainerAllocateResponse, ContainerPreferredAllocationRequest,
    DevicePluginOptions, Empty, ListAndWatchResponse, PreStartContainerRequest, PreferredAllocationRequest,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a call. It is long because a plugin may have to reset its devices.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum message size in bytes, enough for thousands of devices.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of devices per resource.
const DEVICES_MAX: usize = 65_536;
const HEALTHY: &str = "Healthy";

/// A registered device plugin.
#[derive(Clone)]
pub(super) struct Plugin {
    client: DevicePluginClient<Channel>,
    options: DevicePluginOptions,
}

async fn call_with_timeout<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, DeviceError> {
    let status = match timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(call_with_timeout)) => return Ok(call_with_timeout.into_inner()),
        Ok(Err(status)) => status,
        Err(_) => Status::new(Code::DeadlineExceeded, "context deadline exceeded"),
    };
    Err(DeviceError::Rpc {
        code: status.code(),
        message: status.message().to_owned(),
    })
}

impl Plugin {
    /// Connects to a plugin. Calls GetDevicePluginOptions unless the registration included the options.
    pub(crate) async fn new(socket: &Path, options: Option<DevicePluginOptions>) -> Result<Self, DeviceError> {
        let endpoint = Endpoint::from_shared(format!("unix:{}", socket.display()))
            .map_err(|error| DeviceError::Endpoint(error.to_string()))?;
        let channel = endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy();
        let mut client = DevicePluginClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let options = match options {
            Some(options) => options,
            None => call_with_timeout(client.get_device_plugin_options(Empty {})).await?,
        };
        Ok(Self { client, options })
    }

    /// Starts the ListAndWatch stream.
    pub(crate) async fn watch(&self) -> Result<tonic::Streaming<ListAndWatchResponse>, DeviceError> {
        call_with_timeout(self.client.clone().list_and_watch(Empty {})).await
    }

    /// Calls GetPreferredAllocation. Returns an empty list if the plugin does not support the call or fails.
    pub(crate) async fn preferred(
        &self,
        free: &BTreeSet<String>,
        must: &BTreeSet<String>,
        count: usize,
    ) -> Vec<String> {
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
        match call_with_timeout(self.client.clone().get_preferred_allocation(request)).await {
            Ok(response) => response
                .container_responses
                .into_iter()
                .flat_map(|one| one.device_ids)
                .collect(),
            Err(problem) => {
                tracing::warn!(
                    problem = problem.to_string(),
                    "device plugin GetPreferredAllocation failed"
                );
                Vec::new()
            }
        }
    }

    /// Calls Allocate for one container.
    pub(crate) async fn allocate(&self, ids: &BTreeSet<String>) -> Result<ContainerAllocateResponse, DeviceError> {
        let request = AllocateRequest {
            container_requests: vec![ContainerAllocateRequest {
                device_ids: ids.iter().cloned().collect(),
            }],
        };
        let response = call_with_timeout(self.client.clone().allocate(request)).await?;
        let mut all = response.container_responses.into_iter();
        all.next().ok_or(DeviceError::EmptyResponse)
    }

    /// Calls PreStartContainer if the plugin requires it.
    pub(crate) async fn prepare(&self, ids: &BTreeSet<String>) -> Result<(), DeviceError> {
        if !self.options.pre_start_required {
            return Ok(());
        }
        let request = PreStartContainerRequest {
            device_ids: ids.iter().cloned().collect(),
        };
        let prepared = call_with_timeout(self.client.clone().pre_start_container(request)).await;
        prepared.map(drop).map_err(|problem| DeviceError::PreStart {
            problem: Box::new(problem),
        })
    }
}

/// Returns the health of each device in a ListAndWatch response, by device ID.
pub(super) fn device_health(message: ListAndWatchResponse) -> BTreeMap<String, bool> {
    let devices = message.devices.into_iter().take(DEVICES_MAX);
    devices.map(|device| (device.id, device.health == HEALTHY)).collect()
}
