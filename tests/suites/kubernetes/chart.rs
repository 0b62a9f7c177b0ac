//! Helm's conventions, with an API server that has no controllers.
use lab::kubernetes::ControlPlane;
use lab::releases::PREVIOUS;
use lab::{Fabric, Result, oci};

use crate::tutorial::checkout;

const STATE: &str = "kubectl get namespace heddle -o 'jsonpath={.status.phase} '
    kubectl -n heddle get daemonset heddle -o 'jsonpath={.spec.template.spec.containers[0].image}'";

/// After the script, a new cluster has the namespace and this version's image.
fn expect_installation(script: &str) -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let control_plane = ControlPlane::without_controllers(&fabric)?;
    let kubectl = control_plane.kubectl();
    kubectl
        .script(&format!("cd {}\n{script}", checkout()?))
        .ok()?;
    assert_eq!(
        kubectl.script(STATE).ok()?,
        format!("Active {}", oci::HEDDLE),
        "{script}"
    );
    Ok(())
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
        "git -c safe.directory='*' archive {PREVIOUS} conf | tar -x -C /run
         helm install heddle /run/conf/helm/heddle
         helm upgrade heddle conf/helm/heddle --reuse-values
         helm upgrade heddle conf/helm/heddle --reuse-values --set metrics.enabled=true"
    ))
}
