//! The Helm chart in `conf/helm/heddle` renders the same objects as the manifests in
//! `conf/kubernetes`.
mod conflicts;

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, ensure};
use lab::kubernetes::find_kind;
use lab::releases::PREVIOUS;
use lab::{Case, Need, Node, Output, Result, cases, find};
use serde_json::{Value, json};

/// An overlay of `conf/kubernetes` and a file of `distributions` in the chart.
const DISTRIBUTIONS: [&str; 7] = [
    "debian",
    "gke",
    "k3s",
    "kind",
    "microk8s",
    "openshift",
    "talos",
];

/// A helm that was built by `go install` assumes Kubernetes 1.20.
const TEMPLATE: &str = "template heddle CHART --kube-version 1.30.0";

pub fn cases() -> Vec<Case> {
    cases![
        [Need::Program("helm")];
        default_values_render_the_base,
        metrics_render_the_component: [Need::Program("kubectl")],
        services_render_the_component: [Need::Program("kubectl")],
        load_balancer_renders_the_component: [Need::Program("kubectl"), Need::Heddle],
        missing_values_are_accepted,
        reused_default_image_is_migrated,
        reused_defaults_of_the_previous_chart_change_nothing: [Need::Program("git")],
        egress_changes_only_the_configuration: [Need::Heddle],
        distributions_render_the_overlays: [Need::Program("kubectl")],
        values_reach_the_objects: [Need::Heddle],
        bpf_is_granted_only_where_it_is_used,
        values_for_services_reach_the_daemon_and_the_controller: [Need::Heddle],
        encryption_values_reach_the_daemon: [Need::Heddle],
        usual_values_reach_the_pods,
        examples_render_valid_configurations: [Need::Heddle],
        directories_of_the_configuration_are_mounted,
        invalid_values_are_rejected,
        conflicts::chart_refuses_what_the_daemon_refuses: [Need::Heddle],
        conflicts::chart_accepts_what_the_daemon_accepts: [Need::Heddle],
    ]
}

fn helm(arguments: &str) -> Result<Output> {
    let node = Node::new("helm")?;
    let chart = find::workspace().join("conf/helm/heddle").canonicalize()?;
    let arguments = arguments.replace("CHART", &chart.to_string_lossy());
    node.command("helm")
        .args(arguments.split_whitespace())
        .output()
}

/// The objects that the chart renders with these options.
fn rendered(options: &str) -> Result<Vec<Value>> {
    let output = helm(&format!("{TEMPLATE} {options}"))?;
    ensure!(output.status.success(), "{options}: {output:?}");
    ensure!(!output.stderr.contains("symbolic link"), "{output:?}");
    objects(&output.stdout)
}

/// The objects of a manifest, sorted.
fn objects(yaml: &str) -> Result<Vec<Value>> {
    let mut objects: Vec<Value> = serde_saphyr::from_multiple(yaml)?;
    objects.retain(|object| !object.is_null());
    objects.sort_by_key(|object| format!("{}{}", object["kind"], object["metadata"]["name"]));
    Ok(objects)
}

fn expect_equal(chart: &[Value], manifests: &[Value]) -> Result {
    ensure!(chart.len() == manifests.len(), "{chart:#?}\n{manifests:#?}");
    for (chart, manifest) in chart.iter().zip(manifests) {
        ensure!(
            chart == manifest,
            "chart: {chart:#}\nmanifest: {manifest:#}"
        );
    }
    Ok(())
}

fn default_values_render_the_base() -> Result {
    let output = helm("lint --strict CHART")?;
    ensure!(output.status.success(), "{output:?}");
    let manifests = fs::read_to_string(find::workspace().join("conf/kubernetes/heddle.yaml"))?;
    expect_equal(&rendered("")?, &objects(&manifests)?)?;
    let output = helm("show chart CHART")?;
    let version = format!("\nversion: {}\n", env!("CARGO_PKG_VERSION"));
    ensure!(output.stdout.contains(&version), "{output:?}");
    Ok(())
}

/// Except for the annotation that restarts the daemons after a change of the configuration.
fn distributions_render_the_overlays() -> Result {
    for name in DISTRIBUTIONS {
        let overlay = find::workspace()
            .join("conf/kubernetes/overlays")
            .join(name);
        let overlay = kustomized(&overlay.canonicalize()?).context(name)?;
        let mut chart = rendered(&format!("--values CHART/distributions/{name}.yaml"))?;
        for object in &mut chart {
            if let Some(metadata) = object.pointer_mut("/spec/template/metadata") {
                metadata
                    .as_object_mut()
                    .context("no object")?
                    .remove("annotations");
            }
        }
        expect_equal(&chart, &overlay).context(name)?;
    }
    Ok(())
}

/// The objects of the base with a component.
fn with_component(name: &str) -> Result<Vec<Value>> {
    let directory = tempfile::tempdir()?;
    let manifests = find::workspace().join("conf/kubernetes").canonicalize()?;
    symlink(manifests, directory.path().join("kubernetes"))?;
    fs::write(
        directory.path().join("kustomization.yaml"),
        format!("resources: [kubernetes/base]\ncomponents: [kubernetes/components/{name}]\n"),
    )?;
    kustomized(directory.path())
}

fn services_render_the_component() -> Result {
    expect_equal(
        &rendered("--set services.enabled=true")?,
        &with_component("services")?,
    )
}

fn load_balancer_renders_the_component() -> Result {
    let mut chart = rendered(
        "--set loadBalancer.enabled=true,loadBalancer.class=example.org/lan,loadBalancer.pools[0].name=lan \
         --set loadBalancer.pools[0].addresses={192.0.2.8-192.0.2.9,fd00::/120}",
    )?;
    let config = checked_configuration(&chart)?;
    for value in ["example.org/lan", "192.0.2.8-192.0.2.9", "fd00::/120"] {
        ensure!(config.contains(value), "{config}");
    }
    // Changed pools restart daemons and controller.
    for object in &mut chart {
        if let Some(Value::Object(metadata)) = object.pointer_mut("/spec/template/metadata") {
            let annotations = metadata.remove("annotations").unwrap_or_default();
            ensure!(annotations["heddle.dev/config"].is_string(), "{object:#}");
        }
    }
    let mut component = with_component("load-balancer")?;
    for objects in [&mut chart, &mut component] {
        objects.retain(|object| object["kind"] != "ConfigMap");
    }
    expect_equal(&chart, &component)
}

/// With `--reuse-values`, Helm does not add the defaults of new keys.
fn missing_values_are_accepted() -> Result {
    let objects = rendered("--set services=null,apiServers=null,loadBalancer=null,config=null")?;
    expect_equal(&objects, &rendered("")?)
}

/// `--reuse-values` replaces the chart's defaults with the installed chart's. A new default
/// therefore needs a new key, whose absence selects it.
fn reused_defaults_of_the_previous_chart_change_nothing() -> Result {
    let directory = tempfile::tempdir()?;
    let script = format!(
        "cp -r {workspace}/conf/helm/heddle {chart}
         git -C {workspace} -c safe.directory='*' show {PREVIOUS}:conf/helm/heddle/values.yaml >{chart}/values.yaml",
        workspace = find::workspace().canonicalize()?.display(),
        chart = directory.path().join("heddle").display(),
    );
    Node::new("copy")?
        .command("sh")
        .args(["-ec", &script])
        .ok()?;
    let chart = directory.path().join("heddle");
    let output = helm(&TEMPLATE.replace("CHART", &chart.to_string_lossy()))?;
    ensure!(output.status.success(), "{output:?}");
    expect_equal(&objects(&output.stdout)?, &rendered("")?)
}

/// If `--reuse-values` carries over an old chart's default image, that image is replaced. An image
/// that the user chose is kept.
fn reused_default_image_is_migrated() -> Result {
    const IMAGE: &str = "localhost/heddle:0.3.0";
    let reused = rendered(&format!("--set enabled=null,image={IMAGE}"))?;
    expect_equal(&reused, &rendered("")?)?;
    let chosen = rendered(&format!("--set image={IMAGE}"))?;
    let pod = &find_kind(&chosen, "DaemonSet")?["spec"]["template"]["spec"];
    ensure!(pod["containers"][0]["image"] == IMAGE, "{pod}");
    Ok(())
}

fn egress_changes_only_the_configuration() -> Result {
    let values = |egress: &str| {
        format!(
            "loadBalancer: {{enabled: true, pools: [{{name: lan, addresses: [192.0.2.200/30]}}], egress: {egress}}}"
        )
    };
    let mut off = rendered_with(&values("false"))?;
    expect_equal(&off, &rendered_with(&values("null"))?)?;
    let mut on = rendered_with(&values("true"))?;
    let shown = checked_configuration(&on)?;
    ensure!(shown.contains("egress = true"), "{shown}");
    // The pods have a hash of the configuration.
    for objects in [&mut off, &mut on] {
        objects.retain(|object| {
            !matches!(
                object["kind"].as_str(),
                Some("ConfigMap" | "DaemonSet" | "Deployment")
            )
        });
    }
    expect_equal(&on, &off)?;
    let refusal = helm("template heddle CHART --set loadBalancer.egress=true")?.stderr;
    ensure!(refusal.contains("loadBalancer.enabled is not"), "{refusal}");
    Ok(())
}

fn metrics_render_the_component() -> Result {
    let options = "--set metrics.enabled=true --set metrics.podMonitor=true";
    expect_equal(&rendered(options)?, &with_component("metrics")?)?;

    let objects = rendered("--set metrics.enabled=true --set metrics.port=9100")?;
    ensure!(find_kind(&objects, "PodMonitor").is_err(), "{objects:#?}");
    let daemon = &find_kind(&objects, "DaemonSet")?["spec"]["template"]["spec"]["containers"][0];
    ensure!(
        daemon["env"][0]["value"] == "9100" && daemon["ports"][0]["containerPort"] == 9100,
        "{daemon:#}"
    );
    Ok(())
}

/// The objects of a kustomization. kubectl warns about deprecated fields.
fn kustomized(directory: &Path) -> Result<Vec<Value>> {
    let node = Node::new("kustomize")?;
    let mut kustomize = node.command("kubectl");
    let output = kustomize.arg("kustomize").arg(directory).output()?;
    ensure!(
        output.status.success() && output.stderr.is_empty(),
        "{output:?}"
    );
    objects(&output.stdout)
}

fn configuration(objects: &[Value]) -> Result<&str> {
    let config = &find_kind(objects, "ConfigMap")?["data"]["heddle.toml"];
    config.as_str().context("no text")
}

/// The output of `heddle config check`, with the DaemonSet's literal variables.
fn checked_configuration(objects: &[Value]) -> Result<String> {
    let config = configuration(objects)?;
    let node = Node::new("config")?;
    node.run(|| fs::write("/etc/heddle.toml", config))?;
    let mut check = node.command(find::heddle()?);
    let daemon = &find_kind(objects, "DaemonSet")?["spec"]["template"]["spec"]["containers"][0];
    for variable in daemon["env"].as_array().context("no variables")? {
        if let (Some(name), Some(value)) = (variable["name"].as_str(), variable["value"].as_str()) {
            check.env(name, value);
        }
    }
    check
        .args(["--config", "/etc/heddle.toml", "config", "check"])
        .ok()
}

fn bpf_is_granted_only_where_it_is_used() -> Result {
    for (options, is_granted) in [
        ("", true),
        ("--set networkPolicy=false", false),
        ("--set config.disabled_guards={missing_rules}", false),
    ] {
        let objects = rendered(&format!("--set fastPath=false {options}"))?;
        let pod = &find_kind(&objects, "DaemonSet")?["spec"]["template"]["spec"];
        let added = pod["containers"][0]["securityContext"]["capabilities"]["add"].to_string();
        ensure!(added.contains("BPF") == is_granted, "{options}: {added}");
    }
    Ok(())
}

fn values_reach_the_objects() -> Result {
    let options = "--set image=example.org/heddle:1 --set clusterCidrs={10.5.0.0/16,fd05::/48} --set networkPolicy=false \
                   --set fastPath=false --set http.address=0.0.0.0 --set http.port=9000 --set config.vni=7 \
                   --set resources.limits.memory=64Mi --set nodeSelector.pool=a --set tolerations=null \
                   --set apiServers={https://[fd05::1]:6443} --set flows.history=true --set flows.logGroup=9 \
                   --set trustedResolvers={10.96.0.10,fd96::10}";
    let objects = rendered(options)?;
    let shown = checked_configuration(&objects)?;
    for line in [
        "cluster_cidrs = [\"10.5.0.0/16\", \"fd05::/48\"]\n",
        "network_policy = false\n",
        "fast_path = false\n",
        "flow_history = true\n",
        "flow_log_group = 9\n",
        "trusted_resolvers = [\"10.96.0.10\", \"fd96::10\"]\n",
        "http = \"0.0.0.0:9000\"\n",
        "vni = 7\n",
        "api_servers = [\"https://[fd05::1]:6443\"]\n",
    ] {
        ensure!(shown.contains(line), "no {line:?} in {shown}");
    }
    let template = &find_kind(&objects, "DaemonSet")?["spec"]["template"];
    ensure!(
        template["metadata"]["annotations"]["heddle.dev/config"].is_string(),
        "{template:#}"
    );
    let pod = &template["spec"];
    let daemon = &pod["containers"][0];
    for (value, expected) in [
        (&pod["initContainers"][0]["image"], "example.org/heddle:1"),
        (&daemon["image"], "example.org/heddle:1"),
        (&daemon["readinessProbe"]["httpGet"]["host"], "127.0.0.1"),
        (&daemon["resources"]["limits"]["memory"], "64Mi"),
        (&pod["nodeSelector"]["pool"], "a"),
    ] {
        ensure!(value == expected, "{value}, not {expected}: {pod:#}");
    }
    ensure!(
        daemon["securityContext"]["capabilities"]["add"]
            == json!(["NET_ADMIN", "NET_BIND_SERVICE", "DAC_OVERRIDE"]),
        "{daemon:#}"
    );
    ensure!(
        daemon["livenessProbe"]["httpGet"]["port"] == 9000,
        "{daemon:#}"
    );
    Ok(())
}

/// The objects for a values file.
fn rendered_with(values: &str) -> Result<Vec<Value>> {
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(values.as_bytes())?;
    rendered(&format!("--values {}", file.path().display())).with_context(|| values.to_owned())
}

fn usual_values_reach_the_pods() -> Result {
    let objects = rendered_with(
        "{imagePullSecrets: [{name: registry}], imagePullPolicy: Always, affinity: {nodeAffinity: {}}, priorityClassName: high,
          commonLabels: {team: a}, commonAnnotations: {note: b}, podLabels: {app.kubernetes.io/name: other, tier: c},
          podAnnotations: {scrape: 'true'}, env: [{name: HEDDLE_LOG, value: debug}], updateStrategy: {type: OnDelete},
          disabledProtections: [admissionPolicy], seLinuxOptions: {type: super_t}, config: {vni: 2}}",
    )?;
    for object in &objects {
        assert_eq!(object["metadata"]["labels"]["team"], "a");
        assert_eq!(object["metadata"]["annotations"]["note"], "b");
    }
    let secrets = json!([{"name": "registry"}]);
    assert_eq!(
        find_kind(&objects, "ServiceAccount")?["imagePullSecrets"],
        secrets
    );
    ensure!(find_kind(&objects, "ValidatingAdmissionPolicyBinding").is_err());
    let daemonset = &find_kind(&objects, "DaemonSet")?["spec"];
    assert_eq!(daemonset["updateStrategy"], json!({"type": "OnDelete"}));
    let template = &daemonset["template"];
    for (pointer, expected) in [
        (
            "/metadata/labels",
            json!({"app.kubernetes.io/name": "heddle", "team": "a", "tier": "c"}),
        ),
        ("/metadata/annotations/scrape", json!("true")),
        ("/spec/imagePullSecrets", secrets),
        ("/spec/affinity", json!({"nodeAffinity": {}})),
        ("/spec/priorityClassName", json!("high")),
        (
            "/spec/securityContext/seLinuxOptions",
            json!({"type": "super_t", "level": "s0"}),
        ),
        ("/spec/initContainers/0/imagePullPolicy", json!("Always")),
        ("/spec/containers/0/imagePullPolicy", json!("Always")),
        ("/spec/containers/0/env/2/value", json!("debug")),
    ] {
        assert_eq!(template.pointer(pointer), Some(&expected), "{pointer}");
    }
    assert!(template["metadata"]["annotations"]["heddle.dev/config"].is_string());
    Ok(())
}

fn values_for_services_reach_the_daemon_and_the_controller() -> Result {
    let placement = json!({"nodeSelector": {"role": "edge"}, "tolerations": [{"operator": "Exists"}], "affinity": {"nodeAffinity": {}}});
    let mut balancer = placement.clone();
    balancer["enabled"] = json!(true);
    balancer["resources"] = json!({"limits": {"memory": "64Mi"}});
    balancer["pools"] = json!([{"name": "a", "addresses": ["192.0.2.8/29"], "namespaces": ["shop"], "node_selectors": [{"a.b/c": "d"}], "interfaces": ["eth1"]}]);
    let services = json!({"externalIPRanges": ["::/0"], "nodePortAddresses": ["::/0"], "conntrack": {"min": 2_000_000}});
    let objects =
        rendered_with(&json!({"services": services, "loadBalancer": balancer}).to_string())?;
    let pod = &find_kind(&objects, "Deployment")?["spec"]["template"]["spec"];
    for (key, value) in placement.as_object().context("no object")? {
        assert_eq!(pod[key], *value);
    }
    assert_eq!(pod["containers"][0]["resources"], balancer["resources"]);
    let config = checked_configuration(&objects)?.to_string();
    for line in [
        "external_ip_ranges = [\"::/0\"]",
        "node_port_addresses = [\"::/0\"]",
        "min = 2000000",
        "\"a.b/c\" = \"d\"",
    ] {
        ensure!(config.contains(line), "{line}: {config}");
    }
    Ok(())
}

/// "off" and "preferred" are passed on unchanged, because the daemon converts them.
fn encryption_values_reach_the_daemon() -> Result {
    for (options, expected) in [
        ("--set config.encryption=null", None),
        ("--set config.encryption=off", Some("encryption = \"off\"")),
        (
            "--set config.encryption=false",
            Some("encryption = \"off\""),
        ),
        (
            "--set config.encryption=preferred",
            Some("encryption = \"preferred\""),
        ),
        (
            "--set config.trusted_networks={}",
            Some("trusted_networks = []"),
        ),
        (
            "--set-json config.trusted_networks=[]",
            Some("trusted_networks = []"),
        ),
    ] {
        let objects = rendered(options)?;
        let is_relevant =
            |line: &&str| line.starts_with("encryption") || line.starts_with("trusted");
        let line = configuration(&objects)?.lines().find(is_relevant);
        assert_eq!(line, expected, "{options}");
        checked_configuration(&objects).context(options)?;
    }
    Ok(())
}

/// An example is the end of a comment in `values.yaml`, and applies to the next key.
fn examples_render_valid_configurations() -> Result {
    let values = fs::read_to_string(find::workspace().join("conf/helm/heddle/values.yaml"))?;
    let mut examples = vec!["config: {encryption: required}".to_owned()];
    let mut pending = Vec::new();
    for line in values.lines() {
        if let Some((_, example)) = line.split_once("for example ") {
            pending.push(example.trim_end_matches('.'));
        } else if let Some((key, _)) = line.split_once(':').filter(|_| !line.starts_with('#')) {
            examples.extend(pending.drain(..).map(|example| format!("{key}: {example}")));
        }
    }
    assert!(examples.len() > 5, "{examples:?}");
    for example in examples {
        checked_configuration(&rendered_with(&example)?).context(example)?;
    }
    Ok(())
}

fn directories_of_the_configuration_are_mounted() -> Result {
    let objects = rendered("--set config.state_dir=/a,config.run_dir=/b,config.cni_conf_dir=/c")?;
    let pod = &find_kind(&objects, "DaemonSet")?["spec"]["template"]["spec"];
    for (name, path) in [("state", "/a"), ("run", "/b"), ("cni-conf", "/c")] {
        for (list, pointer) in [
            (&pod["volumes"], "/hostPath/path"),
            (&pod["containers"][0]["volumeMounts"], "/mountPath"),
        ] {
            let mut entries = list.as_array().into_iter().flatten();
            let entry = entries.find(|entry| entry["name"] == name).context(name)?;
            ensure!(entry.pointer(pointer) == Some(&json!(path)), "{entry:#}");
        }
    }
    Ok(())
}

fn invalid_values_are_rejected() -> Result {
    for (option, key) in [
        ("clusterCidrs={10.5.0.0}", "clusterCidrs"),
        ("clusterCIDRs={10.5.0.0/16}", "clusterCIDRs"),
        ("directories.plugins=opt", "plugins"),
        ("http.port=0", "port"),
        ("apiServers={192.0.2.1:6443}", "apiServers"),
        ("services.enable=true", "enable"),
        ("loadBalancer.enabled=true", "loadBalancer.pools"),
        ("config.membership=gossip", "membership"),
        ("config.encryption=true", "encryption"),
        ("config.trusted_networks=10.0.0.0/8", "trusted_networks"),
        ("networkPolicy=null", "networkPolicy"),
        ("fastPath=null", "fastPath"),
    ] {
        let output = helm(&format!("{TEMPLATE} --set {option}"))?;
        ensure!(
            !output.status.success() && output.stderr.contains(key),
            "{option}: {output:?}"
        );
    }
    Ok(())
}
