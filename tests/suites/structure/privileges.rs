//! The page of the privileges, from the systemd units and the manifests.
use std::fmt::Write;

use lab::Result;
use serde_json::Value;

use crate::manifests::{self, Object, items, text};
use crate::tree;

pub fn page() -> Result<String> {
    let objects = manifests::objects()?;
    Ok(format!(
        "[Security](../concepts/security.md#privileges) explains why Heddle needs these privileges. The plugins run with the privileges of the container runtime.\n\n\
         ## Capabilities of the units\n\n| unit | capabilities | purpose |\n|---|---|---|\n{}\n\
         ## Capabilities of the containers\n\nThe Helm chart grants the same capabilities as these manifests. It omits `CAP_BPF` if none of `fastPath`, `networkPolicy` and \
         `loadBalancer` is enabled. `networkPolicy` needs it only for the guard `missing_rules`.\n\n| file | container | capabilities | host namespaces |\n|---|---|---|---|\n{}\n\
         ## Kubernetes RBAC permissions\n{}",
        units()?,
        containers(&objects)?,
        roles(&objects)?
    ))
}

fn units() -> Result<String> {
    let mut rows = String::new();
    for file in tree::files("conf", "service") {
        let unit = tree::read(&file);
        let lists = unit
            .lines()
            .filter_map(|line| line.strip_prefix("CapabilityBoundingSet="));
        let capabilities = if unit.contains("\nCapabilityBoundingSet=") {
            list(lists.flat_map(str::split_whitespace))
        } else {
            "all".to_owned()
        };
        let comments = unit
            .lines()
            .take_while(|line| !line.starts_with("CapabilityBoundingSet="))
            .collect::<Vec<_>>();
        let mut purpose: Vec<_> = comments
            .iter()
            .rev()
            .map_while(|line| line.strip_prefix("# "))
            .collect();
        purpose.reverse();
        let purpose = purpose.join(" ");
        writeln!(
            rows,
            "| [{}](../../{}) | {capabilities} | {purpose} |",
            file.strip_prefix("conf")?.display(),
            file.display()
        )?;
    }
    Ok(rows)
}

fn containers(objects: &[Object]) -> Result<String> {
    let mut rows = String::new();
    for object in objects {
        let link = object.link();
        let shared = ["hostNetwork", "hostPID", "hostIPC"].into_iter();
        let shared = list(shared.filter(|field| object.pod()[field] == true));
        for container in object.containers() {
            let context = &container["securityContext"];
            // A patch has no image, and changes the privileges only if it names them.
            if !container["image"].is_null() || !context.is_null() {
                writeln!(
                    rows,
                    "| {link} | `{}` | {} | {shared} |",
                    text(&container["name"]),
                    capabilities(context)
                )?;
            }
        }
        for patch in
            items(&object.content).filter(|patch| text(&patch["path"]).contains("securityContext"))
        {
            let path = text(&patch["path"]).trim_start_matches("/spec/template/spec/");
            let granted = match path.strip_suffix("/securityContext") {
                Some(container) => format!("`{container}` | {}", capabilities(&patch["value"])),
                None => format!("`{path}` | `{}`", patch["value"]),
            };
            writeln!(rows, "| {link} | {granted} | unchanged |")?;
        }
    }
    Ok(rows)
}

fn capabilities(context: &Value) -> String {
    if context["privileged"] == true {
        return "all (privileged)".to_owned();
    }
    let added = items(&context["capabilities"]["add"]);
    let added = list(added.map(|name| format!("CAP_{}", text(name))));
    if items(&context["capabilities"]["drop"]).any(|name| name == "ALL") {
        added
    } else {
        format!("the defaults of the runtime, and {added}")
    }
}

fn roles(objects: &[Object]) -> Result<String> {
    let mut sections = String::new();
    for object in objects {
        let (role, link) = (&object.content, object.link());
        let (kind, name) = (text(&role["kind"]), text(&role["metadata"]["name"]));
        let namespace = role["metadata"]["namespace"].as_str();
        let namespace = namespace
            .map(|name| format!(" in `{name}`"))
            .unwrap_or_default();
        if kind.ends_with("Role") {
            writeln!(
                sections,
                "\n{kind} `{name}`{namespace}, from {link}:\n\n| resources | verbs |\n|---|---|"
            )?;
            for rule in items(&role["rules"]) {
                writeln!(
                    sections,
                    "| {} | {} |",
                    resources(rule),
                    list(items(&rule["verbs"]).map(text))
                )?;
            }
        } else if kind.ends_with("RoleBinding") {
            let bound = &role["roleRef"]["name"];
            let is_own = |other: &Object| {
                other.content["kind"] == role["roleRef"]["kind"]
                    && other.content["metadata"]["name"] == *bound
            };
            if !objects.iter().any(is_own) {
                writeln!(
                    sections,
                    "\n{kind} `{name}`{namespace}, from {link}, grants the existing role `{}`.",
                    text(bound)
                )?;
            }
        }
    }
    Ok(sections)
}

/// As kubectl writes them: `RESOURCE.GROUP`.
fn resources(rule: &Value) -> String {
    let qualified = items(&rule["apiGroups"]).flat_map(|group| {
        let resources = items(&rule["resources"]);
        resources.map(move |resource| {
            format!("{}.{}", text(resource), text(group))
                .trim_end_matches('.')
                .to_owned()
        })
    });
    let all =
        list(qualified.chain(items(&rule["nonResourceURLs"]).map(|url| text(url).to_owned())));
    if rule["resourceNames"].is_null() {
        all
    } else {
        format!(
            "{all} named {}",
            list(items(&rule["resourceNames"]).map(text))
        )
    }
}

fn list(names: impl Iterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<String> = names.map(|name| format!("`{}`", name.as_ref())).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}
