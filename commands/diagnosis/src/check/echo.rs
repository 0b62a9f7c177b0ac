//! A UDP echo server and client that use the daemon's probe format.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::IpFamily;
use node_api::channel::Kind;
use node_api::channel::probe::{self, payload};

/// Just over one second, which is the retry interval of ARP and neighbour discovery.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_100);
/// A working path can lose a packet, especially the first, during address resolution.
const ATTEMPTS: u64 = 3;
/// How often the server checks its stop flag.
const STOP_INTERVAL: Duration = Duration::from_millis(50);
const MAX_DATAGRAM: usize = 65_536;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot listen on {0}: {1}")]
    Listen(IpAddr, io::Error),
    #[error("cannot send to {0}: {1}")]
    Send(IpAddr, io::Error),
    #[error("{ATTEMPTS} packets of {0} bytes got no response, and no cause was found on this node")]
    NoResponse(u32),
}

/// A thread that responds to probes until this value is dropped.
#[derive(Debug)]
pub struct EchoServer {
    pub address: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl EchoServer {
    /// Listens on a free port at `address`, in the calling thread's network namespace.
    pub fn start(address: IpAddr) -> Result<Self, Error> {
        let failed = |error| Error::Listen(address, error);
        let socket = UdpSocket::bind((address, 0)).map_err(failed)?;
        let address = socket.local_addr().map_err(failed)?;
        socket
            .set_read_timeout(Some(STOP_INTERVAL))
            .map_err(failed)?;
        let stop = Arc::new(AtomicBool::new(false));
        let stop_of_thread = stop.clone();
        let thread =
            base::spawn_thread("echo", move || serve(&socket, &stop_of_thread)).map_err(failed)?;
        Ok(Self {
            address,
            stop,
            thread: Some(thread),
        })
    }
}

/// Responds to each datagram until `stop` is set.
fn serve(socket: &UdpSocket, stop: &AtomicBool) {
    let mut bytes = vec![0; MAX_DATAGRAM];
    while !stop.load(Ordering::Relaxed) {
        // This is usually just the `STOP_INTERVAL` timeout. Any other error shows up at the client
        // as a missing response.
        let Ok((length, from)) = socket.recv_from(&mut bytes) else {
            continue;
        };
        // If this fails, the client reports a missing response.
        let _ = socket.send_to(&probe::reply(&bytes[..length]), from);
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // Joining fails only after a panic, and `serve` cannot panic.
            let _ = thread.join();
        }
    }
}

/// Sends `size`-byte packets from the calling thread's network namespace until one is answered, and
/// returns its round-trip time.
pub fn request(to: SocketAddr, size: u32) -> Result<Duration, Error> {
    request_from(IpFamily::of(to.ip()).unspecified(), to, size)
}

/// Like [`request`], but sends from `source`.
pub fn request_from(source: IpAddr, to: SocketAddr, size: u32) -> Result<Duration, Error> {
    let failed = |error| Error::Send(to.ip(), error);
    let socket = UdpSocket::bind((source, 0)).map_err(failed)?;
    socket
        .set_read_timeout(Some(RESPONSE_TIMEOUT))
        .map_err(failed)?;
    let mut response = vec![0; MAX_DATAGRAM];
    for number in 0..ATTEMPTS {
        let request = payload(Kind::ProbeRequest, number, to.ip(), size);
        let start = Instant::now();
        socket.send_to(&request, to).map_err(failed)?;
        // Late responses to previous attempts are skipped.
        while start.elapsed() < RESPONSE_TIMEOUT {
            // The read timed out. If every attempt does, the result is `NoResponse`.
            let Ok((length, _)) = socket.recv_from(&mut response) else {
                break;
            };
            if response[..length] == probe::reply(&request) {
                return Ok(start.elapsed());
            }
        }
    }
    Err(Error::NoResponse(size))
}
