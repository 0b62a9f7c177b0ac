//! Ports that the daemon can do without. While another process holds one, the daemon continues, names that process, and
//! retries.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::time::Duration;

use inet::Protocol;
use model::Severity;
use model::status::{About, Warning};
use tokio::sync::watch;
use tracing::{info, warn};

use crate::system::port_holder::bind_error;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A port of the daemon.
#[derive(Clone, Copy, Debug)]
pub struct Port {
    /// The configuration key that contains it.
    pub key: &'static str,
    /// The protocol.
    pub protocol: Protocol,
    /// The number.
    pub number: u16,
    /// What does not work without the port.
    pub effect: &'static str,
    /// Which other numbers are possible.
    pub alternatives: Alternatives,
}

/// Which other numbers a port can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alternatives {
    /// Any.
    Any,
    /// Any that is the same on all nodes.
    SameOnAllNodes,
    /// None: a standard defines the number.
    None,
}

/// The ports that the daemon cannot use, with a warning for each configuration key and protocol. Clones share their content.
#[derive(Clone, Debug, Default)]
pub struct UnavailablePorts(watch::Sender<BTreeMap<(&'static str, Protocol), Warning>>);

impl UnavailablePorts {
    /// The warnings for the operator.
    pub fn warnings(&self) -> Vec<Warning> {
        self.0.borrow().values().cloned().collect()
    }

    /// Calls `bind` until it succeeds.
    pub async fn bind<T, F>(&self, port: Port, bind: impl Fn() -> F) -> T
    where
        F: Future<Output = io::Result<T>>,
    {
        let id = (port.key, port.protocol);
        let mut is_reported = false;
        loop {
            match bind().await {
                Ok(socket) => {
                    let was_unavailable = self
                        .0
                        .send_if_modified(|warnings| warnings.remove(&id).is_some());
                    if was_unavailable {
                        info!(key = port.key, "the port is available again");
                    }
                    return socket;
                }
                // The holder is searched once, because this reads the directories of all processes.
                Err(error) if !is_reported => {
                    let warning = warning(port, &error);
                    warn!(remedy = warning.remedy, "{}", warning.text);
                    self.0
                        .send_modify(|warnings| _ = warnings.insert(id, warning));
                    is_reported = true;
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

fn warning(port: Port, error: &io::Error) -> Warning {
    let Port {
        key,
        protocol,
        number,
        effect,
        alternatives,
    } = port;
    let replace = match alternatives {
        Alternatives::Any => format!(", or set \"{key}\" to another port"),
        Alternatives::SameOnAllNodes => format!(", or set \"{key}\" to another port on all nodes"),
        Alternatives::None => String::new(),
    };
    Warning {
        about: About::PORTS,
        verdict: Severity::Error,
        text: format!(
            "\"{key}\": {}: {effect}",
            bind_error(protocol, number, error)
        ),
        remedy: format!(
            "stop that process{replace}; the daemon tries again every {} s",
            RETRY_INTERVAL.as_secs()
        ),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_process_that_holds_the_port_is_named() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = Port {
            key: "http",
            protocol: Protocol::Tcp,
            number: socket.local_addr().unwrap().port(),
            effect: "there is no status page",
            alternatives: Alternatives::Any,
        };
        let warning = warning(port, &io::ErrorKind::AddrInUse.into());
        let expected = format!(
            "(PID {}) holds it: there is no status page",
            std::process::id()
        );
        assert!(warning.text.contains(&expected), "{}", warning.text);
    }
}
