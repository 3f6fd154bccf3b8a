- group: cofre.engenho.io
  kind: SecretSource
  plural: secretsources
  scope: Namespaced
  description: A source of values for the Secrets of its namespace, which refer to it as `cofre://NAME/PATH`.
  conditions: true
  columns:
    - {name: Type, type: string, jsonPath: .status.type}
  spec:
    type: object
    description: Exactly one of `sops`, `vault` and `generate`.
    properties:
      sops:
        type: object
        description: A file that sops has encrypted with age. A reference's path is the value's keys, joined by slashes.
        required: [file, ageKey]
        properties:
          file:
            type: object
            description: The ConfigMap entry with the file, in YAML, JSON or dotenv format.
            required: [configMap, key]
            properties: {configMap: {type: string, minLength: 1}, key: {type: string, minLength: 1}}
          ageKey:
            type: object
            description: The Secret entry with the output of age-keygen.
            required: [secret, key]
            properties: {secret: {type: string, minLength: 1}, key: {type: string, minLength: 1}}
      vault:
        type: object
        description: A KV version 2 engine of Vault, with Kubernetes authentication. A reference's path is `SECRET/PATH#FIELD`.
        required: [address, role]
        properties:
          address: {type: string, description: The URL of Vault. A host `NAME.NAMESPACE.svc` is a Service of this cluster.}
          caBundle: {type: string, description: CA certificates in PEM. Defaults to the trust store of the host.}
          namespace: {type: string, description: The Vault namespace.}
          mount: {type: string, default: secret, description: The path of the KV engine.}
          authMount: {type: string, default: kubernetes, description: The path of the authentication method.}
          role: {type: string, minLength: 1, description: The Vault role.}
          serviceAccountName: {type: string, default: default, description: The ServiceAccount in this namespace that logs in.}
          audience: {type: string, minLength: 1, default: vault, description: The audience of its token.}
          refreshInterval: {type: string, default: 1m, description: The interval between checks for changed values.}
      generate:
        type: object
        description: Random values. Each path of a reference has its own.
        required: [type]
        properties:
          type: {type: string, enum: [password-random, token, pre-shared-key], description: A token is alphanumeric. A pre-shared key is written in base64.}
          length: {type: integer, minimum: 8, maximum: 4096, description: "Characters of a password, or of a token after its prefix. Defaults to 32."}
          charset: {type: string, maxLength: 256, description: The characters of a password. Defaults to ASCII letters and digits.}
          prefix: {type: string, maxLength: 64, description: The start of a token.}
          bytes: {type: integer, minimum: 16, maximum: 4096, description: The size of a pre-shared key. Defaults to 32.}
          rotation:
            type: string
            default: manual
            description: >-
              `never`, `manual`, `quarterly`, `yearly`, or a duration such as `720h`. Except with `never`, a new value of the
              annotation `cofre.engenho.io/rotate` rotates at once.
  status:
    type: {type: string, description: The type of the source.}
    rotatedAt: {type: string, format: date-time, description: The time at which the current values were generated.}
