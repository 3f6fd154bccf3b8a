# One minimal manifest of every built-in kind that can be created and changed.
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: verbs-configmap
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
data: {key: value}
---
apiVersion: v1
kind: Secret
metadata:
  name: verbs-secret
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
stringData: {key: value}
---
apiVersion: v1
kind: Endpoints
metadata:
  name: verbs-endpoints
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
subsets:
- addresses:
  - {ip: 192.0.2.1}
  ports:
  - {port: 80}
---
apiVersion: v1
kind: Event
metadata:
  name: verbs-event
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
involvedObject: {apiVersion: v1, kind: ConfigMap, name: verbs-configmap, namespace: verbs}
reason: Tested
message: seen
type: Normal
---
apiVersion: events.k8s.io/v1
kind: Event
metadata:
  name: verbs-event-new
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
eventTime: '2026-01-01T00:00:00.000000Z'
reportingController: example.org/tester
reportingInstance: one
action: Test
reason: Tested
type: Normal
regarding: {apiVersion: v1, kind: ConfigMap, name: verbs-configmap, namespace: verbs}
---
apiVersion: v1
kind: LimitRange
metadata:
  name: verbs-limitrange
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  limits:
  - type: PersistentVolumeClaim
    max: {storage: 100Gi}
---
apiVersion: v1
kind: ResourceQuota
metadata:
  name: verbs-resourcequota
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  hard: {count/configmaps: '100'}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: verbs-serviceaccount
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
---
apiVersion: v1
kind: Service
metadata:
  name: verbs-service
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  selector: {app: verbs}
  ports:
  - {port: 80}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: verbs-persistentvolumeclaim
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
  storageClassName: verbs
---
apiVersion: v1
kind: PodTemplate
metadata:
  name: verbs-podtemplate
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
template:
  metadata:
    labels: {app: verbs}
  spec:
    containers:
    - {name: main, image: 'registry.example/app:1.0'}
---
apiVersion: v1
kind: Pod
metadata:
  name: verbs-pod
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  containers:
  - {name: main, image: 'registry.example/app:1.0'}
---
apiVersion: v1
kind: ReplicationController
metadata:
  name: verbs-replicationcontroller
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  replicas: 1
  selector: {app: verbs}
  template:
    metadata:
      labels: {app: verbs}
    spec:
      containers:
      - {name: main, image: 'registry.example/app:1.0'}
---
apiVersion: v1
kind: Namespace
metadata:
  name: verbs-namespace
  labels: {verbs: test}
  annotations: {stage: before-edit}
---
apiVersion: v1
kind: Node
metadata:
  name: verbs-node
  labels: {verbs: test}
  annotations: {stage: before-edit}
# Without it the node gets one, and then it may not be replaced by one that has none.
spec:
  podCIDR: 10.244.250.0/24
  podCIDRs: [10.244.250.0/24]
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: verbs-persistentvolume
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: verbs
  hostPath: {path: /srv/verbs}
---
apiVersion: apps/v1
kind: ControllerRevision
metadata:
  name: verbs-controllerrevision
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
revision: 1
data:
  spec: {}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: verbs-daemonset
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  selector:
    matchLabels: {app: verbs}
  template:
    metadata:
      labels: {app: verbs}
    spec:
      containers:
      - {name: main, image: 'registry.example/app:1.0'}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: verbs-deployment
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  replicas: 1
  selector:
    matchLabels: {app: verbs}
  template:
    metadata:
      labels: {app: verbs}
    spec:
      containers:
      - {name: main, image: 'registry.example/app:1.0'}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata:
  name: verbs-replicaset
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  replicas: 1
  selector:
    matchLabels: {app: verbs}
  template:
    metadata:
      labels: {app: verbs}
    spec:
      containers:
      - {name: main, image: 'registry.example/app:1.0'}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: verbs-statefulset
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  replicas: 1
  serviceName: verbs-service
  selector:
    matchLabels: {app: verbs}
  template:
    metadata:
      labels: {app: verbs}
    spec:
      containers:
      - {name: main, image: 'registry.example/app:1.0'}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: verbs-horizontalpodautoscaler
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: verbs-deployment}
  maxReplicas: 3
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: verbs-cronjob
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  schedule: 0 3 * * *
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers:
          - {name: main, image: 'registry.example/app:1.0'}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: verbs-job
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - {name: main, image: 'registry.example/app:1.0'}
---
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata:
  name: verbs-certificatesigningrequest
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIZE1JR0VBZ0VBTUNJeERqQU1CZ05WQkFNTUJYWmxjbUp6TVJBd0RnWURWUVFLREFkMFpYTjBaWEp6TUZrdwpFd1lIS29aSXpqMENBUVlJS29aSXpqMERBUWNEUWdBRThRV2x6OGhIM3ExeDVKMjF1YnVQQTJmd1AwbkNBWXd2CkZCampHSjhCY3dXckpwODIrZTlxdHFnR0dFZDQ0Uk9ZZ1dSR0tXb09SWkpqTXJwYlFwNWMzYUFBTUFvR0NDcUcKU000OUJBTUNBMGdBTUVVQ0lRQzAzZ2lWNjRjbXdBZ2ZiaFlva21rZXI0SEluaWhYaDdEVHk4ODNNMFZkeEFJZwpjYm82dEt1TXExb0Y4Z2VUcEErODExa3Nad2doVUZSTTVndDVKTzY4bzY0PQotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K
  signerName: example.org/tester
  usages: [client auth]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: verbs-ingressclass
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {controller: example.org/ingress}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: verbs-ingress
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  ingressClassName: verbs-ingressclass
  defaultBackend:
    service:
      name: verbs-service
      port: {number: 80}
---
apiVersion: networking.k8s.io/v1
kind: IPAddress
metadata:
  name: 192.0.2.77
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  parentRef: {group: '', resource: services, namespace: verbs, name: verbs-service}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: verbs-networkpolicy
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  podSelector: {}
---
apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
metadata:
  name: verbs-servicecidr
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  cidrs: [192.0.2.0/24]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: verbs-poddisruptionbudget
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  minAvailable: 1
  selector:
    matchLabels: {app: nobody}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: verbs-clusterrole
  labels: {verbs: test}
  annotations: {stage: before-edit}
rules:
- apiGroups: ['']
  resources: [configmaps]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: verbs-clusterrolebinding
  labels: {verbs: test}
  annotations: {stage: before-edit}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: verbs-clusterrole}
subjects:
- {kind: User, name: nobody, apiGroup: rbac.authorization.k8s.io}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: verbs-role
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
rules:
- apiGroups: ['']
  resources: [configmaps]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: verbs-rolebinding
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: verbs-role}
subjects:
- {kind: User, name: nobody, apiGroup: rbac.authorization.k8s.io}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: verbs-csidriver
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {attachRequired: false}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
metadata:
  name: verbs-csinode
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  drivers: []
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata:
  name: verbs-csistoragecapacity
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
storageClassName: verbs
capacity: 1Gi
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: verbs-storageclass
  labels: {verbs: test}
  annotations: {stage: before-edit}
provisioner: example.org/none
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata:
  name: verbs-volumeattachment
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  attacher: none.example.org
  nodeName: verbs-node
  source: {persistentVolumeName: verbs-persistentvolume}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata:
  name: verbs-volumeattributesclass
  labels: {verbs: test}
  annotations: {stage: before-edit}
driverName: example.org/none
parameters: {iops: '100'}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: verbs-mutatingwebhookconfiguration
  labels: {verbs: test}
  annotations: {stage: before-edit}
webhooks:
- name: tester.example.org
  clientConfig: {url: 'https://192.0.2.1/hook'}
  rules:
  - apiGroups: [nothing.example.org]
    apiVersions: [v1]
    operations: [CREATE]
    resources: [things]
  sideEffects: None
  admissionReviewVersions: [v1]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: verbs-validatingwebhookconfiguration
  labels: {verbs: test}
  annotations: {stage: before-edit}
webhooks:
- name: tester.example.org
  clientConfig: {url: 'https://192.0.2.1/hook'}
  rules:
  - apiGroups: [nothing.example.org]
    apiVersions: [v1]
    operations: [CREATE]
    resources: [things]
  sideEffects: None
  admissionReviewVersions: [v1]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: verbs-validatingadmissionpolicy
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  matchConstraints:
    resourceRules:
    - apiGroups: [nothing.example.org]
      apiVersions: [v1]
      operations: [CREATE]
      resources: [things]
  validations:
  - {expression: 'true'}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: verbs-validatingadmissionpolicybinding
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  policyName: verbs-validatingadmissionpolicy
  validationActions: [Audit]
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: things.verbs.example.org
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  group: verbs.example.org
  scope: Namespaced
  names: {plural: things, singular: thing, kind: Thing, listKind: ThingList}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              size: {type: integer}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: verbs-priorityclass
  labels: {verbs: test}
  annotations: {stage: before-edit}
value: 1000
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata:
  name: verbs-lease
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {holderIdentity: tester, leaseDurationSeconds: 15}
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata:
  name: verbs-runtimeclass
  labels: {verbs: test}
  annotations: {stage: before-edit}
handler: none
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: verbs-endpointslice
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
addressType: IPv4
endpoints:
- addresses: [192.0.2.1]
ports:
- {port: 80}
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata:
  name: verbs-deviceclass
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata:
  name: verbs-resourceclaim
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  devices:
    requests:
    - name: one
      exactly: {deviceClassName: verbs-deviceclass}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata:
  name: verbs-resourceclaimtemplate
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  spec:
    devices:
      requests:
      - name: one
        exactly: {deviceClassName: verbs-deviceclass}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata:
  name: verbs-resourceslice
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  driver: example.org
  pool: {name: verbs, generation: 1, resourceSliceCount: 1}
  nodeName: verbs-node
  devices: []
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: verbs-flowschema
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  priorityLevelConfiguration: {name: exempt}
  matchingPrecedence: 9000
  rules: []
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata:
  name: verbs-prioritylevelconfiguration
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  type: Limited
  limited:
    nominalConcurrencyShares: 1
    limitResponse: {type: Reject}
---
apiVersion: caixa.engenho.io/v1alpha1
kind: Biblioteca
metadata:
  name: verbs-biblioteca
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {versao: 1.0.0}
---
apiVersion: caixa.engenho.io/v1alpha1
kind: Binario
metadata:
  name: verbs-binario
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {image: a}
---
apiVersion: caixa.engenho.io/v1alpha1
kind: Servico
metadata:
  name: verbs-servico
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {image: a}
---
apiVersion: caixa.engenho.io/v1alpha1
kind: Supervisor
metadata:
  name: verbs-supervisor
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {children: [{caixa: a}]}
---
apiVersion: caixa.engenho.io/v1alpha1
kind: Aplicacao
metadata:
  name: verbs-aplicacao
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {membros: [{caixa: a}]}
---
apiVersion: cofre.engenho.io/v1alpha1
kind: SecretSource
metadata:
  name: verbs-secretsource
  namespace: verbs
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {generate: {type: token}}
---
apiVersion: revoada.engenho.io/v1alpha1
kind: ChainWitness
metadata:
  name: verbs-chainwitness
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {url: "http://absent.verbs.svc", key: example.org/w+e0c6fb98+BHWCuqJ0wqWQg0A/TTVXZAkRD77zoP3OibZyglbBPKhb}
---
apiVersion: storage.engenho.io/v1alpha1
kind: Volume
metadata:
  name: verbs-volume
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec: {sizeBytes: 1048576, replicas: 1, firstNode: absent}
---
apiVersion: sekiban.engenho.io/v1alpha1
kind: ImagePolicy
metadata:
  name: verbs-imagepolicy
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  images: [{glob: example.org/verbs}]
  authorities:
    - key:
        data: "-----BEGIN PUBLIC KEY-----\nMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEWXDzfwaBt9kaUAWM1XYIp4mfIHDz\nE+kuqvgXjil5lBkSJYssq/L3k48Hegv43KL5h1uDrnPeDJxnqsT+kbyJ4Q==\n-----END PUBLIC KEY-----\n"
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata:
  name: v1.absent.example.org
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  group: absent.example.org
  version: v1
  groupPriorityMinimum: 1000
  versionPriority: 10
  insecureSkipTLSVerify: true
  service: {name: verbs-service, namespace: verbs}
