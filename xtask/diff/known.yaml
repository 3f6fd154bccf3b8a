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
