//! BGP software on the router between the nodes.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::overlay::{Cluster, Member, NODES};
use lab::{Daemon, Result, Space, find, wait};

/// The AS numbers of the nodes and of the router.
pub const ASN: u32 = 64512;
pub const ROUTER_ASN: u32 = 64500;
/// How long a router may take to get the routes of a node that is connected.
pub const TIMEOUT: Duration = Duration::from_secs(40);

/// Three nodes with static membership and native routing, each with a BGP session with its router.
/// `options` are further keys of the peer.
pub fn nodes(options: impl Fn(&str) -> String) -> Result<Cluster> {
    let mut cluster = prepared_nodes(ROUTER_ASN, options)?;
    cluster.start()?;
    Ok(cluster)
}

/// The same with another AS number of the router. The daemons are not started.
pub fn prepared_nodes(router_asn: u32, options: impl Fn(&str) -> String) -> Result<Cluster> {
    let cluster = Cluster::with(|name, switch| {
        format!(
            "membership = \"static\"\nrouting = \"native\"\ndirect_access = [\"0.0.0.0/0\", \"::/0\"]\n\
             [bgp]\nasn = {ASN}\n[[bgp.peers]]\n\
             address = \"192.0.{switch}.1\"\nasn = {router_asn}\n{}",
            options(name)
        )
    })?;
    cluster.write_nodes(&NODES)?;
    Ok(cluster)
}

/// The example in this section of `docs/guides/bgp.md`, for the addresses of the lab.
pub fn documented(heading: &str) -> Result<String> {
    let page = fs::read_to_string(find::workspace().join("docs/guides/bgp.md"))?;
    let mut sections = page.split("\n### ");
    let section = sections.find(|section| section.lines().next() == Some(heading));
    let block = section.and_then(|section| section.split("```").nth(1));
    let block =
        block.with_context(|| format!("docs/guides/bgp.md has no example for {heading}"))?;
    let block = block.replace("192.0.2.0/24", "192.0.0.0/16");
    Ok(block.replace("fd00:32::/48", "fd32::/48"))
}

/// BIRD, which writes the routes of the nodes to the kernel.
#[derive(Debug)]
pub struct Bird {
    space: Space,
    directory: tempfile::TempDir,
    daemon: Daemon,
}

impl Bird {
    /// Starts BIRD with sessions to all nodes. In the AS of the nodes, it is a route reflector.
    /// `options` are further statements for each session.
    pub fn start(cluster: &Cluster, asn: u32, options: &str) -> Result<Bird> {
        let (kind, export) = match asn {
            ASN => ("rr client;", "where source = RTS_BGP"),
            _ => ("", "none"),
        };
        let channels = |export: &str| {
            let families = ["ipv4", "ipv6"].into_iter();
            families
                .map(|family| format!("{family} {{ import all; export {export}; }}; "))
                .collect::<String>()
        };
        let nodes = NODES.iter().map(|(name, endpoints, _)| {
            format!(
                "protocol bgp {name} {{ local as {asn}; neighbor {} as {ASN}; {kind} graceful restart on;\n\
                 connect delay time 1; error wait time 1, 2; debug {{ events }}; {options}\n{} }}\n",
                endpoints[0],
                channels(export)
            )
        });
        let config = format!(
            "log stderr all; router id 192.0.1.1; protocol device {{}} protocol direct {{ ipv4; ipv6; }}\n\
             protocol kernel {{ graceful restart on; ipv4 {{ export where source = RTS_BGP; }}; }}\n\
             protocol kernel {{ graceful restart on; ipv6 {{ export where source = RTS_BGP; }}; }}\n{}",
            nodes.collect::<String>()
        );
        Bird::with(cluster.fabric.space(), &config)
    }

    /// Starts BIRD with the configuration in the documentation.
    pub fn documented(cluster: &Cluster) -> Result<Bird> {
        let config = format!("log stderr all;\n{}", documented("BIRD 2")?);
        Bird::with(cluster.fabric.space(), &config)
    }

    /// Starts BIRD with this configuration.
    pub fn with(space: &Space, config: &str) -> Result<Bird> {
        let directory = tempfile::tempdir()?;
        fs::write(directory.path().join("bird.conf"), config)?;
        let daemon = Bird::run(space, directory.path(), &[])?;
        Ok(Bird {
            space: space.clone(),
            directory,
            daemon,
        })
    }

    fn run(space: &Space, directory: &Path, options: &[&str]) -> Result<Daemon> {
        let file = |name| directory.join(name).display().to_string();
        let (config, socket) = (file("bird.conf"), file("socket"));
        let words = ["bird", "-f", "-c", &config, "-s", &socket];
        Daemon::start(space, &[&words, options].concat())
    }

    /// Kills BIRD and starts it again. It then keeps the routes of the kernel until the nodes have
    /// announced theirs.
    pub fn restart(&mut self) -> Result {
        self.daemon.signal(nix::sys::signal::SIGKILL)?;
        self.daemon.wait();
        self.daemon = Bird::run(&self.space, self.directory.path(), &["-R"])?;
        Ok(())
    }

    /// The output of `birdc`.
    pub fn show(&self, words: &str) -> Result<String> {
        let mut command = self.space.command("birdc");
        command.arg("-s").arg(self.directory.path().join("socket"));
        command.arg("show").args(words.split(' ')).ok()
    }

    pub fn log(&self) -> String {
        self.daemon.log().unwrap_or_default()
    }
}

/// Waits until the kernel of the router has exactly the routes to the pods of these nodes (1 to 3).
pub fn wait_for_routes(cluster: &Cluster, nodes: &[u8]) -> Result {
    let expected = nodes
        .iter()
        .flat_map(|n| [format!("10.32.{n}.0/24"), format!("fd32:0:0:{n}::/64")]);
    let mut expected: Vec<String> = expected.collect();
    expected.sort();
    let what = format!("routes to {expected:?} on the router");
    wait::until(TIMEOUT, &what, || {
        let mut found = Vec::new();
        for family in ["-4", "-6"] {
            let mut command = cluster.fabric.space().command("ip");
            let routes = command.args([family, "route", "show"]).ok()?;
            let prefixes = routes.lines().filter_map(|line| line.split(' ').next());
            let prefixes = prefixes
                .filter(|prefix| prefix.starts_with("10.32.") || prefix.starts_with("fd32:"));
            found.extend(prefixes.map(str::to_owned));
        }
        found.sort();
        ensure!(found == expected, "it has {found:?}");
        Ok(())
    })
}

/// Waits until the first session of a node has announced routes. Returns the status.
pub fn wait_for_announcement(member: &Member) -> Result<serde_json::Value> {
    member.wait_for("announced routes", |status| {
        status["bgp"][0]["prefixes"][0].is_string()
    })
}

/// FRR: `zebra`, which writes routes to the kernel, `bfdd` and `bgpd`.
#[derive(Debug)]
pub struct Frr {
    space: Space,
    _daemons: [Daemon; 3],
    directory: tempfile::TempDir,
}

impl Frr {
    /// Starts FRR with the configuration in the documentation.
    pub fn start(cluster: &Cluster) -> Result<Frr> {
        Frr::with(cluster.fabric.space(), &documented("FRR")?)
    }

    /// Starts FRR with this configuration of `bgpd`.
    pub fn with(space: &Space, config: &str) -> Result<Frr> {
        let directory = tempfile::tempdir()?;
        let file = |name: &str| directory.path().join(name).display().to_string();
        fs::write(file("bgpd.conf"), config)?;
        fs::write(file("zebra.conf"), "")?;
        fs::write(file("bfdd.conf"), "")?;
        // Both programs run as the user frr.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o777))?;
        let start = |name: &str, options: &str| {
            let program = format!("/usr/lib/frr/{name}");
            let command = format!(
                "{program} {options} -f {name}.conf -i {name}.pid -z zserv --vty_socket . -P 0 --log stdout"
            );
            let script = format!("cd {} && exec {command}", directory.path().display());
            Daemon::start(space, &["sh", "-c", &script])
        };
        let zebra = start("zebra", "")?;
        wait::until(TIMEOUT, "socket of zebra", || {
            ensure!(Path::new(&file("zserv")).exists(), "{}", zebra.log()?);
            Ok(())
        })?;
        Ok(Frr {
            space: space.clone(),
            _daemons: [
                zebra,
                start("bfdd", "--bfdctl bfdd.socket")?,
                start("bgpd", "")?,
            ],
            directory,
        })
    }

    /// The output of `vtysh`.
    pub fn show(&self, words: &str) -> Result<String> {
        let mut command = self.space.command("vtysh");
        command.arg("--vty_socket").arg(self.directory.path());
        command.args(["-c", &format!("show {words}")]).ok()
    }
}

/// GoBGP, which only collects routes.
#[derive(Debug)]
pub struct GoBgp {
    space: Space,
    daemon: Daemon,
    _directory: tempfile::TempDir,
}

impl GoBgp {
    /// Starts GoBGP with sessions to all nodes.
    pub fn start(cluster: &Cluster) -> Result<GoBgp> {
        let directory = tempfile::tempdir()?;
        let family = |name: &str| {
            format!(
                "[[neighbors.afi-safis]]\n[neighbors.afi-safis.config]\nafi-safi-name = \"{name}\"\n"
            )
        };
        let neighbors = NODES.iter().map(|(_, endpoints, _)| {
            format!(
                "[[neighbors]]\n[neighbors.config]\nneighbor-address = \"{}\"\npeer-as = {ASN}\n{}{}",
                endpoints[0],
                family("ipv4-unicast"),
                family("ipv6-unicast")
            )
        });
        let config = format!(
            "[global.config]\nas = {ROUTER_ASN}\nrouter-id = \"192.0.1.1\"\n{}",
            neighbors.collect::<String>()
        );
        let file = directory.path().join("gobgpd.toml");
        fs::write(&file, config)?;
        let space = cluster.fabric.space().clone();
        let file = file.display().to_string();
        let daemon = Daemon::start(&space, &["gobgpd", "--disable-stdlog", "-f", &file])?;
        Ok(GoBgp {
            space,
            daemon,
            _directory: directory,
        })
    }

    /// Waits until it has accepted these routes.
    pub fn wait_for(&self, family: &str, expected: &[&str]) -> Result {
        let what = format!("routes to {expected:?} in GoBGP");
        wait::until(TIMEOUT, &what, || {
            let mut command = self.space.command("gobgp");
            let table = command.args(["-j", "global", "rib", "-a", family]).ok();
            let table = table.with_context(|| self.daemon.log().unwrap_or_default())?;
            let table: serde_json::Value = serde_json::from_str(&table)?;
            let found: Vec<&String> = table
                .as_object()
                .into_iter()
                .flat_map(|table| table.keys())
                .collect();
            ensure!(found == expected, "it has {found:?}");
            Ok(())
        })
    }
}
