- group: revoada.engenho.io
  kind: Member
  plural: members
  scope: Cluster
  access: Derived
  description: One engenho process that the chain admits. Read-only; the `engenho` command changes it.
  columns:
    - {name: Role, type: string, jsonPath: .status.role}
    - {name: Class, type: string, jsonPath: .spec.class}
    - {name: State, type: string, jsonPath: .status.state}
    - {name: Leader, type: boolean, jsonPath: .status.leader}
    - {name: Zone, type: string, jsonPath: .status.zone}
    - {name: Version, type: string, jsonPath: .status.version}
    - {name: Becoming, type: string, jsonPath: .status.transition.to, priority: 1}
    - {name: API, type: string, jsonPath: .status.api, priority: 1}
  spec:
    type: object
    description: The member's identity, and the operator's settings.
    properties:
      id: {type: string, description: The member's public key.}
      class: {type: string, description: "`control`, `node` or `witness`."}
      hold: {type: string, description: "The effect of `engenho promote`, `demote` or `drain`."}
  status:
    role: {type: string, description: "`voter`, `standby`, `worker` or `witness`."}
    state: {type: string, description: "`alive`, `suspect` or `dead`, as the serving replica sees it."}
    leader: {type: boolean, description: True for the Raft leader.}
    zone: {type: string, description: The failure domain.}
    version: {type: string, description: The version of engenho.}
    api: {type: string, description: The URL of the member's API endpoint.}
    transition:
      type: object
      description: The role change in progress.
      properties: {to: {type: string}, phase: {type: string}, reason: {type: string}}
- group: revoada.engenho.io
  kind: Block
  plural: blocks
  scope: Cluster
  access: Derived
  description: An entry of the chain, the signed history of membership and roles. Its name is its index.
  columns:
    - {name: Event, type: string, jsonPath: .status.summary}
    - {name: Sealed, type: boolean, jsonPath: .status.sealed}
    - {name: Reason, type: string, jsonPath: .spec.reason, priority: 1}
    - {name: Hash, type: string, jsonPath: .status.hash, priority: 1}
  spec:
    type: object
    description: The block as `engenho chain export` writes it. Block 0 is the genesis.
    x-kubernetes-preserve-unknown-fields: true
  status:
    summary: {type: string, description: The event in words.}
    hash: {type: string, description: The block's hash. That of block 0 is the cluster ID.}
    sealed: {type: boolean, description: True if a quorum of members has signed the block.}
    signers: {type: array, items: {type: string}, description: The names of those members.}
- group: revoada.engenho.io
  kind: ChainWitness
  plural: chainwitnesses
  scope: Cluster
  description: A server outside the cluster that cosigns the chain's checkpoints, by the protocol c2sp.org/tlog-witness.
  conditions: true
  columns:
    - {name: URL, type: string, jsonPath: .spec.url}
    - {name: Blocks, type: integer, jsonPath: .status.blocks}
  spec:
    type: object
    description: The witness.
    required: [url, key]
    properties:
      url: {type: string, description: "The submission prefix, to which `/add-checkpoint` is appended."}
      key: {type: string, description: "The witness's Ed25519 verifier key, `NAME+ID+BASE64`."}
      caBundle: {type: string, description: CA certificates in PEM. Defaults to the trust store of the host.}
  status:
    origin: {type: string, description: The name of this cluster's log. The witness's operator needs it.}
    logKey: {type: string, description: The verifier key of this cluster's log. The witness's operator needs it.}
    blocks: {type: integer, description: The number of blocks that the witness has cosigned.}
    checkpoint: {type: string, description: The latest cosigned checkpoint.}
