# The kinds of helm.cattle.io/v1. Field names follow k3s-io/helm-controller.
- group: helm.cattle.io
  version: v1
  kind: HelmChart
  plural: helmcharts
  shortNames: [hc]
  scope: Namespaced
  replaceable: true
  description: A Helm release with the name of this object. Deleting the object uninstalls the release.
  conditions: true
  columns:
    - {name: Chart, type: string, jsonPath: .spec.chart}
    - {name: Version, type: string, jsonPath: .spec.version}
    - {name: TargetNamespace, type: string, jsonPath: .spec.targetNamespace}
    - {name: Repo, type: string, jsonPath: .spec.repo, priority: 1}
    - {name: Job, type: string, jsonPath: .status.jobName, priority: 1}
  spec:
    type: object
    description: The chart, its values and the options of Helm.
    properties:
      chart: {type: string, description: "A chart in `repo`, the URL of an archive, or an oci:// reference."}
      version: {type: string, description: A version or a range. Defaults to the newest at each run.}
      repo: {type: string, description: The URL of a chart repository.}
      chartContent: {type: string, description: "A chart archive in base64, in place of `chart`."}
      targetNamespace: {type: string, description: The namespace of the release. Defaults to that of this object.}
      createNamespace: {type: boolean, description: Creates the target namespace if it is missing.}
      valuesContent: &valuesContent {type: string, description: Values as YAML text.}
      values: &values
        {type: object, x-kubernetes-preserve-unknown-fields: true, description: "Values that override `valuesContent`."}
      valuesSecrets: &valuesSecrets
        type: array
        maxItems: 32
        description: Secrets in this namespace whose values override `values`.
        items:
          type: object
          properties:
            name: {type: string, maxLength: 253, description: The Secret.}
            keys: {type: array, maxItems: 16, items: {type: string, maxLength: 253}, description: The keys that hold YAML.}
            ignoreUpdates: {type: boolean, description: Makes the Secret optional. Its changes then start no upgrade.}
      set:
        type: object
        maxProperties: 1000
        additionalProperties: {x-kubernetes-int-or-string: true}
        description: Single values by path, which override all others.
      repoCA: {type: string, description: CA certificates of the repository in PEM.}
      repoCAConfigMap: {type: object, properties: &named {name: {type: string, maxLength: 253}}, description: A ConfigMap with further CA certificates.}
      authSecret: {type: object, properties: *named, description: "A basic-auth or TLS Secret for `repo`."}
      authPassCredentials: {type: boolean, description: Sends the credentials also to other hosts that the repository names.}
      dockerRegistrySecret: {type: object, properties: *named, description: A dockerconfigjson Secret for an OCI registry.}
      insecureSkipTLSVerify: {type: boolean, description: Accepts any certificate of the repository.}
      plainHTTP: {type: boolean, description: Reaches an OCI registry without TLS.}
      takeOwnership: {type: boolean, description: Adds existing objects to the release.}
      serverSide: &serverSide {type: string, enum: ["true", "false", auto], description: Server-side apply in Helm 4.}
      forceConflicts: &forceConflicts {type: boolean, description: Overwrites fields of other managers in Helm 4.}
      timeout: {type: string, description: The time limit of each hook and of an uninstall. Defaults to 5m.}
      failurePolicy: &failurePolicy
        type: string
        enum: [retry, abort, reinstall]
        description: For a failed release, `retry` (the default) upgrades it, `abort` leaves it, and `reinstall` first uninstalls it.
      backOffLimit: {type: integer, format: int32, minimum: 0, description: The number of retries. Defaults to 20.}
      driver: {type: string, enum: [secret, configmap], description: The kind in which Helm stores the release. It is immutable.}
      bootstrap: {type: boolean, description: Runs the Job without a pod network or a ready Node.}
      jobImage: {type: string, description: An image with helm and sh. Defaults to the key jobImage of the Secret kube-system/engenho-helm or else to --helm-job-image.}
      podSecurityContext: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The security context of the Job's pod.}
      securityContext: {type: object, x-kubernetes-preserve-unknown-fields: true, description: The security context of the Job's container.}
      helmVersion: {type: string, description: Deprecated. It must be empty or v3.}
  status:
    jobName: {type: string, description: The latest Job.}
    jobNamespace: {type: string, description: The namespace of that Job.}
    appliedDigest: {type: string, description: A keyed hash of the configuration that the release has.}

- group: helm.cattle.io
  version: v1
  kind: HelmChartConfig
  plural: helmchartconfigs
  shortNames: [hcc]
  scope: Namespaced
  replaceable: true
  description: Overrides for the HelmChart with the same namespace and name.
  columns: []
  spec:
    type: object
    description: Values and options that override the HelmChart's, except its `set`.
    properties:
      valuesContent: *valuesContent
      values: *values
      valuesSecrets: *valuesSecrets
      failurePolicy: *failurePolicy
      serverSide: *serverSide
      forceConflicts: *forceConflicts
