//! A real nginx at the far end of a path, and an HTTP client for it.
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, ensure};
use lab::{Daemon, Result, wait};
use nix::time::{ClockId, clock_getcpuclockid};
use tempfile::TempDir;

use crate::packet::{TestPath, connect};

const PORT: u16 = 80;
const PAGE: [u8; 1000] = [b'x'; 1000];
const SINGLE_REQUEST: &[u8] = b"GET /page HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n";
const KEEP_ALIVE_REQUEST: &[u8] = b"GET /page HTTP/1.1\r\nHost: web\r\n\r\n";
/// A single process has a single clock. The default paths need nginx's package, so all are in the
/// prefix.
const CONFIG: &str = "daemon off; master_process off; user root; pid pid; events {}
http {
    access_log off; sendfile on; tcp_nopush on; keepalive_requests 1000000;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    server { listen ADDRESS; root .; }
}";

pub struct Nginx {
    daemon: Daemon,
    address: SocketAddr,
    _prefix: TempDir,
}

impl Nginx {
    /// nginx inherits the calling thread's CPU. That thread must be in the client's network
    /// namespace.
    pub fn start(path: &TestPath) -> Result<Self> {
        let address = SocketAddr::new(path.address, PORT);
        let prefix = tempfile::tempdir()?;
        let config = CONFIG.replace("ADDRESS", &address.to_string());
        fs::write(prefix.path().join("nginx.conf"), config)?;
        fs::write(prefix.path().join("page"), PAGE)?;
        let directory = prefix.path().to_string_lossy();
        let command = [
            "nginx",
            "-e",
            "stderr",
            "-p",
            &directory,
            "-c",
            "nginx.conf",
        ];
        let daemon = Daemon::start(&path.to, &command)?;
        wait::until(wait::TIMEOUT, "nginx", || connect(address))
            .with_context(|| daemon.log().unwrap_or_default())?;
        Ok(Self {
            daemon,
            address,
            _prefix: prefix,
        })
    }

    pub fn cpu_clock(&self) -> Result<ClockId> {
        Ok(clock_getcpuclockid(self.daemon.pid())?)
    }

    /// Each call of the result gets the page on a new connection, which nginx closes.
    pub fn single_requests(&self) -> impl FnMut() -> Result + use<> {
        let address = self.address;
        move || {
            let mut stream = TcpStream::connect(address)?;
            get_page(&mut stream, SINGLE_REQUEST)?;
            ensure!(stream.read(&mut [0])? == 0, "the connection has not ended");
            Ok(())
        }
    }

    /// Each call of the result gets the page on the same connection.
    pub fn keep_alive_requests(&self) -> Result<impl FnMut() -> Result + use<>> {
        let mut stream = connect(self.address)?;
        Ok(move || get_page(&mut stream, KEEP_ALIVE_REQUEST))
    }
}

fn get_page(stream: &mut TcpStream, request: &[u8]) -> Result {
    stream.write_all(request)?;
    let mut response = [0; 2 * PAGE.len()];
    let mut length = 0;
    while !response[..length].ends_with(&PAGE) {
        let received = stream.read(&mut response[length..])?;
        ensure!(
            received > 0,
            "nginx answers {}",
            String::from_utf8_lossy(&response[..length])
        );
        length += received;
    }
    Ok(())
}
