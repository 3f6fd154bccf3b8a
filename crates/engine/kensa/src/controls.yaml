# The numbers are those of the CIS Kubernetes Benchmark 1.12. The wording and the mapping to NIST SP 800-53 are ours; the
# mapping is model-labelled. `Method` in report.rs defines check, notApplicable, manual, review and holders.

# Files
- controls: {1.1.1: Only its owner can access the configuration file}
  nist: &files [ac-3, ac-6]
  check: {Private: Config}
  remedy: &chmod Run chmod go= on the path.
- controls: {1.1.2: The configuration file has a trusted owner}
  nist: *files
  check: {Owner: Config}
  remedy: &chown Give the path to root, or to the user that runs the member.
- controls:
    1.1.3: Mode of the controller manager's manifest
    1.1.4: Owner of the controller manager's manifest
    1.1.5: Mode of the scheduler's manifest
    1.1.6: Owner of the scheduler's manifest
    1.1.7: Mode of etcd's manifest
    1.1.8: Owner of etcd's manifest
  nist: *files
  notApplicable: The component is part of the member's process. 1.1.1 and 1.1.2 check its configuration file.
- controls: {1.1.9: Only their owner can access CNI files, 1.1.10: CNI files belong to root}
  nist: *files
  manual: A CNI plugin that is set with --cni installs its own files.
  remedy: Give the files in that directory to root, with mode 0600.
- controls: {1.1.11: Only its owner can access the data directory}
  nist: *files
  check: {Private: DataDir}
  remedy: *chmod
- controls: {1.1.12: The data directory has a trusted owner}
  nist: *files
  check: {Owner: DataDir}
  remedy: *chown
- controls: {1.1.13: Only its owner can access the administrator's kubeconfig}
  nist: &credentials [ac-3, ia-5]
  check: {Private: Kubeconfig}
  remedy: *chmod
- controls: {1.1.14: The administrator's kubeconfig has a trusted owner}
  nist: *credentials
  check: {Owner: Kubeconfig}
  remedy: *chown
- controls:
    1.1.15: Mode of the scheduler's kubeconfig
    1.1.16: Owner of the scheduler's kubeconfig
    1.1.17: Mode of the controller manager's kubeconfig
    1.1.18: Owner of the controller manager's kubeconfig
    4.1.3: Mode of the Service proxy's kubeconfig
    4.1.4: Owner of the Service proxy's kubeconfig
    4.1.5: Mode of the kubelet's kubeconfig
    4.1.6: Owner of the kubelet's kubeconfig
  nist: *credentials
  notApplicable: The component calls the API from within the member's process, and has no kubeconfig.
- controls: {1.1.19: The key files have a trusted owner}
  nist: &keys [sc-12]
  check: {Owner: Keys}
  remedy: *chown
- controls: {1.1.21: Only their owner can access the key files}
  nist: *keys
  check: {Private: Keys}
  remedy: *chmod
- controls: {1.1.20: Mode of certificate files, 4.1.7: Mode of the kubelet's CA file, 4.1.8: Owner of the kubelet's CA file}
  nist: [sc-17]
  notApplicable: There is no PKI directory. The CA is in the data directory, which 1.1.11 and 1.1.12 check.
- controls: {4.1.1: Only its owner can change the service definition}
  nist: *files
  check: {WriteProtected: Service}
  remedy: Run chmod go-w on the path. The benchmark asks for mode 0600, but systemd shows units to all users anyway.
- controls: {4.1.2: The service definition has a trusted owner}
  nist: *files
  check: {Owner: Service}
  remedy: *chown
- controls: {4.1.9: Only its owner can access the kubelet's configuration}
  nist: *files
  check: {Private: KubeletConfig}
  remedy: *chmod
- controls: {4.1.10: The kubelet's configuration has a trusted owner}
  nist: *files
  check: {Owner: KubeletConfig}
  remedy: *chown

# Authentication and authorization
- controls: {1.2.1: Anonymous requests reach only the health checks}
  nist: [ac-14, ia-2]
  check: Anonymous
  remedy: Run `engenho config set profile hardened`, or restrict `anonymous` in the cluster setting authentication-config.
- controls: {1.2.2: Static bearer tokens are not in use}
  nist: [ia-5]
  check: NoStaticTokens
  remedy: Run `engenho config unset token-auth-file`.
- controls: {1.2.6: No authorizer allows everything}
  nist: [ac-3]
  check: {LacksAuthorizer: AlwaysAllow}
  remedy: Remove AlwaysAllow from the cluster setting authorization-config.
- controls: {1.2.7: The Node authorizer limits kubelets}
  nist: [ac-3, ac-6]
  check: {HasAuthorizer: Node}
  remedy: Add Node to the cluster setting authorization-config.
- controls: {1.2.8: RBAC is in use}
  nist: [ac-3]
  check: {HasAuthorizer: RBAC}
  remedy: Add RBAC to the cluster setting authorization-config.
- controls: {1.2.30: Projected tokens expire when requested}
  nist: [ia-5]
  check: TokenLifetime
  remedy: &hardened Run `engenho config set profile hardened`.
- controls:
    1.2.21: Tokens end with their ServiceAccount
    1.2.22: A dedicated key verifies tokens
    1.3.3: Upstream's controllers use their own ServiceAccounts
    1.3.4: A dedicated key signs tokens
    1.3.5: Pods get the cluster's CA
    4.2.1: The kubelet refuses anonymous requests
    4.2.2: The kubelet authorizes requests
    4.2.4: The kubelet has no read-only port
  nist: [ia-5, ac-3]
  notApplicable: &fixed engenho always does this, and has no setting to check.
- controls: {3.1.1: People do not log in with client certificates, 5.1.7: "People are not in the group system:masters"}
  nist: [ia-2, ac-6]
  manual: "`engenho kubeconfig list` shows the recorded certificates and their groups."
  remedy: Connect an OIDC provider with the cluster setting authentication-config, and revoke the certificates.
- controls: {3.1.2: People do not log in with ServiceAccount tokens, 3.1.3: People do not log in with bootstrap tokens}
  nist: [ia-2]
  manual: The audit log shows the user and source address of requests.
  remedy: Connect an OIDC provider with the cluster setting authentication-config.

# Admission
- controls: {1.2.3: Services cannot claim external IPs}
  nist: [sc-7]
  check: {Refused: ExternalIps}
  remedy: *hardened
- controls: {1.2.9: The rate of Events is limited, 4.2.8: The kubelet records enough Events}
  nist: [sc-5]
  manual: There is no EventRateLimit plugin and no eventRecordQPS setting. API Priority and Fairness applies to Events.
  remedy: Add a FlowSchema for Events if a client floods them.
- controls: {1.2.10: No admission plugin admits everything}
  nist: [cm-7]
  notApplicable: There is no AlwaysAdmit plugin.
- controls: {1.2.11: Every pod proves its right to pull its images}
  nist: [ac-3]
  manual: There is no AlwaysPullImages plugin. It matters if tenants with private images share nodes.
  remedy: Require imagePullPolicy Always with a ValidatingAdmissionPolicy.
- controls: {1.2.12: A pod needs an existing ServiceAccount}
  nist: [ac-2]
  check: {Refused: MissingServiceAccount}
  remedy: &builtin No setting turns this off. Check the evidence for a webhook or authorizer that answered first.
- controls: {1.2.13: An object needs an existing namespace}
  nist: [ac-3]
  check: {Refused: MissingNamespace}
  remedy: *builtin
- controls: {1.2.14: A kubelet can write only its own Node}
  nist: [ac-6]
  check: {Refused: ForeignNode}
  remedy: *builtin

# Audit
- controls: {1.2.16: An audit log is written}
  nist: [au-12]
  check: AuditLog
  remedy: &audit Run `engenho config set profile hardened`, or set audit-policy to a file with a rule at level Metadata.
- controls: {1.2.17: Audit logs are kept for 30 days}
  nist: [au-11]
  manual: Files are deleted by count, not by age, so the time covered depends on the load.
  remedy: Check the age of the oldest file in DATA_DIR/audit, and ship the log elsewhere.
- controls: {1.2.18: At least ten old audit files are kept}
  nist: [au-4, au-11]
  check: AuditFiles
  remedy: *audit
- controls: {1.2.19: An audit file holds 100 MB}
  nist: [au-4]
  check: AuditFileSize
  remedy: *audit
- controls: {3.2.1: An audit policy is in effect}
  nist: [au-2]
  check: AuditsSecrets
  remedy: *audit
- controls: {3.2.2: The audit policy covers sensitive requests}
  nist: [au-2]
  manual: The hardened profile logs the metadata of every request but health checks, Events and Leases.
  remedy: Cover Secrets, changes of workloads, exec, port-forward and proxy requests.

# Listeners and encryption
- controls: {1.2.15: The API server offers no profiler}
  nist: [cm-7]
  check: {Refused: Profiling}
  remedy: *builtin
- controls: {1.3.2: The controller manager offers no profiler, 1.4.1: The scheduler offers no profiler}
  nist: [cm-7]
  notApplicable: The component has no server of its own.
- controls: {1.3.7: Controller metrics are local, 1.4.2: Scheduler metrics are local, 4.3.1: Service proxy metrics are local}
  nist: [sc-7]
  check: LocalMetrics
  remedy: Give --metrics a loopback address.
- controls:
    1.2.4: The API server authenticates to kubelets
    1.2.5: The API server verifies kubelets
    1.2.24: The API is served over TLS
    1.2.25: The API server verifies client certificates
    1.2.29: The API server uses only AEAD ciphers with forward secrecy
    1.3.6: The control plane renews kubelet certificates
    4.2.3: The kubelet verifies client certificates
    4.2.9: The kubelet serves TLS
    4.2.10: The kubelet's credentials are renewed
    4.2.11: The kubelet's serving certificate is renewed
    4.2.12: The kubelet uses only AEAD ciphers with forward secrecy
  nist: [sc-8, sc-17]
  notApplicable: *fixed
- controls: {1.2.27: Secrets are encrypted at rest, 1.2.28: Encryption at rest uses a strong cipher}
  nist: [sc-28]
  notApplicable: *fixed
- controls: {1.2.23: The API server authenticates to etcd, 1.2.26: The API server verifies etcd}
  nist: [sc-8]
  notApplicable: The store is in the API server's process.
- controls: {"2.1": The etcd API is served over TLS, "2.2": The etcd API requires client certificates}
  nist: [sc-8, ia-3]
  check: EtcdTls
  remedy: Remove --etcd-insecure.
- controls: {"2.3": The etcd API has no self-signed certificate}
  nist: [sc-17]
  notApplicable: There is no such mode.
- controls: {"2.4": Replicas use TLS, "2.5": Replicas authenticate each other, "2.6": Replicas refuse unknown keys}
  nist: [sc-8, ia-3]
  notApplicable: Replicas always use QUIC with the keys that the chain admits. There is no setting to check.
- controls: {"2.7": API credentials give no access to the store}
  nist: [sc-17]
  manual: With --etcd, a certificate of the cluster's CA in the group system:masters has access to the store.
  remedy: Remove --etcd, or limit it to a trusted network.
- controls:
    1.2.20: Requests time out
    1.3.1: Terminated pods are collected
  nist: [sc-5, sc-10]
  notApplicable: *fixed
- controls: {4.2.5: Idle streams time out}
  nist: [sc-5, sc-10]
  manual: The kubelet has no idle timeout for exec, attach and port-forward.
  remedy: Grant pods/exec, pods/attach and pods/portforward only to those who need them.

# Kubelet
- controls: {4.2.6: The kubelet manages its iptables chains}
  nist: [sc-7]
  notApplicable: engenho manages its own nftables table.
- controls: {4.2.7: The Node's name matches its certificate}
  nist: [ia-3]
  notApplicable: The chain binds each name to a member's key.
- controls: {4.2.13: Pods have a limit on processes}
  nist: [sc-6]
  check: PidLimit
  remedy: Run `engenho config set profile hardened`, or set podPidsLimit in --kubelet-config.
- controls: {4.2.14: Containers get a seccomp profile by default}
  nist: [sc-39]
  check: SeccompDefault
  remedy: Run `engenho config set profile hardened`, or set seccompDefault in --kubelet-config.

# RBAC
- controls: {5.1.1: Few subjects are cluster-admin}
  nist: [ac-6]
  review: ClusterAdmins
  remedy: &narrow Remove the bindings that are not needed, or bind narrower roles.
- controls: {5.1.2: Few subjects can read Secrets}
  nist: [ac-6]
  holders: {verbs: [get, list, watch], groups: [""], resources: [secrets]}
  remedy: *narrow
- controls: {5.1.3: Bound roles have no wildcards}
  nist: [ac-6]
  review: Wildcards
  remedy: *narrow
- controls: {5.1.4: Few subjects can create pods}
  nist: [ac-6]
  holders: {verbs: [create], groups: [""], resources: [pods]}
  remedy: *narrow
- controls: {5.1.5: Default ServiceAccounts are unused}
  nist: [ac-2]
  review: DefaultAccounts
  remedy: Set automountServiceAccountToken to false on them, and bind no roles to them.
- controls: {5.1.6: Only pods that call the API mount a token}
  nist: [ac-6]
  review: MountedTokens
  remedy: Set automountServiceAccountToken to false on the others.
- controls: {5.1.8: "Few subjects can bind, escalate or impersonate"}
  nist: [ac-6]
  holders: {verbs: [bind, escalate, impersonate], groups: ["", rbac.authorization.k8s.io], resources: [roles, clusterroles, users, groups, serviceaccounts]}
  remedy: *narrow
- controls: {5.1.9: Few subjects can create PersistentVolumes}
  nist: [ac-6]
  holders: {verbs: [create], groups: [""], resources: [persistentvolumes]}
  remedy: *narrow
- controls: {5.1.10: Few subjects can reach kubelets}
  nist: [ac-6]
  holders: {verbs: [get, create], groups: [""], resources: [nodes/proxy]}
  remedy: *narrow
- controls: {5.1.11: Few subjects can approve certificates}
  nist: [ac-6]
  holders: {verbs: [update, patch], groups: [certificates.k8s.io], resources: [certificatesigningrequests/approval]}
  remedy: *narrow
- controls: {5.1.12: Few subjects can change admission webhooks}
  nist: [ac-6, cm-5]
  holders: {verbs: [create, update, patch, delete], groups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]}
  remedy: *narrow
- controls: {5.1.13: Few subjects can issue ServiceAccount tokens}
  nist: [ac-6]
  holders: {verbs: [create], groups: [""], resources: [serviceaccounts/token]}
  remedy: *narrow

# Workloads
- controls:
    5.2.1: Pod Security admission is active
    5.2.2: Privileged containers are refused
    5.2.3: Pods cannot share the host's processes
    5.2.4: Pods cannot share the host's IPC
    5.2.5: Pods cannot share the host's network
    5.2.11: Pods cannot mount host paths
    5.2.12: Pods cannot take host ports
  nist: &pods [ac-6, cm-7, sc-39]
  check: EnforcesBaseline
  remedy: Run `engenho config set profile hardened`, or label each namespace pod-security.kubernetes.io/enforce=baseline.
- controls:
    5.2.6: Containers cannot gain privileges
    5.2.7: Containers cannot run as root
    5.2.8: Containers cannot open raw sockets
    5.2.9: Containers must drop their capabilities
    5.6.2: Pods must have a seccomp profile
    5.6.3: Pods must have a security context
  nist: *pods
  check: EnforcesRestricted
  remedy: Run `engenho config set profile hardened`, or label each namespace pod-security.kubernetes.io/enforce=restricted.
- controls: {5.2.10: Windows host processes are refused}
  nist: *pods
  notApplicable: All members run Linux.
- controls: {5.3.1: NetworkPolicies are enforced}
  nist: [sc-7]
  check: NetworkPolicies
  remedy: Remove network-policy from the cluster setting disable, unless an add-on enforces them. The scan cannot see that.
- controls: {5.3.2: Every namespace has a NetworkPolicy}
  nist: [sc-7, ac-4]
  review: WithoutNetworkPolicy
  remedy: Add a default-deny policy to each listed namespace that runs pods.
- controls: {5.4.1: Pods read Secrets from files}
  nist: [ia-5]
  review: SecretsInEnvironment
  remedy: Mount the Secrets of the listed pods, because environments end up in logs.
- controls: {5.4.2: Secrets are kept outside the cluster}
  nist: [sc-28]
  manual: "`kubectl get secretsources -A` lists the sources that Secrets can refer to."
  remedy: Refer to Vault or sops with a SecretSource.
- controls: {5.5.1: Only images of known origin run}
  nist: [cm-14, si-7]
  review: ImagePolicies
  remedy: Cover all images with enforcing ImagePolicies.
- controls: {5.6.1: Namespaces separate teams and applications}
  nist: [ac-6]
  manual: "`kubectl get pods -A` shows which workloads share a namespace."
  remedy: Give each team or application its own.
- controls: {5.6.4: The default namespace is empty}
  nist: [ac-6]
  review: DefaultNamespace
  remedy: Move the listed pods.
- controls: {pss.baseline: Active pods outside kube-system meet the baseline standard}
  nist: *pods
  check: {NoPods: BelowBaseline}
  remedy: &pod Correct the listed fields in each pod's template.
- controls: {pss.restricted: Active pods outside kube-system meet the restricted standard}
  nist: *pods
  check: {NoPods: BelowRestricted}
  remedy: *pod
