# The schemas of Gateway API v1.6, standard channel, plus `retry` on HTTPRoute rules. mod.rs turns each of `kinds` into a CRD.
# Field names, limits and defaults follow the specification. After a change, raise REVISION in mod.rs.

shared:
  - &string {type: string}
  - &name {type: string, minLength: 1, maxLength: 253}
  - &group
    type: string
    maxLength: 253
    pattern: '^$|^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'
  - &kind {type: string, minLength: 1, maxLength: 63, pattern: '^[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?$'}
  - &namespace {type: string, minLength: 1, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
  - &subdomain {<<: *name, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'}
  - &hostname {<<: *name, pattern: '^(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'}
  - &controller {<<: *name, pattern: '^[a-z0-9]([-a-z0-9.]*[a-z0-9])?/[A-Za-z0-9/\-._~%!$&''()*+,;=:]+$'}
  - &token {type: string, minLength: 1, maxLength: 256, pattern: '^[A-Za-z0-9!#$%&''*+\-.^_\x60|~]+$'}
  - &int {type: integer, format: int32}
  - &port {<<: *int, minimum: 1, maximum: 65535}
  - &duration {type: string, pattern: '^([0-9]{1,5}(h|m|s|ms)){1,4}$'}
  - &options {type: object, maxProperties: 16, additionalProperties: {type: string, maxLength: 4096}}
  - &list {type: array, x-kubernetes-list-type: atomic}
  - &set {type: array, x-kubernetes-list-type: set}
  - &byName {type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [name]}
  - &matchType {type: string, default: Exact, enum: [Exact, RegularExpression]}

  - &localRef
    type: object
    required: [group, kind, name]
    properties: {group: *group, kind: *kind, name: *name}
  - &objectRef
    type: object
    required: [group, kind, name]
    properties: {group: *group, kind: *kind, name: *name, namespace: *namespace}
  - &secretRef
    type: object
    description: A Secret with tls.crt and tls.key. One in another namespace needs a ReferenceGrant.
    required: [name]
    properties: {group: {<<: *group, default: ''}, kind: {<<: *kind, default: Secret}, name: *name, namespace: *namespace}
  - &parentFields
    group: &gatewayGroup {<<: *group, default: gateway.networking.k8s.io}
    kind: {<<: *kind, default: Gateway}
    name: *name
    namespace: *namespace
  - &parentRef
    type: object
    required: [name]
    properties:
      <<: *parentFields
      sectionName: {<<: *subdomain, description: Selects one listener by name.}
      port: {<<: *port, description: Selects the listeners on this port.}
  - &parentRefs
    <<: *list
    description: The Gateways or ListenerSets that serve this route.
    maxItems: 32
    items: *parentRef
    x-kubernetes-validations:
      - message: references to the same parent must each have a different sectionName
        rule: >-
          self.all(a, self.exists_one(b, a.group == b.group && a.kind == b.kind && a.name == b.name &&
          (has(a.__namespace__) ? a.__namespace__ : '') == (has(b.__namespace__) ? b.__namespace__ : '') &&
          (!has(a.sectionName) || !has(b.sectionName) || a.sectionName == b.sectionName)))
  - &serviceRef
    type: object
    required: [name]
    properties: &serviceFields
      group: {<<: *group, default: ''}
      kind: {<<: *kind, default: Service}
      name: *name
      namespace: {<<: *namespace, description: Another namespace needs a ReferenceGrant there.}
      port: {<<: *port, description: 'The port of the Service, not its targetPort.'}
    x-kubernetes-validations:
      - {message: a reference to a Service needs a port, rule: "self.group != '' || self.kind != 'Service' || has(self.port)"}
  - &weighted
    <<: *serviceFields
    weight: {<<: *int, default: 1, minimum: 0, maximum: 1000000, description: 'The share of the traffic, relative to the other backends.'}
  - &selector
    type: object
    x-kubernetes-map-type: atomic
    properties:
      matchLabels: {type: object, additionalProperties: *string}
      matchExpressions:
        <<: *list
        items:
          type: object
          required: [key, operator]
          properties: {key: *string, operator: *string, values: {<<: *list, items: *string}}
  - &routeKinds
    <<: *list
    maxItems: 8
    items: {type: object, required: [kind], properties: {group: *gatewayGroup, kind: *kind}}

  - &conditions
    type: array
    maxItems: 8
    x-kubernetes-list-type: map
    x-kubernetes-list-map-keys: [type]
    items:
      type: object
      required: [lastTransitionTime, message, reason, status, type]
      properties:
        type: {type: string, maxLength: 316}
        status: {type: string, enum: ['True', 'False', Unknown]}
        reason: {type: string, minLength: 1, maxLength: 1024}
        message: {type: string, maxLength: 32768}
        observedGeneration: {type: integer, format: int64, minimum: 0}
        lastTransitionTime: {type: string, format: date-time}
  - &pending {type: Accepted, status: Unknown, reason: Pending, message: Waiting for controller, lastTransitionTime: '1970-01-01T00:00:00Z'}
  - &pendingStatus {conditions: [*pending, {<<: *pending, type: Programmed}]}
  - &routeStatus
    type: object
    required: [parents]
    properties:
      parents:
        <<: *list
        description: Whether each parent serves the route, and whether its references are valid.
        maxItems: 32
        items:
          type: object
          required: [conditions, controllerName, parentRef]
          properties: {parentRef: *parentRef, controllerName: *controller, conditions: {<<: *conditions, minItems: 1}}
  - &listenerStatuses
    <<: *byName
    maxItems: 64
    items:
      type: object
      required: [attachedRoutes, conditions, name]
      properties: {name: *subdomain, attachedRoutes: *int, supportedKinds: *routeKinds, conditions: *conditions}
  - &acceptedColumn {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
  - &programmedColumn {name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status'}
  - &hostnamesColumn {name: Hostnames, type: string, jsonPath: .spec.hostnames}

  - &listeners
    <<: *byName
    description: The ports, protocols and host names to accept traffic for.
    minItems: 1
    maxItems: 64
    x-kubernetes-validations:
      - message: listeners must differ in port, protocol or hostname
        rule: >-
          self.all(a, self.exists_one(b, a.port == b.port && a.protocol == b.protocol &&
          (has(a.hostname) ? a.hostname : '') == (has(b.hostname) ? b.hostname : '')))
    items:
      type: object
      required: [name, port, protocol]
      x-kubernetes-validations:
        - {message: 'tls is not allowed with the protocols HTTP, TCP and UDP', rule: "!(self.protocol in ['HTTP', 'TCP', 'UDP']) || !has(self.tls)"}
        - {message: the protocol HTTPS needs the tls mode Terminate, rule: "self.protocol != 'HTTPS' || !has(self.tls) || self.tls.mode == 'Terminate'"}
        - {message: the protocol TLS needs tls, rule: "self.protocol != 'TLS' || has(self.tls)"}
        - {message: hostname is not allowed with the protocols TCP and UDP, rule: "!(self.protocol in ['TCP', 'UDP']) || !has(self.hostname)"}
      properties:
        name: *subdomain
        port: *port
        protocol: {type: string, minLength: 1, maxLength: 255, description: 'HTTP, HTTPS, TLS, TCP or UDP.'}
        hostname: {<<: *hostname, description: The host name to serve. It may begin with a wildcard label. The default is all names.}
        tls:
          type: object
          x-kubernetes-validations:
            - message: the mode Terminate needs certificateRefs or options
              rule: "self.mode != 'Terminate' || has(self.certificateRefs) && size(self.certificateRefs) > 0 || has(self.options) && size(self.options) > 0"
          properties:
            mode: {type: string, default: Terminate, enum: [Terminate, Passthrough], description: Whether the gateway or the backend decrypts.}
            certificateRefs: {<<: *list, maxItems: 64, items: *secretRef}
            options: *options
        allowedRoutes:
          type: object
          description: The routes that may attach. The default is those of this namespace.
          default: {namespaces: {from: Same}}
          properties:
            kinds: *routeKinds
            namespaces:
              type: object
              default: {from: Same}
              properties: {from: {type: string, default: Same, enum: [All, Selector, Same]}, selector: *selector}
  - &clientTls
    type: object
    properties:
      validation:
        type: object
        required: [caCertificateRefs]
        properties:
          caCertificateRefs: {<<: *list, minItems: 1, maxItems: 16, items: *objectRef, description: ConfigMaps with the trusted CAs in ca.crt.}
          mode: {type: string, default: AllowValidOnly, enum: [AllowValidOnly, AllowInsecureFallback]}

  - &headers
    <<: *byName
    maxItems: 16
    items: {type: object, required: [name, value], properties: {name: *token, value: &headerValue {type: string, minLength: 1, maxLength: 4096}}}
  - &headerMatches
    <<: *byName
    maxItems: 16
    items: {type: object, required: [name, value], properties: {type: *matchType, name: *token, value: *headerValue}}
  - &headerModifier
    type: object
    properties: {set: *headers, add: *headers, remove: {<<: *set, maxItems: 16, items: *string}}
  - &pathModifier
    type: object
    required: [type]
    x-kubernetes-validations:
      - message: set exactly the field that type names
        rule: "has(self.replaceFullPath) == (self.type == 'ReplaceFullPath') && has(self.replacePrefixMatch) == (self.type == 'ReplacePrefixMatch')"
    properties:
      type: {type: string, enum: [ReplaceFullPath, ReplacePrefixMatch]}
      replaceFullPath: &path {type: string, maxLength: 1024}
      replacePrefixMatch: *path
  - &grpcFilterFields
    type: {type: string, enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, ExtensionRef]}
    requestHeaderModifier: *headerModifier
    responseHeaderModifier: *headerModifier
    extensionRef: *localRef
    requestMirror:
      type: object
      description: Sends a copy of requests to another backend, and discards its responses.
      required: [backendRef]
      x-kubernetes-validations:
        - {message: set only one of percent and fraction, rule: '!has(self.percent) || !has(self.fraction)'}
      properties:
        backendRef: *serviceRef
        percent: {<<: *int, minimum: 0, maximum: 100}
        fraction:
          type: object
          required: [numerator]
          x-kubernetes-validations: [{message: numerator must not exceed denominator, rule: self.numerator <= self.denominator}]
          properties: {numerator: {<<: *int, minimum: 0}, denominator: {<<: *int, minimum: 1, default: 100}}
  - &filterSettings
    message: set exactly the field that type names
    rule: >-
      has(self.requestHeaderModifier) == (self.type == 'RequestHeaderModifier') &&
      has(self.responseHeaderModifier) == (self.type == 'ResponseHeaderModifier') &&
      has(self.requestMirror) == (self.type == 'RequestMirror') && has(self.extensionRef) == (self.type == 'ExtensionRef')
  - &filtersOnce
    message: only RequestMirror and ExtensionRef filters may be repeated
    rule: "self.all(a, a.type in ['RequestMirror', 'ExtensionRef'] || self.exists_one(b, a.type == b.type))"
  - &grpcFilters
    <<: *list
    maxItems: 16
    x-kubernetes-validations: [*filtersOnce]
    items: {type: object, required: [type], properties: *grpcFilterFields, x-kubernetes-validations: [*filterSettings]}
  - &wildcardAlone [{message: '* must be the only item', rule: "size(self) < 2 || !('*' in self)"}]
  - &httpFilters
    <<: *list
    description: Changes of the request or the response, in order.
    maxItems: 16
    x-kubernetes-validations:
      - *filtersOnce
      - message: RequestRedirect and URLRewrite exclude each other
        rule: "!self.exists(f, f.type == 'RequestRedirect') || !self.exists(f, f.type == 'URLRewrite')"
    items:
      type: object
      required: [type]
      x-kubernetes-validations:
        - *filterSettings
        - message: set exactly the field that type names
          rule: >-
            has(self.requestRedirect) == (self.type == 'RequestRedirect') && has(self.urlRewrite) == (self.type == 'URLRewrite') &&
            has(self.cors) == (self.type == 'CORS')
      properties:
        <<: *grpcFilterFields
        type: {type: string, enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, RequestRedirect, URLRewrite, ExtensionRef, CORS]}
        urlRewrite: {type: object, properties: {hostname: *subdomain, path: *pathModifier}}
        requestRedirect:
          type: object
          description: Responds with a redirect. Parts that are not set come from the request.
          properties:
            scheme: {type: string, enum: [http, https]}
            hostname: *subdomain
            port: *port
            path: *pathModifier
            statusCode: {type: integer, default: 302, enum: [301, 302, 303, 307, 308]}
        cors:
          type: object
          properties:
            allowCredentials: {type: boolean}
            allowOrigins:
              <<: *set
              maxItems: 64
              x-kubernetes-validations: *wildcardAlone
              items: {<<: *name, pattern: '^(\*|https?://((\*\.)?([a-zA-Z0-9-]+\.)*[a-zA-Z0-9-]+|\*)(:[0-9]{1,5})?)$'}
            allowMethods:
              <<: *set
              maxItems: 9
              x-kubernetes-validations: *wildcardAlone
              items: {type: string, enum: [GET, HEAD, POST, PUT, DELETE, CONNECT, OPTIONS, TRACE, PATCH, '*']}
            allowHeaders: {<<: *set, maxItems: 64, items: *token, x-kubernetes-validations: *wildcardAlone}
            exposeHeaders: {<<: *set, maxItems: 64, items: *token}
            maxAge: {<<: *int, default: 5, minimum: 1}
  - &rootPath {type: PathPrefix, value: /}
  - &hostnames {<<: *list, maxItems: 16, items: *hostname, description: The host names to serve. The default is all of the listener's.}
  - &matchesMax
    message: a route may have at most 128 matches
    rule: 'self.map(r, has(r.matches) ? size(r.matches) : 0).sum() <= 128'
  - &streamRules
    <<: *list
    minItems: 1
    maxItems: 1
    items:
      type: object
      required: [backendRefs]
      properties:
        name: *subdomain
        backendRefs: {<<: *list, minItems: 1, maxItems: 16, items: {<<: *serviceRef, properties: *weighted}}
  - &streamSpec {type: object, required: [rules], properties: {parentRefs: *parentRefs, rules: *streamRules}}

kinds:
  - kind: GatewayClass
    plural: gatewayclasses
    shortNames: [gc]
    scope: Cluster
    versions: [v1, v1beta1]
    description: Names the controller that serves a class of Gateways.
    columns: [{name: Controller, type: string, jsonPath: .spec.controllerName}, *acceptedColumn]
    spec:
      type: object
      required: [controllerName]
      properties:
        controllerName: {<<: *controller, x-kubernetes-validations: [{message: the field is immutable, rule: self == oldSelf}]}
        description: {type: string, maxLength: 64}
        parametersRef: *objectRef
    status:
      type: object
      default: {conditions: [*pending]}
      properties:
        conditions: *conditions
        supportedFeatures: {<<: *byName, maxItems: 64, items: {type: object, required: [name], properties: {name: *string}}}

  - kind: Gateway
    plural: gateways
    shortNames: [gtw]
    versions: [v1, v1beta1]
    description: An address at which traffic enters the cluster. Routes attach to its listeners.
    columns:
      - {name: Class, type: string, jsonPath: .spec.gatewayClassName}
      - {name: Address, type: string, jsonPath: '.status.addresses[*].value'}
      - *programmedColumn
    spec:
      type: object
      required: [gatewayClassName, listeners]
      properties:
        gatewayClassName: *name
        listeners: *listeners
        addresses:
          <<: *list
          description: The addresses to use. Without any, the controller chooses.
          maxItems: 16
          items: &address {type: object, properties: {type: {<<: *name, default: IPAddress}, value: {type: string, maxLength: 253}}}
        allowedListeners:
          type: object
          description: The ListenerSets that may add listeners. The default is none.
          properties:
            namespaces:
              type: object
              default: {from: None}
              properties: {from: {type: string, default: None, enum: [All, Selector, Same, None]}, selector: *selector}
        infrastructure:
          type: object
          properties:
            labels: {type: object, maxProperties: 8, additionalProperties: {type: string, maxLength: 63}}
            annotations: *options
            parametersRef: *localRef
        tls:
          type: object
          properties:
            backend: {type: object, description: The certificate to present to backends., properties: {clientCertificateRef: *secretRef}}
            frontend:
              type: object
              description: The check of client certificates on HTTPS listeners.
              required: [default]
              properties:
                default: *clientTls
                perPort:
                  type: array
                  maxItems: 64
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [port]
                  items: {type: object, required: [port, tls], properties: {port: *port, tls: *clientTls}}
    status:
      type: object
      default: *pendingStatus
      properties:
        addresses: {<<: *list, maxItems: 16, items: {<<: *address, required: [value]}}
        attachedListenerSets: *int
        conditions: *conditions
        listeners: *listenerStatuses

  - kind: ListenerSet
    plural: listenersets
    shortNames: [lset]
    versions: [v1]
    description: Further listeners for a Gateway, which may be in another namespace.
    columns: [*acceptedColumn, *programmedColumn]
    spec:
      type: object
      required: [listeners, parentRef]
      properties: {parentRef: {type: object, required: [name], properties: *parentFields}, listeners: *listeners}
    status: {type: object, default: *pendingStatus, properties: {conditions: *conditions, listeners: *listenerStatuses}}

  - kind: ReferenceGrant
    plural: referencegrants
    shortNames: [refgrant]
    versions: [v1beta1, v1]
    description: Allows objects in other namespaces to refer to objects in this one.
    spec:
      type: object
      required: [from, to]
      properties:
        from:
          <<: *list
          minItems: 1
          maxItems: 16
          items: {type: object, required: [group, kind, namespace], properties: {group: *group, kind: *kind, namespace: *namespace}}
        to: {<<: *list, minItems: 1, maxItems: 16, items: {<<: *localRef, required: [group, kind]}}

  - kind: BackendTLSPolicy
    plural: backendtlspolicies
    shortNames: [btlspolicy]
    labels: {gateway.networking.k8s.io/policy: Direct}
    versions: [v1]
    description: Makes gateways connect to a Service with TLS, and verify its certificate.
    spec:
      type: object
      required: [targetRefs, validation]
      properties:
        options: *options
        targetRefs:
          <<: *list
          minItems: 1
          maxItems: 16
          items: {<<: *localRef, properties: {group: *group, kind: *kind, name: *name, sectionName: *subdomain}}
        validation:
          type: object
          required: [hostname]
          x-kubernetes-validations:
            - message: set exactly one of caCertificateRefs and wellKnownCACertificates
              rule: (has(self.caCertificateRefs) && size(self.caCertificateRefs) > 0) != has(self.wellKnownCACertificates)
          properties:
            hostname: {<<: *subdomain, description: 'The name for SNI. The certificate must have it, unless subjectAltNames is set.'}
            caCertificateRefs: {<<: *list, maxItems: 8, items: *localRef, description: ConfigMaps with the trusted CAs in ca.crt.}
            wellKnownCACertificates: {<<: *name, description: System trusts the CAs of the host.}
            subjectAltNames:
              <<: *list
              maxItems: 5
              items:
                type: object
                required: [type]
                x-kubernetes-validations:
                  - message: set exactly the field that type names
                    rule: "has(self.hostname) == (self.type == 'Hostname') && has(self.uri) == (self.type == 'URI')"
                properties: {type: {type: string, enum: [Hostname, URI]}, hostname: *hostname, uri: *name}
    status:
      type: object
      required: [ancestors]
      properties:
        ancestors:
          <<: *list
          maxItems: 16
          items:
            type: object
            required: [ancestorRef, conditions, controllerName]
            properties: {ancestorRef: *parentRef, controllerName: *controller, conditions: {<<: *conditions, minItems: 1}}

  - kind: HTTPRoute
    plural: httproutes
    versions: [v1, v1beta1]
    description: Sends HTTP requests to Services, by host, path, method, headers and query.
    columns: [*hostnamesColumn]
    status: *routeStatus
    spec:
      type: object
      properties:
        parentRefs: *parentRefs
        hostnames: *hostnames
        rules:
          <<: *list
          minItems: 1
          maxItems: 16
          default: [{matches: [{path: *rootPath}]}]
          x-kubernetes-validations: [*matchesMax]
          items:
            type: object
            x-kubernetes-validations:
              - message: a rule with a RequestRedirect filter must have no backendRefs
                rule: '!has(self.backendRefs) || size(self.backendRefs) == 0 || !has(self.filters) || self.filters.all(f, !has(f.requestRedirect))'
              - message: ReplacePrefixMatch needs exactly one match, of the type PathPrefix
                rule: >-
                  size(self.matches) == 1 && self.matches[0].path.type == 'PathPrefix' || !has(self.filters) || !self.filters.exists(f,
                  has(f.urlRewrite) && has(f.urlRewrite.path) && has(f.urlRewrite.path.replacePrefixMatch) ||
                  has(f.requestRedirect) && has(f.requestRedirect.path) && has(f.requestRedirect.path.replacePrefixMatch))
            properties:
              name: *subdomain
              filters: *httpFilters
              backendRefs: {<<: *list, maxItems: 16, items: {<<: *serviceRef, properties: {<<: *weighted, filters: *httpFilters}}}
              timeouts:
                type: object
                x-kubernetes-validations:
                  - message: backendRequest must not be longer than request
                    rule: >-
                      !has(self.request) || !has(self.backendRequest) || duration(self.request) == duration('0s') ||
                      duration(self.backendRequest) <= duration(self.request)
                properties:
                  request: {<<: *duration, description: The limit for the whole exchange. 0s means none.}
                  backendRequest: {<<: *duration, description: The limit for one attempt.}
              retry:
                type: object
                description: Repeats requests that fail. Upstream has this field only in its experimental channel.
                properties:
                  attempts: {type: integer, minimum: 1}
                  backoff: *duration
                  codes: {<<: *set, items: {type: integer, minimum: 400, maximum: 599}}
              matches:
                <<: *list
                description: The rule applies if all conditions of one match hold.
                maxItems: 64
                default: [{path: *rootPath}]
                items:
                  type: object
                  properties:
                    method: {type: string, enum: [GET, HEAD, POST, PUT, DELETE, CONNECT, OPTIONS, TRACE, PATCH]}
                    headers: *headerMatches
                    queryParams: *headerMatches
                    path:
                      type: object
                      default: *rootPath
                      x-kubernetes-validations:
                        - message: the path must begin with a slash, and have only characters that are valid in a URL's path
                          rule: "self.type == 'RegularExpression' || self.value.matches('^/([!$&-.0-;=@-Z_a-z~/]|%[0-9a-fA-F]{2})*$')"
                        - message: the path must have no empty segment, no dot segment and no %2F
                          rule: "self.type == 'RegularExpression' || !self.value.matches('//|/[.][.]?(/|$)|%2[fF]')"
                      properties:
                        type: {type: string, default: PathPrefix, enum: [Exact, PathPrefix, RegularExpression]}
                        value: {<<: *path, default: /}

  - kind: GRPCRoute
    plural: grpcroutes
    versions: [v1]
    description: Sends gRPC calls to Services, by host, service, method and headers.
    columns: [*hostnamesColumn]
    status: *routeStatus
    spec:
      type: object
      properties:
        parentRefs: *parentRefs
        hostnames: *hostnames
        rules:
          <<: *list
          maxItems: 16
          x-kubernetes-validations: [*matchesMax]
          items:
            type: object
            properties:
              name: *subdomain
              filters: *grpcFilters
              backendRefs: {<<: *list, maxItems: 16, items: {<<: *serviceRef, properties: {<<: *weighted, filters: *grpcFilters}}}
              matches:
                <<: *list
                maxItems: 64
                items:
                  type: object
                  properties:
                    headers: *headerMatches
                    method:
                      type: object
                      x-kubernetes-validations:
                        - {message: 'set service, method or both', rule: has(self.service) || has(self.method)}
                        - message: service and method must be protobuf names
                          rule: >-
                            self.type != 'Exact' || (!has(self.service) || self.service.matches('^[.]?[A-Za-z_][A-Za-z_0-9.]*$')) &&
                            (!has(self.method) || self.method.matches('^[A-Za-z_][A-Za-z_0-9]*$'))
                      properties: {type: *matchType, service: *path, method: *path}

  - kind: TLSRoute
    plural: tlsroutes
    versions: [v1]
    description: Sends TLS connections to Services, by the server name that the client asks for.
    status: *routeStatus
    spec:
      type: object
      required: [hostnames, rules]
      properties:
        parentRefs: *parentRefs
        hostnames: {<<: *list, minItems: 1, maxItems: 1024, items: *hostname}
        rules: *streamRules

  - {kind: TCPRoute, plural: tcproutes, versions: [v1], description: Sends TCP connections to Services., spec: *streamSpec, status: *routeStatus}
  - {kind: UDPRoute, plural: udproutes, versions: [v1], description: Sends UDP datagrams to Services., spec: *streamSpec, status: *routeStatus}
