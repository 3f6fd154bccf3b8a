# Differences that `cargo xtask diff` tolerates. `compat` is the start of a row in docs/reference/COMPAT.md. `when` holds regular
# expressions for parts of a difference (kind, path, event, change, request, user, upstream, engenho); all of them must match.
- compat: Malformed patches that make kube-apiserver panic
  when: {request: ^PATCH, upstream: "^0 "}
- compat: The status of CRDs, APIServices and FlowSchemas has other field managers
  when:
    kind: /(CustomResourceDefinition|APIService|FlowSchema)( status)?$
    path: ^(items\[\]\.)?metadata\.managedFields\.(kube-apiserver|[a-z-]+-controller|api-priority-and-fairness-config-consumer-v1) \S+ \S+ status
- compat: A dry run returns what the write itself would return
  when: {request: dryRun=All, path: ^\(empty object\)$}
- compat: A dry run returns what the write itself would return
  when: {request: dryRun=All, path: ^metadata\.(selfLink|resourceVersion)$, engenho: ^absent$}
- compat: Server-side apply works on the `/scale` of a custom resource
  when: {kind: " scale$", upstream: "^500 .*request to convert CR to an invalid group/version"}
- compat: An apply can move to another version
  when: {request: apply-patch, upstream: '^500 failed to prune fields: .*missing metadata in converted object$'}
- compat: A section is removed if an apply omits it
  when: {request: '^PATCH \S+ application/apply-patch\S+ ([^n]|n[^u]|nu[^l])*$', upstream: '^422 .*must be of type (object|array): "null"', engenho: ^200$}
- compat: A change that a write ignores
  when: {kind: ^example\.com/.* status$, path: '^metadata\.managedFields\..*\.fieldsV1\.f:(spec|metadata)', upstream: ^absent$}
- compat: A change that a write ignores
  when: {kind: '^example\.com/\S+$', path: '^metadata\.managedFields\..*\.fieldsV1\.f:status', upstream: ^absent$, change: ^/status}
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
- compat: An object that server-side apply or PUT creates never starts with a `deletionTimestamp`
  when: {request: ^PUT|apply-patch, path: ^metadata\.deletion(Timestamp|GracePeriodSeconds)$, engenho: ^absent$}
- compat: Deleting a terminating Namespace again
  when: {kind: ^v1/Namespace$, request: ^DELETE, path: ^metadata\.(deletionGracePeriodSeconds|resourceVersion|generation)$}
- compat: Managed fields of an `autoscaling/v1` HorizontalPodAutoscaler
  when:
    kind: ^autoscaling/v1/
    path: ^metadata\.managedFields\..*f:metadata
    upstream: autoscaling\.alpha\.kubernetes\.io|^absent$|^\{\}$
- compat: A dry run returns what the write itself would return
  when: {request: dryRun=All, upstream: '^20[01]$', engenho: '^422 .*nodePort: .*provided port is not in the valid range'}
- compat: LimitRanges compare quantities exactly
  when: {kind: ^v1/ResourceQuota, change: '(1e\+?30|9Ei)"?$', engenho: '^422 .*must be an integer$'}
- compat: Managed fields compare canonical objects
  when: {kind: ^v1/Pod status$, path: ^metadata\.managedFields\., change: '/resources/(requests|limits)/\S+ = '}
- compat: Some invalid requests get a 4xx
  when:
    upstream: '^500 (duplicate nodePort|invalid resource name|resource name may not be empty|list element types|unable to find api field in struct RawExtension)'
    engenho: '^(403|422) '
- compat: Some invalid requests get a 4xx
  when: {request: ^PATCH, upstream: "^500 .*Object 'apiVersion' is missing", engenho: '^422 '}
- compat: Server-side apply refuses every `managedFields`
  when: {request: 'apply-patch.*"managedFields":\[null\]', engenho: ^400 metadata.managedFields must be nil$}
- compat: The time `0001-01-01T00:00:00Z` counts as absent
  when: {change: '= "0001-01-01T00:00:00(\.0+)?Z"$'}
- compat: An empty list or map counts as absent
  when: {change: '/(overhead|dependencies) = \{\}$|/ephemeralContainers/\d+/ports = \[\]$', upstream: '^(403|422) ', engenho: '^20[01]$'}
- compat: An empty list or map counts as absent
  when: {kind: WebhookConfiguration$, change: '= (\[\]|\{\})$', path: ^metadata\.generation$}
- compat: A write that changes nothing keeps the `resourceVersion`
  when: {kind: '^v1/(ConfigMap|Secret|PersistentVolumeClaim)', path: ^metadata\.resourceVersion$, engenho: '^"<resourceVersion>"$'}
- compat: A strategic merge patch may order a list that has no merge key
  when: {request: setElementOrder, upstream: '^500 .*does not contain declared merge key: $', engenho: ^200$}
- compat: A strategic merge patch that deletes and adds the same value
  when: {request: '"\$deleteFromPrimitiveList/\w+":\["[^"]*"\],"\w+":\["[^"]*"\]', upstream: ^absent$}
- compat: The `generateName` of a CRD or an APIService
  when: {kind: /(CustomResourceDefinition|APIService)$, upstream: '^422 .*metadata\.generateName: ', engenho: ^201$}
- compat: Applying `status` to `/scale` is ignored
  when: {kind: " scale$", upstream: '^409 Apply failed with 1 conflict.*: \.status\.\w+$', engenho: ^200$}
- compat: Deleting a Namespace treats the garbage collector's finalizers
  when: {kind: ^v1/Namespace$, request: ^DELETE, path: ^metadata\.finalizers}
- compat: A LimitRange without a name
  when: {kind: ^v1/LimitRange$, path: ^metadata\.name$, engenho: <new uid>}
- compat: A TokenReview's status is the server's alone
  when: {kind: /TokenReview$, path: ^status\., request: '"status":\{"|"token":" '}
- compat: TokenReviews and TokenRequests do not fill in
  when: {kind: '/TokenReview$| token$', path: ^metadata\.ownerReferences, upstream: '^""$'}
- compat: Managed fields are kept when a write has a list item without its key
  when: {kind: ^example\.com/, path: ^metadata\.managedFields$, upstream: ^absent$, change: '^/metadata/managedFields = \[\{"apiVersion":"v1"'}
- compat: An ExternalName Service does not store
  when: {kind: ^v1/Service status$, path: ^spec\.internalTrafficPolicy$, engenho: ^absent$}
- compat: An ExternalName Service does not store
  when: {kind: ^v1/Service$, request: '"type":"ExternalName"', path: ^metadata\.managedFields\..*f:internalTrafficPolicy$}
- compat: An access review omits a selector requirement's missing
  when: {kind: AccessReview$, path: Selector\.requirements.*\.operator$, upstream: '^""$', engenho: ^absent$}
- compat: A field whose feature gate is off is dropped before
  when: {kind: /ResourceClaimTemplate$, change: '/capacity = \{\}$', upstream: ^422, engenho: ^200$}
- compat: A strategic merge patch or apply with an integer beyond
  when: {request: strategic-merge-patch, change: '= (2147483648|9223372036854775807)$', upstream: ^200$, engenho: '^422 .*patch: Invalid value'}
- compat: Managed fields compare canonical objects
  when:
    kind: ^apps/v1/StatefulSet$
    request: application/merge-patch
    change: '^/spec/volumeClaimTemplates/\S+ = \{"[^"]*":null\}$'
    path: ^metadata\.managedFields\.
- compat: A `generation` stops at the largest 64-bit integer
  when: {kind: /CSIDriver$, upstream: '^422 .*metadata\.generation: Invalid value: -9223372036854775808: must not be decremented', engenho: ^200$}
- compat: An empty list or map counts as absent
  when: {change: '/spec/resources/claims = \[\]$', upstream: '^422 .*claims may not be set for Resources at pod-level$', engenho: '^20[01]$'}
- compat: A strategic merge patch may order an empty list
  when: {request: '"\$setElementOrder/\w+":\[\]', upstream: ^500 no elements in any of the given slices$, engenho: ^200$}
- compat: An ExternalName Service does not store
  when: {kind: ^v1/Service$, event: DELETED, path: ^spec\.internalTrafficPolicy$, upstream: '^"(Cluster|Local)"$', engenho: ^absent$}
- compat: An ExternalName Service does not store
  when: {kind: ^v1/Service$, request: '"type":"ExternalName"', event: ADDED, path: ^spec\.internalTrafficPolicy$, engenho: ^absent$}
- compat: A schema's own `minimum`, `maximum` and `multipleOf`
  when:
    kind: /CustomResourceDefinition$
    change: '/(minimum|maximum|multipleOf) = '
    upstream: '^422 .*\.default: Invalid value: "": (M(in|ax)imum boundary|MultipleOf) value must be of type '
    engenho: ^20[01]$
- compat: A scalar as a schema's `items`
  when: {kind: /CustomResourceDefinition$, change: '/items = ("|-?[0-9]|true|false)', path: ^metadata\.generation$}
- compat: Admission also checks the repeated deletion
  when: {kind: ^v1/(Pod|Namespace)$, request: ^DELETE, path: ^\(admission calls\)$, upstream: ^$}
- compat: Admission also checks the repeated deletion
  when: {kind: ^v1/(Pod|Namespace)$, request: ^DELETE, upstream: '^20[02]$', engenho: '^40[03] .*(denied (the )?request|can only delete pods)'}
- compat: Validating admission sees the labels and annotations
  when: {kind: " scale$", user: group=stamp .*group=denying-policy, upstream: ^403 .*denying-policy, engenho: ^(200|400 .*deny\.example\.com)}
- compat: An invalid Binding is 422
  when: {kind: (Binding| binding)$, upstream: '^500 \[?target\.', engenho: '^40[03] .*denied (the )?request'}
- compat: Roles and bindings are checked for privilege escalation
  when:
    kind: ^rbac\.
    upstream: '^(403 .*(attempting to grant|aggregationRule)|404 \w*rolebindings\S+ "[^"]*" not found|500 unsupported role reference kind)'
    engenho: '^(400|409|422) '
- compat: Roles and bindings are checked for privilege escalation
  when:
    kind: ^rbac\.
    request: '^(PUT|PATCH) .*"creationTimestamp":"<now>"'
    change: ^nothing$|^/metadata/(finalizers|ownerReferences)
    upstream: '^(403 .*attempting to grant|404 \w*rolebindings\S+ "a" not found)'
    engenho: ^200$
- compat: If several bindings allow a request
  when: {kind: AccessReview$, path: ^status\.reason$, upstream: '^"RBAC: allowed by ', engenho: '^"RBAC: allowed by '}
- compat: A malformed time in a custom resource's metadata
  when: {kind: ^example\.com/, change: ^/metadata/\w+Timestamp =, upstream: '^20[01]$', engenho: ^(422|500) .*parsing time}
- compat: A custom resource's `generation` ignores
  when: {kind: ^example\.com/, user: group=patch, change: unknownField, path: ^metadata\.generation$}
- compat: A PUT or an apply is refused if admission renames
  when: {user: group=patch, change: '^/metadata(/name)? ', request: ^PUT|apply-patch, engenho: ^400 the name of the object}
- compat: A custom resource's `generation` ignores
  when: {kind: ^example\.com/, request: apply-patch, change: ^/spec/embedded/metadata, path: ^metadata\.generation$}
- compat: A change that a write ignores
  when: {kind: '^example\.com/\S+/Widget$', request: '^\S+ /apis/example\.com/v1/', change: ^/status, path: '^metadata\.managedFields\.\w+ \w+ example\.com/v2$', upstream: ^absent$}
- compat: If a webhook removes a TokenRequest's
  when: {kind: " token$", user: group=patch, change: '^/spec(/expirationSeconds)? ', path: ^metadata\.annotations\.stamp$}
- compat: A TokenReview with only a `generateName`
  when: {kind: /TokenReview$, path: ^metadata\.name$, upstream: ^absent$, engenho: <new name>}
- compat: A patch of a custom resource's `/scale` is refused if it changes the UID
  when: {kind: ^example\.com/.* scale$, request: ^PATCH, change: ^/metadata/uid, upstream: ^200$, engenho: "^409 .*UID in precondition"}
- compat: An apply to `/scale` with a fractional count
  when: {kind: " scale$", request: apply-patch, upstream: ^409 Apply failed, engenho: ^500 .*cannot unmarshal number}
- compat: A user whose rights end at a namespace cannot name every address
  when: {kind: 'Service|Endpoint', engenho: '^403 .*(the Service may not receive|is neither outside the cluster)'}
- compat: A user whose rights end at a namespace is held to
  when: {engenho: '^403 .*the rights of \S+ end at the namespace'}
- compat: Roles and RoleBindings of tenants cause
  when: {kind: '/RoleBinding$|^v1/Namespace$', path: 'metadata\.annotations.*engenho\.io/(shared-by|had-tenants)'}
- compat: Roles and RoleBindings of tenants cause
  when: {kind: '/RoleBinding$|^v1/Namespace$', path: 'metadata\.annotations$', engenho: 'engenho\.io/(shared-by|had-tenants)'}
