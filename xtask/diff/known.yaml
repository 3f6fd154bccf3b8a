# Differences that `cargo xtask diff` tolerates. `compat` is the start of a row in docs/COMPAT.md. `when` holds regular
# expressions for parts of a difference (kind, path, change, request, upstream, engenho); all of them must match.
- compat: Malformed patches that make kube-apiserver panic
  when: {upstream: "^0 "}
- compat: The status of CRDs, APIServices and FlowSchemas has other field managers
  when:
    kind: /(CustomResourceDefinition|APIService|FlowSchema)( status)?$
    path: ^metadata\.managedFields\.(kube-apiserver|[a-z-]+-controller|api-priority-and-fairness-config-consumer-v1) \S+ \S+ status
- compat: A dry run returns what the write itself would return
  when: {request: dryRun=All, path: ^\(empty object\)$}
- compat: A dry run returns what the write itself would return
  when: {request: dryRun=All, path: ^metadata\.(selfLink|resourceVersion)$, engenho: ^absent$}
- compat: Server-side apply works on the `/scale` of a custom resource
  when: {kind: " scale$", upstream: "^500 .*request to convert CR to an invalid group/version"}
- compat: A write to `/scale` leaves the other managed fields as they are
  when: {kind: " scale$", path: ^metadata\.(managedFields|resourceVersion)}
- compat: Managed fields are kept when a write has a list item without its key
  when: {path: ^metadata\.managedFields$, upstream: ^absent$, change: '^/(spec|status|secrets|imagePullSecrets|template|webhooks|metadata/(ownerReferences|finalizers))'}
- compat: Managed fields compare canonical objects
  when: {path: ^metadata\.managedFields\., request: '^(PUT|POST) .*(\[\]|\{\})|merge-patch.*(\[\]|\{\})|json-patch.*(\[\]|\{\})', change: '= (\[\]|\{\})$'}
- compat: Integers that do not fit their field are refused by server-side apply
  when: {request: apply-patch, change: '= (2147483648|9223372036854775807)$', engenho: ^500 failed to convert}
- compat: LimitRanges compare quantities exactly
  when: {change: '(1e\+?30|9Ei)"?$', engenho: '^403 .*(maximum|minimum)'}
- compat: An eviction whose `deleteOptions.dryRun` differs from its query
  when: {kind: " eviction$", upstream: ^500 Non-matching dry-run options}
- compat: An update does not validate `metadata.generateName`
  when: {upstream: '^422 .*metadata\.generateName: ', engenho: ^200$}
- compat: An update does not validate `metadata.generateName`
  when: {change: ^/spec/volumeClaimTemplates/\d+/status, upstream: ^422, engenho: ^200$}
- compat: An invalid Binding is 422
  when: {kind: (Binding| binding)$, upstream: ^201$, engenho: '^422 .*metadata\.annotations'}
- compat: An eviction ignores `ignoreStoreReadErrorWithClusterBreakingPotential`
  when: {kind: " eviction$", upstream: ^422 .*ignoreStoreReadErrorWithClusterBreakingPotential}
- compat: An object that server-side apply creates never starts with a `deletionTimestamp`
  when: {request: apply-patch, path: ^metadata\.deletion(Timestamp|GracePeriodSeconds)$, engenho: ^absent$}
- compat: Deleting a terminating Namespace again
  when: {kind: ^v1/Namespace$, request: ^DELETE, path: ^metadata\.(deletionGracePeriodSeconds|resourceVersion|generation)$}
- compat: Managed fields of an `autoscaling/v1` HorizontalPodAutoscaler
  when:
    kind: ^autoscaling/v1/
    path: ^metadata\.managedFields\..*f:metadata
    upstream: autoscaling\.alpha\.kubernetes\.io|^absent$|^\{\}$
