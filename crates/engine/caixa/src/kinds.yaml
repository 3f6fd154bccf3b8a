- group: caixa.engenho.io
  kind: Biblioteca
  plural: bibliotecas
  scope: Namespaced
  categories: [caixa]
  description: A named, versioned dependency. It runs nothing. Objects that list it in `deps` wait for it.
  conditions: true
  columns:
    - &version {name: Version, type: string, jsonPath: .spec.versao}
  spec:
    type: object
    description: The name and version.
    properties: &common
      nome: {type: string, maxLength: 63, description: "The name that `deps` refer to. Defaults to `metadata.name`, from which only a Biblioteca's may differ."}
      versao: {type: string, maxLength: 63, default: 0.1.0, description: The semantic version.}
      descricao: {type: string, maxLength: 4096, description: A description for people.}
      deps:
        type: array
        description: Other caixa objects of this namespace. While one is missing or has another version, nothing is created or updated.
        maxItems: 64
        items:
          type: object
          required: [nome]
          properties:
            nome: &name {type: string, minLength: 1, maxLength: 63, description: The name of a caixa object in this namespace.}
            versao: &range {type: string, maxLength: 128, description: "The accepted versions in Cargo's syntax, such as `^1.2`. Defaults to all."}
  status: {}

- group: caixa.engenho.io
  kind: Binario
  plural: binarios
  scope: Namespaced
  categories: [caixa]
  description: A program that runs to completion. It becomes a Job, or with a schedule a CronJob.
  conditions: true
  columns:
    - *version
    - {name: Schedule, type: string, jsonPath: .spec.schedule}
  spec:
    type: object
    description: The program. Without a schedule, a change of the program or of `versao` runs it again.
    required: [image]
    properties:
      <<: &workload
        <<: *common
        image: {type: string, minLength: 1, description: The container image.}
        command: {type: array, items: {type: string}, description: Replaces the image's entry point.}
        args: {type: array, items: {type: string}, description: The arguments.}
        env:
          type: array
          description: Environment variables, as in a container.
          items:
            type: object
            required: [name]
            properties:
              name: {type: string}
              value: {type: string}
              valueFrom: {type: object, x-kubernetes-preserve-unknown-fields: true}
        runtimeClassName: {type: string, description: "`wasi` for WebAssembly, `tlisp` for tatara-lisp, or another RuntimeClass."}
        limits:
          type: object
          description: The limits of each pod.
          properties:
            memory: {x-kubernetes-int-or-string: true, description: "A quantity, such as `64Mi`."}
            cpu: {x-kubernetes-int-or-string: true, description: "A quantity, such as `500m`."}
            wallClock: {type: string, description: "The longest run, such as `30s`. For a WebAssembly HTTP component, the longest request."}
            fuel: {type: integer, minimum: 1, description: "WebAssembly instructions or Lisp steps for each run, or for each request."}
        template:
          type: object
          description: A strategic merge patch for the generated pod template, whose container is called `main`.
          x-kubernetes-preserve-unknown-fields: true
        behavior: &hooks {x-kubernetes-preserve-unknown-fields: true, description: Refused. Pods have no Lisp hooks.}
        upgradeFrom: *hooks
      schedule: {type: string, description: A cron schedule. Runs do not overlap.}
      timeZone: {type: string, description: The time zone of the schedule.}
      backoffLimit: {type: integer, minimum: 0, maximum: 1000, description: The number of retries of a failed run. Defaults to 6.}
  status: {}

- group: caixa.engenho.io
  kind: Servico
  plural: servicos
  scope: Namespaced
  categories: [caixa]
  description: A long-running service. It becomes a Deployment and a Service that pass the restricted Pod Security standard.
  conditions: true
  columns:
    - *version
    - {name: Pods, type: integer, jsonPath: .status.readyReplicas}
  spec:
    type: object
    description: The service.
    required: [image]
    properties:
      <<: *workload
      port: {type: integer, minimum: 1, maximum: 65535, default: 8080, description: "The TCP port of the program and the Service. It is also in the variable `PORT`."}
      appProtocol: {type: string, description: "The Service port's `appProtocol`. A gRPC server needs `kubernetes.io/h2c`."}
      healthPath: {type: string, pattern: "^/", description: "The path for HTTP probes. Without it, the probes only connect."}
      replicas: {type: integer, minimum: 0, maximum: 10000, description: The number of pods. Defaults to 1.}
      autoscale:
        type: object
        description: Adds a HorizontalPodAutoscaler, in place of `replicas`.
        required: [maxReplicas]
        properties:
          minReplicas: {type: integer, minimum: 1, maximum: 10000, default: 1}
          maxReplicas: {type: integer, minimum: 1, maximum: 10000}
          cpuPercent: {type: integer, minimum: 1, maximum: 10000, default: 80, description: "The target share of `limits.cpu`, or else of 100m."}
      disruptionBudget:
        type: object
        description: Adds a PodDisruptionBudget. Set one of the fields.
        minProperties: 1
        maxProperties: 1
        properties:
          minAvailable: {type: integer, minimum: 0, maximum: 10000}
          maxUnavailable: {type: integer, minimum: 0, maximum: 10000}
  status:
    readyReplicas: {type: integer, description: The number of ready pods.}

- group: caixa.engenho.io
  kind: Supervisor
  plural: supervisors
  scope: Namespaced
  categories: [caixa]
  description: Starts its children's pods in order and restarts them by a strategy, like a supervisor of Erlang/OTP.
  conditions: true
  columns:
    - {name: Strategy, type: string, jsonPath: .spec.estrategia}
    - {name: Restarts, type: integer, jsonPath: .status.restarts}
  spec:
    type: object
    description: The children and the restart rules.
    required: [children]
    properties:
      <<: *common
      estrategia:
        type: string
        description: >-
          The pods that restart with one that exits: none (OneForOne), all (OneForAll), or those of later children
          (RestForOne). SimpleOneForOne is OneForOne for the instances of a single child.
        enum: [OneForOne, OneForAll, RestForOne, SimpleOneForOne]
        default: OneForOne
      maxRestarts: {type: integer, minimum: 0, maximum: 1000, default: 5, description: "After more restarts than this in the window, the supervisor stops its children and gives up."}
      restartWindow: {type: string, default: 60s, description: The period of `maxRestarts`.}
      children:
        type: array
        description: Servicos, Binarios and Supervisors, in the order in which they start.
        minItems: 1
        maxItems: 32
        items:
          type: object
          required: [caixa]
          properties:
            caixa: *name
            versao: *range
            restart:
              type: string
              description: Restart after every exit (Permanent), after a failure (Transient), or never (Temporary).
              enum: [Permanent, Transient, Temporary]
              default: Permanent
            instances: {type: integer, minimum: 0, maximum: 100, description: "The number of pods. Defaults to a Servico's `replicas`, or 1."}
  status:
    phase: {type: string, enum: [Stopped, Running, GaveUp], description: A supervisor is Stopped until its parent starts it.}
    run: {type: string, description: Identifies the start of this supervisor.}
    starts: {type: integer, minimum: 0, description: The number of children that were ever started.}
    restarts: {type: integer, minimum: 0, description: The number of exits that were charged to the budget.}
    recentRestarts: {type: array, items: {type: integer, minimum: 0}, description: "Their times in the window, in Unix milliseconds."}
    lastExit: {type: string, description: The latest exit that needed a restart.}
    children:
      type: array
      description: One entry for each instance of a child.
      items:
        type: object
        properties:
          caixa: {type: string}
          instance: {type: integer, minimum: 0}
          state: {type: string, enum: [Waiting, Starting, Running, Restarting, Stopping, Done]}
          start: {type: integer, minimum: 0, description: The number at the end of its pod's name.}
          exited: {type: integer, minimum: 0, description: "That number of the pod that exited last, which is kept for its logs."}
          revision: {type: string, description: A hash of the program that it runs.}

- group: caixa.engenho.io
  kind: Aplicacao
  plural: aplicacoes
  scope: Namespaced
  categories: [caixa]
  description: An application. Its members can call each other only as its contracts say.
  conditions: true
  columns:
    - *version
    - {name: Host, type: string, jsonPath: .spec.entrada.host}
    - {name: Address, type: string, jsonPath: .status.address}
  spec:
    type: object
    description: The members, contracts, traffic policies and entrance.
    required: [membros]
    properties:
      <<: *common
      membros:
        type: array
        description: The members. A member's traffic is dropped, except for DNS, its contracts and other NetworkPolicies.
        minItems: 1
        maxItems: 128
        items: {type: object, required: [caixa], properties: {caixa: *name, versao: *range}}
      contratos:
        type: array
        description: The permitted calls. Those that are not publish-subscribe must have no cycle.
        maxItems: 512
        items:
          type: object
          required: [de, para]
          properties:
            de: {type: string, maxLength: 63, description: The calling member.}
            para: {type: string, maxLength: 63, description: "The called member, a Servico."}
            wit:
              type: string
              maxLength: 128
              default: wasi:http/proxy
              description: "The protocol: HTTP (`wasi:http/...`), publish-subscribe (`nats:...`, `kafka:...`), key-value (`wasi:keyvalue/...`) or any other on TCP."
            endpoint: {type: string, maxLength: 256, description: "For HTTP, the path. `:NAME` matches one segment, and a final `*` the rest. Defaults to all paths."}
            subject: {type: string, maxLength: 256, description: "For publish-subscribe, the subject. It is not enforced."}
            slot: {type: string, maxLength: 256, description: "For key-value, the key. It is not enforced."}
      politicas:
        type: object
        description: Traffic policies. Each node applies them separately to each pair of members with an HTTP contract, and to the entrance.
        properties:
          timeout: {type: string, description: "The time for a request with its retries, such as `5s`. Later, the caller gets 504."}
          retries: {type: integer, minimum: 0, maximum: 10, description: "Retries of an idempotent request after 500, 502, 503 or 504."}
          circuitBreaker:
            type: object
            description: After `maxFailures` responses of 5xx within `window`, callers get 503 for that long.
            required: [maxFailures]
            properties:
              maxFailures: {type: integer, minimum: 1, maximum: 1000}
              window: {type: string, default: 60s}
          rateLimit: {type: string, description: "Requests per `s`, `m` or `h`, such as `100/s`. Further ones get 429."}
          mtlsRequired: {type: boolean, description: Closes the contracts while a member's pod is on a node that does not encrypt pod traffic. `engenho config set pod-encryption on` turns that on.}
      entrada:
        type: object
        description: The entrance from outside. It becomes a Gateway on port 80 and an HTTPRoute.
        required: [para]
        properties:
          host: {type: string, maxLength: 253, description: The host name. Defaults to all.}
          para: {type: string, maxLength: 63, description: "The member that gets the requests, a Servico."}
          paths: {type: array, maxItems: 64, items: {type: string, maxLength: 256, pattern: "^/"}, description: Path prefixes. Defaults to all.}
          port: {type: integer, minimum: 1, maximum: 65535, description: The port of that Servico. Defaults to its `port`.}
          gateway:
            type: object
            description: An existing Gateway of the class `engenho` to use instead, for HTTPS or to share an address.
            required: [name]
            properties: {name: {type: string}, namespace: {type: string}, sectionName: {type: string}}
      placement: {x-kubernetes-preserve-unknown-fields: true, description: Refused. An Aplicacao runs in one cluster.}
  status:
    address: {type: string, description: An address of the entrance's own Gateway.}
    contratos:
      type: array
      description: The enforcement of each contract, in the order of the spec.
      items:
        type: object
        properties:
          de: {type: string}
          para: {type: string}
          enforced: {type: object, additionalProperties: {type: string}, description: "The rules in force, each with its mechanism."}
          notEnforced: {type: object, additionalProperties: {type: string}, description: "The other rules, each with the reason."}
          closed: {type: string, description: The reason that even the declared calls fail.}
