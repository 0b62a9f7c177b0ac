//! An operator's laptop, and Docker hosts that it can log in to.
use std::time::Duration;

use anyhow::{Context, ensure};

use super::docker::docker_machine;
use super::{Machine, TIMEOUT};
use crate::releases::Programs;
use crate::{Fabric, Need, Output, Result, Trust, inspect, wait};

/// The environment variable that holds the path of the machines' root file system.
/// `tests/fresh.sh ssh` creates that directory.
const SYSTEM: &str = "HEDDLE_SSH";
pub const NEEDS: [Need; 2] = [Need::Variable(SYSTEM), Need::Link("vxlan")];
/// Generous, because `heddle provision` uploads and installs unoptimised binaries on several hosts.
const RUN_LIMIT: Duration = Duration::from_secs(400);

/// Sets up the user `ops` on the laptop, and prints the user's public key. All machines share one
/// SSH host key, so a single `known_hosts` line covers them.
const LAPTOP: &str = r#"
useradd --create-home ops
cp -r /root/dist /home/ops
runuser -u ops -- sh -ec 'cd; mkdir .ssh; ssh-keygen -q -t ed25519 -N "" -f .ssh/id_ed25519
    echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >.ssh/known_hosts'
cat /home/ops/.ssh/id_ed25519.pub"#;
/// Sets up sshd on a host, so that the operator's key can log in as both root and ops.
const SERVER: &str = "
useradd --create-home --shell /bin/bash ops
echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops
echo 'AuthorizedKeysFile /etc/ssh/operator' >/etc/ssh/sshd_config.d/operator.conf
systemctl restart ssh";
/// Runs the command `$1` on a terminal, and types one of the remaining arguments at each password
/// prompt.
const TERMINAL: &str = r#"
rm -f keys screen; mkfifo keys
script --quiet --return --command "$1" /dev/null <keys >screen &
exec 3>keys
shift; count=0
for keys; do
    count=$((count + 1))
    until [ "$(grep -oE "password for sudo|'s password:|passphrase for" screen | wc -l)" -ge $count ] || ! kill -0 $!; do sleep 0.1; done
    sleep 0.2; printf "$keys" >&3
done
wait $!; code=$?; tr -d '\r' <screen; exit $code"#;

#[derive(Debug)]
pub struct Site {
    /// `host1`, `host2` and so on, each in its own LAN.
    pub hosts: Vec<Machine>,
    pub laptop: Machine,
    public_key: String,
    pub fabric: Fabric,
}

impl Site {
    pub fn new(hosts: u8) -> Result<Site> {
        Site::on(Fabric::new()?, hosts)
    }

    /// Builds the site on `fabric`. If the fabric has private addresses, the machines keep their
    /// addresses when they reboot.
    pub fn on(fabric: Fabric, hosts: u8) -> Result<Site> {
        for lan in 1..=hosts {
            fabric.switch(lan)?;
            let address = format!("ip address replace 192.168.{lan}.1/24 dev sw{lan}");
            inspect::sh(fabric.space(), &address)?;
        }
        let laptop = Machine::with_system(SYSTEM, &fabric, "laptop", 1, 99)?;
        make_private(&laptop, 1, 99)?;
        Programs::current()?.copy_to(&laptop, "/root/dist")?;
        let mut site = Site {
            hosts: Vec::new(),
            public_key: laptop.sh(LAPTOP)?,
            laptop,
            fabric,
        };
        for number in 1..=hosts {
            let entry = format!("echo 192.168.{number}.11 host{number} >>/etc/hosts");
            site.laptop.sh(&entry)?;
            site.hosts.push(site.fresh_host(number)?);
        }
        Ok(site)
    }

    /// A newly installed machine with the name and address of this host.
    pub fn fresh_host(&self, number: u8) -> Result<Machine> {
        let host = docker_machine(SYSTEM, &self.fabric, &format!("host{number}"), number, 11)?;
        make_private(&host, number, 11)?;
        host.write("/etc/ssh/operator", self.public_key.as_str())?;
        host.sh(SERVER)?;
        // Flush the neighbour caches, because an earlier machine at this address had another MAC.
        self.laptop.sh("ip neighbour flush all")?;
        inspect::sh(self.fabric.space(), "ip neighbour flush all")?;
        Ok(host)
    }

    /// Runs a script on the laptop as an ordinary user, without a terminal.
    pub fn run(&self, script: &str, arguments: &[&str]) -> Result<Output> {
        let mut command = self.laptop.command("runuser")?;
        let script = format!("cd; {script}");
        command.args(["-u", "ops", "--", "setsid", "-w", "sh", "-c", &script, "sh"]);
        command.args(arguments).deadline(RUN_LIMIT).output()
    }

    /// Runs a command on a terminal, types the next of `keys` at each password prompt, and returns
    /// the terminal's output.
    pub fn type_into(&self, command: &str, keys: &[&str]) -> Result<Output> {
        self.run(TERMINAL, &[&[command], keys].concat())
    }

    /// Appends a byte to the laptop's `heddle`, so that it counts as a different build.
    pub fn rebuild(&self) -> Result {
        self.laptop.sh("echo >>/home/ops/dist/heddle").map(drop)
    }

    pub fn provision(&self, arguments: &str) -> Result<Output> {
        self.run(&format!("dist/heddle provision {arguments}"), &[])
    }

    /// Runs `heddle provision`, and expects it to succeed with these results, one per host in
    /// order.
    pub fn expect(&self, arguments: &str, expected: &[&str]) -> Result {
        let output = self.provision(arguments)?;
        let is_right = output.status.success() && results(&output) == expected;
        ensure!(is_right, "provision {arguments}: {output:#?}");
        self.expect_no_uploads()
    }

    /// Expects a failure that leaves every host as it was, and returns its message.
    pub fn refusal(&self, arguments: &str) -> Result<String> {
        let before = self.states()?;
        let output = self.provision(arguments)?;
        let lines = output.stderr.lines();
        let errors: Vec<_> = lines.filter(|line| line.starts_with("heddle: ")).collect();
        let is_refused = !output.status.success() && errors.len() == 1;
        ensure!(is_refused, "provision {arguments}: {output:#?}");
        assert_eq!(self.states()?, before);
        self.expect_no_uploads()?;
        Ok(errors[0].to_owned())
    }

    /// Takes a snapshot of each host. The snapshot changes if Heddle is reinstalled or restarted,
    /// or if a token is created.
    pub fn states(&self) -> Result<Vec<String>> {
        let script = "systemctl show -p InvocationID heddle heddle-docker
            find /etc/heddle /etc/systemd/system /opt/cni /usr/local ! -type d -printf '%p %i %T@\\n' || true
            ! systemctl --quiet is-active docker || docker network ls --quiet
            heddle token list | cut -c -8";
        self.hosts.iter().map(|host| host.sh(script)).collect()
    }

    pub fn expect_no_uploads(&self) -> Result {
        for host in &self.hosts {
            let left = host
                .sh("find /usr/local /opt /run /tmp /home -maxdepth 2 -name '*heddle-[up][pr]*'")?;
            ensure!(left.is_empty(), "{left}");
        }
        Ok(())
    }

    /// Starts a web server on each host, and fetches each page by name from the next host.
    pub fn expect_containers_to_connect(&self) -> Result {
        for (index, host) in self.hosts.iter().enumerate() {
            host.sh(&format!(
                "docker run --detach --name web{index} --network heddle busybox sh -c 'echo {index} >index.html; httpd -f'"
            ))?;
        }
        for (index, host) in self.hosts.iter().enumerate() {
            let next = (index + 1) % self.hosts.len();
            let fetch = format!("docker run --rm --network heddle busybox wget -qO- web{next}");
            let page = wait::until(TIMEOUT, "the page", || host.sh(&fetch))?;
            assert_eq!(page.trim(), next.to_string());
        }
        Ok(())
    }

    /// Reboots all machines, so that they use the fabric's public addresses and Heddle's default
    /// `trusted_networks`.
    pub fn make_public(&mut self) -> Result {
        self.laptop.set_trust(Trust::AsConfigured)?;
        for (host, number) in self.hosts.iter_mut().zip(1..) {
            host.set_trust(Trust::AsConfigured)?;
            host.sh("systemctl start ssh")?;
            let entry = format!("echo 192.0.{number}.11 host{number} >>/etc/hosts");
            self.laptop.sh(&entry)?;
        }
        Ok(())
    }

    pub fn host(&self, name: &str) -> Result<&Machine> {
        let number: usize = name.trim_start_matches("host").parse()?;
        self.hosts.get(number - 1).context("there is no such host")
    }
}

/// Each host's result: the second column of the summary that `heddle provision` prints.
pub fn results(output: &Output) -> Vec<&str> {
    let rows = output
        .stdout
        .lines()
        .filter_map(|line| line.split_once("  "))
        // On a terminal, progress lines are mixed into stdout, so skip them.
        .filter(|(host, _)| !host.contains(": ") && !host.ends_with(':'));
    rows.map(|(_, result)| result.trim()).collect()
}

/// Gives a machine a private IPv4 address in place of the fabric's, which is public by default.
fn make_private(machine: &Machine, lan: u8, host: u8) -> Result {
    let script = format!(
        "ip -4 address flush dev eth0
        ip address add 192.168.{lan}.{host}/24 dev eth0
        ip route replace default via 192.168.{lan}.1"
    );
    machine.sh(&script).map(drop)
}
