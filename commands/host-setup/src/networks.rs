//! `heddle networks create`: creates networks in each container runtime of this host, and changes their port lists.

mod port_lists;

use std::fmt;
use std::process::{Command, ExitCode};

use cli_common::output::{Failure, Result, print, print_error};
use cni::netavark::{self, CONFLIST_OPTION, DRIVER};
use cni::networks::{Access, Networks, PORTS_OPTION};
use host_facts::WantedNetwork;
use installer::Podman;
use node_api::config::Config;
use serde_json::Value;

use crate::process::output_of;
use crate::settings::Settings;
use crate::systemd::Unit;

/// Creates the missing networks, and changes the port lists that differ. All networks are checked for
/// conflicts before the first change.
pub async fn create(wanted: &[WantedNetwork], settings: &Settings) -> Result {
    WantedNetwork::check_distinct(wanted).map_err(Failure::usage)?;
    if !settings.read_text()?.names_cluster() {
        return Err(Failure::configuration(
            "this host is in no cluster: run `heddle init` or `heddle join` first",
        ));
    }
    let config = settings.load()?;
    check_supported(&config)?;
    let runtimes = Runtimes::find()?;
    if runtimes.usable.is_empty() {
        return Err(Failure::unavailable(runtimes.skipped.first().map_or(
            "this host has neither Docker nor podman 5: install one and run `heddle init`; with Nomad, name the network in HEDDLE_NETWORKS",
            String::as_str,
        )));
    }
    for skipped in &runtimes.skipped {
        print_error(&format!("warning: {skipped}"));
    }
    let steps = runtimes.steps(wanted, &config).await?;
    if steps.is_empty() {
        print("unchanged: all networks exist")?;
    }
    for Step {
        action,
        runtime,
        network,
    } in steps
    {
        let (outcome, verb, done) = match action {
            Action::Create => (
                runtime.create(network, &config).await,
                "create",
                "created the network",
            ),
            Action::ChangePorts => (
                runtime.change_ports(network, &config).await,
                "change",
                "changed the ports to",
            ),
        };
        outcome.map_err(|cause| {
            Failure::new(format!(
                "cannot {verb} the network {} for {runtime}: {cause}: see `heddle doctor`",
                network.name
            ))
        })?;
        print(&format!("{done} {network} for {runtime}"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Fails unless `names` and `source_check` are on. Without them, no container could start on a
/// user-defined network.
pub fn check_supported(config: &Config) -> Result<()> {
    if !config.names || !config.source_check {
        return Err(Failure::configuration(cni::admission::UNAVAILABLE));
    }
    Ok(())
}

/// The runtimes in which a network has to be created before containers can use it.
#[derive(Debug, Default)]
pub struct Runtimes {
    pub usable: Vec<Runtime>,
    /// For each installed runtime in which we cannot create networks, a message that says why.
    pub skipped: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
pub enum Runtime {
    Docker,
    Podman,
}

/// What a runtime needs to have a wanted network.
#[derive(Debug)]
pub struct Step<'a> {
    pub action: Action,
    pub runtime: Runtime,
    pub network: &'a WantedNetwork,
}

#[derive(Clone, Copy, Debug)]
pub enum Action {
    Create,
    ChangePorts,
}

impl Runtimes {
    pub fn find() -> Result<Self> {
        let mut runtimes = Self::default();
        if installer::has_docker() {
            if Runtime::Docker.is_running() || is_docker_expected()? {
                runtimes.usable.push(Runtime::Docker);
            } else {
                let cause = "Docker is switched off, so it gets no network: start it, and run this command again";
                runtimes.skipped.push(cause.to_owned());
            }
        }
        match Podman::find() {
            Some(podman) if podman.needs_driver() => runtimes.usable.push(Runtime::Podman),
            Some(Podman { version }) => runtimes.skipped.push(format!(
                "podman {version} can use only the network \"{DRIVER}\": upgrade to podman 5 for others"
            )),
            None => {}
        }
        Ok(runtimes)
    }

    /// # Errors
    /// Fails if a runtime already has a network with a wanted name but another driver or options that
    /// cannot change, or if a runtime's networks cannot be listed.
    pub async fn steps<'a>(
        &self,
        wanted: &'a [WantedNetwork],
        config: &Config,
    ) -> Result<Vec<Step<'a>>> {
        let mut steps = Vec::new();
        for &runtime in &self.usable {
            let existing = runtime.networks(config).await?;
            for network in wanted {
                let name = &network.name;
                let step = |action| Step {
                    action,
                    runtime,
                    network,
                };
                let difference = match existing.iter().find(|(other, _)| other == name) {
                    None => {
                        steps.push(step(Action::Create));
                        continue;
                    }
                    Some((_, Some(found))) if *found == network.definition => continue,
                    Some((_, Some(found))) if port_lists::differ(found, &network.definition) => {
                        steps.push(step(Action::ChangePorts));
                        continue;
                    }
                    Some((_, Some(found))) => format!("is {found}, not {}", network.definition),
                    Some((_, None)) => "has another driver".to_owned(),
                };
                let program = runtime.to_string().to_lowercase();
                return Err(Failure::new(format!(
                    "{runtime}'s network {name} {difference}: choose another name, or remove its containers and run `{program} network rm {name}`"
                )));
            }
        }
        Ok(steps)
    }
}

impl Runtime {
    /// Always true for podman, which has no daemon.
    pub fn is_running(self) -> bool {
        matches!(self, Self::Podman) || docker_driver::is_docker_running()
    }

    /// Lists the runtime's networks. Each entry has the network's name and its Heddle definition.
    /// The definition is `None` if the network uses another driver.
    async fn networks(self, config: &Config) -> Result<Vec<(String, Option<Networks>)>> {
        let listed = match self {
            Self::Docker => docker_driver::list_networks(config)
                .await
                .map_err(Failure::new),
            Self::Podman => networks_of_podman(),
        };
        listed.map_err(|cause| {
            Failure::unavailable(format!(
                "cannot list the networks of {self}: {cause}: make sure that it runs"
            ))
        })
    }

    /// The running containers come first, so that a repetition completes an interrupted change. Then
    /// they come again, for those that have started meanwhile.
    async fn change_ports(self, network: &WantedNetwork, config: &Config) -> Result<()> {
        let apply =
            || port_lists::apply_to_containers(&network.definition, config).map_err(Failure::new);
        apply()?;
        match self {
            Self::Docker => {
                docker_driver::change_ports(&network.name, network.definition.clone()).await?
            }
            Self::Podman => port_lists::change_for_podman(network)?,
        }
        apply()
    }

    async fn create(self, network: &WantedNetwork, config: &Config) -> Result<()> {
        let (name, ports) = (&network.name, network.ports());
        if let Self::Docker = self {
            let access = Access::of_flag(network.is_internal());
            return Ok(docker_driver::create_network(name, access, ports.as_deref()).await?);
        }
        let conflist = config.conflist_path();
        let mut podman = podman_network("create");
        podman.args(["--driver", DRIVER, "--opt"]);
        podman.arg(format!("{CONFLIST_OPTION}={}", conflist.display()));
        if let Some(ports) = ports {
            podman.arg(format!("--opt={PORTS_OPTION}={ports}"));
        }
        if network.is_internal() {
            podman.arg("--internal");
        }
        output_of(podman.arg(name)).map(drop)
    }
}

impl fmt::Display for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Docker => "Docker",
            Self::Podman => "podman",
        })
    }
}

/// Whether systemd will start dockerd, either at boot or through socket activation.
fn is_docker_expected() -> Result<bool> {
    let service = Unit::find("docker")?;
    let is_enabled = installer::has_systemd() && !service.is_disabled && !service.is_masked;
    Ok(is_enabled || Unit::find("docker.socket")?.is_started)
}

fn networks_of_podman() -> Result<Vec<(String, Option<Networks>)>> {
    let json = output_of(podman_network("ls").arg("--format=json"))?;
    let describe = |network: Value| {
        let in_cluster = (network["driver"] == DRIVER).then(|| netavark::networks(&network));
        let name = network["name"].as_str().unwrap_or_default();
        Ok((name.to_owned(), in_cluster.transpose()?))
    };
    let networks: Vec<Value> = serde_json::from_str(&json)?;
    networks.into_iter().map(describe).collect()
}

#[allow(
    clippy::disallowed_methods,
    reason = "podman has no daemon, so its command line is its interface"
)]
fn podman_network(verb: &str) -> Command {
    let mut podman = Command::new("podman");
    podman.args(["network", verb]);
    podman
}
