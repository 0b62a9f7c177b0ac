//! systemd-resolved on a virtual node.
use anyhow::Context;

use crate::inspect::sh;
use crate::{Daemon, Need, Node, Result, system_bus, wait};

/// The script with which its programs run, from `make deps`.
const PROGRAMS: &str = "with-resolved";
/// The requirements of [`Resolved`].
pub const NEEDS: [Need; 2] = [Need::Program(PROGRAMS), Need::Program("dbus-daemon")];

/// The service and its bus. They are killed when this is dropped.
#[derive(Debug)]
pub struct Resolved {
    _processes: crate::Processes,
    _service: Daemon,
    _bus: Daemon,
    node: Node,
}

impl Resolved {
    /// Makes its stub the resolver of the node, as on Ubuntu. It forwards to `server`.
    pub fn start(node: &Node, server: &str) -> Result<Resolved> {
        let set_up = format!(
            "sed -i /^systemd-resolve:/d /etc/passwd /etc/group
            echo systemd-resolve:x:4242:4242::/:/bin/false >>/etc/passwd; echo systemd-resolve:x:4242: >>/etc/group
            mkdir -p /etc/systemd /run/systemd; printf '[Resolve]\\nDNS={server}\\nLLMNR=no\\nMulticastDNS=no\\n' >/etc/systemd/resolved.conf
            [ -s /etc/machine-id ] || tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
            ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf"
        );
        sh(node.space(), &set_up)?;
        let bus = system_bus::start(node)?;
        // The service changes its user, after which the kernel would not end it with the test.
        let processes = crate::Processes::new(node)?;
        let service = processes.daemon(&[PROGRAMS, "systemd-resolved"])?;
        wait::until(wait::TIMEOUT, "systemd-resolved", || {
            sh(
                node.space(),
                &format!("{PROGRAMS} resolvectl dns; grep 127.0.0.53 /etc/resolv.conf"),
            )
        })
        .with_context(|| service.log().unwrap_or_default())?;
        Ok(Resolved {
            _processes: processes,
            _service: service,
            _bus: bus,
            node: node.clone(),
        })
    }

    /// Runs `resolvectl` and returns its stdout.
    pub fn control(&self, words: &str) -> Result<String> {
        sh(self.node.space(), &format!("{PROGRAMS} resolvectl {words}"))
    }
}
