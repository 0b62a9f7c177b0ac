//! Runs the manual's Helm and kubectl commands, and checks those effects that are visible in the
//! API server.
use std::fs;

use anyhow::{Context, ensure};
use lab::{Result, find, guide};

use super::{HELM_3, HELM_4, Shell, with_each_helm, with_shell};

const OPERATE: &str = "docs/operate/kubernetes.md";
const CONFIGURE: &str = "Change the configuration";
/// The example option in the manual's generic commands for setting and undoing a value.
const SET_EXAMPLE: &str = "--set config.routing=vxlan";
const UNDO_EXAMPLE: &str = "config.routing=null";
/// The editor with which `kubectl edit` turns NetworkPolicies off.
const EDITOR: &str = "export KUBE_EDITOR='sed -i /network_policy/s/true/false/'";
const POLICIES_OFF: &str = "network_policy = false";
const RESTARTED: &str = "kubectl.kubernetes.io/restartedAt";
const STATE: &str = "kubectl -n heddle get configmap heddle -o 'jsonpath={.data.heddle\\.toml}'
    kubectl -n heddle get daemonset,deployment -o 'jsonpath={.items[*].spec}'
    kubectl get validatingadmissionpolicy -o name";

/// The Helm values that the manual mentions. Each entry has an option that sets the value, and the
/// text that must then appear in the output of `STATE`.
const VALUES: [(&str, &str); 15] = [
    (SET_EXAMPLE, r#"routing = "vxlan""#),
    (
        "--set 'config.disabled_guards={uplink_source}'",
        r#"disabled_guards = ["uplink_source"]"#,
    ),
    (
        "--set 'config.trusted_networks={203.0.113.0/24}'",
        "trusted_networks = [",
    ),
    (
        "--set config.encryption=required",
        r#"encryption = "required""#,
    ),
    ("--set networkPolicy=false", POLICIES_OFF),
    ("--set flows.history=true", "flow_history = true"),
    (
        "--set 'clusterCidrs={10.42.0.0/16}'",
        r#"cluster_cidrs = ["10.42.0.0/16"]"#,
    ),
    (
        "--set 'trustedResolvers={10.96.0.11}'",
        "trusted_resolvers = [",
    ),
    (
        "--set 'apiServers={https://192.0.2.10:6443}'",
        "api_servers = [",
    ),
    ("--set services.enabled=true", "HEDDLE_SERVICES"),
    (
        "--set 'services.externalIPRanges={192.0.2.11/32}'",
        "external_ip_ranges = [",
    ),
    (
        "--set 'services.nodePortAddresses={0.0.0.0/0,::/0}'",
        r#"node_port_addresses = ["0.0.0.0/0", "::/0"]"#,
    ),
    (
        "--set services.conntrack.min=262144",
        r#"conntrack = {"min" = 262144}"#,
    ),
    (
        r#"--set-json 'env=[{"name":"NO_PROXY","value":"10.96.0.0/16"}]'"#,
        "NO_PROXY",
    ),
    (
        r#"--set-json 'affinity={"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"systemd","operator":"DoesNotExist"}]}]}}}'"#,
        "DoesNotExist",
    ),
];

pub fn values_are_set_and_undone() -> Result {
    with_each_helm(|shell| {
        install(shell)?;
        let initial = shell.run(STATE)?;
        for (option, expected) in VALUES {
            ensure!(!initial.contains(expected), "{expected} is the default");
            set(shell, option)?;
            expect_state(shell, expected)?;
            let (key, _) = option.split_once('=').context(option)?;
            undo(shell, key.rsplit([' ', '\'']).next().context(option)?)?;
            assert_eq!(shell.run(STATE)?, initial, "{}: {option}", shell.helm);
        }

        set(shell, "--set 'disabledProtections={admissionPolicy}'")?;
        ensure!(!shell.run(STATE)?.contains("heddle-own-node"));
        undo(shell, "disabledProtections")?;
        expect_state(shell, "heddle-own-node")
    })
}

pub fn undoing_keeps_other_values() -> Result {
    with_each_helm(|shell| {
        install(shell)?;
        set(shell, "--set config.vni=3,networkPolicy=false")?;
        let before = shell.run(STATE)?;
        set(shell, SET_EXAMPLE)?;
        undo(shell, "config.routing")?;
        set(shell, "")?;
        assert_eq!(shell.run(STATE)?, before, "{}", shell.helm);
        Ok(())
    })
}

pub fn upgrade_replaces_a_configmap_that_was_edited_by_hand() -> Result {
    with_each_helm(|shell| {
        install(shell)?;
        edit_configmap(shell)?;
        let upgrade = block(OPERATE, CONFIGURE, SET_EXAMPLE)?;
        if shell.helm == HELM_4 {
            let refusal = shell.command(&upgrade).output()?;
            let is_conflict = refusal.stderr.contains(r#"conflict with "kubectl-edit""#);
            ensure!(
                !refusal.status.success() && is_conflict,
                "{}",
                refusal.stderr
            );
            // The failed upgrade has already restarted the daemons, with the edited file.
            expect_state(shell, "heddle.dev/config")?;
            expect_state(shell, POLICIES_OFF)?;
            // Wait, because kubectl refuses two restarts within a second.
            shell.run("sleep 1")?;
            shell.run(&block(OPERATE, CONFIGURE, "--force-conflicts")?)?;
        } else {
            shell.run(&upgrade)?;
        }
        expect_state(shell, "network_policy = true")?;
        expect_state(shell, r#"routing = "vxlan""#)?;
        // A further upgrade must succeed: neither the manual edit of the ConfigMap nor the restart
        // of the daemons may cause another conflict.
        undo(shell, "config.routing")
    })
}

pub fn upgrade_replaces_the_seccomp_patch() -> Result {
    with_each_helm(|shell| {
        install(shell)?;
        shell.run(&block(OPERATE, "Distributions", "seccompProfile")?)?;
        expect_state(shell, "Unconfined")?;
        if shell.helm == HELM_4 {
            ensure!(set(shell, "").is_err(), "Helm 4 reports no conflict");
            set(shell, "--force-conflicts")?;
        } else {
            set(shell, "")?;
        }
        ensure!(!shell.run(STATE)?.contains("Unconfined"));
        Ok(())
    })
}

pub fn load_balancer_egress_and_bgp_guides_apply() -> Result {
    with_each_helm(|shell| {
        install(shell)?;
        let pools = guide::blocks("docs/guides/load-balancer.md", "Enable it", "yaml")?.concat();
        shell.command("cat >pools.yaml").stdin(pools).ok()?;
        shell.run("for name in web mail; do kubectl create deployment $name --image=none; done")?;
        follow(shell, "load-balancer", "Enable it")?;
        expect_state(shell, "192.0.2.200-192.0.2.219")?;
        set(
            shell,
            "--set loadBalancer.class=lan,loadBalancer.announceIfExcluded=true,loadBalancer.replicas=2",
        )?;
        expect_state(shell, r#""announce_if_excluded" = true, "class" = "lan""#)?;
        expect_state(shell, r#""replicas":2"#)?;

        follow(shell, "egress-address", "Enable it")?;
        follow(shell, "egress-address", "Which connections use the address")?;
        expect_state(shell, r#""egress" = true"#)?;
        run_inline(
            shell,
            "docs/guides/egress-address.md",
            "kubectl annotate service mail heddle.dev/egress-",
        )?;
        undo(shell, "loadBalancer")?;
        ensure!(!shell.run(STATE)?.contains("load_balancer"));
        ensure!(
            shell
                .run("kubectl -n heddle get deployment -o name")?
                .is_empty()
        );

        follow(shell, "bgp", "Announce the subnets")?;
        set(
            shell,
            "--set config.routing=native --set 'config.bgp.services={203.0.113.0/24}'",
        )?;
        expect_state(
            shell,
            r#"bgp = {"asn" = 64512, "peers" = [{"address" = "192.0.2.1", "asn" = 64500}], "services" = ["203.0.113.0/24"]}"#,
        )?;
        ensure!(!may(shell, "heddle", "watch endpointslices")?);
        follow(shell, "bgp", "Announce Service addresses")?;
        expect_permission(shell, "heddle", "watch endpointslices")
    })
}

pub fn kube_proxy_guide_applies() -> Result {
    with_each_helm(|shell| {
        follow(
            shell,
            "replace-kube-proxy",
            "Create a cluster without kube-proxy",
        )?;
        expect_permission(shell, "heddle", "watch endpointslices")?;
        shell.run(
            "kubectl -n kube-system create deployment kube-proxy --image=none --dry-run=client -o yaml |
             sed 's/^kind: .*/kind: DaemonSet/; /replicas:/d; /strategy:/d' | kubectl create -f -",
        )?;

        let steps = cluster_wide_commands("replace-kube-proxy", "Return to kube-proxy")?;
        let [disable, finish] = steps.as_slice() else {
            anyhow::bail!("the return has other steps: {steps:?}");
        };
        shell.run(disable)?;
        expect_state(shell, "OnDelete")?;
        // The permission must remain, because daemons that have not been restarted yet are still
        // serving Services.
        ensure!(may(shell, "heddle", "watch endpointslices")?);
        shell.run(finish)?;
        ensure!(!shell.run(STATE)?.contains("HEDDLE_SERVICES"));

        follow(shell, "replace-kube-proxy", "Take over")?;
        expect_state(shell, "OnDelete")?;
        follow(shell, "replace-kube-proxy", "Complete the takeover")?;
        expect_state(shell, r#""maxUnavailable":"10%""#)?;
        expect_state(shell, "HEDDLE_SERVICES")
    })
}

pub fn flannel_guide_hands_over_to_helm() -> Result {
    const GUIDE: &str = "docs/guides/migrate-from-flannel.md";
    with_each_helm(|shell| {
        follow(shell, "migrate-from-flannel", "Install Heddle")?;
        follow(shell, "migrate-from-flannel", "Enforce NetworkPolicies")?;
        expect_state(shell, "network_policy = true")?;
        let mut handover = block(GUIDE, "Hand over to Helm", "helm install")?;
        if shell.helm == HELM_4 {
            handover = handover.replace("--take-ownership", "--take-ownership --server-side=false");
        }
        shell.run(&handover)?;
        ensure!(!shell.run(STATE)?.contains("previous_devices"));
        shell.run(&block(
            "docs/operate/upgrade.md",
            "Upgrade on Kubernetes",
            "helm upgrade",
        )?)?;
        shell.run(&block(GUIDE, "Return to flannel", "helm upgrade")?)?;
        for line in [
            r#"bridge = "cni0""#,
            "vni = 2",
            "network_policy = true",
            "previous_devices",
        ] {
            expect_state(shell, line)?;
        }
        Ok(())
    })
}

pub fn k3s_installation_and_the_removal_apply() -> Result {
    const K3S: &str = "docs/guides/k3s.md";
    const ASSIGN: &str = r#"kubectl -n kube-system patch service traefik --subresource status -p '{
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.200"}]}},
        "metadata": {"annotations": {"heddle.dev/load-balancer-addresses": "192.0.2.200"},
            "finalizers": ["service.kubernetes.io/load-balancer-cleanup"]}}'"#;
    const SERVICE: &str = "kubectl -n kube-system get service traefik -o yaml";
    with_each_helm(|shell| {
        let install = block(K3S, "Install", "helm install")?;
        shell.run(&install.replace("/etc/rancher/k3s/k3s.yaml", "$KUBECONFIG"))?;
        let values = run_inline(shell, OPERATE, "helm get values heddle")?;
        ensure!(values.contains("10.42.0.0/16"), "{values}");

        shell.run("kubectl -n kube-system create service loadbalancer traefik --tcp=80")?;
        shell.run(ASSIGN)?;
        shell.run(&block(K3S, "Replace ServiceLB", "patch service")?)?;
        let service = shell.run(SERVICE)?;
        ensure!(
            !service.contains("ingress:") && service.contains("finalizers:"),
            "{service}"
        );
        shell.run(ASSIGN)?;
        follow(shell, "load-balancer", "The controller")?;
        let service = shell.run(SERVICE)?;
        ensure!(
            !service.contains("192.0.2.200") && !service.contains("finalizers:"),
            "{service}"
        );

        shell.run("helm uninstall heddle\nhelm uninstall heddle --ignore-not-found")?;
        let left = shell.run("kubectl -n heddle get daemonset,configmap -o name")?;
        ensure!(!left.contains("/heddle"), "{left}");
        Ok(())
    })
}

pub fn commands_without_helm_apply() -> Result {
    with_shell(HELM_3, |shell| {
        shell.run(&block(OPERATE, "Distributions", "apply -k")?)?;
        edit_configmap(shell)?;
        shell.run(
            "mkdir own && cp -r conf/kubernetes own/heddle
             echo 'resources: [heddle/base]' >own/kustomization.yaml
             echo 'components: [heddle/components/services, heddle/components/load-balancer]' >>own/kustomization.yaml
             kubectl apply -k own
             sleep 1",
        )?;
        edit_configmap(shell)?;
        let controller = shell.run("kubectl -n heddle get deployment heddle-controller -o yaml")?;
        ensure!(controller.contains(RESTARTED), "{controller}");

        shell.run("kubectl create deployment web --image=none")?;
        let restart = "kubectl -n NAMESPACE rollout restart deployment,statefulset,daemonset";
        let restarted = run_inline(shell, "docs/concepts/policy.md", restart)?;
        ensure!(restarted.contains("web restarted"), "{restarted}");

        let output = shell.run(&block(
            OPERATE,
            "Run the daemon outside a pod",
            "create token",
        )?)?;
        let token = output.lines().last().context("no token")?;
        let user = shell.run(&format!("kubectl --token={token} auth whoami"))?;
        ensure!(
            user.contains("system:serviceaccount:heddle:heddle-host"),
            "{user}"
        );
        expect_permission(shell, "heddle-host", "patch nodes --subresource=status")?;

        shell.run(&block(
            "docs/operate/kubectl.md",
            "Grant permissions",
            "kubectl apply",
        )?)?;
        Ok(())
    })
}

fn install(shell: &Shell) -> Result {
    shell
        .run(&block(OPERATE, "Use Helm", "helm install")?)
        .map(drop)
}

/// Runs the manual's generic `helm upgrade` command with `options` in place of [`SET_EXAMPLE`].
fn set(shell: &Shell, options: &str) -> Result {
    let command = block(OPERATE, CONFIGURE, SET_EXAMPLE)?;
    shell.run(&command.replace(SET_EXAMPLE, options)).map(drop)
}

fn undo(shell: &Shell, key: &str) -> Result {
    let command = block(OPERATE, CONFIGURE, UNDO_EXAMPLE)?;
    shell
        .run(&command.replace(UNDO_EXAMPLE, &format!("{key}=null")))
        .map(drop)
}

fn edit_configmap(shell: &Shell) -> Result {
    let commands = block(OPERATE, CONFIGURE, "edit configmap")?;
    shell.run(&format!("{EDITOR}\n{commands}"))?;
    expect_state(shell, POLICIES_OFF)?;
    expect_state(shell, RESTARTED)
}

fn follow(shell: &Shell, guide: &str, heading: &str) -> Result {
    shell
        .run(&cluster_wide_commands(guide, heading)?.concat())
        .map(drop)
}

/// The command blocks in a guide's section, except those that need a node.
fn cluster_wide_commands(guide: &str, heading: &str) -> Result<Vec<String>> {
    let mut blocks = guide::commands(guide, heading)?;
    blocks.retain(|block| !block.starts_with("node=NODE"));
    Ok(blocks)
}

/// Returns the first command block that contains `text`, from the section `heading` of `page`.
fn block(page: &str, heading: &str, text: &str) -> Result<String> {
    guide::blocks(page, heading, "sh")?
        .into_iter()
        .find(|block| block.contains(text))
        .with_context(|| format!("{heading:?} of {page} has no command with {text:?}"))
}

/// Runs `command`, after checking that `page` quotes it as inline code.
fn run_inline(shell: &Shell, page: &str, command: &str) -> Result<String> {
    let text = fs::read_to_string(find::workspace().join(page))?;
    ensure!(
        text.contains(&format!("`{command}`")),
        "{page} lacks {command}"
    );
    shell.run(&command.replace("NAMESPACE", "default"))
}

fn expect_state(shell: &Shell, text: &str) -> Result {
    let state = shell.run(STATE)?;
    ensure!(state.contains(text), "no {text} in {state}");
    Ok(())
}

/// Whether `account`, a service account in Heddle's namespace, may perform `action` in all
/// namespaces.
fn may(shell: &Shell, account: &str, action: &str) -> Result<bool> {
    let question =
        format!("kubectl auth can-i {action} -A --as system:serviceaccount:heddle:{account}");
    Ok(shell.command(&question).output()?.status.success())
}

fn expect_permission(shell: &Shell, account: &str, action: &str) -> Result {
    ensure!(may(shell, account, action)?, "{account} may not {action}");
    Ok(())
}
