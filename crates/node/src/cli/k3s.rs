//! Equivalents of k3s's flags, configuration keys, variables and subcommands. They replace clap's suggestions, which go
//! by spelling and can name a flag that means something else.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Names separated by spaces, and their advice.
pub(super) type Table = &'static [(&'static str, &'static str)];

/// Flags of `k3s server` and `k3s agent` that `engenho up` lacks. They are also the keys of k3s's config.yaml.
#[rustfmt::skip]
const FLAGS: Table = &[
    ("c config-file", "use --config, with a TOML file"),
    ("d", "use --data-dir"),
    ("i", "use --node-ip"),
    ("debug v vmodule", "use --log-level, such as --log-level debug"),
    ("l alsologtostderr", "omit it: the log goes to standard error, and a service's to the journal"),
    ("bind-address https-listen-port apiserver-port apiserver-bind-address", "use --api ADDR:PORT"),
    ("supervisor-port", "use --mesh ADDR:PORT for the traffic between members"),
    ("advertise-address", "use --advertise"),
    ("advertise-port", "omit it: members advertise the port of --api"),
    ("tls-san-security", "omit it: clients cannot add names to the certificate"),
    ("cluster-cidr", "use --pod-cidr"),
    ("cluster-dns", "omit it: the DNS address follows from the Service range"),
    ("resolv-conf", "there is no such flag: cluster DNS forwards to the host's resolvers"),
    ("flannel-backend", "WireGuard is the default; use --pod-encryption off for vxlan, with --direct-routes for host-gw, or --cni DIR for none"),
    ("no-flannel flannel-conf flannel-cni-conf", "use --cni DIR to replace the built-in pod network"),
    ("flannel-iface", "use --node-ip with that interface's address"),
    ("flannel-external-ip node-external-ip node-external-dns node-internal-dns", "there is no exact equivalent; use --advertise for the address that other members connect to, and --tls-san for that of clients"),
    ("vpn-auth vpn-auth-file", "start the VPN yourself, and pass its address to --advertise and --node-ip"),
    ("write-kubeconfig o write-kubeconfig-mode write-kubeconfig-group kubeconfig-output kubeconfig-mode kubeconfig-group", "run `sudo engenho kubeconfig --merge` or `sudo engenho kubeconfig --out FILE` for a kubeconfig that your user can read"),
    ("token t cluster-secret server s url", "run `engenho ticket` on a member, and pass the ticket, which includes the addresses, to `engenho join` or `engenho install`; for a token that is made beforehand, see `engenho join-secret`"),
    ("token-file", "use --ticket-file, with the output of `engenho ticket`, or --join-secret-file and --join-peers"),
    ("agent-token agent-token-file", "run `engenho ticket --node` on a member, and pass the ticket to `engenho join` or in --ticket-file"),
    ("cluster-init", "omit it: a member without a ticket creates a cluster that others can join"),
    ("cluster-reset", "run `engenho recover`"),
    ("cluster-reset-restore-path", "run `engenho snapshot restore FILE`"),
    ("kube-apiserver-arg", "use the setting's own flag, such as --feature-gates, --event-ttl, --audit-policy, or --authentication-config for OIDC"),
    ("kube-controller-manager-arg kube-controller-arg", "use the setting's own flag, such as --node-monitor-grace-period or --terminated-pod-gc-threshold"),
    ("kube-scheduler-arg", "use --scheduler-config, with a KubeSchedulerConfiguration file"),
    ("kubelet-arg", "use --kubelet-config, with a KubeletConfiguration file"),
    ("kube-proxy-arg", "there is no equivalent: the Service proxy is built in, and uses nftables"),
    ("kube-cloud-controller-manager-arg kube-cloud-controller-arg disable-cloud-controller", "omit it: there is no built-in cloud controller"),
    ("etcd-arg", "the store is built in; see --store-quota, --store-retention and --election-timeout-ms"),
    ("datastore-endpoint datastore-cafile datastore-certfile datastore-keyfile kine-tls", "omit it: the store is built in, and cannot be external"),
    ("etcd-expose-metrics", "omit it: port 2381 is open while a Service in kube-system leads to it"),
    ("supervisor-metrics", "use --metrics ADDR:PORT"),
    ("etcd-disable-snapshots", "use --snapshot-interval off"),
    ("etcd-snapshot-schedule-cron", "use --snapshot-interval, with a duration such as 12h"),
    ("etcd-snapshot-retention etcd-s3-retention", "use --snapshot-keep"),
    ("etcd-snapshot-dir", "use --snapshot-dir"),
    ("etcd-snapshot-name", "run `engenho snapshot save FILE` to choose a name"),
    ("etcd-s3 etcd-s3-bucket etcd-s3-folder", "use --snapshot-s3 s3://BUCKET/FOLDER"),
    ("etcd-s3-endpoint etcd-s3-insecure", "use --s3-endpoint, with an https:// or http:// URL"),
    ("etcd-s3-region", "use --s3-region"),
    ("etcd-s3-access-key etcd-s3-secret-key etcd-s3-session-token etcd-s3-config-secret", "set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and any AWS_SESSION_TOKEN in the member's environment"),
    ("etcd-s3-endpoint-ca etcd-s3-skip-ssl-verify", "set AWS_CA_BUNDLE to the endpoint's CA in the member's environment"),
    ("etcd-s3-proxy", "set HTTPS_PROXY in the member's environment"),
    ("default-local-storage-path", "set the parameter nodePath of a StorageClass"),
    ("no-deploy", "use --disable"),
    ("disable-scheduler", "use --disable scheduler"),
    ("disable-controller-manager", "use --disable controllers"),
    ("disable-kube-proxy", "use --disable proxy"),
    ("disable-network-policy", "use --disable network-policy"),
    ("disable-agent", "use --runtime none"),
    ("disable-apiserver disable-etcd", "omit it: the cluster assigns roles, and `engenho demote --worker` keeps the store off a member"),
    ("disable-helm-controller", "use --disable helm"),
    ("embedded-registry", "omit it: members share images by default"),
    ("node-name with-node-id", "use --name"),
    ("node-label", "use --label"),
    ("node-taint", "use --taint"),
    ("docker container-runtime-endpoint image-service-endpoint", "use --runtime cri:SOCKET"),
    ("default-runtime", "omit it: a pod that requests a GPU gets it; other pods need a runtimeClassName"),
    ("selinux disable-selinux snapshotter nonroot-devices", "set this in a containerd of your own, and use --runtime cri:SOCKET"),
    ("private-registry", "use --registries, which reads the same file"),
    ("pause-image system-default-registry airgap-extra-registry servicelb-namespace", "omit it: the built-in components need no images or pods"),
    ("secrets-encryption secrets-encryption-provider", "omit it: Secrets are always encrypted at rest"),
    ("rootless", "there is no equivalent: without root, a member serves the API and runs no pods"),
    ("flannel-ipv6-masq egress-selector-mode lb-server-port disable-apiserver-lb enable-pprof prefer-bundled-bin \
      protect-kernel-defaults disable-default-registry-endpoint etcd-snapshot-compress etcd-snapshot-reconcile-interval \
      etcd-s3-timeout etcd-s3-bucket-lookup-type", "omit it: there is no equivalent"),
];

#[rustfmt::skip]
const COMMANDS: Table = &[
    ("server", "run `engenho up`, or `engenho install` for a service; further machines need an `engenho ticket`"),
    ("agent", "run `engenho ticket --node` on a member, then `engenho join TICKET` or `engenho install TICKET` here"),
    ("kubectl", "install kubectl, and run `sudo engenho kubeconfig --merge`"),
    ("crictl", "install crictl, which is not included; `engenho image` manages images"),
    ("ctr", "run `engenho image` to import, list and remove images"),
    ("check-config", "run `engenho doctor`"),
    ("token", "run `engenho ticket`"),
    ("etcd-snapshot", "run `engenho snapshot`"),
    ("secrets-encrypt", "Secrets are always encrypted at rest; see `engenho keys status` and `engenho rotate`"),
    ("certificate", "certificates are renewed automatically; `engenho rotate` replaces the CA"),
    ("killall", "stop the member, and run `engenho reset`"),
];

/// Values of `--disable`.
const COMPONENTS: Table = &[
    ("coredns", "use --disable dns"),
    ("servicelb", "use --disable load-balancer"),
    ("traefik", "use --disable gateway"),
    ("local-storage", "use --disable local-path"),
    ("metrics-server", "use --disable metrics-api"),
    ("helm-controller", "use --disable helm"),
    ("runtimes", "omit it: there is no equivalent"),
];

pub(super) fn advice(table: Table, name: &str) -> Option<&'static str> {
    table
        .iter()
        .find(|row| row.0.split(' ').any(|own| own == name))
        .map(|row| row.1)
}

/// Returns the advice for a flag of k3s, by its name without the leading hyphens.
pub(crate) fn flag_advice(name: &str) -> Option<&'static str> {
    advice(FLAGS, name)
}

/// Returns the hint for an error of the `invoked` command, if the rejected word is one of k3s.
pub(super) fn hint(error: &clap::Error, invoked: &str) -> Option<String> {
    let context = |kind: ContextKind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.split([' ', '=']).next(),
        _ => None,
    };
    let (word, advice) = match (error.kind(), invoked.split(' ').nth(1)) {
        (ErrorKind::InvalidSubcommand, None) => {
            let name = context(ContextKind::InvalidSubcommand)?;
            (name, advice(COMMANDS, name)?)
        }
        (ErrorKind::InvalidValue, _) if context(ContextKind::InvalidArg) == Some("--disable") => {
            let name = context(ContextKind::InvalidValue)?;
            (name, advice(COMPONENTS, name)?)
        }
        (ErrorKind::UnknownArgument, Some(command @ ("up" | "join" | "install" | "config" | "doctor" | "dev"))) => {
            let flag = context(ContextKind::InvalidArg)?;
            let advice = advice(FLAGS, flag.strip_prefix('-')?.trim_start_matches('-'))?;
            if command == "doctor" {
                return Some(format!("`{flag}` is from k3s; with `engenho up`, {advice}"));
            }
            (flag, advice)
        }
        _ => return None,
    };
    Some(format!("`{word}` is from k3s; {advice}"))
}

/// Returns the hint for a key of k3s's config.yaml, where a final `+` appends to a list.
pub(super) fn key_hint(key: &str) -> Option<String> {
    let advice = advice(FLAGS, &key.trim_end_matches('+').replace('_', "-")).filter(|_| key.len() > 1)?;
    Some(format!("`{key}` is from k3s; {advice}"))
}

/// Returns the warning for a variable of k3s or its installer, or for one whose prefix alone was changed to `ENGENHO_`.
pub(crate) fn variable_warning(name: &str) -> Option<String> {
    let key = |prefix: &str| Some(name.strip_prefix(prefix)?.to_lowercase().replace('_', "-"));
    let advice = match name {
        "K3S_DATA_DIR" => "use --data-dir",
        "INSTALL_K3S_EXEC" => "pass the flags to `engenho install`",
        "INSTALL_K3S_VERSION" | "INSTALL_K3S_CHANNEL" => "use --kubernetes-version",
        "INSTALL_K3S_SKIP_START" => "run `engenho install --no-start`",
        // The variable of `engenho kubeconfig --server`.
        "ENGENHO_SERVER" => return None,
        _ => advice(FLAGS, &key("K3S_").or_else(|| key("ENGENHO_"))?)?,
    };
    Some(format!("{name} is ignored; {advice}"))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::cli::{ParseError, member_keys, parse};

    fn hint_for(line: &str) -> String {
        match parse(&line.split(' ').map(OsString::from).collect::<Vec<_>>()) {
            Err(ParseError::Usage(error)) => error.hint,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn every_word_of_k3s_gets_its_advice() {
        for (table, start) in [
            (FLAGS, "engenho up --"),
            (COMMANDS, "engenho "),
            (COMPONENTS, "engenho up --disable=dns,"),
        ] {
            for (names, advice) in table {
                for name in names.split(' ') {
                    assert!(hint_for(&format!("{start}{name}")).ends_with(*advice), "{name}");
                }
            }
        }
        assert!(hint_for("engenho config show --cluster-cidr=10.42.0.0/16").ends_with("use --pod-cidr"));
        assert!(hint_for("engenho install -d /a").ends_with("use --data-dir"));
        assert!(!hint_for("engenho status --token a").contains("k3s"));
    }

    #[test]
    fn advice_names_only_flags_that_exist() {
        let keys = member_keys();
        let outside_commands = FLAGS.iter().flat_map(|row| row.1.split('`').step_by(2));
        let words = outside_commands.flat_map(|text| text.split([' ', ',']));
        for flag in words.filter_map(|word| word.strip_prefix("--")) {
            assert!(flag == "config" || keys.iter().any(|key| key.name == flag), "{flag}");
        }
    }

    #[test]
    fn variables_and_keys_get_the_advice_of_their_flag() {
        assert!(variable_warning("K3S_URL").unwrap().contains("engenho ticket"));
        assert!(variable_warning("ENGENHO_NODE_NAME").unwrap().ends_with("use --name"));
        assert_eq!(variable_warning("ENGENHO_NAME"), None);
        assert!(key_hint("node-label+").unwrap().ends_with("use --label"));
    }
}
