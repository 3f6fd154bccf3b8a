# Objects that `cargo xtask diff` starts from. See xtask/src/diff/corpus.rs for the meaning of each section.

global:
- APIService
- CustomResourceDefinition
- FlowSchema
- IngressClass
- IPAddress
- MutatingAdmissionPolicy
- MutatingAdmissionPolicyBinding
- MutatingWebhookConfiguration
- PriorityClass
- PriorityLevelConfiguration
- ServiceCIDR
- StorageClass
- ValidatingAdmissionPolicy
- ValidatingAdmissionPolicyBinding
- ValidatingWebhookConfiguration

settled: {APIService: Available, CustomResourceDefinition: Established, FlowSchema: Dangling}

# Parts that samples share.
parts:
- &time "2020-02-03T04:05:06Z"
- &micro "2020-02-03T04:05:06.000007Z"
- &labels {app: web}
- &selector {matchLabels: *labels}
- &container {name: main, image: "registry.invalid/web:1"}
- &template {metadata: {labels: *labels}, spec: {containers: [*container]}}
- &jobTemplate {spec: {restartPolicy: Never, containers: [*container]}}
- &condition {type: Ready, status: "True", reason: Done, message: done, lastTransitionTime: *time}
- &nodeSelector {nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a]}]}]}
- &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- &disk {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce]}
- &small {cpu: 100m, memory: 64Mi}
- &nothing {matchLabels: {never: matches}}
- &rule {apiGroups: [never.example.com], apiVersions: [v1], operations: [CREATE], resources: [things]}
- &webhook
  name: hook.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: default, name: absent}}
  objectSelector: *nothing
  rules: [*rule]
  matchConditions: [{name: always, expression: "true"}]
- &devices
  requests:
  - {name: first, exactly: {deviceClassName: gpu, selectors: [{cel: {expression: 'device.driver == "gpu.example.com"'}}]}}
  - {name: second, firstAvailable: [{name: big, deviceClassName: gpu, count: 2}]}
  constraints: [{requests: [first], matchAttribute: example.com/model}]
  config: [{requests: [first], opaque: {driver: gpu.example.com, parameters: {a: 1}}}]
- &widgetSchema
  type: object
  properties:
    spec:
      type: object
      required: [size]
      x-kubernetes-validations: [{rule: "!has(self.replicas) || self.replicas <= 100", message: too many}]
      properties:
        size: {type: string, enum: [small, large]}
        replicas: {type: integer, format: int32, minimum: 0, default: 1}
        ratio: {type: number, maximum: 10, exclusiveMaximum: true}
        owner: {type: string, maxLength: 20, x-kubernetes-validations: [{rule: self == oldSelf}]}
        note: {type: string, nullable: true, minLength: 1}
        since: {type: string, format: date-time}
        blob: {type: string, format: byte}
        port: {x-kubernetes-int-or-string: true}
        labels: {type: object, maxProperties: 3, additionalProperties: {type: string}}
        tags: {type: array, x-kubernetes-list-type: set, items: {type: string}}
        free: {type: object, x-kubernetes-preserve-unknown-fields: true}
        embedded: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
        tuning:
          type: object
          default: {}
          x-kubernetes-map-type: atomic
          properties: {level: {type: integer, multipleOf: 2, default: 2}, fast: {type: boolean}}
        ports:
          type: array
          maxItems: 3
          x-kubernetes-list-type: map
          x-kubernetes-list-map-keys: [port, protocol]
          items:
            type: object
            required: [port]
            properties: {port: {type: integer}, protocol: {type: string, default: TCP}, name: {type: string}}
    status:
      type: object
      properties:
        replicas: {type: integer}
        selector: {type: string}
        conditions:
          type: array
          x-kubernetes-list-type: map
          x-kubernetes-list-map-keys: [type]
          items:
            type: object
            required: [type, status]
            properties:
              type: {type: string}
              status: {type: string, enum: ["True", "False", Unknown]}
              reason: {type: string, pattern: "^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$"}
              message: {type: string}
              lastTransitionTime: {type: string, format: date-time}
- &widgetSubresources
  status: {}
  scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas, labelSelectorPath: .status.selector}
- &text {type: string}
- &count {type: integer, minimum: 0}
- &section {type: object, properties: {target: *text, keep: *count}}
- &keyedList
  type: array
  x-kubernetes-list-type: map
  x-kubernetes-list-map-keys: [port]
  items: {type: object, required: [port], properties: {port: *count, name: *text}}
# Only v1, so that requests in other versions are converted for admission. Autoscalers are the exception: kube-apiserver
# adds empty metrics when it converts a mutated one back to v2.
- &everything
  - {apiGroups: ["*"], apiVersions: [v1], operations: ["*"], resources: ["*/*"]}
  - {apiGroups: [autoscaling], apiVersions: [v2], operations: ["*"], resources: ["*/*"]}
- &called {admissionReviewVersions: [v1], sideEffects: None, timeoutSeconds: 30, rules: *everything}

# xtask/src/diff/webhook.rs serves the webhooks, and admission.rs chooses a request's groups.
admission:
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingWebhookConfiguration
  metadata: {name: diff}
  webhooks:
  - <<: *called
    name: stamp.example.com
    clientConfig: {url: $webhooks/stamp, caBundle: $caBundle}
    matchConditions: [{name: group, expression: "'stamp' in request.userInfo.groups"}]
    reinvocationPolicy: IfNeeded
  - <<: *called
    name: patch.example.com
    clientConfig: {url: $webhooks/patch, caBundle: $caBundle}
    matchConditions: [{name: group, expression: "'patch' in request.userInfo.groups"}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingWebhookConfiguration
  metadata: {name: diff}
  webhooks:
  - <<: *called
    name: observe.example.com
    clientConfig: {url: $webhooks/observe, caBundle: $caBundle}
    matchConditions: [{name: group, expression: "'observe' in request.userInfo.groups"}]
  - <<: *called
    name: deny.example.com
    clientConfig: {url: $webhooks/deny, caBundle: $caBundle}
    matchConditions: [{name: group, expression: "'deny' in request.userInfo.groups"}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  metadata: {name: warning-policy}
  spec:
    matchConstraints: {resourceRules: *everything}
    matchConditions: [{name: group, expression: "'warning-policy' in request.userInfo.groups"}]
    validations:
    - expression: "false"
      messageExpression: >-
        'seen by policy: ' + [request.operation, request.kind.kind, request.kind.version, request.?subResource.orValue('-'),
        string(request.dryRun), string(object != null), string(oldObject != null)].join(' ')
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  metadata: {name: warning-policy}
  spec: {policyName: warning-policy, validationActions: [Warn]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  metadata: {name: denying-policy}
  spec:
    matchConstraints: {resourceRules: *everything}
    matchConditions: [{name: group, expression: "'denying-policy' in request.userInfo.groups"}]
    validations: [{expression: "object != null && object.?metadata.?annotations.?stamp.hasValue()", reason: Forbidden}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  metadata: {name: denying-policy}
  spec: {policyName: denying-policy, validationActions: [Deny]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicy
  metadata: {name: mutating-policy}
  spec:
    matchConstraints: {resourceRules: [{apiGroups: ["*"], apiVersions: [v1], operations: [CREATE, UPDATE], resources: ["*"]}]}
    matchConditions: [{name: group, expression: "'mutating-policy' in request.userInfo.groups"}]
    reinvocationPolicy: IfNeeded
    mutations:
    - patchType: JSONPatch
      jsonPatch: {expression: "[JSONPatch{op: 'add', path: '/metadata/labels', value: {'mutating-policy': request.operation}}]"}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicyBinding
  metadata: {name: mutating-policy}
  spec: {policyName: mutating-policy}

fixtures:
# The conversion webhook renames most fields.
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: gadgets.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {plural: gadgets, kind: Gadget}
    conversion:
      strategy: Webhook
      webhook: {conversionReviewVersions: [v1], clientConfig: {url: $webhooks/convert, caBundle: $caBundle}}
    versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, properties: {note: *text, limits: *section, size: *text, replicas: *count, backup: *section, ports: *keyedList}}
            status: {type: object, properties: {replicas: *count, phase: *text}}
    - name: v2
      served: true
      storage: false
      subresources: {status: {}, scale: {specReplicasPath: .spec.count, statusReplicasPath: .status.replicas}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, properties: {note: *text, limits: *section, class: *text, count: *count, archive: *section, listeners: *keyedList}}
            status: {type: object, properties: {replicas: *count, state: *text}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {plural: widgets, kind: Widget}
    versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: *widgetSchema}, subresources: *widgetSubresources}
    - {name: v2, served: true, storage: false, schema: {openAPIV3Schema: *widgetSchema}}
- {apiVersion: v1, kind: Namespace, metadata: {name: limited}}
- {apiVersion: v1, kind: Namespace, metadata: {name: baseline, labels: {pod-security.kubernetes.io/enforce: baseline}}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: runner, namespace: baseline}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: runner, namespace: limited}, imagePullSecrets: [{name: pull}]}
- apiVersion: v1
  kind: LimitRange
  metadata: {name: limits, namespace: limited}
  spec:
    limits:
    - {type: Container, default: {cpu: 500m, memory: 128Mi}, defaultRequest: *small, max: {cpu: "2", memory: 1Gi}}
    - {type: PersistentVolumeClaim, max: {storage: 5Gi}}
- apiVersion: storage.k8s.io/v1
  kind: StorageClass
  metadata: {name: standard, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
  provisioner: csi.example.com
  allowVolumeExpansion: true
- apiVersion: networking.k8s.io/v1
  kind: IngressClass
  metadata: {name: standard, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
  spec: {controller: example.com/ingress}
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 1000}
- apiVersion: node.k8s.io/v1
  kind: RuntimeClass
  metadata: {name: sandboxed}
  handler: runsc
  overhead: {podFixed: {cpu: 10m}}
  scheduling: {nodeSelector: {sandbox: "true"}, tolerations: [{key: sandbox, operator: Exists}]}
# Last: it is admitted only when the classes above are known.
- apiVersion: v1
  kind: Pod
  metadata: {name: unbound, namespace: limited}
  spec: {serviceAccountName: runner, priorityClassName: high, runtimeClassName: sandboxed, containers: [*container]}

samples:
# Pods
- {apiVersion: v1, kind: Pod, spec: {containers: [*container]}}
- {apiVersion: v1, kind: Pod, metadata: {name: $name, namespace: limited}, spec: {serviceAccountName: runner, containers: [*container]}}
- {apiVersion: v1, kind: Pod, metadata: {name: $name, namespace: baseline}, spec: {serviceAccountName: runner, containers: [*container]}}
- apiVersion: v1
  kind: Pod
  spec:
    schedulingGates: [{name: example.com/wait}]
    nodeSelector: {disk: ssd}
    tolerations: [{key: spot, operator: Equal, value: "yes", effect: NoExecute, tolerationSeconds: 5}]
    topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: *selector}]
    affinity:
      nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: *nodeSelector}
      podAntiAffinity:
        preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: {topologyKey: zone, labelSelector: *selector}}]
    containers: [*container]
  metadata: {name: $name, labels: {app: web, tier: front}}
- apiVersion: v1
  kind: Pod
  spec:
    nodeName: node-a
    containers: [{<<: *container, resources: {requests: *small, limits: {cpu: "1", memory: 1Gi}}}]
  status:
    phase: Running
    podIP: 10.244.0.5
    podIPs: [{ip: 10.244.0.5}]
    hostIP: 192.0.2.1
    hostIPs: [{ip: 192.0.2.1}]
    startTime: *time
    conditions: [*condition]
    containerStatuses:
    - {name: main, image: web, imageID: web, ready: true, restartCount: 0, state: {running: {startedAt: *time}}, resources: {requests: *small}}
- apiVersion: v1
  kind: Pod
  spec:
    nodeName: node-a
    restartPolicy: Never
    initContainers: [{name: init, image: busybox}, {name: sidecar, image: "busybox:1", restartPolicy: Always}]
    containers: [*container]
  status:
    phase: Succeeded
    initContainerStatuses: [{name: init, image: busybox, imageID: "", ready: false, restartCount: 0, state: {terminated: {exitCode: 0}}}]
    containerStatuses: [{name: main, image: web, imageID: "", ready: false, restartCount: 0, state: {terminated: {exitCode: 0}}}]
- apiVersion: v1
  kind: Pod
  spec:
    automountServiceAccountToken: false
    containers:
    - <<: *container
      ports: [{name: http, containerPort: 80}]
      env: [{name: A, value: b}, {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
      envFrom: [{configMapRef: {name: settings}}]
      livenessProbe: {httpGet: {port: http}}
      readinessProbe: {exec: {command: ["true"]}}
      lifecycle: {preStop: {sleep: {seconds: 1}}}
- apiVersion: v1
  kind: Pod
  spec:
    automountServiceAccountToken: false
    containers: [{<<: *container, volumeMounts: [{name: data, mountPath: /data}]}]
    volumes:
    - {name: data, emptyDir: {}}
    - {name: disk, persistentVolumeClaim: {claimName: disk}}
    - {name: all, projected: {sources: [{secret: {name: a, items: [{key: a, path: a}]}}, {serviceAccountToken: {path: token}}]}}
- apiVersion: v1
  kind: Pod
  spec:
    automountServiceAccountToken: false
    os: {name: linux}
    hostUsers: true
    securityContext: {runAsUser: 1000, seccompProfile: {type: RuntimeDefault}, sysctls: [{name: kernel.shm_rmid_forced, value: "1"}]}
    containers: [{<<: *container, securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]
- apiVersion: v1
  kind: Pod
  spec:
    automountServiceAccountToken: false
    hostNetwork: true
    dnsPolicy: None
    dnsConfig: {nameservers: [192.0.2.53], searches: [example.com]}
    resources: {limits: {cpu: "1", memory: 1Gi}}
    resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]
    containers: [{<<: *container, ports: [{containerPort: 80}], resources: {requests: *small, claims: [{name: gpu}]}}]
- apiVersion: v1
  kind: Pod
  spec: {os: {name: windows}, containers: [{<<: *container, securityContext: {windowsOptions: {runAsUserName: user}}}]}
- apiVersion: v1
  kind: Pod
  spec:
    automountServiceAccountToken: false
    nodeName: node-a
    containers: [{<<: *container, resources: {requests: *small, limits: *small}}]
    initContainers: [{name: sidecar, image: "busybox:1", restartPolicy: Always, resources: {requests: *small, limits: *small}}]
- {apiVersion: v1, kind: Binding, metadata: {name: unbound, namespace: limited}, target: {kind: Node, name: node-a}}
- {apiVersion: policy/v1, kind: Eviction}
- {apiVersion: policy/v1, kind: Eviction, deleteOptions: {gracePeriodSeconds: 20}}
- {apiVersion: policy/v1, kind: Eviction, deleteOptions: {gracePeriodSeconds: 0}}

# Workloads
- {apiVersion: v1, kind: PodTemplate, template: *template}
- apiVersion: v1
  kind: PodTemplate
  template: {spec: {containers: [*container], volumes: [{name: data, ephemeral: {volumeClaimTemplate: {spec: *claim}}}]}}
- {apiVersion: v1, kind: ReplicationController, spec: {template: *template}, status: {replicas: 2, readyReplicas: 1}}
- {apiVersion: apps/v1, kind: ReplicaSet, spec: {selector: *selector, template: *template}, status: {replicas: 2, readyReplicas: 1}}
- apiVersion: apps/v1
  kind: Deployment
  spec: {selector: *selector, template: *template}
  status: {replicas: 2, readyReplicas: 1, collisionCount: 1, conditions: [*condition]}
- {apiVersion: apps/v1, kind: Deployment, spec: {replicas: 3, strategy: {type: Recreate}, selector: *selector, template: *template}}
- {apiVersion: apps/v1, kind: DaemonSet, spec: {selector: *selector, template: *template}, status: {numberReady: 1}}
- {apiVersion: apps/v1, kind: StatefulSet, spec: {selector: *selector, template: *template}, status: {replicas: 2}}
- apiVersion: apps/v1
  kind: StatefulSet
  spec: {serviceName: web, selector: *selector, template: *template, volumeClaimTemplates: [{metadata: {name: data}, spec: *claim}]}
- {apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {spec: {a: 1}}}
- {apiVersion: batch/v1, kind: Job, spec: {template: *jobTemplate}, status: {active: 1, startTime: *time}}
- {apiVersion: batch/v1, kind: Job, spec: {suspend: true, manualSelector: true, selector: *selector, template: {<<: *jobTemplate, metadata: {labels: *labels}}}}
- apiVersion: batch/v1
  kind: Job
  spec:
    completionMode: Indexed
    completions: 4
    parallelism: 4
    backoffLimitPerIndex: 1
    successPolicy: {rules: [{succeededIndexes: 0-1}]}
    podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {operator: In, values: [1]}}, {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}]}
    template: *jobTemplate
  status: {succeeded: 1, completedIndexes: "0", startTime: *time, uncountedTerminatedPods: {}}
- {apiVersion: batch/v1, kind: CronJob, spec: {schedule: "*/5 * * * *", jobTemplate: {spec: {template: *jobTemplate}}}, status: {lastScheduleTime: *time}}
- apiVersion: autoscaling/v1
  kind: HorizontalPodAutoscaler
  spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, maxReplicas: 5}
  status: {currentReplicas: 1, desiredReplicas: 2, currentCPUUtilizationPercentage: 50}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, maxReplicas: 5}
  status: {desiredReplicas: 2, conditions: [*condition], currentMetrics: [{type: Resource, resource: {name: cpu, current: {averageValue: 1}}}]}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
    maxReplicas: 5
    behavior: {scaleUp: {policies: [{type: Pods, value: 1, periodSeconds: 60}]}}
    metrics:
    - {type: External, external: {metric: {name: queue}, target: {type: Value, value: "10"}}}
    - {type: Pods, pods: {metric: {name: rate}, target: {type: AverageValue, averageValue: 1k}}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {minAvailable: 1, selector: *selector}, status: {expectedPods: 1, conditions: [*condition]}}

# Configuration and cluster
- {apiVersion: v1, kind: ConfigMap, data: {a: b}, binaryData: {c: AAEC}}
- {apiVersion: v1, kind: Secret, data: {a: Yg==}, stringData: {c: d}}
- {apiVersion: v1, kind: Secret, type: kubernetes.io/tls, data: {tls.crt: Yg==, tls.key: Yg==}}
- {apiVersion: v1, kind: ServiceAccount, secrets: [{name: a}], imagePullSecrets: [{name: b}]}
- {apiVersion: authentication.k8s.io/v1, kind: TokenRequest, spec: {audiences: [api], expirationSeconds: 3600}}
- {apiVersion: v1, kind: Namespace, status: {conditions: [*condition]}}
- apiVersion: v1
  kind: Node
  spec: {podCIDR: 10.244.9.0/24, taints: [{key: spot, effect: NoSchedule}]}
  status: {capacity: {cpu: "2", pods: "110"}, addresses: [{type: InternalIP, address: 192.0.2.1}], conditions: [*condition]}
- {apiVersion: v1, kind: Node}
- {apiVersion: v1, kind: LimitRange, spec: {limits: [{type: Container, max: {cpu: "2"}, min: {cpu: 10m}}, {type: Pod, max: {memory: 1Gi}}]}}
- {apiVersion: v1, kind: ResourceQuota, spec: {hard: {pods: "5", requests.cpu: "2"}}, status: {hard: {pods: "5"}, used: {pods: "1"}}}
- {apiVersion: v1, kind: Event, metadata: {name: $name, namespace: limited}, involvedObject: {kind: Pod, name: a, namespace: limited}, reason: Started, type: Normal}
- apiVersion: events.k8s.io/v1
  kind: Event
  metadata: {name: $name, namespace: baseline}
  eventTime: *micro
  regarding: {kind: Pod, name: a, namespace: baseline}
  action: Start
  reason: Started
  type: Normal
  reportingController: example.com/controller
  reportingInstance: one
- {apiVersion: coordination.k8s.io/v1, kind: Lease, spec: {holderIdentity: a, leaseDurationSeconds: 15, renewTime: *micro}}
- {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: $name, namespace: kube-node-lease}, spec: {holderIdentity: a}}
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, value: 10}
- {apiVersion: node.k8s.io/v1, kind: RuntimeClass, handler: runc, scheduling: {tolerations: [{key: a, operator: Exists}]}}

# Networking
- {apiVersion: v1, kind: Service, spec: {selector: *labels, ports: [{name: http, port: 80}]}, status: {conditions: [*condition]}}
- {apiVersion: v1, kind: Service, spec: {clusterIP: None}}
- {apiVersion: v1, kind: Service, spec: {type: ExternalName, externalName: db.example.com}}
- {apiVersion: v1, kind: Service, spec: {type: NodePort, sessionAffinity: ClientIP, ports: [{name: http, port: 80, targetPort: http}]}}
- apiVersion: v1
  kind: Service
  spec: {type: LoadBalancer, externalTrafficPolicy: Local, ports: [{name: dns, port: 53, protocol: UDP}, {name: tcp, port: 53}]}
  status: {loadBalancer: {ingress: [{ip: 192.0.2.7}]}}
- {apiVersion: v1, kind: Endpoints, subsets: [{addresses: [{ip: 10.244.0.5}], ports: [{name: http, port: 80}]}]}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: [{addresses: [10.244.0.5]}], ports: [{name: http, port: 80}]}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  spec:
    tls: [{hosts: [example.com], secretName: tls}]
    rules: [{host: example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
  status: {loadBalancer: {ingress: [{ip: 192.0.2.7}]}}
- {apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: example.com/ingress, parameters: {kind: Settings, name: a}}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  spec:
    podSelector: *selector
    ingress: [{from: [{podSelector: {}}], ports: [{port: 80}]}]
    egress: [{to: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.0/28]}}]}]
- {apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 192.0.2.9}, spec: {parentRef: {group: example.com, resource: gateways, name: a}}}
- {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: ["2001:db8::/112"]}}

# Storage
- {apiVersion: v1, kind: PersistentVolumeClaim, spec: *claim}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: $name, namespace: limited}
  spec: {<<: *claim, volumeName: disk, storageClassName: standard}
  status: {phase: Bound, capacity: {storage: 1Gi}}
- &volume
  apiVersion: v1
  kind: PersistentVolume
  spec: {<<: *disk, csi: {driver: csi.example.com, volumeHandle: a}}
  status: {phase: Available}
- {<<: *volume, spec: {<<: *disk, local: {path: /data}, nodeAffinity: {required: *nodeSelector}}}
- {<<: *volume, spec: {<<: *disk, iscsi: {targetPortal: 192.0.2.1, iqn: "iqn.2020-01.com.example:a", lun: 0}}}
- {<<: *volume, spec: {<<: *disk, hostPath: {path: /data}, claimRef: {namespace: default, name: disk}}}
- {<<: *volume, spec: {<<: *disk, nfs: {server: nfs.invalid, path: /data}}}
- {<<: *volume, spec: {<<: *disk, rbd: {monitors: [a], image: a}}}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: csi.example.com, allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [a]}]}]}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {}}
- {apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: [{name: csi.example.com, nodeID: a}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: standard, capacity: 1Gi}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  spec: {attacher: csi.example.com, nodeName: node-a, source: {persistentVolumeName: disk}}
  status: {attached: true, attachError: {message: slow}}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: csi.example.com, parameters: {iops: "100"}}

# Dynamic resource allocation
- apiVersion: resource.k8s.io/v1
  kind: DeviceClass
  spec: {selectors: [{cel: {expression: "true"}}], config: [{opaque: {driver: gpu.example.com, parameters: {a: 1}}}]}
- {apiVersion: resource.k8s.io/v1, kind: DeviceTaintRule, spec: {deviceSelector: {driver: dra.example.com}, taint: {key: example.com/broken, effect: NoSchedule, timeAdded: *time}}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, spec: {devices: *devices}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  spec: {devices: {requests: [{name: first, exactly: {deviceClassName: gpu}}]}}
  status:
    allocation: {devices: {results: [{request: first, driver: gpu.example.com, pool: pool, device: gpu-0}]}}
    reservedFor: [{resource: pods, name: a, uid: a}]
    devices: [{driver: gpu.example.com, pool: pool, device: gpu-0, networkData: {ips: [192.0.2.1/24]}}]
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {spec: {devices: *devices}}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  spec:
    driver: gpu.example.com
    nodeName: node-a
    pool: {name: pool, generation: 1, resourceSliceCount: 1}
    devices: [{name: gpu-0, attributes: {model: {string: a}}, capacity: {memory: {value: 1Gi}}}]

# Authentication and authorization
- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: [{nonResourceURLs: [/healthz], verbs: [get]}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, roleRef: {kind: Role, name: a}, subjects: [{kind: ServiceAccount, name: a}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, roleRef: {kind: ClusterRole, name: a}, subjects: [{kind: User, name: a}]}
- {apiVersion: authentication.k8s.io/v1, kind: SelfSubjectReview, metadata: {}}
- {apiVersion: authentication.k8s.io/v1, kind: TokenReview, metadata: {}, spec: {token: xtask-admin}}
- {apiVersion: authorization.k8s.io/v1, kind: SubjectAccessReview, metadata: {}, spec: {user: carol, resourceAttributes: {verb: get, resource: pods}}}
- {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectAccessReview, metadata: {}, spec: {nonResourceAttributes: {verb: get, path: /healthz}}}
- {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectRulesReview, metadata: {}, spec: {namespace: limited}}
- apiVersion: authorization.k8s.io/v1
  kind: LocalSubjectAccessReview
  metadata: {namespace: limited}
  spec: {user: carol, resourceAttributes: {namespace: limited, verb: get, resource: pods}}
- &csr
  apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  spec:
    signerName: example.com/signer
    usages: [client auth]
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlITU1ITUNBUUF3RVRFUE1BMEdBMVVFQXd3R2MyRnRjR3hsTUZrd0V3WUhLb1pJemowQ0FRWUlLb1pJemowRApBUWNEUWdBRStzdEdxdWh3Y3JCTWt0Y2ZZWlBOR0IxZThuQ0xKa0U3OCtDTkQzaEkzUk0vU2RkUm9iQXFOS3grCldpa0QvNVhyNnMxTkwxTk5va2dPcFdNdmNGNHBHNkFBTUFvR0NDcUdTTTQ5QkFNQ0Ewa0FNRVlDSVFEdVRId1gKOFp4MlZBMjNDUFdTcXF1QkJmRDdrN3piaGdxU3NRRWhpY2dKU2dJaEFNRVM5Y0I4YjV1ejh2ZzJzckMyMTg0QwpyekZHL3Irb3FCQm54Yzc2N2tQSAotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K
- {<<: *csr, status: {conditions: [{type: Failed, status: "True", reason: Broken}]}}
- {apiVersion: certificates.k8s.io/v1, kind: ClusterTrustBundle, spec: {trustBundle: "-----BEGIN CERTIFICATE-----\nMIIBeDCCAR+gAwIBAgIUHE1pxhEC59pwukW/ENp0G2l4uZIwCgYIKoZIzj0EAwIw\nETEPMA0GA1UEAwwGc2FtcGxlMCAXDTI3MDExMDAwMTcyNloYDzIxMjYxMjE3MDAx\nNzI2WjARMQ8wDQYDVQQDDAZzYW1wbGUwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNC\nAAS//YO49bLUuMmGJ7ln5OiTkbV9fGwLy9mMiL6XRD8uUuoGafOwHoUnaxx8bGZj\nhseFk152MjtmB94Cz98YjXOxo1MwUTAdBgNVHQ4EFgQU/y3eNKTZo/O5A/K0mCTa\n708K/yUwHwYDVR0jBBgwFoAU/y3eNKTZo/O5A/K0mCTa708K/yUwDwYDVR0TAQH/\nBAUwAwEB/zAKBggqhkjOPQQDAgNHADBEAiAIJVa98igxoIWZdUS2rLG0fO3yunvM\ngJ6hxsvJKOmqpQIgBslrpmY6y1yM4QB6X3IGc/68FbEs/ybxcMpLOsy7i+k=\n-----END CERTIFICATE-----\n"}}
- apiVersion: certificates.k8s.io/v1
  kind: PodCertificateRequest
  spec:
    signerName: example.com/signer
    podName: web
    podUID: "1"
    serviceAccountName: default
    serviceAccountUID: "2"
    nodeName: absent
    nodeUID: "3"
    stubPKCS10Request: MIG7MGICAQAwADBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABL/9g7j1stS4yYYnuWfk6JORtX18bAvL2YyIvpdEPy5S6gZp87AehSdrHHxsZmOGx4WTXnYyO2YH3gLP3xiNc7GgADAKBggqhkjOPQQDAgNJADBGAiEAqt0bmxjBTDPeSzRC0cyX3H7VrHCU1halpy5HOC3W/vkCIQCjXRVIRW+QASagDPuUo5DGSYFQFppNi1+gXfSYlDYFmw==

# Extension and control of the API
- {apiVersion: storagemigration.k8s.io/v1, kind: StorageVersionMigration, spec: {resource: {group: apps, resource: deployments}}}
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, webhooks: [*webhook]}
- {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, webhooks: [*webhook]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicy
  spec:
    paramKind: {apiVersion: v1, kind: ConfigMap}
    matchConstraints: {resourceRules: [*rule]}
    reinvocationPolicy: Never
    variables: [{name: name, expression: object.metadata.name}]
    mutations:
    - {patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{spec: Object.spec{size: variables.name}}"}}
    - {patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'remove', path: '/' + jsonpatch.escapeKey('a/b')}]"}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicyBinding
  spec: {policyName: absent, paramRef: {name: a, parameterNotFoundAction: Deny}, matchResources: {objectSelector: *nothing}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  spec:
    paramKind: {apiVersion: v1, kind: ConfigMap}
    matchConstraints: {resourceRules: [*rule]}
    variables: [{name: name, expression: object.metadata.name}]
    validations: [{expression: variables.name != ''}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  spec: {policyName: absent, validationActions: [Deny], paramRef: {name: a, parameterNotFoundAction: Deny}, matchResources: {objectSelector: *nothing}}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1.$name.example.org}
  spec: {group: $name.example.org, version: v1, groupPriorityMinimum: 100, versionPriority: 10}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: things.$name.example.com}
  spec:
    group: $name.example.com
    scope: Cluster
    names: {plural: things, kind: Thing}
    versions:
    - name: v1
      served: true
      storage: true
      subresources: *widgetSubresources
      additionalPrinterColumns: [{name: Size, type: string, jsonPath: .spec.size}]
      selectableFields: [{jsonPath: .spec.size}]
      schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {size: {type: string}}}}}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: things.$name.example.com}
  spec:
    group: $name.example.com
    scope: Namespaced
    names: {plural: things, kind: Thing, shortNames: [th]}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: *widgetSchema}}]
- &widget
  apiVersion: example.com/v1
  kind: Widget
  spec: {size: small, owner: a, tags: [a, b], ports: [{port: 80}], labels: {a: b}}
  status: {replicas: 1, selector: app=web, conditions: [*condition]}
- {<<: *widget, spec: {size: large, free: {a: [1, null]}, embedded: {apiVersion: v1, kind: ConfigMap, metadata: {name: a}}}}
- {<<: *widget, apiVersion: example.com/v2}
- apiVersion: example.com/v1
  kind: Gadget
  spec: {note: a, limits: {keep: 1}, size: small, replicas: 2, backup: {target: nas, keep: 3}, ports: [{port: 80, name: http}]}
  status: {replicas: 1, phase: Ready}
- apiVersion: example.com/v2
  kind: Gadget
  spec: {note: a, limits: {keep: 1}, class: small, count: 2, archive: {target: nas, keep: 3}, listeners: [{port: 80, name: http}]}
  status: {replicas: 1, state: Ready}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: FlowSchema
  spec:
    priorityLevelConfiguration: {name: global-default}
    rules:
    - subjects: [{kind: User, user: {name: nobody}}]
      resourceRules: [{verbs: [get], apiGroups: [""], resources: [pods], namespaces: [a]}]
      nonResourceRules: [{verbs: [get], nonResourceURLs: [/healthz]}]
- {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: PriorityLevelConfiguration, spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {}}}}}
