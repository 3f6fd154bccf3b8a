# Values that `cargo xtask diff` gives to fields. A field uses the first list that has values of its type, looked up by
# `Definition.field`, its definition, its format, its name, and its JSON type. `$` stands for a generated value.

valid:
  string: [a, b, web, data]
  integer: [0, 1, 1, 2, 3, 10, 100]
  number: [0.5, 1, 2.25]
  boolean: [true, false]
  byte: [Yg==, AAEC, "YWJj\nZGVm"]
  date-time: ["2020-02-03T04:05:06Z", "2021-02-03T04:05:06+02:00", "2021-02-03T04:05:06.789Z"]
  mapKey: [a, app, example.com/key, cpu, memory, storage]
  anyType: [text, 1, 1.5, true, [], [a], {}, {a: b}, [null]]
  MicroTime: ["2020-02-03T04:05:06.000001Z", "2021-02-03T04:05:06.123456+02:00"]
  Quantity: ["1", 100m, 1Gi, 2, 0.5, "1000m", 1024Mi, "1e3", "0.1", 1.5Gi]
  IntOrString: [1, 80, http, 25%]
  RawExtension: [{a: 1}, {apiVersion: v1, kind: Thing, z: [1.0, null]}]
  JSON: [a, 1, {}, [a], true]
  DeleteOptions:
  - {}
  - {gracePeriodSeconds: 0}
  - {gracePeriodSeconds: 20}
  - {gracePeriodSeconds: -1}
  - {propagationPolicy: Foreground}
  - {propagationPolicy: Background}
  - {propagationPolicy: Orphan}
  - {propagationPolicy: Sideways}
  - {orphanDependents: true}
  - {orphanDependents: false}
  - {orphanDependents: true, propagationPolicy: Orphan}
  - {preconditions: {uid: <uid>}}
  - {preconditions: {uid: other}}
  - {preconditions: {resourceVersion: <resourceVersion>}}
  - {preconditions: {resourceVersion: "1"}}
  - {ignoreStoreReadErrorWithClusterBreakingPotential: false}

  # Metadata
  ObjectMeta.name: [other]
  ObjectMeta.generateName: [prefix-]
  ObjectMeta.resourceVersion: ["1"]
  ObjectMeta.uid: [00000000-0000-0000-0000-000000000001]
  ObjectMeta.finalizers: [[example.com/hold], [example.com/hold, example.com/more], [orphan], [foregroundDeletion], [kubernetes]]
  ObjectMeta.labels: [{app: web}, {app: web, tier: back}, {example.com/a: ""}]
  ObjectMeta.annotations:
  - {note: text}
  - {example.com/a: ""}
  - {kubernetes.io/config.mirror: a}
  - {controller.kubernetes.io/pod-deletion-cost: "5"}
  - {container.apparmor.security.beta.kubernetes.io/main: runtime/default}
  - {seccomp.security.alpha.kubernetes.io/pod: runtime/default}
  - {kubernetes.io/ingress.class: other}
  - {service.kubernetes.io/topology-mode: Auto}
  - {volume.beta.kubernetes.io/storage-class: standard}
  - {kubectl.kubernetes.io/last-applied-configuration: "{}"}
  ObjectMeta.managedFields:
  - [{}]
  - [{manager: carol, operation: Update, apiVersion: v1, fieldsType: FieldsV1, fieldsV1: {"f:metadata": {"f:labels": {}}}}]
  OwnerReference: [{apiVersion: v1, kind: ConfigMap, name: owner, uid: owner}, {apiVersion: apps/v1, kind: Deployment, name: a, uid: b, controller: true}]
  LabelSelectorRequirement: [{key: app, operator: In, values: [web]}, {key: tier, operator: DoesNotExist}]
  LabelSelectorRequirement.operator: [In, NotIn, Exists]
  FieldSelectorRequirement: [{key: spec.nodeName, operator: In, values: [a]}]
  matchLabels: [{app: web}]
  apiVersion: [v1, apps/v1]
  apiGroup: ["", example.com, rbac.authorization.k8s.io]
  kind: [Pod, Thing]
  status: ["True", "False", Unknown]
  reason: [Done, Some_Reason]
  namespace: [default, other]

  # Pods
  Container: [{name: extra, image: "busybox:1"}, {name: more, image: busybox, resources: $}]
  EphemeralContainer: [{name: debug, image: busybox}, {name: debug2, image: "busybox:1", targetContainerName: main}]
  Container.restartPolicy: [Always, Never]
  ContainerRestartRule: [{action: Restart, exitCodes: {operator: In, values: [1]}}]
  ContainerResizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}, {resourceName: memory, restartPolicy: RestartContainer}]
  ContainerStatus.name: [main]
  ContainerState: [{running: $}, {waiting: $}, {terminated: $}]
  containerName: [main]
  targetContainerName: [main]
  image: [busybox, "busybox:latest", "registry.invalid/web:2"]
  limits: [{cpu: "1"}, {cpu: 1, memory: 1Gi}, {example.com/gpu: 1}, {memory: 1Gi, hugepages-2Mi: 2Mi}, {storage: 3Gi}]
  requests: [{cpu: 100m}, {cpu: 0.2, memory: 32Mi}, {ephemeral-storage: 1Gi}, {storage: 2Gi}, [first]]
  overhead: [{cpu: 10m}]
  podFixed: [{cpu: 10m}]
  allocatedResources: [{cpu: 100m}, {storage: 2Gi}]
  ResourceClaim.name: [gpu]
  PodResourceClaim: [{name: gpu, resourceClaimName: a}, {name: nic, resourceClaimTemplateName: a}]
  PodResourceClaimStatus: [{name: gpu, resourceClaimName: a}]
  Probe: [{exec: {command: [a]}}, {httpGet: $}, {tcpSocket: {port: 80}, periodSeconds: $}, {grpc: {port: 80}}]
  LifecycleHandler: [{exec: {command: [a]}}, {httpGet: $}, {sleep: $}, {tcpSocket: {port: 80}}]
  EnvVar: [{name: B, value: c}, {name: C}, {name: D, valueFrom: $}]
  EnvVarSource: [{fieldRef: $}, {resourceFieldRef: $}, {configMapKeyRef: {name: a, key: a}}, {secretKeyRef: {name: a, key: a}}, {fileKeyRef: $}]
  EnvFromSource: [{configMapRef: {name: a}}, {prefix: P_, secretRef: {name: a}}]
  ObjectFieldSelector: [{fieldPath: metadata.name}, {fieldPath: "metadata.labels['a']"}, {fieldPath: spec.nodeName}]
  ResourceFieldSelector: [{containerName: main, resource: limits.cpu}, {containerName: main, resource: requests.memory, divisor: 1Mi}]
  DownwardAPIVolumeFile: [{path: a, fieldRef: $}, {path: b, resourceFieldRef: $}]
  VolumeMount.name: [data]
  VolumeDevice: [{name: disk, devicePath: /dev/disk}]
  mountPath: [/mnt, /data]
  recursiveReadOnly: [Disabled, Enabled, IfPossible]
  Volume:
  - {name: extra}
  - {name: extra, awsElasticBlockStore: $}
  - {name: extra, azureDisk: {diskName: a, diskURI: "https://disk.invalid/a.vhd"}}
  - {name: extra, azureFile: $}
  - {name: extra, cephfs: $}
  - {name: extra, cinder: $}
  - {name: extra, configMap: {name: a, items: $}}
  - {name: extra, csi: $}
  - {name: extra, downwardAPI: $}
  - {name: extra, emptyDir: $}
  - {name: extra, ephemeral: {volumeClaimTemplate: {spec: $}}}
  - {name: extra, fc: {wwids: [a]}}
  - {name: extra, flexVolume: $}
  - {name: extra, flocker: {datasetName: a}}
  - {name: extra, gcePersistentDisk: $}
  - {name: extra, gitRepo: $}
  - {name: extra, glusterfs: $}
  - {name: extra, hostPath: $}
  - {name: extra, image: {reference: busybox}}
  - {name: extra, iscsi: $}
  - {name: extra, nfs: {server: a, path: /a}}
  - {name: extra, photonPersistentDisk: $}
  - {name: extra, portworxVolume: $}
  - {name: extra, projected: $}
  - {name: extra, quobyte: {registry: "a:1", volume: a}}
  - {name: extra, rbd: $}
  - {name: extra, scaleIO: {gateway: a, system: a, volumeName: a, secretRef: {name: a}}}
  - {name: extra, secret: {secretName: a, defaultMode: $}}
  - {name: extra, storageos: {volumeName: a}}
  - {name: extra, vsphereVolume: $}
  VolumeProjection: [{configMap: {name: a}}, {downwardAPI: $}, {serviceAccountToken: $}, {clusterTrustBundle: $}, {podCertificate: $}]
  LocalObjectReference: [{name: a}]
  SecretReference: [{name: a, namespace: b}]
  iqn: ["iqn.2020-01.com.example:a"]
  medium: [Memory, HugePages]
  expirationSeconds: [600, 3600, 86400]
  port: [80, 443, 8080]
  containerPort: [80, 8080]
  hostPort: [80, 8080]
  ip: [192.0.2.1, 192.0.2.2, "2001:db8::1"]
  hostIP: [192.0.2.1]
  podIP: [10.244.0.6]
  nameservers: [[192.0.2.53]]
  PodOS.name: [linux, windows]
  PodSpec.priorityClassName: [high, system-node-critical]
  PodSpec.runtimeClassName: [sandboxed]
  serviceAccount: [runner]
  serviceAccountName: [runner]
  seLinuxChangePolicy: [Recursive, MountOption]
  Sysctl: [{name: net.core.somaxconn, value: "1"}, {name: kernel/shm_rmid_forced, value: "1"}]
  SeccompProfile: [{type: RuntimeDefault}, {type: Unconfined}, {type: Localhost, localhostProfile: a}]
  AppArmorProfile: [{type: RuntimeDefault}, {type: Unconfined}, {type: Localhost, localhostProfile: a}]
  Capabilities.add: [NET_ADMIN, CAP_SYS_ADMIN, CHOWN]
  Toleration: [{operator: Exists}, {key: a, value: b, effect: NoSchedule}, {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute}]
  NodeSelectorTerm: [{matchExpressions: $}, {matchFields: [{key: metadata.name, operator: In, values: [a]}]}]
  NodeSelectorRequirement: [{key: zone, operator: In, values: [b]}, {key: size, operator: Gt, values: ["1"]}, {key: a, operator: Exists}]
  matchLabelKeys: [[tier], [app]]
  mismatchLabelKeys: [[tier]]
  weight: [1, 100]

  # Workloads
  schedule: ["0 0 * * *", "@hourly", "TZ=UTC 0 0 * * *", "@every 1h", "0 0 1 jan mon"]
  timeZone: [UTC, Europe/Lisbon]
  managedBy: [example.com/controller, kubernetes.io/job-controller]
  completedIndexes: ["0", "0-1,3"]
  failedIndexes: ["2"]
  succeededIndexes: ["0", "0-2"]
  JobCondition.type: [Complete, Failed, Suspended, FailureTarget, SuccessCriteriaMet]
  whenDeleted: [Retain, Delete]
  whenScaled: [Retain, Delete]
  maxSurge: [0, 1, 25%]
  maxUnavailable: [0, 1, 25%]
  minAvailable: [1, 50%]
  MetricSpec:
  - {type: Resource, resource: {name: memory, target: {type: Utilization, averageUtilization: 50}}}
  - {type: ContainerResource, containerResource: {name: cpu, container: main, target: {type: AverageValue, averageValue: 1}}}
  - {type: Object, object: {describedObject: {kind: Service, name: a}, metric: $, target: {type: Value, value: 1}}}
  MetricTarget.type: [Utilization, Value, AverageValue]
  HPAScalingPolicy.type: [Pods, Percent]
  selectPolicy: [Max, Min, Disabled]

  # Configuration and cluster
  Secret.type: [Opaque, kubernetes.io/basic-auth, kubernetes.io/dockerconfigjson, kubernetes.io/service-account-token, example.com/own]
  LimitRangeItem.type: [Container, Pod, PersistentVolumeClaim, example.com/own]
  hard: [{pods: "1"}, {limits.memory: 1Gi}, {count/jobs.batch: 3}]
  capacity: [{storage: 2Gi}, {cpu: 4, memory: 1Gi}]
  NamespaceSpec.finalizers: [[kubernetes], [example.com/hold]]
  podCIDR: [10.244.9.0/24, 10.244.8.0/24]
  podCIDRs: [[10.244.9.0/24], [10.244.9.0/24, "2001:db8::/64"]]
  NodeAddress.type: [InternalIP, Hostname]
  Event.type: [Normal, Warning]
  LeaseSpec.strategy: [OldestEmulationVersion, example.com/own]

  # Networking
  clusterIP: [None, 10.96.0.50]
  clusterIPs: [[None], [10.96.0.50], [10.96.0.51, "2001:db8::1"]]
  nodePort: [30050, 30051]
  healthCheckNodePort: [30060]
  externalIPs: [[192.0.2.1]]
  loadBalancerIP: [192.0.2.1]
  loadBalancerClass: [example.com/balancer]
  loadBalancerSourceRanges: [[192.0.2.0/24], [" 192.0.2.0/24 "]]
  trafficDistribution: [PreferClose, PreferSameZone, PreferSameNode]
  ServicePort: [{name: extra, port: 8080}, {name: more, port: 80, protocol: UDP, targetPort: $}]
  ipMode: [VIP, Proxy]
  appProtocol: [http, example.com/own]
  Endpoint.addresses: [[10.244.0.6], [10.244.0.6, 10.244.0.7]]
  host: [example.com, "*.example.com"]
  HTTPIngressPath.path: [/, /a/b]
  IngressBackend: [{service: {name: a, port: {name: http}}}, {resource: {apiGroup: example.com, kind: Bucket, name: a}}]
  IngressClassParametersReference.scope: [Cluster, Namespace]
  NetworkPolicyPeer: [{podSelector: $}, {namespaceSelector: $}, {ipBlock: $}]
  cidr: [192.0.2.0/24, "2001:db8::/64"]
  except: [[192.0.2.0/28]]
  cidrs: [[198.51.100.0/24], ["2001:db8::/112", 198.51.100.0/24]]
  endPort: [90, 9000]

  # Storage and devices
  PersistentVolumeClaimSpec: [{accessModes: $, resources: {requests: {storage: $}}}]
  TypedLocalObjectReference: [{kind: PersistentVolumeClaim, name: a}, {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: a}]
  TypedObjectReference: [{kind: PersistentVolumeClaim, name: a}, {apiGroup: example.com, kind: Source, name: a, namespace: b}]
  storageClassName: [standard, other]
  driver: [gpu.example.com, csi.example.com]
  fsGroupPolicy: [File, None, ReadWriteOnceWithFSType]
  volumeLifecycleModes: [[Persistent], [Ephemeral, Persistent]]
  allocationMode: [ExactCount, All]
  DeviceRequest: [{name: extra, exactly: $}, {name: extra, firstAvailable: $}]
  DeviceAttribute: [{int: 1}, {bool: true}, {string: a}, {version: 1.2.3}]
  DeviceAllocationConfiguration.source: [FromClass, FromClaim]
  CELDeviceSelector.expression: ['device.attributes["example.com"].model == "a"', 'device.capacity["a"].b.isGreaterThan(quantity("1"))']
  matchAttribute: [example.com/model]
  distinctAttribute: [example.com/model]
  extendedResourceName: [example.com/gpu]
  ips: [[192.0.2.1/24], ["2001:db8::1/64"]]

  # Authentication, authorization and extension
  verbs: [[get], ["*"], [list, watch]]
  nonResourceURLs: [[/healthz], ["*"], [/a/*]]
  apiGroups: [[""], ["*"], [apps]]
  Subject.kind: [User, Group, ServiceAccount]
  RoleRef.kind: [Role, ClusterRole]
  BoundObjectReference: [{apiVersion: v1, kind: Pod, name: absent}, {apiVersion: v1, kind: Secret, name: absent}, {kind: Thing, name: a}]
  signerName: [example.com/other, kubernetes.io/kube-apiserver-client, kubernetes.io/legacy-unknown]
  CertificateSigningRequestCondition: [{type: Approved, status: "True"}, {type: Denied, status: "True", reason: Nope}, {type: Own, status: Unknown}]
  CertificateSigningRequestCondition.type: [Approved, Denied, Failed]
  certificate:
  - LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1JSUJlVENDQVIrZ0F3SUJBZ0lVZnpvY2FZRzA4VXJncWF6Q2ROaU1Ick9Kdi9vd0NnWUlLb1pJemowRUF3SXcKRVRFUE1BMEdBMVVFQXd3R2MyRnRjR3hsTUNBWERUSTJNVEl5TmpFNU16WXdPRm9ZRHpJeE1qWXhNakF5TVRregpOakE0V2pBUk1ROHdEUVlEVlFRRERBWnpZVzF3YkdVd1dUQVRCZ2NxaGtqT1BRSUJCZ2dxaGtqT1BRTUJCd05DCkFBVDZ5MGFxNkhCeXNFeVMxeDloazgwWUhWN3ljSXNtUVR2ejRJMFBlRWpkRXo5SjExR2hzQ28wckg1YUtRUC8KbGV2cXpVMHZVMDJpU0E2bFl5OXdYaWtibzFNd1VUQWRCZ05WSFE0RUZnUVVxenRLOUY5N0RkTW83K1pmeGhzVApzQ09kcVdVd0h3WURWUjBqQkJnd0ZvQVVxenRLOUY5N0RkTW83K1pmeGhzVHNDT2RxV1V3RHdZRFZSMFRBUUgvCkJBVXdBd0VCL3pBS0JnZ3Foa2pPUFFRREFnTklBREJGQWlFQXZ0UURCSmxUVXZkYmdVRGJsZFFFKytpbWpYVEUKS1c5TUx3SE51S3ArcEJrQ0lHWGdIRzk0dkQ5dm04bHA0VEdIRVkrZ2xGYVJwWUJvbk44RzJ5MjVlVFdOCi0tLS0tRU5EIENFUlRJRklDQVRFLS0tLS0K
  url: ["https://hook.invalid/a"]
  ServiceReference: [{namespace: default, name: absent}, {namespace: default, name: absent, port: 8443}]
  ServiceReference.path: [/a]
  reinvocationPolicy: [Never, IfNeeded]
  scope: [Cluster, Namespaced, "*"]
  expression: ["true", "object.metadata.name == 'a'", "request.operation != 'DELETE'"]
  messageExpression: ["'text'"]
  valueExpression: ["'text'", "null"]
  Validation.reason: [Invalid, Forbidden]
  parameterNotFoundAction: [Allow, Deny]
  admissionReviewVersions: [[v1], [v1beta1, v2]]
  conversionReviewVersions: [[v1]]
  CustomResourceConversion: [{strategy: None}, {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: {url: $}}}]
  CustomResourceDefinitionVersion: [{name: v2, served: true, storage: false, schema: {openAPIV3Schema: {type: object}}}]
  JSONSchemaProps: [{type: string}, {type: object}, {type: array, items: {type: integer}}, {x-kubernetes-int-or-string: true}]
  JSONSchemaPropsOrArray: [{type: string}, [{type: string}]]
  JSONSchemaPropsOrBool: [{type: string}, true, false]
  JSONSchemaPropsOrStringArray: [{type: string}, [a]]
  JSONSchemaProps.type: [string, integer, object, array]
  format: [date-time, int32, uuid]
  pattern: ["^a+$", "(?i)a", "[[:alpha:]]\\pL"]
  x-kubernetes-list-type: [atomic, set, map]
  x-kubernetes-map-type: [atomic, granular]
  rule: ["true", self == oldSelf, size(self) > 0]
  jsonPath: [.spec.size, .metadata.name]
  FlowDistinguisherMethod.type: [ByUser, ByNamespace]
  LimitResponse.type: [Queue, Reject]
  PriorityLevelConfigurationSpec.type: [Limited, Exempt]

edge:
  string:
  - " "
  - " a"
  - UPPER
  - a_b
  - a.b
  - a/b
  - a/b/c
  - a:b
  - a b
  - "a\n"
  - -a
  - 1a
  - "1"
  - "."
  - ..
  - ../a
  - /a
  - "*"
  - "%"
  - é
  - <a&b>
  - 127.0.0.1
  - 192.0.2.01
  - "::ffff:192.0.2.1"
  - 192.0.2.1/24
  - kubernetes.io/a
  - aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
  - aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
  integer: [-1, -2147483648, 0, 101, 512, 65535, 65536, 2147483647, 2147483648, 9223372036854775807, 1.0, 1.5]
  number: [-1, 10, 1.0e+30, 0.000001]
  byte: [not base64, Yg, "Yg==\n", "-_8="]
  date-time: ["2020-02-03", "2020-02-03T04:05:06", "0001-01-01T00:00:00Z", "2020-02-30T04:05:06Z", "2020-02-03t04:05:06z"]
  MicroTime: ["2020-02-03T04:05:06Z", "2020-02-03T04:05:06.1Z", "0001-01-01T00:00:00.000000Z"]
  Quantity: ["-1", "0", 1n, "0.0001", 1K, 1 Gi, " 1", "+1", "1.", 9Ei, 1e30, 1.0e+3, a]
  IntOrString: [-1, 0, 65536, "80", 101%, "-1%", 0%, A_B, 1.5, 2147483648]
  RawExtension: [a, 1, []]
  array: [[null]]
  object: [{"": a}, {a b: c}, {a: null}, {A/b: c}, {a: " "}]
