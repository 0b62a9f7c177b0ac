//! The chart under Helm 3 and Helm 4, with an API server that has no controllers.
pub mod manual;

use std::time::Duration;

use anyhow::Context;
use lab::kubernetes::{ControlPlane, Kubectl};
use lab::releases::PREVIOUS;
use lab::{Command, Fabric, Need, Result, find, oci, wait};

use crate::tutorial::checkout;

const HELM_3: &str = "helm";
const HELM_4: &str = "helm4";
pub const NEEDS: [Need; 2] = [Need::Program(HELM_3), Need::Program(HELM_4)];

/// The scripts' working directory. It contains `helm` and a copy of `conf`.
const DIRECTORY: &str = "/run/checkout";
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(120);
const STATE: &str = "kubectl get namespace heddle -o 'jsonpath={.status.phase} '
    kubectl -n heddle get daemonset heddle -o 'jsonpath={.spec.template.spec.containers[0].image}'";

/// An administrator's shell for an empty cluster.
struct Shell {
    kubectl: Kubectl,
    /// The program that the command `helm` runs.
    helm: &'static str,
}

impl Shell {
    /// Prepares a script. Without controllers no rollout ever finishes, so `rollout status` is
    /// replaced by `get`.
    fn command(&self, script: &str) -> Command {
        let script = script.replace("rollout status", "get");
        let script = format!("cd {DIRECTORY}\nPATH={DIRECTORY}:$PATH\n{script}");
        let mut command = self.kubectl.script(&script);
        command.deadline(SCRIPT_TIMEOUT);
        command
    }

    fn run(&self, script: &str) -> Result<String> {
        self.command(script).ok()
    }
}

fn with_shell(helm: &'static str, body: impl Fn(&Shell) -> Result) -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let control_plane = ControlPlane::without_controllers(&fabric)?;
    let kubectl = control_plane.kubectl();
    let program = find::program(helm).context(helm)?;
    let setup = format!(
        "mkdir {DIRECTORY}\ncp -r {}/conf {DIRECTORY}\nln -s {} {DIRECTORY}/helm",
        checkout()?,
        program.display()
    );
    kubectl.script(&setup).ok()?;
    let shell = Shell { kubectl, helm };
    let version = shell.run("helm version --short")?;
    let major = if helm == HELM_4 { "v4." } else { "v3." };
    anyhow::ensure!(version.starts_with(major), "{helm} is {version}");
    body(&shell).with_context(|| format!("with Helm {version}"))
}

/// Runs `body` with Helm 3 and with Helm 4, each on a new cluster.
fn with_each_helm(body: impl Fn(&Shell) -> Result) -> Result {
    with_shell(HELM_3, &body)?;
    with_shell(HELM_4, &body)
}

/// Runs the script on a new cluster, and expects Heddle's namespace and a DaemonSet with this
/// version's image.
fn expect_installation(script: &str) -> Result {
    with_each_helm(|shell| {
        shell.run(script)?;
        let expected = format!("Active {}", oci::HEDDLE);
        assert_eq!(shell.run(STATE)?, expected, "{}: {script}", shell.helm);
        Ok(())
    })
}

pub fn namespace_may_exist_or_be_created_by_helm() -> Result {
    expect_installation(
        "helm install heddle conf/helm/heddle --namespace heddle --create-namespace
         helm uninstall heddle --namespace heddle
         helm install heddle conf/helm/heddle --namespace heddle --set enabled=true
         helm upgrade heddle conf/helm/heddle --namespace heddle --reuse-values",
    )
}

pub fn upgrade_keeps_the_namespace_and_replaces_the_image() -> Result {
    expect_installation(&format!(
        "git -C {} -c safe.directory='*' archive {PREVIOUS} conf | tar -x -C /run
         helm install heddle /run/conf/helm/heddle
         helm upgrade heddle conf/helm/heddle --reuse-values
         helm upgrade heddle conf/helm/heddle --reuse-values --set metrics.enabled=true",
        checkout()?
    ))
}

/// The charts from 0.2.0 to 0.6.0 have `admissionPolicy: false` among their defaults.
pub fn reused_values_of_earlier_charts_keep_the_admission_policy() -> Result {
    const BINDINGS: &str = "kubectl get validatingadmissionpolicybindings -o name";
    const UPGRADE: &str = "helm upgrade heddle conf/helm/heddle";
    with_each_helm(|shell| {
        for release in ["322f57a", "8ead46c2", "0b3aa207", "d0feab5c"] {
            shell.run(&format!(
                "rm -rf /run/conf; git -C {} -c safe.directory='*' archive {release} conf | tar -x -C /run
                 helm upgrade --install --reset-values heddle /run/conf/helm/heddle",
                checkout()?
            ))?;
            assert_eq!(shell.run(BINDINGS)?, "", "{release}");
            shell.run(&format!("{UPGRADE} --reuse-values"))?;
            assert_eq!(shell.run(BINDINGS)?.lines().count(), 2, "{release}");
        }
        let former = format!("{UPGRADE} --reset-then-reuse-values --set admissionPolicy=false");
        let refusal = shell.command(&former).output()?.stderr;
        anyhow::ensure!(refusal.contains("has been replaced"), "{refusal}");
        let opt_out = "--set 'disabledProtections={admissionPolicy}'";
        shell.run(&format!("{UPGRADE} --reuse-values {opt_out}"))?;
        assert_eq!(shell.run(BINDINGS)?, "");
        Ok(())
    })
}

pub fn admission_policy_follows_namespace_and_prefix() -> Result {
    with_shell(HELM_3, |shell| {
        shell.run(
            r#"printf 'resources: [conf/kubernetes/base]\nnamespace: net\nnamePrefix: my-\n' >kustomization.yaml
               kubectl apply -k .
               echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}' | kubectl create -f -"#,
        )?;
        let user = "--as system:serviceaccount:net:my-heddle";
        let patch = format!(
            r#"kubectl {user} --as-group system:masters patch node n1 --subresource status --dry-run=server -p '{{"metadata": {{"annotations": {{"a": "b"}}}}}}'"#
        );
        wait::until(SCRIPT_TIMEOUT, "refusal", || {
            let refusal = shell.command(&patch).output()?.stderr;
            anyhow::ensure!(refusal.contains("my-heddle-own-node"), "{refusal}");
            Ok(())
        })?;
        let read = "auth can-i -n kube-system get configmap/kubeadm-config";
        shell.run(&format!("kubectl {user} {read}")).map(drop)
    })
}

pub fn client_side_and_server_side_apply_agree() -> Result {
    with_shell(HELM_3, |shell| {
        let script = "echo 'resources: [conf/kubernetes/base]' >kustomization.yaml
            echo 'components: [conf/kubernetes/components/services, conf/kubernetes/components/load-balancer]' >>kustomization.yaml
            for way in '' --server-side '' '--server-side --field-manager=other' ''; do kubectl apply $way -k .; done";
        shell.run(script).map(drop)
    })
}
