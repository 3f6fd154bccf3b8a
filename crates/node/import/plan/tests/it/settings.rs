//! The flags and configuration of replaced components.

use engenho_import_plan::{Inputs, Plan};
use proptest::prelude::*;
use serde_json::json;

use super::{assert_texts, check_annotations, parse, run, survey, target, texts};

const CODES: &str = "cluster-setting kubelet-setting source-setting unsupported-setting";

fn k3s(arguments: &str, inputs: Inputs) -> Vec<String> {
    let arguments = json!(json!(Vec::from_iter(arguments.split_whitespace())).to_string());
    let text = format!("_ Node n1 annotations: {{k3s.io/node-args: {arguments}}}");
    texts(&run("v1.36.1+k3s1", Some(target("")), inputs, &text).0, CODES)
}

#[test]
fn each_flag_of_k3s_is_asked_for_or_needs_nothing() {
    let inputs = Inputs {
        k3s_advice: Some(|flag| (flag == "etcd-s3-session-token").then_some("the table's advice")),
        ..Inputs::default()
    };
    let arguments = "server --cluster-init --token ******** --disable traefik --write-kubeconfig-mode 0644
        --service-node-port-range 80-32767 --kube-apiserver-arg event-ttl=24h
        --kube-apiserver-arg --oidc-issuer-url=https://id.test --kube-apiserver-arg enable-admission-plugins=AlwaysPullImages
        --kube-controller-manager-arg --terminated-pod-gc-threshold 10 --kube-controller-manager-arg bind-address=0.0.0.0
        --kubelet-arg max-pods=250 --kubelet-arg system-reserved=cpu=1,memory=1Gi --kubelet-arg cpu-manager-policy=static
        --kubelet-arg feature-gates=RotateKubeletServerCertificate=true --kube-proxy-arg nodeport-addresses=10.0.0.0/8
        --etcd-s3-session-token s3cret --flag-of-the-future";
    let found = k3s(arguments, inputs);
    assert_texts(
        &found,
        &[
            &["config set event-ttl=24h service-node-port-range=80-32767 terminated-pod-gc-threshold=10`"],
            &[r#"maxPods: 250, systemReserved: {"cpu":"1","memory":"1Gi"} [Node n1]"#],
            &[
                "oidc-issuer-url=https://id.test",
                "config set authentication-config FILE",
            ],
            &["sets k3s etcd-s3-session-token [Node n1] the table's advice"],
            &[
                "sets k3s flag-of-the-future, kube-apiserver enable-admission-plugins=AlwaysPullImages, kube-proxy \
               nodeport-addresses=10.0.0.0/8, kubelet cpuManagerPolicy=static [Node n1]",
            ],
        ],
    );
}

#[test]
fn secret_is_named_without_its_value_in_any_spelling() {
    for flag in [
        "Backend.PSK=hunter2",
        "clientSecret=hunter2",
        "API_KEY=hunter2",
        "db-passwd=hunter2",
        "extra=name=a,joinKey=hunter2",
        r#"extra={"a":"hunter2"}"#,
        "hook=https://a.test/?sig=hunter2",
    ] {
        let found = k3s(&format!("server --{flag}"), Inputs::default());
        assert_texts(&found, &[&[flag.split_once('=').unwrap().0]]);
        assert!(!found[0].contains("hunter2"), "{found:?}");
    }
}

#[test]
fn setting_is_asked_for_until_the_target_has_its_own_value() {
    for (stored, count) in [("60m", 1), ("2d", 0)] {
        let inputs = Inputs {
            stored_settings: [("event-ttl".to_owned(), stored.to_owned())].into(),
            ..Inputs::default()
        };
        assert_eq!(k3s("server --kube-apiserver-arg event-ttl=48h", inputs).len(), count);
    }
}

const KUBEADM: &str = r#"
_ Node n1
_ ConfigMap kube-system/kubeadm-config data: {ClusterConfiguration: "scheduler: {extraArgs: [SCHEDULER]}"}
_ ConfigMap kube-system/kubelet-config data: {kubelet: "{kind: KubeletConfiguration, cgroupDriver: systemd, memorySwap: {},
  clusterDNS: [10.96.0.10], syncFrequency: 0s, resolvConf: /run/systemd/resolve/resolv.conf, rotateCertificates: true KUBELET}"}
_ ConfigMap kube-system/kube-proxy data: {config.conf: "{bindAddress: 0.0.0.0, mode: '', conntrack: {min: null},
  clientConnection: {kubeconfig: /k, qps: 0}, iptables: {masqueradeAll: MASQUERADE}}"}
_ Deployment kube-system/coredns spec: {template: {spec: {containers: [{args: [-conf, /etc/coredns/Corefile]}] COREDNS}}}
_ Pod kube-system/kube-apiserver-n1 annotations: {kubernetes.io/config.mirror: a}, spec: {containers: [{command: [kube-apiserver,
  --advertise-address=192.0.2.1, --allow-privileged=true, '--authorization-mode=Node,RBAC', --client-ca-file=/ca,
  --enable-admission-plugins=NodeRestriction, '--etcd-servers=https://127.0.0.1:2379', --secure-port=6443,
  '--service-account-issuer=https://kubernetes.default.svc.cluster.local', --tls-private-key-file=/key APISERVER]}]}
_ Pod kube-system/kube-controller-manager-n1 annotations: {kubernetes.io/config.mirror: a}, spec: {containers: [{command:
  [kube-controller-manager, '--controllers=*,bootstrapsigner,tokencleaner', --leader-elect=true, --kubeconfig=/k]}]}"#;

#[test]
fn kubeadm_has_findings_only_for_what_the_user_set() {
    let found = |values: [&str; 5]| {
        let names = ["SCHEDULER", "KUBELET", "MASQUERADE", "COREDNS", "APISERVER"];
        let text = names
            .iter()
            .zip(values)
            .fold(KUBEADM.to_owned(), |text, (name, value)| text.replace(name, value));
        texts(&run("v1.36.1", None, Inputs::default(), &text).0, CODES)
    };
    assert_texts(&found(["", "", "false", "", ""]), &[]);
    assert_texts(
        &found([
            "{name: config, value: /s.yaml}",
            ", serializeImagePulls: false",
            "true",
            ", dnsConfig: {nameservers: [192.0.2.53]}",
            ", --event-ttl=2h",
        ]),
        &[
            &["config set event-ttl=2h"],
            &["serializeImagePulls: false [Node n1]"],
            &["CoreDNS dnsConfig.nameservers", "`forward`"],
            &["kube-scheduler config=/s.yaml", "config set scheduler-config FILE"],
            &["kube-proxy iptables.masqueradeAll"],
        ],
    );
}

#[test]
fn running_kubelet_shows_only_its_changed_fields_and_a_silent_one_is_named() {
    let mut survey = survey("v1.36.1+k0s", &parse("_ Node n1\n_ Node n2\n_ Node n3"));
    let usual = json!({"maxPods": 110, "port": 10250, "failSwapOn": true, "memorySwap": {}, "shutdownGracePeriod": "0s",
        "clusterDNS": ["10.96.0.10"], "evictionHard": {"imagefs.available": "5%", "nodefs.available": "5%"}});
    survey.observe_kubelet("n1", &json!({"kubeletconfig": usual}));
    survey.observe_kubelet(
        "n2",
        &json!({"kubeletconfig": {"memorySwap": {"swapBehavior": "LimitedSwap"}}}),
    );
    let report = Plan::new(survey, None, check_annotations).report();
    assert_texts(&texts(&report, CODES), &[&["LimitedSwap", "[Node n2]"]]);
    assert_texts(
        &texts(&report, "settings-unread"),
        &[&["/etc/k0s/k0s.yaml"], &["[Node n3]"]],
    );
}

#[test]
fn nodes_that_service_lb_avoids_are_named() {
    let text = "
_ Node n1 labels: {svccontroller.k3s.cattle.io/enablelb: 'true'}
_ Node n2
_ DaemonSet kube-system/svclb-web labels: {svccontroller.k3s.cattle.io/svcname: web}
_ Service a/web labels: {svccontroller.k3s.cattle.io/lbpool: edge}";
    let (report, _) = run("v1.36.1+k3s1", None, Inputs::default(), text);
    assert_texts(
        &texts(&report, "load-balancer-pool source-setting"),
        &[&["[Service a/web]"], &["[Node n2]"]],
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn flag_is_found_in_each_form_after_any_others(noise in "[-= a-cé0-9]{0,30}", form in 0..3usize, pods in 111..999) {
        let flag = ["max-pods=", "--max-pods=", "--max-pods "][form];
        let found = k3s(&format!("server {noise} --kubelet-arg {flag}{pods}"), Inputs::default());
        let expected = format!("maxPods: {pods} ");
        prop_assert!(found.iter().any(|text| text.contains(&expected)), "{:?}", found);
    }
}
