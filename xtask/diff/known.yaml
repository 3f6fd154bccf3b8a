# Differences that `cargo xtask diff` tolerates. `compat` is the start of a row in docs/COMPAT.md. `when` holds regular
# expressions for parts of a difference (kind, path, change, request, upstream, engenho); all of them must match.
- compat: Malformed patches that make kube-apiserver panic
  when: {upstream: "^0 "}
- compat: The status of CRDs, APIServices and FlowSchemas has other field managers
  when:
    kind: /(CustomResourceDefinition|APIService|FlowSchema)( status)?$
    path: ^metadata\.managedFields\.(kube-apiserver|[a-z-]+-controller|api-priority-and-fairness-config-consumer-v1) \S+ \S+ status
