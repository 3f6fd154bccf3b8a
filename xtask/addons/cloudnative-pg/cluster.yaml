apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: db}
spec:
  instances: 2
  imageName: addons.test/postgresql:15
  storage: {size: 1Gi}
  postgresql:
    parameters: {jit: 'off'}
  probes:
    liveness:
      isolationCheck: {requestTimeout: 5000, connectionTimeout: 5000}
