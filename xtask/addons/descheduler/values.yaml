kind: Deployment
image: {repository: addons.test/descheduler, tag: v0.36.0}
resources: {requests: {cpu: 10m}}
deschedulingInterval: 10s
# It must not evict the pods of other add-ons.
deschedulerPolicy:
  profiles:
  - name: default
    pluginConfig:
    - name: DefaultEvictor
    - name: RemovePodsViolatingNodeAffinity
      args:
        namespaces: {include: [descheduler]}
        nodeAffinityType: [requiredDuringSchedulingIgnoredDuringExecution]
    plugins:
      deschedule: {enabled: [RemovePodsViolatingNodeAffinity]}
