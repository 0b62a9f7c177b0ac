//! Binds ports that the daemon can run without. While another process holds such a port, the daemon
//! keeps running, warns about that process, and retries.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::time::Duration;

use base::IpFamily;
use base::Protocol;
use node_api::Severity;
use node_api::ports::{Number, ReceivingPort};
use node_api::status::{About, Warning};
use tokio::sync::watch;
use tracing::{debug, info, warn};

use crate::system::port_holder::bind_error;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A socket that a feature needs.
#[derive(Clone, Copy, Debug)]
pub struct Binding {
    pub port: ReceivingPort,
    pub protocol: Protocol,
    /// The address family, if each has its own socket that fails separately.
    pub family: Option<IpFamily>,
    pub number: u16,
    /// What does not work without the socket.
    pub effect: &'static str,
}

impl Binding {
    /// A socket for the first protocol of a port, in both address families.
    pub fn new(port: ReceivingPort, number: u16, effect: &'static str) -> Self {
        let protocol = port.protocols.first().copied().unwrap_or_default();
        Self {
            port,
            protocol,
            family: None,
            number,
            effect,
        }
    }

    /// The setting that names the port, followed by the address family if there is one.
    fn subject(&self) -> String {
        match self.family {
            Some(family) => format!("{} ({family})", self.port.key),
            None => self.port.key.to_owned(),
        }
    }
}

/// The ports that the daemon can't bind, with one warning per setting and protocol. Clones share
/// the same list.
#[derive(Clone, Debug, Default)]
pub struct UnavailablePorts(watch::Sender<BTreeMap<(String, Protocol), Warning>>);

impl UnavailablePorts {
    pub fn warnings(&self) -> Vec<Warning> {
        self.0.borrow().values().cloned().collect()
    }

    /// Calls `bind` until it succeeds, and reports a warning for the port in the meantime.
    pub async fn bind<T, F>(&self, binding: Binding, bind: impl Fn() -> F) -> T
    where
        F: Future<Output = io::Result<T>>,
    {
        let id = (binding.subject(), binding.protocol);
        let mut is_reported = false;
        loop {
            match bind().await {
                Ok(socket) => {
                    let was_unavailable = self
                        .0
                        .send_if_modified(|warnings| warnings.remove(&id).is_some());
                    if was_unavailable {
                        info!(
                            key = id.0,
                            "opened the port for \"{}\", which is available again", id.0
                        );
                    }
                    return socket;
                }
                // Look up the port's holder only once, because that scans every process in /proc.
                Err(error) if !is_reported => {
                    let warning = warning(binding, &error);
                    warn!(remedy = warning.remedy, "{}", warning.text);
                    self.0.send_modify(|warnings| {
                        warnings.insert(id.clone(), warning);
                    });
                    is_reported = true;
                }
                Err(error) => debug!(key = id.0, %error, "the port is still unavailable"),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The warning about a port that cannot be bound. It names the process that holds the port.
fn warning(binding: Binding, error: &io::Error) -> Warning {
    let Binding {
        protocol,
        number,
        effect,
        ..
    } = binding;
    let key = binding.subject();
    let alternative = match binding.port.number {
        Number::OfNode => format!(", or set \"{key}\" to another port"),
        Number::SameOnAllNodes => format!(", or set \"{key}\" to another port on all nodes"),
        Number::Fixed(_) | Number::OfService => String::new(),
    };
    Warning::new(
        About::PORTS,
        Severity::Error,
        format!(
            "\"{key}\": {}: {effect}",
            bind_error(protocol, number, error)
        ),
        format!(
            "stop that process{alternative}; the daemon tries again every {} s",
            RETRY_INTERVAL.as_secs()
        ),
    )
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_process_that_holds_the_port_is_named() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let number = socket.local_addr().unwrap().port();
        let port = Binding::new(node_api::ports::HTTP, number, "there is no status page");
        let warning = warning(port, &io::ErrorKind::AddrInUse.into());
        let expected = format!(
            "(PID {}) holds it: there is no status page",
            std::process::id()
        );
        assert!(warning.text.contains(&expected), "{}", warning.text);
    }
}
