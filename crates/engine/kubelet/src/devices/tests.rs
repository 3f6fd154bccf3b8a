use std::pin::Pin;

use foundation::Wait;
use futures_util::{Stream, StreamExt};
use serde_json::json;
use tokio_stream::wrappers::{UnixListenerStream, WatchStream};

use super::v1beta1::device_plugin_server::{DevicePlugin, DevicePluginServer};
use super::v1beta1::registration_client::RegistrationClient;
use super::v1beta1::{
    AllocateRequest, AllocateResponse, ContainerAllocateResponse, ContainerPreferredAllocationResponse, Device,
    DevicePluginOptions, DeviceSpec, ListAndWatchResponse, PreStartContainerRequest, PreStartContainerResponse,
    PreferredAllocationRequest, PreferredAllocationResponse,
};
use super::*;

const GPU: &str = "example.com/gpu";
const TIMEOUT: Duration = Duration::from_secs(60);

type DeviceList = Vec<(&'static str, bool)>;

/// A plugin that streams the devices from a channel, and prefers the last ones.
struct Fake {
    devices: watch::Receiver<DeviceList>,
    prepared: Arc<Mutex<Vec<String>>>,
}

#[tonic::async_trait]
impl DevicePlugin for Fake {
    type ListAndWatchStream = Pin<Box<dyn Stream<Item = Result<ListAndWatchResponse, Status>> + Send>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Result<Response<DevicePluginOptions>, Status> {
        Ok(Response::new(DevicePluginOptions {
            pre_start_required: true,
            get_preferred_allocation_available: true,
        }))
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Result<Response<Self::ListAndWatchStream>, Status> {
        let device = |(id, is_healthy): (&str, bool)| Device {
            id: id.to_owned(),
            health: if is_healthy { "Healthy" } else { "Unhealthy" }.to_owned(),
            topology: None,
        };
        let messages = WatchStream::new(self.devices.clone()).map(move |reported| {
            let devices = reported.into_iter().map(device).collect();
            Ok(ListAndWatchResponse { devices })
        });
        Ok(Response::new(messages.boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        request: Request<PreferredAllocationRequest>,
    ) -> Result<Response<PreferredAllocationResponse>, Status> {
        let mut device_ids = request.into_inner().container_requests.remove(0).available_device_ids;
        device_ids.reverse();
        let container_responses = vec![ContainerPreferredAllocationResponse { device_ids }];
        Ok(Response::new(PreferredAllocationResponse { container_responses }))
    }

    async fn allocate(&self, request: Request<AllocateRequest>) -> Result<Response<AllocateResponse>, Status> {
        let ids = request.into_inner().container_requests.remove(0).device_ids;
        let device = |id: &String| DeviceSpec {
            container_path: format!("/dev/{id}"),
            host_path: format!("/dev/host-{id}"),
            permissions: "rw".to_owned(),
        };
        let container_responses = vec![ContainerAllocateResponse {
            envs: [("GPUS".to_owned(), ids.join(","))].into(),
            devices: ids.iter().map(device).collect(),
            ..ContainerAllocateResponse::default()
        }];
        Ok(Response::new(AllocateResponse { container_responses }))
    }

    async fn pre_start_container(
        &self,
        request: Request<PreStartContainerRequest>,
    ) -> Result<Response<PreStartContainerResponse>, Status> {
        self.prepared.lock().extend(request.into_inner().device_ids);
        Ok(Response::new(PreStartContainerResponse {}))
    }
}

struct Fixture {
    dir: tempfile::TempDir,
    devices: Arc<DeviceManager>,
    prepared: Arc<Mutex<Vec<String>>>,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let devices = DeviceManager::new(dir.path().to_owned(), CancellationToken::new());
        tokio::spawn(devices.clone().run());
        Self {
            dir,
            devices,
            prepared: Arc::default(),
        }
    }

    /// Starts and registers a plugin. Its ListAndWatch stream ends when the sender is dropped.
    async fn plug(&self, devices: &watch::Sender<DeviceList>) {
        // The kubelet removes sockets that exist before it listens.
        let wait = Wait::new("the registration socket", TIMEOUT).every(Duration::from_millis(5));
        wait.until_true(|| self.dir.path().join(SOCKET).exists()).await.unwrap();
        let socket = self.dir.path().join("fake.sock");
        let _ = std::fs::remove_file(&socket);
        let incoming = UnixListenerStream::new(UnixListener::bind(&socket).unwrap());
        let fake = Fake {
            devices: devices.subscribe(),
            prepared: self.prepared.clone(),
        };
        let serving = tonic::transport::Server::builder()
            .add_service(DevicePluginServer::new(fake))
            .serve_with_incoming(incoming);
        tokio::spawn(serving);
        assert_eq!(self.register("v1beta1", GPU, "fake.sock").await, Ok(()));
    }

    async fn register(&self, version: &str, resource: &str, endpoint: &str) -> Result<(), String> {
        let socket = format!("unix:{}", self.dir.path().join(SOCKET).display());
        let kubelet = tonic::transport::Endpoint::from_shared(socket).unwrap();
        let wait = Wait::new("a connection to the kubelet", TIMEOUT).every(Duration::from_millis(5));
        let channel = wait.until_some(|| async { kubelet.connect().await.ok() }).await;
        let mut client = RegistrationClient::new(channel.unwrap());
        let request = RegisterRequest {
            version: version.to_owned(),
            endpoint: endpoint.to_owned(),
            resource_name: resource.to_owned(),
            options: None,
        };
        let answer = client.register(request).await;
        answer.map(drop).map_err(|status| status.message().to_owned())
    }

    async fn has(&self, capacity: u64, allocatable: u64) {
        let wanted = DeviceCount { capacity, allocatable };
        let mut counts = self.devices.counts();
        let reported = counts.wait_for(|counts| counts.get(GPU) == Some(&wanted));
        tokio::time::timeout(TIMEOUT, reported).await.unwrap().unwrap();
    }
}

fn pod(uid: &str, spec: serde_json::Value) -> Pod {
    serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
}

fn asking(name: &str, count: u32) -> serde_json::Value {
    json!({"name": name, "resources": {"limits": {GPU: count}}})
}

#[tokio::test]
async fn devices_are_allocated_released_and_restored() {
    let fixture = Fixture::new();
    let reported = watch::channel(vec![("a", true), ("b", true), ("c", false)]).0;
    fixture.plug(&reported).await;
    fixture.has(3, 2).await;

    let devices = &fixture.devices;
    let one = pod("one", json!({"containers": [asking("web", 1)]}));
    assert_eq!(devices.allocate(&one).await, Ok(true));
    let allocations = devices.of("one", "web");
    assert_eq!(variables(&allocations), [("GPUS".to_owned(), "b".to_owned())]);
    assert_eq!(to_cri(&allocations).devices[0].host_path, "/dev/host-b");
    devices.prepare(&allocations).await.unwrap();
    assert_eq!(*fixture.prepared.lock(), ["b"]);
    let plain = pod("plain", json!({"containers": [{"name": "web"}]}));
    assert_eq!(devices.allocate(&plain).await, Ok(false));

    // App containers reuse the devices of an init container.
    let spec = json!({"initContainers": [asking("init", 1)], "containers": [asking("web", 1)]});
    let two = pod("two", spec);
    assert_eq!(devices.allocate(&two).await, Ok(true));
    assert_eq!(devices.of("two", "init")[0].ids, devices.of("two", "web")[0].ids);
    let third = pod("three", json!({"containers": [asking("web", 1)]}));
    let expected = "requested number of devices unavailable for example.com/gpu. Requested: 1, Available: 0";
    assert_eq!(devices.allocate(&third).await.unwrap_err().to_string(), expected);
    devices.release("one");
    assert_eq!(devices.allocate(&third).await, Ok(true));

    // The plugin disconnects, and returns with a different device.
    drop(reported);
    fixture.has(3, 0).await;
    let reported = watch::channel(vec![("d", true)]).0;
    fixture.plug(&reported).await;
    fixture.has(1, 1).await;

    // A restarted kubelet restores the resources and allocations.
    let again = DeviceManager::new(fixture.dir.path().to_owned(), CancellationToken::new());
    again.restore("three", &devices.held("three"));
    assert_eq!(again.allocate(&third).await, Ok(true));
    assert!(again.counts().borrow().contains_key(GPU));
}

#[tokio::test]
async fn invalid_registrations_are_rejected() {
    let fixture = Fixture::new();
    for (version, resource, endpoint, expected) in [
        ("v1", GPU, "a.sock", "requested API version \"v1\" is not supported"),
        ("v1beta1", "cpu", "a.sock", "the ResourceName \"cpu\" is invalid"),
        ("v1beta1", "kubernetes.io/a", "a.sock", "the ResourceName"),
        ("v1beta1", GPU, "../a.sock", "the endpoint \"../a.sock\""),
        ("v1beta1", GPU, SOCKET, "the endpoint \"kubelet.sock\""),
    ] {
        let problem = fixture.register(version, resource, endpoint).await.unwrap_err();
        assert!(problem.starts_with(expected), "{problem}");
    }
    assert!(fixture.devices.counts().borrow().is_empty());
}

#[test]
fn checkpoint_is_replaced_and_not_overwritten_in_place() {
    let dir = tempfile::tempdir().unwrap();
    let devices = DeviceManager::new(dir.path().to_owned(), CancellationToken::new());
    let path = dir.path().join(RESOURCES);
    devices.change(|pool| pool.set(GPU, BTreeMap::new()));
    let old = std::fs::File::open(&path).unwrap();
    devices.change(|pool| pool.remove(GPU));
    assert_eq!(io::read_to_string(old).unwrap(), json!([GPU]).to_string());
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "[]");
}
